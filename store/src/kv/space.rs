//! A range's key-value space as its shard sees it: two layers in memory over the base, which is read and written
//! elsewhere.
//!
//! ```text
//!   put, delete ─► active buffer           scan: active, then frozen, then base
//!                      │ checkpoint: freeze
//!                      ▼
//!                  frozen buffer  ── commit with applied index, on a committer ────► base
//!                      │ committed: dropped, the log may be compacted
//!                      ▼
//!                    (gone)
//! ```
//! Invariant: what a reader sees is the state after the last `put` or `delete` before its answer was completed. A base
//! read that began before the commit whose frozen layer has been dropped by now would miss that layer: it is asked
//! again.

use super::base::{Page, Scan, SpaceId, SpaceState};
use super::error::KvError;
use super::jobs::{Answer, JobQueue, KvDone, Work};
use super::metrics::KvMetrics;
use super::scans;
use super::transfer::KvSnapshot;
use super::write_buffer::WriteBuffer;
use bifro_core::span::Priority;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Limits of a space.
#[derive(Clone, Debug)]
pub struct SpaceLimits {
    /// Size of the active write buffer at which [`KvSpace::wants_checkpoint`] is true. Later writes are still accepted,
    /// since the log already has them.
    pub buffer_bytes: usize,
    /// Reads of the base that may be outstanding; at the limit further ones are refused.
    pub reads_max: usize,
}

impl Default for SpaceLimits {
    fn default() -> Self {
        Self { buffer_bytes: 32 << 20, reads_max: 256 }
    }
}

/// The result of a finished job.
pub enum Outcome {
    /// Answers [`KvSpace::scan`].
    Scanned {
        /// The caller's request id.
        request: u64,
        /// The pairs at this moment.
        page: Page,
    },
    /// A checkpoint is durable: the log may be compacted up to and including `applied`.
    Checkpointed {
        /// The index.
        applied: u64,
        /// If it was asked for by [`KvSpace::snapshot`]: the view.
        snapshot: Option<KvSnapshot>,
    },
    /// The base changed during a read, which is being retried.
    Again,
    /// A read (then with its request) or a checkpoint failed. After a failed checkpoint the frozen layer is kept, and
    /// [`KvSpace::checkpoint`] tries it again. After anything but [`KvError::NoSpace`] and [`KvError::Corrupt`] the
    /// process should end.
    Failed {
        /// The read's request.
        request: Option<u64>,
        /// The cause.
        error: KvError,
    },
}

/// The layer that is being committed.
struct Frozen {
    buffer: Arc<WriteBuffer>,
    applied: u64,
    meta: Arc<[u8]>,
    is_running: bool,
}

/// A read that waits for the base.
type Read = (Arc<[Scan]>, Priority);

/// A space. Owned by one shard; no call blocks.
pub struct KvSpace {
    id: SpaceId,
    limits: SpaceLimits,
    active: WriteBuffer,
    applied: u64,
    frozen: Option<Frozen>,
    base: SpaceState,
    /// The base has had nothing to reclaim since its last checkpoint.
    is_rested: bool,
    /// Shared with the jobs.
    commits: Arc<AtomicU64>,
    /// Commits whose frozen layer has been dropped here.
    commits_seen: u64,
    reads: HashMap<u64, Read>,
    queue: JobQueue,
    metrics: Arc<KvMetrics>,
}

impl KvSpace {
    pub(super) fn new(
        id: SpaceId,
        base: SpaceState,
        limits: SpaceLimits,
        queue: JobQueue,
        metrics: Arc<KvMetrics>,
    ) -> Self {
        let (applied, is_rested) = (base.applied, !base.is_inhabited);
        let (commits, reads, active) = Default::default();
        let frozen = None;
        Self { id, limits, active, applied, frozen, base, is_rested, commits, commits_seen: 0, reads, queue, metrics }
    }

    /// Which space.
    pub fn id(&self) -> SpaceId {
        self.id
    }

    /// Index up to which the base has everything.
    pub const fn checkpointed(&self) -> u64 {
        self.base.applied
    }

    /// The owner's record of the last checkpoint.
    pub fn meta(&self) -> &[u8] {
        &self.base.meta
    }

    /// Whether the frozen layer or the base may have the key.
    fn is_below(&self, key: &[u8]) -> bool {
        match self.frozen.as_ref().and_then(|frozen| frozen.buffer.find(key)) {
            Some(in_frozen) => in_frozen.is_some(),
            None => self.base.is_inhabited,
        }
    }

