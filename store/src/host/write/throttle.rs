//! Slows proposals down to the pace of the checkpoints, as the write buffers fill their part of the memory budget.
//!
//! Each finished checkpoint gives credit for more proposals, and the ranges take turns. The fuller the buffers are, the
//! less it gives. So publishers get their answers evenly, and slow down step by step. A sudden stop would look like a
//! failure, and their publishes would time out.
//!
//! A follower whose buffers still grow takes no more entries. Its leader then goes on without it, or waits.

use super::range::HostedRange;
use super::shard::Host;
use bifro_core::ids::RangeId;
use bifro_raft::{Body, EntryKind};
use std::collections::BTreeSet;

/// The write buffers may use the memory budget divided by this. Proposals need credit from half of that on.
const BUDGET_PARTS: u64 = 4;

/// The credit for each byte that a checkpoint frees, with half-full and with full buffers. Full ones must shrink,
/// although the leaders on other nodes fill them too.
const GAIN_MAX: f64 = 16.0;
const GAIN_MIN: f64 = 0.25;

/// Followers take entries until the buffers have this many times their limit. If all disks are equally slow, the
/// leaders slow down before that.
const FOLLOWED_SHARE_MAX: f64 = 1.25;

/// Unused credit is kept up to the buffers' limit divided by this.
const CREDIT_PARTS: f64 = 16.0;

/// With up to this many checkpoints under way, a few busy ranges are the cause. Only those wait.
const CHECKPOINTS_FEW: usize = 4;

pub(super) struct Throttle {
    buffer_bytes_max: f64,
    /// By the checkpoints since the last turn.
    freed_bytes: usize,
    /// Bytes that may be proposed. A large proposal leaves a debt.
    credit: f64,
    /// The range whose turn is next.
    next: RangeId,
}

impl Throttle {
    pub(super) const fn new() -> Self {
        Self { buffer_bytes_max: f64::INFINITY, freed_bytes: 0, credit: 0.0, next: RangeId(0) }
    }

    pub(super) const fn set_memory_budget(&mut self, bytes: u64) {
        self.buffer_bytes_max = (bytes / BUDGET_PARTS) as f64;
    }

    /// A checkpoint has freed a write buffer.
    pub(super) const fn note_freed(&mut self, bytes: usize) {
        self.freed_bytes += bytes;
    }

    /// Adds the credit of this turn. Returns whether proposals need any.
    fn update(&mut self, buffer_bytes: usize) -> bool {
        let (free_share, freed) =
            (1.0 - buffer_bytes as f64 / self.buffer_bytes_max, std::mem::take(&mut self.freed_bytes));
        let (is_tight, credit_max) = (free_share < 0.5, self.buffer_bytes_max / CREDIT_PARTS);
        let earned = freed as f64 * (2.0 * free_share * GAIN_MAX).max(GAIN_MIN);
        self.credit = if is_tight { credit_max.min(self.credit + earned) } else { credit_max };
        is_tight
    }

    fn admits(&mut self, id: RangeId, range: &HostedRange) -> bool {
        if self.credit <= 0.0 {
            return false;
        }
        (self.credit, self.next) = (self.credit - range.waiting_bytes() as f64, RangeId(id.0 + 1));
        true
    }
}

impl Host {
    /// Whether a message has changes for which a follower has no room. Raft sends them again, as after a loss.
    pub(super) fn drops_append(&mut self, id: RangeId, body: &Body) -> bool {
        let Body::Append { entries, .. } = body else { return false };
        let drops = self.checkpoints.buffer_bytes(&self.ranges) as f64
            > FOLLOWED_SHARE_MAX * self.throttle.buffer_bytes_max
            && self.ranges.get(&id).is_some_and(|range| range.space.is_overrun())
            && entries.iter().any(|entry| matches!(entry.kind, EntryKind::Data(_)));
        if drops {
            self.kv.metrics().kv_appends_dropped.add(1);
        }
        drops
    }

    /// Takes the ranges that may propose their changes in this turn.
    pub(super) fn take_proposing(&mut self) -> BTreeSet<RangeId> {
        let due = std::mem::take(&mut self.unproposed);
        let is_tight = !due.is_empty() && self.throttle.update(self.checkpoints.buffer_bytes(&self.ranges));
        if is_tight { self.hold_back(due) } else { due }
    }

    #[cold]
    fn hold_back(&mut self, mut due: BTreeSet<RangeId>) -> BTreeSet<RangeId> {
        let checkpoints = self.ranges.values().filter(|range| range.space.is_checkpointing()).count();
        let first = due.split_off(&self.throttle.next);
        let may_propose = |id: &RangeId| {
            let limited = self.ranges.get(id).filter(|range| checkpoints > CHECKPOINTS_FEW || range.space.is_overrun());
            limited.is_none_or(|range| self.throttle.admits(*id, range))
        };
        let proposing;
        (proposing, self.unproposed) = first.into_iter().chain(due).partition(may_propose);
        self.kv.metrics().kv_writes_delayed.add(self.unproposed.len() as u64);
        proposing
    }
}
