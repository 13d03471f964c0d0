//! Admin commands to ranges, and the reports that operators see.

use crate::ids::{NodeId, RangeId, RangeIdx, keyed_hash};
use alloc::string::String;
use alloc::vec::Vec;
use rkyv::{Archive, Deserialize, Serialize};

/// The state of a replica, as reported by its node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, serde::Serialize, serde::Deserialize)]
pub struct ReplicaReport {
    /// The range.
    pub range: RangeId,
    /// The replica's node.
    pub node: NodeId,
    /// The leader, if the replica knows one.
    pub leader: Option<NodeId>,
    /// Milliseconds without a leader; zero if there is one.
    pub leaderless_ms: u64,
    /// The newest term it has seen.
    pub term: u64,
    /// Term of the last entry of its log.
    pub last_term: u64,
    /// Index of the last entry of its log.
    pub last_index: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
    /// Entries in its log; those before are in the checkpoint only.
    pub log_entries: u64,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The old voters, during a membership change.
    pub outgoing: Vec<NodeId>,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// On the leader, the number of entries that each other member has not acknowledged.
    pub lags: Vec<(NodeId, u64)>,
    /// The size of the range's data. Only the node that serves the range reports it.
    pub held: Option<Held>,
}

impl ReplicaReport {
    /// Whether it leads.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.node)
    }
}

/// What a range holds.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize, serde::Serialize, serde::Deserialize,
)]
pub struct Held {
    /// Persistent sessions.
    pub sessions: u64,
    /// Messages queued in them, or retained ones.
    pub messages: u64,
    /// Bytes of these messages.
    pub bytes: u64,
}

/// An admin command to the replicas of a node. Every command must be safe to repeat.
///
/// A new command is a variant at the end of this list, its execution in `store/services/src/router/admin.rs`, its route
/// in `cmd/control/src/cluster/ranges.rs` and its subcommand in `cmd/ctl/src/range.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, serde::Serialize, serde::Deserialize)]
pub enum RangeCommand {
    /// Report all replicas.
    Show,
    /// Make this node the leader. The node gets the command first, so that it keeps the range. Then the current leader
    /// gets it, and transfers the leadership.
    Lead(RangeId, NodeId),
    /// Continue as the only voter, because the majority is lost for good. A node without a replica starts an empty one.
    /// The number is the newest term that any remaining replica has seen. The new term is higher.
    Recover(RangeId, u64),
}

/// What a node answers.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize, serde::Serialize, serde::Deserialize,
)]
pub struct RangeAnswer {
    /// Its replicas, if they were asked for.
    pub replicas: Vec<ReplicaReport>,
    /// Why the command is refused.
    pub refusal: Option<String>,
}

impl RangeAnswer {
    /// The command is done or started, or it is refused with a reason.
    pub fn of(outcome: Result<(), String>) -> Self {
        Self { replicas: Vec::new(), refusal: outcome.err() }
    }

    /// Adds the answer of another shard of the node.
    pub fn join(&mut self, other: Self) {
        self.replicas.extend(other.replicas);
        self.refusal = self.refusal.take().or(other.refusal);
    }
}

/// How names are spread over the ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The number of ranges.
    pub ranges: u16,
    /// The secret key of the hash.
    pub seed: u64,
}

impl Placement {
    /// The range of a client id, a topic or a partition.
    #[inline]
    pub fn range_of(self, tenant: &str, name: &str) -> RangeIdx {
        if self.ranges == 1 {
            return RangeIdx(0);
        }
        RangeIdx((keyed_hash(self.seed, &[tenant.as_bytes(), name.as_bytes()]) % u64::from(self.ranges)) as u16)
    }
}
