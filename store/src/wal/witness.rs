//! `wal/NOTE`: facts about the log's files that recovery cannot learn from the files themselves.
//! ```text
//! newest rewrite file u64 | its synced bytes u64 | last deleted append file u64 | crc32 u32     little-endian
//! ```
//! A purge copies live data from old files to a rewrite file (`.rewrite`), many records per sync, and deletes the old
//! files afterwards. After a power cut, any record past the last sync may be torn and followed by intact ones.
//! Truncating them all loses nothing, because their source files still exist. A bad record before the last sync is
//! damage.
//!
//! The note also shows whether an absent append file (`.raftlog`) was purged or is missing.
//!
//! The note may be absent, or stale because another version ran meanwhile. Recovery then treats more as torn, and may
//! warn without cause.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

const NAME: &str = "NOTE";

/// The content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    rewritten: u64,
    synced: u64,
    deleted: u64,
}

impl Known {
    /// Bytes of a rewrite file that are known to be on the disk.
    pub(super) fn synced_of(&self, rewritten: u64) -> u64 {
        if self.rewritten == rewritten { self.synced } else { 0 }
    }

    /// Whether an append file was deleted on purpose, if it is not there.
    pub(super) fn is_deleted(&self, appended: u64) -> bool {
        appended <= self.deleted
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk::<4>()?;
        let ([rewritten, synced, deleted], []) = content.as_chunks::<8>() else { return None };
        let [rewritten, synced, deleted] = [rewritten, synced, deleted].map(|number| u64::from_le_bytes(*number));
        (crc32fast::hash(content).to_le_bytes() == *checksum).then_some(Self { rewritten, synced, deleted })
    }

    fn bytes(self) -> Vec<u8> {
        let mut bytes = [self.rewritten, self.synced, self.deleted].map(u64::to_le_bytes).concat();
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }
}

/// The file.
pub(super) struct Note {
    file: File,
    known: Mutex<Known>,
}

impl Note {
    /// Creates it if necessary.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(NAME);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        let known = Known::read(&std::fs::read(&path)?).unwrap_or_default();
        Ok(Self { file, known: Mutex::new(known) })
    }

    pub(super) fn known(&self) -> Known {
        *self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes how far a rewrite file is on the disk, before anything is done that relies on it.
    pub(super) fn set_synced(&self, rewritten: u64, synced: u64) {
        self.change(|known| (known.rewritten, known.synced) = (rewritten, synced));
    }

    /// Call this before an append file is deleted.
    pub(super) fn set_deleted(&self, appended: u64) {
        self.change(|known| known.deleted = known.deleted.max(appended));
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let before = *known;
        change(&mut known);
        if *known != before {
            // A stale note is harmless.
            let _noted = self.file.write_all_at(&known.bytes(), 0).and_then(|()| self.file.sync_data());
        }
    }
}

/// The number of a log file with this ending.
pub(super) fn number_of(path: &Path, ending: &str) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(ending)?.parse().ok()
}

/// A rewrite file in use.
pub(super) struct Rewritten {
    note: Arc<Note>,
    number: u64,
    /// The writer's offset.
    written: AtomicU64,
}

impl Rewritten {
    /// `None` unless `path` is a rewrite file.
    pub(super) fn new(note: &Arc<Note>, path: &Path) -> Option<Self> {
        number_of(path, ".rewrite").map(|number| Self { note: note.clone(), number, written: 0.into() })
    }

    pub(super) fn set_written(&self, written: u64) {
        self.written.store(written, Ordering::Relaxed);
    }

    /// Everything written is on the disk.
    pub(super) fn set_synced(&self) {
        self.note.set_synced(self.number, self.written.load(Ordering::Relaxed));
    }
}
