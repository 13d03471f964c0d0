//! The manifest, `data/WITNESS`: a second record of what the log has promised. A log that is cut short looks complete,
//! so only a record outside of it can show the loss.
//! ```text
//! highest term | last purged append file | last purged rewrite file | (queue, file, synced bytes)...     `sealed.rs`
//! ```
//! The manifest never claims more than is durable, so no crash makes a sound log look damaged:
//! - A length is written after its file is synced, and before the sync is reported. It is itself synced within
//!   [`SYNC_INTERVAL`], so only a power cut can leave it behind.
//! - A purge is synced before the file disappears, and a term before any replica can use it.
//!
//! Releases 0.2 and 0.3 ignore the manifest and create `wal/NOTE`, which this release removes. So a note shows that the
//! manifest is out of date.

use super::records::Header;
use super::shared::Shared;
use crate::{aside, sealed};
use litemap::LiteMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The file's name in the data directory.
pub(crate) const WITNESS: &str = "WITNESS";
/// `newest rewrite file u64 | its synced bytes u64 | last deleted append file u64 | crc32`
const NOTE: &str = "wal/NOTE";

const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Terms are recorded this far ahead, so that an election seldom waits for a second sync. Each repair skips them,
/// and a bad disk can need many repairs, so they are few.
const TERMS_AHEAD: u64 = 16;

/// The two series of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    /// What a purge has copied from old files, many records for each sync.
    Rewrite,
    /// New records.
    Append,
}

/// A file of the log. Files are ordered as the engine replays them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId {
    pub(super) queue: Queue,
    pub(super) number: u64,
}

impl Queue {
    pub(super) const ALL: [Self; 2] = [Self::Rewrite, Self::Append];

    const fn ending(self) -> &'static str {
        match self {
            Self::Rewrite => ".rewrite",
            Self::Append => ".raftlog",
        }
    }

    /// The numbers of its files in a data directory, in order.
    pub(super) fn numbers(self, data: &Path) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        if data.join("wal").try_exists()? {
            for entry in std::fs::read_dir(data.join("wal"))? {
                numbers.extend(number_of(&entry?.path(), self.ending()));
            }
        }
        bifro_core::sort::ascending(&mut numbers);
        Ok(numbers)
    }
}

impl FileId {
    pub(super) fn of(path: &Path) -> Option<Self> {
        Queue::ALL.into_iter().find_map(|queue| Some(Self { queue, number: number_of(path, queue.ending())? }))
    }

    pub(super) fn path(self, data: &Path) -> PathBuf {
        data.join(format!("wal/{:016}{}", self.number, self.queue.ending()))
    }
}

/// The number of a log file with this ending.
pub(super) fn number_of(path: &Path, ending: &str) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(ending)?.parse().ok()
}

/// What the log must contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Known {
    /// No replica has used a higher term.
    pub(super) term: u64,
    /// By queue, the last file that is no longer needed.
    pub(super) purged: [u64; 2],
    pub(super) synced: LiteMap<FileId, u64>,
    /// The manifest is missing, torn or out of date. The rest is then what the files suggest.
    pub(super) is_guessed: bool,
}

impl Known {
    /// Changes nothing.
    pub(super) fn read(data: &Path) -> io::Result<Self> {
        let witnessed = std::fs::read(data.join(WITNESS)).ok().and_then(|bytes| Self::decode(&bytes));
        let note = std::fs::read(data.join(NOTE)).ok();
        if let (Some(known), None) = (&witnessed, &note) {
            return Ok(known.clone());
        }
        let earlier = witnessed.unwrap_or_default();
        let mut known = Self { term: earlier.term, is_guessed: true, ..Self::default() };
        // Release 0.1 has no record of what it deleted.
        let mut deleted = [u64::MAX; 2];
        if let Some(&[number, bytes, appended]) = note.and_then(|note| sealed::checked(&note, 3)).as_deref() {
            known.set_synced(FileId { queue: Queue::Rewrite, number }, bytes);
            deleted = [0, appended];
        }
        for queue in Queue::ALL {
            let (numbers, at) = (queue.numbers(data)?, queue as usize);
            // A crash can leave a harmless gap: the engine keeps old files for reuse, and deletes newer ones.
            let is_harmless = |gap: u64| gap <= deleted[at].max(earlier.purged[at]);
            let gap = numbers.windows(2).rfind(|pair| pair[0] + 1 < pair[1] && is_harmless(pair[1] - 1));
            if let Some(pair) = gap.filter(|_| deleted[at] == u64::MAX) {
                let path = FileId { queue, number: pair[1] - 1 }.path(data);
                tracing::warn!("{} is absent, and no {WITNESS} says why; older log files are ignored", path.display());
            }
            let first = gap.map(|pair| pair[1]).or(numbers.first().copied());
            known.set_purged(FileId { queue, number: first.unwrap_or(1).saturating_sub(1) });
        }
        Ok(known)
    }

    pub(super) fn set_synced(&mut self, file: FileId, bytes: u64) {
        // The name of a file without records may not be durable yet.
        if bytes > Header::BYTES as u64 {
            self.synced.insert(file, bytes);
        }
    }

