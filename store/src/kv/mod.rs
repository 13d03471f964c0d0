//! The key-value engine under ranges: per range a write buffer in memory above a base that blocks.
//!
//! - The Raft log is the write buffer's log: nothing is synced here but checkpoints, and after a crash the log is
//!   replayed after [`KvSpace::checkpointed`].
//! - A checkpoint freezes the write buffer and commits it with its applied index, atomically and synced, on another
//!   thread; only [`Outcome::Checkpointed`] lets the log be compacted.
//! - A key that comes and goes between two checkpoints ([`KvSpace::put_new`], then [`KvSpace::delete`]) never reaches
//!   the base.
//! - The shard reads memory itself ([`KvSpace::scan_buffer`]). A thread reads the base, and answers later.
//! - Every record has a checksum over its key and value, verified at every read: [`KvError::Corrupt`].
//!
//! ```text
//! shard: KvSpace (active, frozen) ── jobs ──► readers, committers, transfer thread ─► KvBase: FjallBase | MemoryBase
//!          ▲                                             │
//!          └── complete(KvDone) ◄── KvShard::poll ◄──────┘ and a wake
//! ```
//! `tests/conformance.rs` is what a base must do, as code. `bench/tools/src/bin/storage.rs` measures a checkpoint.

mod base;
mod compaction;
mod complaint;
mod config;
mod error;
mod fjall_base;
mod flushing;
mod inspect;
mod jobs;
mod journal;
mod keyspaces;
mod memory;
mod mend;
mod merge;
mod metrics;
mod reclaim;
mod record;
mod room;
mod scans;
mod space;
mod tables;
mod transfer;
mod trees;
mod unflushed;
mod write_buffer;

pub use base::{Change, Commit, KvBase, KvInstall, KvView, Page, Pair, Scan, SpaceId, SpaceState};
pub use bifro_core::span::Priority;
pub use config::{FjallConfig, files_cached};
pub use error::KvError;
pub use fjall_base::FjallBase;
pub use jobs::{JobRunner, KvDone};
pub use memory::MemoryBase;
pub(crate) use mend::Mending;
pub use metrics::KvMetrics;
pub use space::{KvSpace, Outcome, SpaceLimits};
pub use transfer::{InstallStep, KvSnapshot, Transfer};

use crate::fatal::{Fatal, Wake};
use bifro_core::time::Instant;
use jobs::{JobQueue, Work};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often the memory of the engines is added up. It takes a visit to each range.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The engines count as at most the memory budget divided by this. They are set up to need less, but a start may replay
/// the journals of a larger budget. Only further writes free that memory, so it must not make the node refuse them.
const ENGINE_BUDGET_PARTS: u64 = 4;

/// The engine of a node: a base and its job runner. Dropped after the shards; finishes queued jobs first.
pub struct KvEngine {
    base: Arc<dyn KvBase>,
    runner: JobRunner,
    shards: Arc<AtomicU64>,
}

impl KvEngine {
    /// Runs jobs on threads. `fatal` is called if the base fails in the background.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn new(base: Arc<dyn KvBase>, committers: usize, fatal: Fatal) -> std::io::Result<Self> {
        Ok(Self { runner: JobRunner::threads(base.clone(), committers, fatal)?, base, shards: Arc::default() })
    }

    /// Without threads, for the simulator: [`Self::runner`] steps.
    pub fn stepped(base: Arc<dyn KvBase>) -> Self {
        Self { runner: JobRunner::stepped(base.clone()), base, shards: Arc::default() }
    }

    /// The job runner.
    pub fn runner(&self) -> &JobRunner {
        &self.runner
    }

    /// Creates a shard's handle. `wake` is called whenever [`KvShard::poll`] has something new.
    pub fn shard(&self, wake: Wake, limits: SpaceLimits) -> KvShard {
        let (base, queue) = (self.base.clone(), self.runner.queue(wake));
        self.shards.fetch_add(1, Ordering::Relaxed);
        let (shards, metrics, measure_at) = (self.shards.clone(), Arc::default(), Instant::default());
        KvShard { base, queue, limits, shards, metrics, measure_at, engine_bytes_max: u64::MAX }
    }
}

/// A shard's handle to the engine.
pub struct KvShard {
    base: Arc<dyn KvBase>,
    queue: JobQueue,
    limits: SpaceLimits,
    /// How many share the base.
    shards: Arc<AtomicU64>,
    metrics: Arc<KvMetrics>,
    /// When [`KvMetrics::engine_bytes`] is measured again.
    measure_at: Instant,
    engine_bytes_max: u64,
}

impl KvShard {
    /// Opens a space, which begins empty and at applied index 0 if the base does not know it. From memory: does not
    /// block.
    ///
    /// # Errors
    /// An error of the base.
    pub fn open(&self, id: SpaceId) -> Result<KvSpace, KvError> {
        let state = self.base.state(id)?;
        Ok(KvSpace::new(id, state, self.limits.clone(), self.queue.clone(), self.metrics.clone()))
    }

    /// A page of a space, read on this thread: for the start, at which all shards read side by side.
    ///
    /// # Errors
    /// An error of the base.
    pub fn scan_now(&self, space: &KvSpace, scans: &[Scan]) -> Result<Page, KvError> {
        let pages = scans::read(&*self.base, space.id(), scans).inspect_err(|error| self.base.report(error))?;
        Ok(scans::join(space.layers(), pages, scans))
    }

    /// Removes a space from the base, after its queued jobs. Discard their results. Do not reopen the id before
    /// [`KvDone::dropped`] has confirmed the removal.
    pub fn drop_space(&self, space: KvSpace) {
        space.push(Work::Drop);
    }

    /// Appends finished jobs to `out`, each for [`KvSpace::complete`] of its space.
    pub fn poll(&self, out: &mut Vec<KvDone>) {
        out.extend(std::iter::from_fn(|| self.queue.done_queue.done.pop()));
    }

    /// Whether [`Self::poll`] would find nothing. Call it after announcing a park and before parking.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.queue.done_queue.done.is_empty()
    }

    pub(crate) const fn set_memory_budget(&mut self, bytes: u64) {
        self.engine_bytes_max = bytes / ENGINE_BUDGET_PARTS;
    }

    /// From time to time, counts the shard's log entries in memory, and an equal part of the base.
    pub(crate) fn measure_engines(&mut self, now: Instant, entry_bytes: impl FnOnce() -> usize) {
        if self.measure_at <= now {
            self.measure_at = now + MEASURE_INTERVAL;
            let base_bytes = self.base.resident_bytes() / self.shards.load(Ordering::Relaxed);
            self.metrics.engine_bytes.set(entry_bytes() as u64 + base_bytes);
        }
    }

    /// The memory of the standbys, and of the engines up to their part of the budget.
    #[inline]
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.metrics.standby_bytes.read() + self.metrics.engine_bytes.read().min(self.engine_bytes_max)
    }

    /// This shard's metrics.
    pub fn metrics(&self) -> Arc<KvMetrics> {
        self.metrics.clone()
    }
}

#[cfg(test)]
mod tests;
