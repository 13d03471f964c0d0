//! Ranges, their replicas, and which failures they survive.

use crate::cluster::Done;
use crate::request::{Body, Nothing, Query};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

endpoints! {
    /// List the ranges with their replicas.
    ListRanges: GET "/ranges", ClusterViewer, Query<Nothing> => RangesPage;
    /// Make a node the leader of a range.
    LeadRange: POST "/ranges/lead", ClusterAdmin, Body<Leadership> => Done;
    /// Continue a range whose majority is lost for good.
    RecoverRange: POST "/ranges/recover", ClusterAdmin, Body<Recovery> => Done;
}

/// A replica is reported as lagging beyond this many entries. A leader would not promote such a learner either.
pub const BEHIND: u64 = 256;

/// Before a stop, a replica counts only if it gets within this time what was committed. A few entries may take minutes,
/// if they have large payloads.
pub const STRAGGLING: Duration = Duration::from_millis(500);

/// What `GET /ranges` answers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RangesPage {
    /// All ranges of which some node that answered has a replica.
    pub ranges: Vec<RangePage>,
    /// Live nodes that did not answer in time.
    pub silent: Vec<String>,
    /// The ranges for which this node knows no leader, including those of which no replica answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaderless: Option<Leaderless>,
    /// What the cluster would survive now. None without a cluster that stores sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survives: Option<Survival>,
    /// The replicas that are being made, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<Moving>,
    /// Nodes that are draining, stopping, or reserved for a stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<String>,
    /// Pairs of live nodes that cannot reach each other directly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(value_type = Vec<Vec<String>>))]
    pub apart: Vec<(String, String)>,
    /// What is left to do of an upgrade, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<String>,
}

impl RangesPage {
    /// The ranges of persistent sessions.
    pub fn of_sessions(&self) -> impl Iterator<Item = &RangePage> {
        self.ranges.iter().filter(|range| range.kind == "inbox")
    }

    /// The ranges of sessions that need one of these nodes for a majority.
    pub fn needing(&self, nodes: &[&str]) -> Vec<&RangePage> {
        let is_hit = |range: &&RangePage| range.all_voters().any(|voter| nodes.contains(&voter));
        let keeps_majority = |range: &RangePage| {
            // Two nodes that are apart may both hear the leader now, but they cannot elect the next one together.
            let stays = |node: &str| !nodes.contains(&node) && range.all_voters().any(|voter| voter == node);
            let apart = self.apart.iter().filter(|(one, other)| stays(one) && stays(other)).map(|(one, _)| &**one);
            range.has_majority(&Vec::from_iter(apart.chain(nodes.iter().copied())), 0)
        };
        self.of_sessions().filter(is_hit).filter(|range| !keeps_majority(range)).collect()
    }

    /// Whether a replica lacks a committed entry. A second page, read [`STRAGGLING`] later, shows if that lasts.
    pub fn has_stragglers(&self) -> bool {
        self.of_sessions().any(|range| range.replicas.iter().any(|replica| replica.last.1 < range.committed))
    }

    /// Leaves out the replicas that still lack what was committed at the time of an `earlier` page.
    pub fn without_stragglers(mut self, earlier: &Self) -> Self {
        let committed = HashMap::<_, _>::from_iter(earlier.of_sessions().map(|range| (&range.range, range.committed)));
        for range in &mut self.ranges {
            let committed = committed.get(&range.range).copied().unwrap_or(0);
            for straggler in range.replicas.extract_if(.., |replica| replica.last.1 < committed) {
                if range.health == "well" {
                    range.health = format!("{} is catching up", straggler.node);
                }
            }
        }
        self
    }

    /// Why these nodes must not stop now, if so. The nodes that are leaving count as stopped.
    pub fn objection_to_stop(&self, nodes: &[&str]) -> Option<String> {
        let others: Vec<&str> = self.leaving.iter().map(String::as_str).filter(|id| !nodes.contains(id)).collect();
        let mut hit = self.needing(&[nodes, &others].concat());
        hit.retain(|range| range.all_voters().any(|voter| nodes.contains(&voter)));
        let mut why = format!("{} ranges would have no majority, such as {}", hit.len(), hit.first()?.describe());
        why.extend(self.apart.first().map(|(one, other)| format!(". {one} and {other} cannot reach each other")));
        Some(match others[..] {
            [] => why,
            _ => format!("{why}. Draining, stopping or reserved for a stop: {}", others.join(" ")),
        })
    }
}

/// Ranges of persistent sessions that have no leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Leaderless {
    /// Their names.
    pub ranges: Vec<String>,
    /// The longest time that one of them has been without.
    pub for_s: u64,
    /// Their sessions, estimated from the last counts of leaders; none if no range was ever counted.
    pub sessions: Option<u64>,
}

