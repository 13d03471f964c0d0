//! Writes a large checkpoint straight into a table.
//!
//! fjall's journal would repeat what the Raft log has already, and one lock and one worker serve all its writers. So a
//! committer writes the table itself, and the [compactions](super::compaction) that are due follow.
//!
//! The table holds the space's new state too, under [`STATE_KEY`], so that data and applied index cannot part. The
//! catalog gets the state afterwards, or at the next start.
//!
//! That record is never deleted. fjall replays the batches of its journals that are newer than every record in the
//! tables. So without the record, a key that a table has deleted could come back after a compaction.
//!
//! Releases 0.4 and 0.5 write tables of retained messages without that record, and without deletions. A crash can leave
//! such a table ahead of the catalog. The start then applies log entries again that the table has already, which is
//! harmless: none of them calls a key [new](super::KvSpace::put_new).

use super::base::{Change, SpaceId, SpaceState};
use super::error::KvError;
use super::fjall_base::{Inner, Place, classify};
use super::{complaint, record};
use crate::wal::free_bytes;
use fjall::{AbstractTree, Keyspace};

/// It follows all keys of ranges, and scans skip it.
pub(super) const STATE_KEY: &[u8] = b"\xff\xffstate";

/// One compaction writes at most about this much, because a larger keyspace has several levels.
const COMPACTION_BYTES_MAX: u64 = 1 << 30;

/// A committer compacts after its checkpoint, while its compactor may be merging another space.
const COMPACTIONS_PER_COMMITTER: u64 = 2;

impl Inner {
    /// Whether these changes should skip the journal. A table needs several syncs, and brings a compaction nearer.
    pub(super) fn prefers_table(&self, place: &Place, changes: &[Change<'_>]) -> bool {
        // Deletions count too: the journal and the memtable would hold each of them in memory twice more.
        let bytes: usize = changes.iter().map(|(key, value)| value.unwrap_or(key).len()).sum();
        bytes >= self.config.table_bytes_min && self.has_room_to_compact(place)
    }

    /// Whether the disk has room for all compactions that may run at once. If not, fjall's one worker does them.
    pub(super) fn has_room_to_compact(&self, place: &Place) -> bool {
        let compactions = COMPACTIONS_PER_COMMITTER * self.config.committers as u64;
        let compacted = place.data.tree.disk_space().min(COMPACTION_BYTES_MAX) * compactions;
        free_bytes(&self.path).is_ok_and(|free| free >= self.config.reserve_bytes + compacted)
    }

    /// Completes a checkpoint whose table was written just before a crash.
    pub(super) fn adopt_state_of_table(&self, space: SpaceId, mut place: Place) -> Result<(), KvError> {
        match state_of_table(space, &place.data)? {
            // A planted mistake, which the torture must find.
            #[cfg(feature = "mutations")]
            _ if std::env::var("BIFRO_PLANTED").is_ok_and(|name| name == "IgnoreStateOfTable") => Ok(()),
            Some(state) if state.applied > place.state.applied => {
                // The process may have been killed before it had synced the name of the table's version.
                crate::aside::sync(place.data.path())?;
                place.state = state;
                self.commit_place(space, place, self.database.batch())
            }
            _ => Ok(()),
        }
    }
}

/// Adds the changes and the place's state to its keyspace, as one. They are durable when it returns.
pub(super) fn write(space: SpaceId, place: &Place, changes: &[Change<'_>]) -> Result<(), KvError> {
    let write = || {
        // `Keyspace::start_ingestion` would lock the journal for all syncs, against other writers of this keyspace.
        // There are none.
        let mut table = place.data.tree.ingestion()?;
        for &(key, value) in changes {
            match value {
                Some(value) => table.write(key, record::seal(key, value))?,
                None => table.write_tombstone(key)?,
            }
        }
        let state = record::seal_state(space, place.generation, &place.state);
        table.write(STATE_KEY, record::seal(STATE_KEY, &state))?;
        table.finish()
    };
    write().map_err(|error| complaint::failed(error.into()))
}

fn state_of_table(space: SpaceId, data: &Keyspace) -> Result<Option<SpaceState>, KvError> {
    let sealed = data.get(STATE_KEY).map_err(|error| classify(space, STATE_KEY, error))?;
    sealed.map(|sealed| Ok(record::open_state(space, record::open(space, STATE_KEY, &sealed)?)?.1)).transpose()
}
