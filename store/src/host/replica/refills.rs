//! Follows the replicas that a repair has left incomplete (`repair.rs`), until their leaders have refilled them.

use super::shard::Host;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{Group, Membership};
use litemap::LiteMap;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Refills {
    /// For ranges of which nothing is left here. No entry names the founders, so a log alone would never tell a founder
    /// that it is a member.
    pub(super) founders: LiteMap<RangeId, Membership>,
    waiting: BTreeSet<RangeId>,
    /// When a candidate last asked each waiting replica for its vote.
    asked_at: LiteMap<RangeId, Instant>,
}

impl Refills {
    /// A range may have no leader because of its damaged replicas. They must stay, so that operators see the cause.
    pub(super) fn note_asked(&mut self, now: Instant, id: RangeId) {
        if self.waiting.contains(&id) {
            self.asked_at.insert(id, now);
        }
    }

    pub(super) fn asked_at(&self, id: RangeId) -> Option<Instant> {
        self.asked_at.get(&id).copied()
    }
}

impl Host {
    /// Call it when a replica is created or deleted, or writes its log.
    pub(super) fn follow_refill(&mut self, id: RangeId) {
        let is_refilling = self.multi.group(id).map(Group::is_refilling);
        let waiting = &mut self.refills.waiting;
        let has_changed = if is_refilling == Some(true) { waiting.insert(id) } else { waiting.remove(&id) };
        if has_changed {
            self.kv.metrics().replicas_refilling.set(waiting.len() as u64);
            if is_refilling == Some(false) {
                self.refills.founders.remove(&id);
                tracing::info!(range = %id, "a damaged replica is refilled, and votes again");
            }
        }
    }

    /// Whether this node, as the leader, knows that the replica on `node` needs no refill.
    pub fn is_complete_on(&self, id: RangeId, node: NodeId) -> bool {
        node == self.genesis.node || self.multi.group(id).is_some_and(|group| group.is_followed_by(node))
    }

    /// Whether this node's replica of the range has lost data, and is not complete yet.
    pub fn is_refilling(&self, id: RangeId) -> bool {
        self.refills.waiting.contains(&id)
    }
}
