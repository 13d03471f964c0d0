//! The replicas that are being made, and how long that takes.

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use bifro_api_types::ranges::{Moving, RangePage, RangesPage};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// The records of a session without its messages, roughly.
const SESSION_BYTES: u64 = 256;

calls! { Local: ReportMoves = "report_moves" }

/// Asks a leader how far its snapshots are.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReportMoves {}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// Of the snapshots that are not installed yet.
    sent_bytes: u64,
    bytes_per_s: Option<NonZeroU64>,
}

impl Call for ReportMoves {
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Progress;

    async fn run(self, local: &Arc<Local>) -> Answer<Progress> {
        let storage = local.state.storage.get();
        Ok(storage.map_or_default(|cells| Progress {
            sent_bytes: cells.moving_sent_bytes(),
            bytes_per_s: cells.move_limit(),
        }))
    }
}

pub(super) async fn of(peers: &Peers, page: &RangesPage) -> Option<Moving> {
    let sends =
        |id: String| page.ranges.iter().any(|range| !range.learners.is_empty() && range.leader.as_ref() == Some(&id));
    let leaders = peers.call_some(|id| sends(id.to_string()).then_some(ReportMoves {})).await;
    let progress = leaders.answers.into_iter().map(|(leader, progress)| (leader.id.to_string(), progress)).collect();
    let live: Vec<_> = peers.members().0.iter().map(|member| member.id.to_string()).collect();
    estimate(page, &live, &progress)
}

fn estimate(page: &RangesPage, live: &[String], progress: &HashMap<String, Progress>) -> Option<Moving> {
    let (mut replicas, mut by_leader) = (0, HashMap::<_, u64>::new());
    for range in &page.ranges {
        for learner in range.learners.iter().filter(|learner| live.contains(learner)) {
            replicas += 1;
            *by_leader.entry(&range.leader).or_default() += lacking_bytes(range, learner);
        }
    }
    let (mut bytes, mut left_s) = (0, 0);
    for (leader, whole) in by_leader {
        let Progress { sent_bytes, bytes_per_s } =
            leader.as_ref().and_then(|id| progress.get(id).copied()).unwrap_or_default();
        let left = whole.saturating_sub(sent_bytes);
        (bytes, left_s) = (bytes + left, bytes_per_s.map_or(0, |limit| left.div_ceil(limit.get())).max(left_s));
    }
    (replicas > 0).then_some(Moving { replicas, bytes, left_s })
}

/// The size of the snapshot that a learner needs. Zero once it has installed one.
fn lacking_bytes(range: &RangePage, learner: &str) -> u64 {
    let has_data = range.replicas.iter().any(|replica| replica.node == learner && replica.applied > 0);
    if has_data { 0 } else { range.bytes.unwrap_or(0) + range.sessions.unwrap_or(0) * SESSION_BYTES }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each range has a leader, learners and bytes. The learner `z` has its snapshot, and `dead` is dead.
    fn moving(ranges: &[(&str, &[&str], u64)], sent_by_a: u64) -> Option<Moving> {
        let installed = json!({"node": "z", "role": "learner", "term": 1, "last": [1, 1], "committed": 1, "applied": 1, "log_entries": 0});
        let range = |&(leader, learners, bytes)| {
            json!({
                "range": "inbox:0", "kind": "inbox", "term": 1, "committed": 1, "health": "", "leader": leader,
                "voters": [], "outgoing": [], "learners": learners, "replicas": [installed], "bytes": bytes,
            })
        };
        let page = json!({"ranges": ranges.iter().map(range).collect::<Vec<_>>(), "silent": []});
        let progress = [("a", sent_by_a), ("b", 0)]
            .map(|(id, sent_bytes)| (id.to_owned(), Progress { sent_bytes, bytes_per_s: NonZeroU64::new(10) }));
        estimate(&serde_json::from_value(page).expect("a page"), &["x", "y", "z"].map(String::from), &progress.into())
    }

    #[test]
    fn the_leader_with_the_most_left_to_send_decides_the_time() {
        let ranges: [(_, &[_], _); 4] =
            [("a", &["x", "y"], 100), ("a", &["x"], 50), ("b", &["x", "z"], 200), ("b", &[], 900)];
        assert_eq!(moving(&ranges, 0), Some(Moving { replicas: 5, bytes: 450, left_s: 25 }));
        assert_eq!(moving(&ranges, 30), Some(Moving { replicas: 5, bytes: 420, left_s: 22 }));
        assert_eq!(moving(&ranges, 300), Some(Moving { replicas: 5, bytes: 200, left_s: 20 }));
        assert_eq!(moving(&[("a", &[], 100), ("b", &["dead"], 100)], 0), None);
    }
}
