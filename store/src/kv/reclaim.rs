//! Reclaims the disk space and memory of idle spaces.
//!
//! Deleted data stays in fjall's tables until more is written to the same space. A journal stays until every space that
//! wrote to it has filled and flushed its memtable. So an emptied node would keep all it ever held. If an idle space
//! has little live data, its tables are compacted. Memtables of idle spaces are flushed when they pin an old journal.

use super::base::SpaceId;
use super::complaint;
use super::error::KvError;
use super::fjall_base::{FjallBase, Inner, Place, RESTING_RESERVE, classify};
use fjall::{AbstractTree, Keyspace};
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Table};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

/// Bytes in tables and memtables below which a compaction is not worth its syncs: 32 MiB in 256 ranges.
const HELD_BYTES_MIN: u64 = 128 << 10;
/// A space is compacted if it holds at least this many times its live data.
const LEFT_SHARE: u64 = 4;
/// Limit on the live data that is rewritten, because the committer's other spaces wait meanwhile.
const LIVE_BYTES_MAX: u64 = 64 << 20;
/// A larger memtable of an idle space is always flushed, to free its memory.
const MEMTABLE_BYTES_MAX: u64 = 1 << 20;

/// The assumed size of a memtable that waits for its flush.
const SEALED_BYTES: u64 = 16 << 20;

/// Bytes of a keyspace's tables and memtables, approximately.
pub(super) fn held_bytes(data: &Keyspace) -> u64 {
    data.tree.disk_space() + data.tree.active_memtable().size() + data.sealed_memtable_count() as u64 * SEALED_BYTES
}

type Records<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// Reads a table past the block cache. Otherwise a backlog that nobody reads would fill that, and push out what is hot.
fn records_of(table: &Table) -> Records<'_> {
    match table.scan() {
        Ok(records) => Box::new(records),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}

impl Inner {
    /// Has a keyspace's folder removed as soon as nobody reads it.
    pub(super) fn delete(&self, keyspace: Keyspace) -> Result<(), KvError> {
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner).push(keyspace.tree.clone());
        self.database.delete_keyspace(keyspace).map_err(complaint::failed)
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
    /// Runs on the space's committer, after the checkpoint of an idle space.
    pub(super) fn reclaim(&self, space: SpaceId) -> Result<(), KvError> {
        match self.compact_if_mostly_deleted(space) {
            // The checkpoint is durable, so the data can stay where it is. A later read reports any corruption.
            Err(KvError::Corrupt { .. }) | Ok(()) => self.flush_resting(),
            Err(error) => Err(error),
        }
    }

    fn compact_if_mostly_deleted(&self, space: SpaceId) -> Result<(), KvError> {
        let Some(place) = self.inner.place(space) else { return Ok(()) };
        place.is_reclaim_postponed.store(false, Ordering::Relaxed);
        let held = held_bytes(&place.data);
        let live_max = (held / LEFT_SHARE).min(LIVE_BYTES_MAX);
        if held < HELD_BYTES_MIN {
            return Ok(());
        }
        let Some(live) = self.live_bytes(space, &place, live_max)? else { return Ok(()) };
        // While a view of any space is open, a compaction would copy the deleted data instead of dropping it.
        let has_views = Arc::strong_count(&self.inner.views) > 1;
        let reserve = self.inner.config.reserve_bytes / RESTING_RESERVE;
        let unflushed = place.data.tree.active_memtable().size();
        if has_views || self.inner.check_room((live + unflushed) as usize, reserve).is_err() {
            place.is_reclaim_postponed.store(true, Ordering::Relaxed);
            return Ok(());
        }
        tracing::debug!(%space, held, "the base gives back what a space held");
        self.compact_whole(space, &place)
    }

    pub(super) fn compact_whole(&self, space: SpaceId, place: &Place) -> Result<(), KvError> {
        self.inner.flush_and_wait(&place.data)?;
        // fjall keeps replaced records until a flush has told it that nobody reads them. Tables need no flush.
        self.inner.flush_and_wait(&self.inner.catalog)?;
        place.data.major_compact().map_err(|error| classify(space, b"", error))?;
        place.scanned_len.store(0, Ordering::Relaxed);
        self.touch(space, place)
    }

    /// Flushes a write that changes nothing. fjall (3.1) keeps a journal until the space's tables have an entry as new
    /// as the journal's last, and a compaction may have dropped that entry. The flush also deletes replaced tables.
    fn touch(&self, space: SpaceId, place: &Place) -> Result<(), KvError> {
        const KEY: &[u8] = &[0];
        let mut batch = self.inner.database.batch();
        match place.data.get(KEY).map_err(|error| classify(space, KEY, error))? {
            Some(sealed) => batch.insert(&place.data, KEY, sealed),
            None => batch.remove(&place.data, KEY),
        }
        self.inner.commit_place(space, place.clone(), batch)?;
        self.inner.flush_and_wait(&place.data)
    }

    /// The size of the live data, if it is at most `bytes_max`. The scan also reads all deleted data, so after `None`
    /// it is repeated only when the keyspace's length has changed by an eighth.
    fn live_bytes(&self, space: SpaceId, place: &Place, bytes_max: u64) -> Result<Option<u64>, KvError> {
        let (written, scanned_len) = (place.data.approximate_len(), place.scanned_len.load(Ordering::Relaxed));
        if scanned_len > 0 && written.abs_diff(scanned_len) <= scanned_len / 8 {
            return Ok(None);
        }
        let tree = &place.data.tree;
        let memtable = tree.active_memtable();
        self.inner.wait_for_worker(|| place.data.sealed_memtable_count() == 0)?;
        let (version, mut left, mut last_key) = (tree.current_version(), 0, None);
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let mut sources = Vec::from_iter(runs.map(|run| -> Records<'_> { Box::new(run.iter().flat_map(records_of)) }));
        sources.push(Box::new(memtable.iter().map(Ok)));
        // The newest record of a key comes first.
        for record in Merger::new(sources) {
            let InternalValue { key, value } = record.map_err(|error| classify(space, b"", error.into()))?;
            if last_key.as_ref() != Some(&key.user_key) && !key.is_tombstone() {
                left += (key.user_key.len() + value.len()) as u64;
            }
            if left > bytes_max {
                place.scanned_len.store(written, Ordering::Relaxed);
                return Ok(None);
            }
            last_key = Some(key.user_key);
        }
        Ok(Some(left))
    }

    /// Flushes idle memtables that are large or may pin an old journal.
    fn flush_resting(&self) -> Result<(), KvError> {
        let has_old_journals = self.inner.database.journal_count() > 1;
        self.inner.flush(|place| place.rests, if has_old_journals { 0 } else { MEMTABLE_BYTES_MAX })
    }
}
