//! Gives back what a space at rest holds and does not need.
//!
//! What is deleted stays in fjall's tables until more is written to the same space; its journals stay until every space that wrote to them
//! has been flushed, which it is when its memtable is full. So an emptied node would keep all that it ever held. Of a space at rest of which
//! little is left, that little moves to a keyspace of the next generation, as an installed snapshot does, and the old one goes as a whole;
//! and the memtables of all spaces at rest are flushed once a journal waits for them.

use super::base::{KvBase, Scan, SpaceId};
use super::error::KvError;
use super::fjall_base::{FjallBase, Inner, Place, sorted};
use fjall::{AbstractTree, Keyspace};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

/// Bytes in tables and memtables below which nothing is moved.
const HELD_BYTES_MIN: u64 = 4 << 20;
/// What is left is moved if it is less than one in so many of the bytes held.
const LEFT_SHARE: u64 = 4;
/// And no more than this: checkpoints of other spaces wait meanwhile.
const MOVED_BYTES_MAX: u64 = 64 << 20;
/// Bytes moved at a time.
const PIECE_BYTES: usize = 1 << 20;
/// A memtable of a space at rest that is larger is flushed in any case: it is memory.
const MEMTABLE_BYTES_MAX: u64 = 1 << 20;

/// What a memtable that waits for its flush is taken for.
const SEALED_BYTES: u64 = 16 << 20;

/// Bytes of a keyspace's tables and memtables, about.
pub(super) fn held_bytes(data: &Keyspace) -> u64 {
    data.tree.disk_space() + data.tree.active_memtable().size() + data.sealed_memtable_count() as u64 * SEALED_BYTES
}

impl Inner {
    /// Has a keyspace's folder removed as soon as nobody reads it.
    pub(super) fn delete(&self, keyspace: Keyspace) -> Result<(), KvError> {
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner).push(keyspace.tree.clone());
        self.database.delete_keyspace(keyspace).map_err(super::complaint::failed)
    }

    /// Closes the files of removed folders. fjall leaves them in its cache of open files, where they keep their room on the disk.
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
    /// After a checkpoint of the space, which is at rest, on the thread that commits.
    pub(super) fn give_back(&self, space: SpaceId) -> Result<(), KvError> {
        match self.move_rest(space) {
            // The checkpoint is made: what cannot be moved stays where it is. Who reads the damaged record hears of it.
            Err(KvError::Corrupt { .. } | KvError::NoSpace { .. }) | Ok(()) => self.flush_resting(),
            Err(error) => Err(error),
        }
    }

    fn move_rest(&self, space: SpaceId) -> Result<(), KvError> {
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

    /// Whether less than so many bytes are left in the space. That takes reading all that is gone from it, so a space of which that was not so is
    /// looked at again only after an eighth more was written to it.
    fn is_little_left(&self, space: SpaceId, place: &Place, bytes_max: u64) -> Result<bool, KvError> {
        let (written, looked_at) = (place.data.approximate_len(), place.looked_at.load(Ordering::Relaxed));
        if looked_at > 0 && written.abs_diff(looked_at) <= looked_at / 8 {
            return Ok(false);
        }
        let mut left = 0;
        for guard in place.data.iter() {
            let (key, value) = guard.into_inner().map_err(|error| sorted(space, b"", error))?;
            left += (key.len() + value.len()) as u64;
            if left > bytes_max {
                place.looked_at.store(written, Ordering::Relaxed);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Flushes what is in the way of old journals, if there are any, and large memtables.
    fn flush_resting(&self) -> Result<(), KvError> {
        let has_old_journals = self.inner.database.journal_count() > 1;
        self.inner.flush(|place| place.rests, if has_old_journals { 0 } else { MEMTABLE_BYTES_MAX })
    }
}
