//! The replicas that are being made, and how long that takes.

use super::ranges::RangesPage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;

/// The records of a session without its messages, roughly.
const SESSION_BYTES: u64 = 256;

/// The replicas that are being made now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Moving {
    /// How many there are.
    pub replicas: u64,
    /// Their size, estimated from their sessions and queued messages.
    pub bytes: u64,
    /// The time that the busiest leader needs to send them, at `store.move_mib_per_s` of the node that answers.
    pub left_s: u64,
}

impl fmt::Display for Moving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replicas, bytes, left_s } = self;
        write!(f, "{replicas} new replicas are being made: {} MiB, about {left_s} s left", bytes.div_ceil(1 << 20))
    }
}

impl RangesPage {
    pub(super) fn moving(&self, bytes_per_s: Option<NonZeroU64>) -> Option<Moving> {
        let (mut replicas, mut by_leader) = (0, BTreeMap::<_, u64>::new());
        for range in &self.ranges {
            let learners = range.learners.len() as u64;
            replicas += learners;
            *by_leader.entry(&range.leader).or_default() +=
                learners * (range.bytes.unwrap_or(0) + range.sessions.unwrap_or(0) * SESSION_BYTES);
        }
        let most = by_leader.values().copied().max().unwrap_or(0);
        let left_s = bytes_per_s.map_or(0, |limit| most.div_ceil(limit.get()));
        (replicas > 0).then(|| Moving { replicas, bytes: by_leader.values().sum(), left_s })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_leader_with_the_most_to_send_decides_the_time() {
        let range = |(leader, learners, bytes): (&str, &[&str], u64)| {
            json!({
                "range": "inbox:0", "kind": "inbox", "term": 1, "committed": 1, "health": "", "leader": leader,
                "voters": [], "outgoing": [], "learners": learners, "replicas": [], "bytes": bytes,
            })
        };
        let moving = |ranges: &[(&str, &[&str], u64)]| {
            let page = json!({"ranges": ranges.iter().copied().map(range).collect::<Vec<_>>(), "silent": []});
            serde_json::from_value::<RangesPage>(page).expect("a page").moving(NonZeroU64::new(10))
        };
        assert_eq!(moving(&[("a", &[], 100)]), None);
        let ranges: [(_, &[_], _); 4] =
            [("a", &["x", "y"], 100), ("a", &["x"], 50), ("b", &["x"], 200), ("b", &[], 900)];
        assert_eq!(moving(&ranges), Some(Moving { replicas: 4, bytes: 450, left_s: 25 }));
    }
}