    /// Sets a key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        let below = self.is_below(key);
        self.active.put(key, value, below);
        self.metrics.kv_writes.add(1);
    }

    /// Sets a key that the caller knows to be absent (a fresh sequence number, say): if it is deleted before the next
    /// checkpoint, the base never sees it. A wrong claim brings an old value back when the key is deleted.
    pub fn put_new(&mut self, key: &[u8], value: &[u8]) {
        debug_assert!(self.lookup(key).is_none(), "the key is there");
        self.active.put(key, value, false);
        self.metrics.kv_writes.add(1);
    }

    /// Deletes a key, whether it is there or not.
    pub fn delete(&mut self, key: &[u8]) {
        let below = self.is_below(key);
        if self.active.delete(key, below) {
            self.metrics.kv_annihilated.add(1);
        }
        self.metrics.kv_writes.add(1);
    }

    /// Says that all writes of the log up to `index` are in.
    ///
    /// # Panics
    /// If the index goes back.
    pub fn set_applied(&mut self, index: u64) {
        assert!(index >= self.applied, "{}: applied goes from {} back to {index}", self.id, self.applied);
        self.applied = index;
    }

    /// Bytes of both layers in memory.
    pub fn buffer_bytes(&self) -> usize {
        self.active.bytes() + self.frozen.as_ref().map_or(0, |frozen| frozen.buffer.bytes())
    }

    /// Whether a checkpoint would delete records from the base. It looks at every key of the active layer.
    pub fn has_deletions(&self) -> bool {
        self.active.range(b"", None).any(|(_, value)| value.is_none())
    }

    /// Whether the active layer has reached its limit and no checkpoint is running.
    pub fn wants_checkpoint(&self) -> bool {
        self.active.bytes() >= self.limits.buffer_bytes && !self.is_checkpointing()
    }

    /// Whether the active layer has reached its limit again before the checkpoint of the last one has ended.
    pub fn is_overrun(&self) -> bool {
        self.active.bytes() >= self.limits.buffer_bytes && self.is_checkpointing()
    }

    /// Whether the last checkpoint came from [`Self::rest`], so that another would reclaim nothing.
    pub const fn is_rested(&self) -> bool {
        self.is_rested
    }

    /// Whether a checkpoint is running.
    pub fn is_checkpointing(&self) -> bool {
        self.frozen.as_ref().is_some_and(|frozen| frozen.is_running)
    }

    /// Whether no job of the space is outstanding: it may be dropped, and opened again.
    pub fn is_idle(&self) -> bool {
        self.reads.is_empty() && !self.is_checkpointing()
    }

    /// The value of a key, if it is in memory.
    pub(super) fn lookup(&self, key: &[u8]) -> Option<&[u8]> {
        self.layers().into_iter().flatten().find_map(|layer| layer.find(key)).flatten()
    }

    /// Scans memory only. The result is complete if the base has no keys in the range: before the first checkpoint, or
    /// above all checkpointed keys.
    pub fn scan_buffer(&self, scans: &[Scan]) -> Page {
        scans::join(self.layers(), scans.iter().map(|_| Page::default()), scans)
    }

    /// Whether the base is empty, so that [`Self::scan_buffer`] is complete.
    pub fn is_all_hot(&self) -> bool {
        !self.base.is_inhabited
    }

    pub(super) fn layers(&self) -> [Option<&WriteBuffer>; 2] {
        [Some(&self.active), self.frozen.as_ref().map(|frozen| &*frozen.buffer)]
    }

    /// Asks for one page with the pairs of these scans, in their order; [`Outcome::Scanned`] answers. The limits of a
    /// scan count the pairs of the earlier ones too. False if too many reads are outstanding, or the request's number
    /// is.
    pub fn scan(&mut self, request: u64, scans: Arc<[Scan]>, priority: Priority) -> bool {
        if self.reads.len() >= self.limits.reads_max || self.reads.contains_key(&request) {
            return false;
        }
        self.metrics.kv_cold_reads.add(1);
        self.ask(request, (scans, priority));
        true
    }

    fn ask(&mut self, request: u64, (scans, priority): Read) {
        self.push(Work::Scan { request, scans: scans.clone(), priority });
        self.reads.insert(request, (scans, priority));
    }

    pub(super) fn push(&self, work: Work) {
        self.queue.push(self.id, work, self.commits.clone());
    }

    /// Begins a checkpoint of everything applied so far, with a small record of the owner's. [`Outcome::Checkpointed`]
    /// answers, or [`Outcome::Failed`]. False if one is running. After a failed one, what was frozen then is tried
    /// again, with its own index and record.
    pub fn checkpoint(&mut self, meta: &[u8]) -> bool {
        self.begin(meta, false, false)
    }

    /// As [`Self::checkpoint`], for an idle space. The base then reclaims the storage of deleted data, which takes
    /// longer.
    pub fn rest(&mut self, meta: &[u8]) -> bool {
        self.begin(meta, true, false)
    }

    /// As [`Self::checkpoint`], and then opens a view of it for a transfer.
    pub fn snapshot(&mut self, meta: &[u8]) -> bool {
        self.begin(meta, false, true)
    }

    fn begin(&mut self, meta: &[u8], rests: bool, opens_view: bool) -> bool {
        if self.is_checkpointing() {
            return false;
        }
        let (active, applied) = (&mut self.active, self.applied);
        let frozen = self.frozen.get_or_insert_with(|| {
            let buffer = Arc::new(std::mem::take(active));
            Frozen { buffer, applied, meta: meta.into(), is_running: true }
        });
        frozen.is_running = true;
        let (buffer, applied, meta) = (frozen.buffer.clone(), frozen.applied, frozen.meta.clone());
        self.push(Work::Commit { buffer, applied, meta, rests, opens_view });
        true
    }

    /// Handles a finished job of this space.
    ///
    /// # Panics
    /// If it belongs to another space, or is the end of a drop or of a step of a transfer.
    pub fn complete(&mut self, done: KvDone) -> Outcome {
        assert_eq!(done.space, self.id);
        let is_stale = done.commits < self.commits_seen;
        match done.answer {
            Answer::Scanned { request, result } => self.complete_scan(request, result, is_stale),
            Answer::Committed { result, took, is_rested } => {
                self.is_rested = is_rested && result.is_ok();
                self.metrics.kv_checkpoint_micros.add(took.as_micros() as u64);
                self.complete_commit(result, done.commits)
            }
            Answer::Dropped { .. } => unreachable!("a dropped space is not here any more"),
            Answer::Transfer(_) => unreachable!("transfers are their owner's business"),
        }
    }

    fn complete_scan(&mut self, request: u64, result: Result<Vec<Page>, KvError>, is_stale: bool) -> Outcome {
        let read = self.reads.remove(&request).expect("the jobs answer what was asked, once");
        match result {
            Ok(_) if is_stale => {
                self.metrics.kv_cold_reads_again.add(1);
                self.ask(request, read);
                Outcome::Again
            }
            Ok(pages) => Outcome::Scanned { request, page: scans::join(self.layers(), pages, &read.0) },
            Err(error) => {
                if matches!(error, KvError::Corrupt { .. }) {
                    self.metrics.kv_corruptions.add(1);
                }
                Outcome::Failed { request: Some(request), error }
            }
        }
    }

    fn complete_commit(&mut self, result: Result<Option<KvSnapshot>, KvError>, commits: u64) -> Outcome {
        let frozen = self.frozen.as_mut().expect("a commit is of a frozen layer");
        frozen.is_running = false;
        // A commit may have succeeded and the view after it failed; then the layer is in the base, too, and stays until
        // the next.
        let snapshot = match result {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.metrics.kv_checkpoint_failures.add(1);
                return Outcome::Failed { request: None, error };
            }
        };
        let Frozen { buffer, applied, meta, .. } = self.frozen.take().expect("just seen");
        self.commits_seen = commits;
        self.base.is_inhabited |= buffer.range(b"", None).any(|(_, value)| value.is_some());
        self.base.applied = applied;
        self.base.meta = meta.to_vec();
        self.metrics.kv_checkpoints.add(1);
        self.metrics.kv_checkpoint_bytes.add(buffer.bytes() as u64);
        self.metrics.kv_checkpoint_keys.add(buffer.len() as u64);
        Outcome::Checkpointed { applied, snapshot }
    }

    /// Asks for [`KvBase::compact`](super::KvBase::compact) after the running checkpoint. There is no answer.
    pub fn compact(&self) {
        self.push(Work::Compact);
    }
}
