//! Reclaims the disk space and memory of idle spaces.
//!
//! Deleted data stays in fjall's tables until more is written to the same space. A journal stays until every space that
//! wrote to it has filled and flushed its memtable. So an emptied node would keep all it ever held. If an idle space
//! has little live data, that data is copied to a keyspace of the next generation, like an installed snapshot, and the
//! old keyspace is deleted. Memtables of idle spaces are flushed when they pin an old journal.

use super::base::{KvBase, Scan, SpaceId};
use super::error::KvError;
use super::fjall_base::{FjallBase, Inner, Place, classify};
use fjall::{AbstractTree, Keyspace};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

/// Bytes in tables and memtables below which nothing is moved. Every move makes fjall (3.1) rewrite its tree of
/// keyspace names and keep the old copy while it runs: over half a megabyte with 256 ranges.
const HELD_BYTES_MIN: u64 = 4 << 20;
/// Live data is moved if the space holds at least this many times as much.
const LEFT_SHARE: u64 = 4;
/// Limit on the live data moved, because checkpoints of other spaces wait meanwhile.
const MOVED_BYTES_MAX: u64 = 64 << 20;
/// Bytes moved at a time.
const PIECE_BYTES: usize = 1 << 20;
/// A larger memtable of an idle space is always flushed, to free its memory.
const MEMTABLE_BYTES_MAX: u64 = 1 << 20;

/// The assumed size of a memtable that waits for its flush.
const SEALED_BYTES: u64 = 16 << 20;

/// Bytes of a keyspace's tables and memtables, approximately.
pub(super) fn held_bytes(data: &Keyspace) -> u64 {
    data.tree.disk_space() + data.tree.active_memtable().size() + data.sealed_memtable_count() as u64 * SEALED_BYTES
}

impl Inner {
    /// Has a keyspace's folder removed as soon as nobody reads it.
    pub(super) fn delete(&self, keyspace: Keyspace) -> Result<(), KvError> {
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner).push(keyspace.tree.clone());
        self.database.delete_keyspace(keyspace).map_err(super::complaint::failed)
    }

    /// Closes the files of removed folders. fjall leaves them in its cache of open files, where they keep their room on
    /// the disk.
    pub(super) fn close_deleted(&self) {
        let mut deleted = self.deleted.lock().unwrap_or_else(PoisonError::into_inner);
        for tree in deleted.extract_if(.., |tree| !tree.tree_config().path.exists()) {
            let Some(open) = &tree.tree_config().descriptor_table else { continue };
            tree.current_version()
                .iter_tables()
                .for_each(|table| open.remove_for_table(&(tree.id(), table.id()).into()));
        }
    }
}

impl FjallBase {
    /// Runs on the committer thread, after the checkpoint of an idle space.
    pub(super) fn reclaim(&self, space: SpaceId) -> Result<(), KvError> {
        match self.move_live_data(space) {
            // The checkpoint is durable, so the data can stay where it is. A later read reports any corruption.
            Err(KvError::Corrupt { .. } | KvError::NoSpace { .. }) | Ok(()) => self.flush_resting(),
            Err(error) => Err(error),
        }
    }

    fn move_live_data(&self, space: SpaceId) -> Result<(), KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(()) };
        let held = held_bytes(&place.data);
        if held < HELD_BYTES_MIN || !self.is_little_left(space, &place, (held / LEFT_SHARE).min(MOVED_BYTES_MAX))? {
            return Ok(());
        }
        let mut install = self.install(space)?;
        let mut scan = Scan { from: Vec::new(), to: None, limit: usize::MAX, bytes_max: PIECE_BYTES };
        loop {
            let page = self.scan(space, &scan)?;
            install.add(&page.pairs)?;
            match page.next {
                Some(next) => scan.from = next,
                None => break,
            }
        }
        install.finish(place.state.applied, &place.state.meta)?;
        tracing::debug!(%space, held, "the base gives back what a space held");
        Ok(())
    }

    /// Whether the live data is at most `bytes_max`. The scan also reads all deleted data, so after a negative result
    /// it is repeated only when the keyspace's length has changed by an eighth.
    fn is_little_left(&self, space: SpaceId, place: &Place, bytes_max: u64) -> Result<bool, KvError> {
        let (written, scanned_len) = (place.data.approximate_len(), place.scanned_len.load(Ordering::Relaxed));
        if scanned_len > 0 && written.abs_diff(scanned_len) <= scanned_len / 8 {
            return Ok(false);
        }
        let mut left = 0;
        for guard in place.data.iter() {
            let (key, value) = guard.into_inner().map_err(|error| classify(space, b"", error))?;
            left += (key.len() + value.len()) as u64;
            if left > bytes_max {
                place.scanned_len.store(written, Ordering::Relaxed);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Flushes idle memtables that are large or may pin an old journal.
    fn flush_resting(&self) -> Result<(), KvError> {
        let has_old_journals = self.inner.database.journal_count() > 1;
        self.inner.flush(|place| place.rests, if has_old_journals { 0 } else { MEMTABLE_BYTES_MAX })
    }
}
