//! Keeps fjall's journals and memtables small, however many spaces there are: a start reads the journals into memory
//! again.
//!
//! fjall (3.1) begins a new journal, and looks at the size of the old ones, only when it flushes a memtable. Hundreds
//! of spaces that fill evenly have gigabytes in memory before the first one is full. So all are flushed whenever
//! [`journal_bytes`](super::FjallConfig::journal_bytes) have been written.
//!
//! [Tables](super::tables) count too, when they are written and when a compaction replaces them. Only a flush lets
//! fjall delete their files.

use super::complaint;
use super::error::KvError;
use super::fjall_base::{Inner, Place};
use fjall::{AbstractTree, Keyspace, PersistMode};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Limit on queued flushes. The worker's queue has 1,000 slots, shared with compactions, and the worker itself blocks
/// when it is full.
const WAITING_MAX: usize = 320;
/// How often the worker is polled.
const POLL: Duration = Duration::from_millis(5);

/// What a change takes in a memtable beside its key and value. In the journal it takes less.
pub(super) const CHANGE_BYTES: usize = 112;

/// The memory of a keyspace: its memtables, and the filters and indexes that are not in the cache. fjall frees a
/// flushed memtable only at the next flush.
pub(super) fn resident_bytes(keyspace: &Keyspace) -> u64 {
    let tree = &keyspace.tree;
    let memtables = tree.get_version_history_lock().memtable_size_sum();
    memtables + (tree.pinned_filter_size() + tree.pinned_block_index_size()) as u64
}

impl Inner {
    /// Counts written bytes, and flushes all spaces at the limit. It waits for the previous flush first, because
    /// memtables would pile up behind a busy worker.
    pub(super) fn note_written(&self, bytes: usize) -> Result<(), KvError> {
        let is_due = |written| written >= self.config.journal_bytes;
        if !is_due(self.written.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64) {
            return Ok(());
        }
        // Another committer may be first.
        let is_begun = || !is_due(self.written.load(Ordering::Relaxed));
        self.wait_for_worker(|| is_begun() || self.database.outstanding_flushes() == 0)?;
        let reset = self.written.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| is_due(it).then_some(0));
        if reset.is_ok() { self.flush(|_| true, 0) } else { Ok(()) }
    }

    /// Schedules a flush of the chosen spaces and of the catalog, for memtables larger than `above_bytes`.
    pub(super) fn flush(&self, is_chosen: fn(&Place) -> bool, above_bytes: u64) -> Result<(), KvError> {
        let places = self.places();
        let chosen: Vec<_> = places.values().filter(|place| is_chosen(place)).map(|place| place.data.clone()).collect();
        drop(places);
        for keyspace in chosen.iter().chain([&self.catalog]) {
            if keyspace.tree.active_memtable().size() <= above_bytes {
                continue;
            }
            self.schedule_flush(keyspace)?;
        }
        Ok(())
    }

    /// Returns when all that was written to `keyspace` is in its tables.
    pub(super) fn flush_and_wait(&self, keyspace: &Keyspace) -> Result<(), KvError> {
        self.schedule_flush(keyspace)?;
        self.wait_for_worker(|| keyspace.sealed_memtable_count() == 0)
    }

    fn schedule_flush(&self, keyspace: &Keyspace) -> Result<(), KvError> {
        self.wait_for_worker(|| self.database.outstanding_flushes() < WAITING_MAX)?;
        keyspace.rotate_memtable().map(drop).map_err(complaint::failed)
    }

    pub(super) fn wait_for_worker(&self, is_done: impl Fn() -> bool) -> Result<(), KvError> {
        while !is_done() {
            self.pause_for_worker()?;
        }
        Ok(())
    }

    /// Fails if the worker has ended.
    pub(super) fn pause_for_worker(&self) -> Result<(), KvError> {
        self.database.persist(PersistMode::Buffer).map_err(complaint::failed)?;
        std::thread::sleep(POLL);
        Ok(())
    }
}
