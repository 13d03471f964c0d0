//! The choice of the node that runs the connector of a partition, its *reader*.
//!
//! In every round, the leader of a partition asks the [`candidates`] in turn, until one can run the connector. A reader
//! ends when its [`Choice`] is no longer repeated. That only keeps the nodes from competing. What makes a second reader
//! harmless is the epoch that each reader claims from the partition.

use crate::mutation::Mutation;
use crate::{Members, Process};
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, keyed_hash};
use bifro_core::time::Instant;
use bifro_core::timing::api::READER_CHOSEN_FOR;

/// The leader itself, then the reader of the round `before`, then the others in an order that spreads the partitions.
pub fn candidates(members: &Members, before: Option<NodeId>, tenant: &str, partition: &str) -> Vec<Process> {
    let rank = |node: NodeId| keyed_hash(node.0, &[tenant.as_bytes(), partition.as_bytes()]);
    let mut nodes = members.live.clone();
    bifro_core::sort::by_key(&mut nodes, |node| (*node != members.me, Some(node.id) != before, rank(node.id)));
    nodes
}

/// Why a reader runs on this node.
#[derive(Clone, Copy, Debug)]
pub struct Choice {
    leader: Process,
    at: Instant,
}

impl Choice {
    /// The leader has chosen this node.
    pub const fn new(leader: Process, now: Instant) -> Self {
        Self { leader, at: now }
    }

    /// Whether this leader can keep the reader. Another process of the same node may have another address.
    pub fn is_by(self, leader: Process) -> bool {
        self.leader == leader
    }

    /// Whether the reader goes on after a round of this node. The round of another leader may be late.
    pub fn holds(self, me: NodeId, round_began: Instant, now: Instant) -> bool {
        let is_recent = now.since(self.at) < READER_CHOSEN_FOR || Mutation::ReadUnchosen.is_planted();
        self.at >= round_began || self.leader.id != me && is_recent
    }
}