    fn set_purged(&mut self, FileId { queue, number }: FileId) {
        self.purged[queue as usize] = self.purged[queue as usize].max(number);
        self.synced.retain(|file, _| file.queue != queue || file.number > number);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let numbers = sealed::unseal(bytes)?;
        let (&[term, appended, rewritten], files) = numbers.split_first_chunk()?;
        let file = |&[queue, number, bytes]: &[u64; 3]| {
            Some((FileId { queue: *Queue::ALL.get(queue as usize)?, number }, bytes))
        };
        let synced = files.as_chunks().0.iter().map(file).collect::<Option<_>>()?;
        Some(Self { term, purged: [rewritten, appended], synced, is_guessed: false })
    }

    fn encode(&self) -> Vec<u8> {
        let [rewritten, appended] = self.purged;
        let files = self.synced.iter().flat_map(|(file, bytes)| [file.queue as u64, file.number, *bytes]);
        sealed::seal(&Vec::from_iter([self.term, appended, rewritten].into_iter().chain(files)))
    }
}

/// The open file. Only the log's threads use it.
pub(super) struct Manifest {
    data: PathBuf,
    state: Mutex<State>,
    is_unsynced: AtomicBool,
}

struct State {
    known: Known,
    /// `None` before [`Manifest::begin`], and while the file cannot be written.
    file: Option<Arc<File>>,
}

impl Manifest {
    pub(super) fn new(data: &Path, known: Known) -> Self {
        Self { data: data.to_owned(), state: Mutex::new(State { known, file: None }), is_unsynced: false.into() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn known(&self) -> Known {
        self.state().known.clone()
    }

    /// Writes the file at the start. `term` is the highest in the log.
    pub(super) fn begin(&self, term: u64) -> io::Result<()> {
        self.save(|known| known.term = known.term.max(term.saturating_add(TERMS_AHEAD)))?;
        aside::remove(&self.data.join(NOTE))
    }

    /// Call this before a term is written to the log.
    pub(super) fn cover_term(&self, term: u64) -> io::Result<()> {
        if term <= self.state().known.term {
            return Ok(());
        }
        self.save(|known| known.term = term.saturating_add(TERMS_AHEAD))
    }

    /// Call this before a file is deleted or reused.
    pub(super) fn set_purged(&self, file: FileId) -> io::Result<()> {
        self.save(|known| known.set_purged(file))
    }

    /// Call this after a file is synced.
    pub(super) fn set_synced(&self, file: FileId, bytes: u64) {
        let state = &mut *self.state();
        state.known.set_synced(file, bytes);
        // An older length is still true.
        let _written = state.file.as_ref().map(|open| open.write_all_at(&state.known.encode(), 0));
        self.is_unsynced.store(true, Ordering::Release);
    }

    /// Makes a change durable. If that fails, as on a full disk, the file is removed, because it would be wrong.
    fn save(&self, change: impl FnOnce(&mut Known)) -> io::Result<()> {
        change(&mut self.state().known);
        self.write().or_else(|error| {
            let mut state = self.state();
            if state.file.take().is_some() {
                tracing::warn!(%error, "{WITNESS} cannot be written; until it can, a loss of log files may go unnoticed");
            }
            self.is_unsynced.store(true, Ordering::Release);
            aside::remove(&self.data.join(WITNESS))
        })
    }

    fn write(&self) -> io::Result<()> {
        let mut state = self.state();
        let is_new = state.file.is_none();
        let file = match state.file.clone() {
            Some(file) => file,
            None => OpenOptions::new().write(true).create(true).truncate(false).open(self.data.join(WITNESS))?.into(),
        };
        file.write_all_at(&state.known.encode(), 0)?;
        state.file = Some(file.clone());
        // The writer of the log must not wait for the syncs of other threads.
        drop(state);
        file.sync_data()?;
        if is_new { aside::sync(&self.data) } else { Ok(()) }
    }

    /// Writes the file again if it is damaged. Writes to a deleted file succeed, so nothing else would notice.
    pub(super) fn check(&self) {
        let mut state = self.state();
        if state.file.is_none()
            || std::fs::read(self.data.join(WITNESS)).is_ok_and(|bytes| Known::decode(&bytes).is_some())
        {
            return;
        }
        state.file = None;
        drop(state);
        tracing::warn!(
            "{} was damaged or missing, and is written again: check the disk",
            self.data.join(WITNESS).display()
        );
        self.is_unsynced.fetch_or(self.write().is_err(), Ordering::AcqRel);
    }

    /// The thread that syncs the lengths.
    pub(super) fn run(&self, shared: &Shared) {
        while !shared.is_stopping() && !shared.is_dead() {
            shared.manifest.sleep(SYNC_INTERVAL, || shared.is_stopping());
            if self.is_unsynced.swap(false, Ordering::AcqRel) && self.write().is_err() {
                self.is_unsynced.store(true, Ordering::Release);
            }
        }
    }
}
