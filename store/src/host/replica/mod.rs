//! The replicas of a shard. Each has a [`HostedRange`], and a Raft group unless its range is never replicated.

mod blobs;
mod packed;
mod range;
mod refills;
mod replay;
mod report;
mod standby;

pub use blobs::BlobRequest;
pub(super) use blobs::{ReplicaBlobs, pins_of};
pub use range::Gate;
#[cfg(test)]
pub(super) use range::QUIET_BYTES_MAX;
pub(super) use range::{HostedRange, LEADERSHIPS_MAX, Replacement};
pub(super) use report::report;
pub(super) use standby::Standby;
pub use standby::StandbyKeys;

use crate::host::change::Change;
use crate::kv::KvMetrics;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::range_map::RangeMap;
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_raft::{Config, Entry, Group, Identity, Multi, RestoreError, Restored, Role, Term};
use refills::Refills;
use replay::Replays;
use std::sync::Arc;

/// The maximum size of one entry's changes. A turn of a shard changes far less.
const PROPOSAL_BYTES_MAX: usize = 256 << 20;

pub(super) type Ranges = RangeMap<HostedRange>;

/// The replicas, and what their owner has not been told yet.
pub(super) struct Replicas {
    pub(super) node: NodeId,
    /// The cluster's seed.
    seed: u64,
    config: Config,
    /// Each group has its entry in `ranges`.
    pub(super) multi: Multi,
    pub(super) ranges: Ranges,
    pub(super) refills: Refills,
    pub(super) replays: Replays,
    pub(super) changes: Vec<Change>,
    /// Ranges whose gates have advanced.
    pub(super) reached: Vec<RangeId>,
}

impl Replicas {
    pub(super) fn new(node: NodeId, seed: u64, config: &Config, metrics: Arc<KvMetrics>) -> Self {
        Self {
            node,
            seed,
            config: Config { proposal_bytes_max: PROPOSAL_BYTES_MAX, ..config.clone() },
            multi: Multi::default(),
            ranges: Ranges::default(),
            refills: Refills::new(metrics),
            replays: Replays::default(),
            changes: Vec::new(),
            reached: Vec::new(),
        }
    }

    /// Builds a group for [`Self::insert`].
    pub(super) fn new_group(
        &self,
        now: Instant,
        range: RangeId,
        restored: Restored,
        log: impl IntoIterator<Item = Entry>,
    ) -> Result<Group, RestoreError> {
        let rng = Prng::new(self.seed).derive(self.node.0).derive(range.0).derive(now.as_micros());
        Group::new(self.config.clone(), Identity { range, node: self.node }, restored, log, rng, now)
    }

    pub(super) fn insert(&mut self, mut group: Group, range: HostedRange) {
        let id = group.identity().range;
        self.replays.queue(&mut group);
        self.refills.follow(id, Some(&group));
        self.multi.insert(group);
        self.ranges.insert(id, range);
    }

    /// Takes a replica out, which must have a group.
    pub(super) fn remove(&mut self, id: RangeId) -> (Group, HostedRange) {
        let group = self.multi.remove(id).expect("only the members of a group are removed");
        let range = self.ranges.remove(&id).expect("a group has its range");
        self.refills.follow(id, None);
        self.changes.push(Change::Follows { range: id, leader: None, term: group.tombstone().term });
        (group, range)
    }

    /// A replica with a group.
    pub(super) fn get(&self, id: RangeId) -> Option<(&Group, &HostedRange)> {
        Some((self.multi.group(id)?, &self.ranges[&id]))
    }

    /// Whether this node leads a range, and the owner knows.
    pub(super) fn is_known_to_lead(&self, id: RangeId) -> bool {
        self.ranges.get(&id).is_some_and(HostedRange::is_known_to_lead)
    }

    /// The range of a replica that is known to exist.
    pub(super) fn range_mut(&mut self, id: RangeId) -> &mut HostedRange {
        self.ranges.get_mut(&id).expect("all parts forget a replica when it is removed")
    }

    /// The group of a replica that is known to have one, for an input.
    pub(super) fn group_mut(&mut self, id: RangeId) -> &mut Group {
        self.multi.input(id).expect("all parts forget a replica when it is removed")
    }

    /// Handles a role change. Returns false if it has ended any leadership, which happens immediately.
    pub(super) fn handle_role(
        &mut self,
        now: Instant,
        id: RangeId,
        role: Role,
        term: Term,
        leader: Option<NodeId>,
    ) -> bool {
        tracing::debug!(range = %id, ?role, term = term.0, "role changed");
        let range = self.range_mut(id);
        range.leaderless_since = if leader.is_some() { None } else { range.leaderless_since.or(Some(now)) };
        let leads = role == Role::Leader && range.leadership().is_none_or(|leadership| leadership == term);
        if !leads {
            range.end_leadership();
            self.changes.push(Change::Follows { range: id, leader: leader.filter(|_| role != Role::Leader), term });
        }
        leads
    }

    /// Tells the group how far its range has applied. A leadership begins once the leader has applied an entry of its
    /// own term, and so all entries of earlier terms.
    pub(super) fn note_applied(&mut self, now: Instant, id: RangeId) {
        let Some(group) = self.multi.group(id) else { return };
        let range = self.ranges.get_mut(&id).expect("a group has its range");
        let (term, applied) = (group.term(), range.applied_id());
        if range.leadership().is_none() && group.role() == Role::Leader && applied.term == term {
            range.begin_leadership(term);
            self.changes.push(Change::Leads { range: id, term });
        }
        self.multi.handle_applied(now, id, applied.index);
    }

    /// Takes the changes for the owner, who then knows of each leadership.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        for change in &self.changes {
            let (id, leadership) = match change {
                Change::Leads { range, term } => (range, Some(*term)),
                Change::Follows { range, .. } => (range, None),
                Change::Loaded { .. } | Change::LoadFailed { .. } => continue,
            };
            if let Some(range) = self.ranges.get_mut(id) {
                range.mark_reported(leadership);
            }
        }
        std::mem::take(&mut self.changes)
    }
}
