//! Checks the log's files before the engine opens them, to distinguish a torn write from damage.
//!
//! The engine truncates the newest file at the first unreadable record, ignores the files before a missing one, and
//! verifies entries only when they are read. So it would silently drop acknowledged entries, and after a power cut it
//! would serve a partial write.
//!
//! Nothing that the manifest knows to be synced may be missing. What may be torn:
//! - In append files, the last record, since each write is synced before the next. A bad record followed by an intact
//!   one is damage.
//! - In rewrite files, everything after the last sync. The files that it was copied from still exist.
//! - In a new file, the header. It is completed here, since the engine would write an older format.

use super::config::Durability;
use super::error::OpenError;
use super::manifest::{FileId, Known, Queue};
use super::records::{Header, intact, next_intact};
use super::sums::Sums;
use crate::reading::is_unreadable;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A log without damage.
pub(super) struct Inspected {
    known: Known,
    /// The files that were being written, and where their intact records end.
    tails: Vec<(FileId, u64)>,
}

/// Checks all files, and changes nothing.
pub(super) fn inspect(data: &Path, durability: Durability) -> Result<Inspected, OpenError> {
    let failed = |source| OpenError::Io { path: data.join("wal"), source };
    let (mut known, mut tails) = (Known::read(data).map_err(failed)?, Vec::new());
    for queue in Queue::ALL {
        let files = expected(data, queue, &known).map_err(failed)?;
        // The base is created after the log.
        if files.is_empty() && queue == Queue::Append && data.join("kv").exists() {
            return Err(OpenError::Missing { path: FileId { queue, number: 1 }.path(data) });
        }
        // A file is synced before the next one gets records.
        let mut is_closed = false;
        for file in files.into_iter().rev() {
            let path = file.path(data);
            let Some(bytes) = read(&path).map_err(failed)? else { return Err(OpenError::Missing { path }) };
            let (end, signature) = intact_end(&bytes, file.number);
            let is_each_synced = queue == Queue::Append && durability == Durability::Fsync;
            if (end as u64) < known.synced.get(&file).copied().unwrap_or(0)
                || is_closed && (end == 0 || bytes[end..].iter().any(|byte| *byte != 0))
                || is_each_synced && another_follows(&bytes[end..], signature)
            {
                return Err(OpenError::Damaged { path, offset: end as u64 });
            }
            known.set_synced(file, end as u64);
            if !is_closed {
                tails.push((file, end as u64));
            }
            is_closed |= end > Header::BYTES;
        }
    }
    Ok(Inspected { known, tails })
}

impl Inspected {
    /// Cuts off what was torn, and removes purged files. Returns what is durable then.
    pub(super) fn trim(self, data: &Path) -> io::Result<Known> {
        for (file, mut end) in self.tails {
            let file = OpenOptions::new().write(true).open(file.path(data))?;
            if end == 0 {
                file.write_all_at(&Header::fresh(), 0)?;
                end = Header::BYTES as u64;
            }
            if file.metadata()?.len() != end {
                file.set_len(end)?;
            }
            // A process that was killed may have written more than it has synced, and replicas now rely on all of it.
            file.sync_all()?;
        }
        for queue in Queue::ALL {
            let mut purged =
                queue.numbers(data)?.into_iter().filter(|number| *number <= self.known.purged[queue as usize]);
            purged.try_for_each(|number| std::fs::remove_file(FileId { queue, number }.path(data)))?;
        }
        Ok(self.known)
    }
}

/// The files that a queue must have, oldest first.
pub(super) fn expected(data: &Path, queue: Queue, known: &Known) -> io::Result<Vec<FileId>> {
    let purged = known.purged[queue as usize];
    let synced = known.synced.keys().filter(|file| file.queue == queue).map(|file| file.number);
    // The newest file is never purged.
    let last = queue.numbers(data)?.into_iter().chain(synced).chain((purged > 0).then_some(purged + 1)).max();
    Ok((purged + 1..=last.unwrap_or(0)).map(|number| FileId { queue, number }).collect())
}

/// `None` if the file is lost.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if is_unreadable(&error) => Ok(None),
        read => read.map(Some),
    }
}

/// Where the intact records of a file end, and their signature. Zero if even the header is bad.
pub(super) fn intact_end(bytes: &[u8], number: u64) -> (usize, u32) {
    let Some(Header { bytes: mut end, signature }) = Header::read(bytes, number) else { return (0, number as u32) };
    while let Some(length) = intact(&bytes[end..], signature) {
        end += length;
    }
    (end, signature)
}

/// Whether an intact record begins anywhere after the bad one at the beginning.
fn another_follows(bytes: &[u8], signature: u32) -> bool {
    // Skip the bad record if its length is plausible, so that a payload in it is not mistaken for a record.
    let from = super::records::lengths(bytes).map_or(1, |(length, _)| length);
    from < bytes.len() && next_intact(&Sums::new(bytes), bytes, from, signature).is_some()
}
