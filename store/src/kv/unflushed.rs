//! `keyspaces/N/unflushed`: which batches of a keyspace are only in the journals. fjall deletes old journals by itself,
//! so without this file, a lost or shortened journal would silently leave holes in the data.
//! ```text
//! version of the keyspace | first sequence number | last sequence number                    `sealed.rs`
//! ```
//! The file is written after its batches are synced, and applies only while the keyspace has that version, because a
//! flush makes a new one. So an old or torn file is never wrong, and needs no sync. Earlier releases ignore it.

use super::trees;
use crate::sealed;
use fjall::{AbstractTree, Keyspace};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

pub(super) const UNFLUSHED: &str = "unflushed";

/// Batches that the journals must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Needed {
    pub(super) version: u64,
    pub(super) first: u64,
    pub(super) last: u64,
}

impl Needed {
    pub(super) fn read(folder: &Path) -> Option<Self> {
        Self::of_any_version(folder).filter(|needed| trees::version(folder).is_ok_and(|(now, _)| now == needed.version))
    }

    /// Batches that were synced, but may be flushed by now.
    pub(super) fn of_any_version(folder: &Path) -> Option<Self> {
        let [version, first, last] = sealed::unseal(&std::fs::read(folder.join(UNFLUSHED)).ok()?)?.try_into().ok()?;
        Some(Self { version, first, last })
    }
}

/// What the file of one keyspace says, and the memtable that holds those batches.
#[derive(Default)]
pub(super) struct Unflushed(Mutex<Option<(u64, Needed)>>);

impl Unflushed {
    /// Updates the file. All batches of the keyspace must be synced.
    pub(super) fn note(&self, keyspace: &Keyspace) {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // In this order: a memtable that is still active was not flushed in the version that was read before.
        let version = keyspace.tree.current_version().id();
        let memtable = keyspace.tree.active_memtable();
        let Some(last) = memtable.get_highest_seqno().filter(|last| *last > 0) else { return };
        let first = noted.filter(|(id, _)| *id == memtable.id()).map_or(last, |(_, needed)| needed.first);
        let now = Some((memtable.id(), Needed { version, first, last }));
        // A start also replays batches that the tables have.
        if *noted == now || keyspace.tree.get_highest_persisted_seqno() >= Some(last) {
            return;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(keyspace.path().join(UNFLUSHED));
        if file.and_then(|mut file| file.write_all(&sealed::seal(&[version, first, last]))).is_ok() {
            *noted = now;
        }
    }
}
