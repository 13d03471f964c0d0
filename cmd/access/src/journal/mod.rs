//! A file for records that are all in memory too. [`lines`] has the format.
//!
//! A write is synced before it is answered, so only the last line can be torn, and nobody was told of it. Anything else
//! is damage. The empty file `NAME.exists` shows that a missing journal was lost.
//!
//! | damage is found | memory has | what happens |
//! |---|---|---|
//! | while the node runs | all records | The file is set aside, and written again. |
//! | at the start | the intact lines | Nothing is written before [`Journal::restore`], so a restart finds it again. |

mod lines;
#[cfg(test)]
mod tests;

use crate::auth::LoadError;
use crate::disk;
use crate::lock;
use lines::{FORMAT, Reading};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// Outdated records that the file may have, beyond one for each current one.
const OUTDATED_MAX: usize = 1_000;
/// Bytes that one [`Journal::check`] reads, roughly. Writes wait meanwhile.
const CHECKED_BYTES: u64 = if cfg!(test) { 100 } else { 2 << 20 };
const MARKER: &str = "exists";

/// The owner of a journal. It changes its records in memory before it saves them.
pub trait Journaled: Send + Sync {
    /// `None` on a node without a disk.
    fn journal(&self) -> Option<&Journal>;

    fn write_all(&self, draft: &mut Draft<'_>) -> io::Result<()>;

    /// Why records may be missing from memory.
    fn damage(&self) -> Option<&str> {
        self.journal().filter(|journal| journal.lacks_records.load(SeqCst))?.damage.as_deref()
    }
}

/// A new version of the file.
pub struct Draft<'a> {
    file: BufWriter<&'a File>,
    records: usize,
}

impl Draft<'_> {
    pub fn add(&mut self, record: impl Serialize) -> io::Result<()> {
        self.records += 1;
        self.file.write_all(&lines::line(&[record]))
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Nothing was ever saved.
    Absent,
    /// The end of the file may be torn, or the file lacks records or seals.
    Stale,
    Whole {
        records: usize,
        bytes: u64,
        checked: u64,
    },
}

/// The file. Writes block until they are durable.
#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    state: Mutex<State>,
    /// What the start has found, with the name of the file.
    damage: Option<String>,
    lacks_records: AtomicBool,
    repairs: AtomicU64,
}

impl Journal {
    /// Passes the intact records to `take`, oldest first. Changes nothing.
    pub fn open<T: DeserializeOwned>(path: PathBuf, take: impl FnMut(T)) -> Result<Self, LoadError> {
        let named = |problem: String| format!("{} {problem}", path.display());
        let refuse = |problem| Err(LoadError::setting("node.data_dir", named(problem)));
        // What is wrong with the directory is explained when the storage is opened.
        let read = path.is_file().then(|| Reading::of(BufReader::new(File::open(&path)?), take));
        let (state, damage) = match read {
            None => (State::Absent, disk::beside(&path, MARKER).exists().then(|| "is missing".to_owned())),
            Some(Err(error)) if disk::is_loss(&error) => (State::Stale, Some(format!("is damaged: {error}"))),
            Some(Err(error)) => return refuse(format!("cannot be read: {error}")),
            Some(Ok(Reading { format, .. })) if format > FORMAT => {
                return refuse(format!("has format {format}, and this release knows {FORMAT}: start a newer one"));
            }
            Some(Ok(found)) => {
                if found.is_torn {
                    let file = path.display();
                    tracing::warn!("the last line of {file} is incomplete, and is ignored: normal after a power cut");
                }
                let whole = State::Whole { records: found.records, bytes: found.bytes, checked: 0 };
                (if found.bytes == found.synced_bytes { whole } else { State::Stale }, found.damage())
            }
        };
        let (lacks_records, damage) = (damage.is_some().into(), damage.map(named));
        Ok(Self { path, state: state.into(), damage, lacks_records, repairs: AtomicU64::new(0) })
    }

    /// How often a damaged file was replaced.
    pub fn repairs(&self) -> u64 {
        self.repairs.load(SeqCst)
    }

