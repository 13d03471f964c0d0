//! Follows the replicas that a repair has left incomplete (`repair.rs`), until their leaders have refilled them.

use crate::kv::KvMetrics;
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_raft::{Group, Membership};
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) struct Refills {
    /// For ranges of which nothing is left here. No entry names the founders, so a log alone would never tell a founder
    /// that it is a member.
    pub(crate) founders: LiteMap<RangeId, Membership>,
    waiting: BTreeSet<RangeId>,
    /// When a candidate last asked each waiting replica for its vote.
    asked_at: LiteMap<RangeId, Instant>,
    metrics: Arc<KvMetrics>,
}

impl Refills {
    pub(crate) fn new(metrics: Arc<KvMetrics>) -> Self {
        Self { founders: LiteMap::new(), waiting: BTreeSet::new(), asked_at: LiteMap::new(), metrics }
    }

    /// A range may have no leader because of its damaged replicas. They must stay, so that operators see the cause.
    pub(crate) fn note_asked(&mut self, now: Instant, id: RangeId) {
        if self.waiting.contains(&id) {
            self.asked_at.insert(id, now);
        }
    }

    pub(crate) fn asked_at(&self, id: RangeId) -> Option<Instant> {
        self.asked_at.get(&id).copied()
    }

    pub(crate) fn is_waiting(&self, id: RangeId) -> bool {
        self.waiting.contains(&id)
    }

    /// Call it when a replica is created or deleted, or writes its log.
    pub(crate) fn follow(&mut self, id: RangeId, group: Option<&Group>) {
        if group.is_some_and(Group::is_refilling) {
            self.waiting.insert(id);
        } else if self.waiting.contains(&id) {
            self.waiting.remove(&id);
            if group.is_some() {
                self.founders.remove(&id);
                tracing::info!(range = %id, "a damaged replica is refilled, and votes again");
            }
        }
        self.metrics.replicas_refilling.set(self.waiting.len() as u64);
    }
}
