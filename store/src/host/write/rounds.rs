//! Lets a shard replicate one *round* of entries at a time.
//!
//! An idle shard proposes at once. While its entries are on their way, it gathers the next ones. These then share their
//! datagrams and syncs on all nodes.

use crate::host::replica::{Gate, Ranges};
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_core::timing::GATHERED_MAX;

/// The last entry that a shard has proposed for a range with peers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    range: RangeId,
    gate: Gate,
    /// The next round begins then, even if this range is slow.
    until: Instant,
}

impl Round {
    pub(super) fn begin(now: Instant, range: RangeId, gate: Gate) -> Self {
        Self { range, gate, until: now + GATHERED_MAX }
    }

    pub(super) const fn until(&self) -> Instant {
        self.until
    }

    pub(super) fn is_over(&self, now: Instant, ranges: &Ranges) -> bool {
        self.until <= now || ranges.get(&self.range).is_none_or(|range| range.applied() >= self.gate)
    }
}
