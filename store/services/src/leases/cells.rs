//! How the shards of a node share their leases.
//!
//! All shards use the routes that one of them has received, and that shard may be paused while the others go on. So
//! each shard publishes, in a shared cell, until when its reports are valid. The others trust it until then.
//!
//! A shard that loses a lease counts the loss in its cell and reports it by message. Only then does it publish a later
//! time. A shard that has not yet received that many losses does not trust it.
//!
//! A reading is checked against the start of each turn, and that time is taken after the turn's input was read from
//! the kernel. So a message published after a SUBACK is routed by leases that were valid after that SUBACK.

use bifro_core::ids::{RangeIdx, ShardId};
use bifro_core::time::Instant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// One shard's lease state. Written by that shard, read by all.
#[derive(Debug)]
#[repr(align(128))]
struct Cell {
    /// The shard's reports are valid until then, in microseconds.
    until: AtomicU64,
    /// The number of lease losses that the shard has reported.
    losses: AtomicU64,
}

/// Shared memory in which each shard of a node publishes when its route leases expire.
#[derive(Debug)]
pub(crate) struct LeaseCells {
    shards: Box<[Cell]>,
    ranges: OnceLock<RangeCells>,
}

impl LeaseCells {
    /// One cell for each shard.
    pub(crate) fn new(shards: u16) -> Arc<Self> {
        let empty = |_| Cell { until: AtomicU64::new(Instant::NEVER.as_micros()), losses: AtomicU64::new(0) };
        Arc::new(Self { shards: (0..shards).map(empty).collect(), ranges: OnceLock::new() })
    }
}

/// For each range, when the node's lease on its routes ends. Written by the range's shard, read by all.
///
/// A later time is published only after all shards find the routes that the lease covers.
#[derive(Clone, Debug)]
pub(crate) struct RangeCells(Arc<[AtomicU64]>);

impl RangeCells {
    pub(crate) fn all(&self) -> impl Iterator<Item = Instant> {
        self.0.iter().map(|until| Instant::from_micros(until.load(Ordering::Acquire)))
    }

    /// Returns when the lease would have ended otherwise.
    pub(crate) fn extend(&self, range: RangeIdx, until: Instant) -> Instant {
        Instant::from_micros(self.0[range.index()].fetch_max(until.as_micros(), Ordering::Release))
    }
}

/// One shard's access to the cells, with its latest reading.
#[derive(Debug)]
pub(super) struct CellView {
    shard: ShardId,
    cells: Arc<LeaseCells>,
    /// Losses received, by shard.
    losses: Vec<u64>,
    /// Whether each shard's reports are currently valid.
    trusted: Vec<bool>,
    stale_at: Instant,
}

impl CellView {
    pub(super) fn new(shard: ShardId, cells: Arc<LeaseCells>) -> Self {
        let shards = cells.shards.len();
        Self { shard, cells, losses: vec![0; shards], trusted: vec![true; shards], stale_at: Instant::NEVER }
    }

    /// All shards must ask for the same number of ranges.
    pub(super) fn of_ranges(&self, ranges: u16) -> RangeCells {
        self.cells.ranges.get_or_init(|| RangeCells((0..ranges).map(|_| AtomicU64::new(0)).collect())).clone()
    }

    pub(super) fn read(&mut self, now: Instant) {
        self.stale_at = Instant::NEVER;
        for (at, cell) in self.cells.shards.iter().enumerate() {
            let until = Instant::from_micros(cell.until.load(Ordering::Acquire));
            self.trusted[at] = until > now && cell.losses.load(Ordering::Acquire) == self.losses[at];
            self.stale_at = self.stale_at.min(if self.trusted[at] { until } else { Instant::default() });
        }
    }

    /// Whether the cells must be read again. That is so in every turn while some shard is not trusted.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.stale_at <= now
    }

    pub(super) fn trusts(&self, shard: ShardId) -> bool {
        self.trusted[shard.index()]
    }

    pub(super) fn count_loss_received(&mut self, from: ShardId) {
        self.losses[from.index()] += 1;
    }

    pub(super) fn count_loss_sent(&self) {
        self.cells.shards[self.shard.index()].losses.fetch_add(1, Ordering::Release);
    }

    pub(super) fn publish(&self, until: Instant) {
        self.cells.shards[self.shard.index()].until.store(until.as_micros(), Ordering::Release);
    }
}