    /// Saves `new`, which are among the owner's `current` records. Returns false if that is left to [`Self::restore`].
    /// After a failure, the next call saves them too.
    pub fn save(&self, owner: &dyn Journaled, new: &[impl Serialize], current: usize) -> io::Result<bool> {
        let state = &mut *lock(&self.state);
        if self.lacks_records.load(SeqCst) {
            return Ok(false);
        }
        // If a step fails, the file stays stale.
        match std::mem::replace(state, State::Stale) {
            whole @ State::Whole { .. } if new.is_empty() => *state = whole,
            State::Whole { bytes, .. } if !self.has_length(bytes)? => self.repair(owner, state)?,
            State::Whole { records, bytes, checked } if records <= 2 * current + OUTDATED_MAX => {
                let (file, line) = (OpenOptions::new().write(true).open(&self.path)?, lines::line(new));
                file.write_all_at(&line, bytes)?;
                file.sync_data()?;
                // Only now, so that the header never claims more than the disk has. It may claim less.
                let bytes = bytes + line.len() as u64;
                file.write_all_at(&lines::header(bytes), 0)?;
                *state = State::Whole { records: records + new.len(), bytes, checked };
            }
            _ => self.replace(owner, state)?,
        }
        Ok(true)
    }

    /// The owner has all records that it can get. They replace the file, which is set aside if it is damaged.
    pub fn restore(&self, owner: &dyn Journaled) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        if self.lacks_records.load(SeqCst) { self.repair(owner, state) } else { self.replace(owner, state) }?;
        self.lacks_records.store(false, SeqCst);
        Ok(())
    }

    /// Reads the next part of the file, and writes the file again if it is damaged or stale.
    pub fn check(&self, owner: &dyn Journaled) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        match state {
            _ if self.lacks_records.load(SeqCst) => Ok(()),
            State::Absent => Ok(()),
            State::Stale => self.replace(owner, state),
            State::Whole { bytes, checked, .. } => match self.is_intact(*bytes, checked) {
                Ok(true) => self.mark(),
                Err(error) if !disk::is_loss(&error) => Err(error),
                _ => self.repair(owner, state),
            },
        }
    }

    /// Writes the file again if it has more than the owner's `current` records.
    pub fn compact(&self, owner: &dyn Journaled, current: usize) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        let has_outdated = matches!(*state, State::Whole { records, .. } if records > current);
        if has_outdated && !self.lacks_records.load(SeqCst) { self.replace(owner, state) } else { Ok(()) }
    }

    fn has_length(&self, bytes: u64) -> io::Result<bool> {
        match self.path.metadata() {
            Err(error) if disk::is_loss(&error) => Ok(false),
            found => Ok(found?.len() == bytes),
        }
    }

    fn is_intact(&self, bytes: u64, checked: &mut u64) -> io::Result<bool> {
        let (mut file, mut line) = (BufReader::new(disk::open_uncached(&self.path)?), Vec::new());
        let end = bytes.min(file.seek(SeekFrom::Start(*checked))? + CHECKED_BYTES);
        while *checked < end {
            line.clear();
            *checked += file.read_until(b'\n', &mut line)? as u64;
            if !lines::is_sealed(&line) {
                return Ok(false);
            }
        }
        // Now, because the file may grow before each check.
        *checked %= bytes;
        self.has_length(bytes)
    }

    fn mark(&self) -> io::Result<()> {
        let marker = disk::beside(&self.path, MARKER);
        if marker.exists() { Ok(()) } else { File::create(&marker).and_then(|_| disk::sync_name(&marker)) }
    }

    fn repair(&self, owner: &dyn Journaled, state: &mut State) -> io::Result<()> {
        // After a crash between the two renames, the marker shows that the file is missing.
        *state = State::Stale;
        self.mark()?;
        *state = disk::replace(&self.path, |file| {
            let written = write_whole(owner, file)?;
            file.sync_all().and_then(|()| disk::set_aside(&self.path)).map(|()| written)
        })?;
        self.repairs.fetch_add(1, SeqCst);
        tracing::warn!("{} was damaged or missing, and is written again: check the disk", self.path.display());
        Ok(())
    }

    fn replace(&self, owner: &dyn Journaled, state: &mut State) -> io::Result<()> {
        *state = State::Stale;
        *state = disk::replace(&self.path, |file| write_whole(owner, file))?;
        self.mark()
    }
}

fn write_whole(owner: &dyn Journaled, file: &File) -> io::Result<State> {
    let mut draft = Draft { file: BufWriter::new(file), records: 0 };
    draft.file.write_all(&lines::header(0))?;
    owner.write_all(&mut draft)?;
    let bytes = draft.file.into_inner()?.stream_position()?;
    file.write_all_at(&lines::header(bytes), 0)?;
    Ok(State::Whole { records: draft.records, bytes, checked: 0 })
}