/// One range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RangePage {
    /// Its name: `inbox:7`. A range of retained messages is there once for each node that has a copy.
    pub range: String,
    /// What it is for: `inbox` or `retain`.
    pub kind: String,
    /// Its leader, if it has one.
    pub leader: Option<String>,
    /// The highest term that any replica reports.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The voters.
    pub voters: Vec<String>,
    /// The previous voters, during a membership change.
    pub outgoing: Vec<String>,
    /// The learners, which receive the log but do not vote.
    pub learners: Vec<String>,
    /// `well`, or what is wrong.
    pub health: String,
    /// Persistent sessions; none while nobody serves the range.
    pub sessions: Option<u64>,
    /// Messages queued in these sessions, or retained; none while nobody serves the range.
    pub messages: Option<u64>,
    /// Bytes of the messages; likewise.
    pub bytes: Option<u64>,
    /// The replicas of nodes that answered.
    pub replicas: Vec<ReplicaPage>,
}

impl RangePage {
    /// Whether a majority of its voters answers and is up to date, without the nodes that `fail` and `more` others.
    pub fn has_majority(&self, fail: &[&str], more: usize) -> bool {
        let is_able = |replica: &&ReplicaPage| {
            let is_current = !replica.refilling && !replica.cut_off && replica.behind.is_none_or(|lag| lag <= BEHIND);
            is_current && !fail.contains(&&*replica.node)
        };
        let is_majority = |voters: &[String]| {
            let able = self.replicas.iter().filter(is_able).filter(|replica| voters.contains(&replica.node));
            2 * able.count().saturating_sub(more) > voters.len()
        };
        is_majority(&self.voters) && (self.outgoing.is_empty() || is_majority(&self.outgoing))
    }

    /// The voters, with the previous ones during a membership change.
    pub fn all_voters(&self) -> impl Iterator<Item = &str> {
        self.voters.iter().chain(&self.outgoing).map(String::as_str)
    }

    /// Its name, its voters and its health.
    pub fn describe(&self) -> String {
        format!("{} (voters {}; {})", self.range, self.voters.join(" "), self.health)
    }
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ReplicaPage {
    /// The node that holds it.
    pub node: String,
    /// `leader`, `voter`, `learner`, or `none` if it is not currently a member.
    pub role: String,
    /// The newest term it has seen.
    pub term: u64,
    /// Term and index of the last entry of its log.
    #[cfg_attr(test, schema(value_type = Vec<u64>))]
    pub last: (u64, u64),
    /// Its commit index.
    pub committed: u64,
    /// Its applied index.
    pub applied: u64,
    /// Entries in its log.
    pub log_entries: u64,
    /// Its lag in entries according to the leader, if known.
    pub behind: Option<u64>,
    /// It has lost data or is new, and does not count until the leader has filled it.
    #[serde(default)]
    pub refilling: bool,
    /// The range has a leader, but this replica does not hear it.
    #[serde(default)]
    pub cut_off: bool,
}

/// What the cluster would survive now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Survival {
    /// Every range keeps a majority without any one node.
    pub any_node: bool,
    /// Every range keeps a majority without any two nodes.
    #[serde(default)]
    pub any_two_nodes: bool,
    /// Every range keeps a majority without any one zone. False if no node has a zone.
    pub any_zone: bool,
    /// The same for people, with the reason.
    pub detail: String,
}

/// The replicas that are being made now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Moving {
    /// How many there are.
    pub replicas: u64,
    /// The bytes that are still to be sent, estimated from their sessions and queued messages.
    pub bytes: u64,
    /// The time that the busiest leader needs to send them, at its `store.move_mib_per_s`.
    pub left_s: u64,
}

impl fmt::Display for Moving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replicas, bytes, left_s } = self;
        write!(f, "{replicas} new replicas are being made: {} MiB", bytes.div_ceil(1 << 20))?;
        // Without data, the time depends on the changes of members and leaders, which are not estimated.
        if *left_s > 0 { write!(f, ", about {left_s} s left") } else { Ok(()) }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Leadership {
    /// The range, such as `inbox:7`.
    pub range: String,
    /// The id of one of its voters.
    pub node: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    /// The range, or `all`.
    pub range: String,
    /// Must be true: what only the lost replicas had is lost.
    pub accept_loss: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_names_its_time_only_if_there_is_an_estimate() {
        let text = |bytes, left_s| Moving { replicas: 2, bytes, left_s }.to_string();
        assert_eq!(text(0, 0), "2 new replicas are being made: 0 MiB");
        assert_eq!(text(1, 5), "2 new replicas are being made: 1 MiB, about 5 s left");
    }
}
