//! Slows proposals down to the pace of the checkpoints, as the write buffers fill their part of the memory budget.
//!
//! Each finished checkpoint gives credit for more proposals, and the ranges take turns. The fuller the buffers are, the
//! less it gives. So publishers get their answers evenly, and slow down step by step. A sudden stop would look like a
//! failure, and their publishes would time out.
//!
//! A follower whose buffers still grow takes no more entries. Its leader then goes on without it, or waits.

use crate::host::replica::{HostedRange, Ranges};
use crate::kv::KvMetrics;
use bifro_core::ids::RangeId;
use bifro_raft::{Entry, EntryKind};
use std::sync::Arc;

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

pub(crate) struct Throttle {
    buffer_bytes_max: f64,
    /// By the checkpoints since the last turn.
    freed_bytes: usize,
    /// Bytes that may be proposed. A large proposal leaves a debt.
    credit: f64,
    /// The range whose turn is next.
    next: RangeId,
    metrics: Arc<KvMetrics>,
}

impl Throttle {
    pub(super) const fn new(metrics: Arc<KvMetrics>) -> Self {
        Self { buffer_bytes_max: f64::INFINITY, freed_bytes: 0, credit: 0.0, next: RangeId(0), metrics }
    }

    pub(crate) const fn set_memory_budget(&mut self, bytes: u64) {
        self.buffer_bytes_max = (bytes / BUDGET_PARTS) as f64;
    }

    /// A checkpoint has freed a write buffer.
    pub(crate) const fn note_freed(&mut self, bytes: usize) {
        self.freed_bytes += bytes;
    }

    /// Adds the credit of this turn. Returns whether proposals need any.
    pub(super) fn update(&mut self, buffer_bytes: usize) -> bool {
        let (free_share, freed) =
            (1.0 - buffer_bytes as f64 / self.buffer_bytes_max, std::mem::take(&mut self.freed_bytes));
        let (is_tight, credit_max) = (free_share < 0.5, self.buffer_bytes_max / CREDIT_PARTS);
        let earned = freed as f64 * (2.0 * free_share * GAIN_MAX).max(GAIN_MIN);
        self.credit = if is_tight { credit_max.min(self.credit + earned) } else { credit_max };
        is_tight
    }

    /// Keeps the ranges in `due` that may propose in this turn, and moves the others into `delayed`.
    #[cold]
    pub(super) fn divide(&mut self, due: &mut Vec<RangeId>, delayed: &mut Vec<RangeId>, ranges: &Ranges) {
        let checkpoints = ranges.values().filter(|range| range.space.is_checkpointing()).count();
        due.sort_unstable_by_key(|id| (*id < self.next, *id));
        delayed.extend(due.extract_if(.., |id| {
            let range = &ranges[id];
            if checkpoints <= CHECKPOINTS_FEW && !range.space.is_overrun() {
                return false;
            }
            let has_credit = self.credit > 0.0;
            if has_credit {
                self.credit -= range.waiting_bytes() as f64;
                self.next = RangeId(id.0 + 1);
            }
            !has_credit
        }));
        self.metrics.kv_writes_delayed.add(delayed.len() as u64);
    }

    /// Whether a follower has no room for these entries, while all write buffers have `buffer_bytes`. Raft sends them
    /// again, as after a loss.
    pub(crate) fn refuses(&self, entries: &[Entry], range: Option<&HostedRange>, buffer_bytes: usize) -> bool {
        let refuses = buffer_bytes as f64 > FOLLOWED_SHARE_MAX * self.buffer_bytes_max
            && range.is_some_and(|range| range.space.is_overrun())
            && entries.iter().any(|entry| matches!(entry.kind, EntryKind::Data(_)));
        if refuses {
            self.metrics.kv_appends_dropped.add(1);
        }
        refuses
    }
}
