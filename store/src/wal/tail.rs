//! Checks the tail of the log before the engine opens it, to distinguish a torn write from damage.
//!
//! The engine truncates the newest file at the first unreadable record, and verifies entries only when they are read.
//! After a bit flip it would silently drop acknowledged entries, and after a power cut it would serve a partial write.
//! This module truncates torn writes, and refuses the start if a synced record is bad.
//!
//! What may be torn:
//! - In append files, the last record, since each write is synced before the next. A bad record followed by an intact
//!   one is damage. A flip in the last record looks like a torn write; peers hold a copy.
//! - In rewrite files, everything after the last sync (`note.rs`).
//! - In a new file, the header. It is completed here, since the engine would write an older format.

use super::error::OpenError;
use super::note::{Known, Note, number_of};
use super::records::{Header, any_intact, intact};
use super::sums::Sums;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The part of a file that is known to have been synced.
#[derive(Clone, Copy)]
enum Synced {
    /// Each record before the next was begun.
    EachRecord,
    /// At least this many bytes.
    Bytes(u64),
}

/// Checks the newest file of both queues and cuts off what was torn. `each_record` says that each record of an append
/// file was synced before the next was begun; without, several may be torn and nothing is called damage.
///
/// # Errors
/// [`OpenError::Damaged`] with nothing changed, or an I/O error.
pub(super) fn repair(dir: &Path, each_record: bool, note: &Note) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: dir.to_owned(), source };
    let appended = files(dir, ".raftlog").map_err(failed)?;
    if let Some((number, path)) = appended.last_key_value() {
        let synced = if each_record { Synced::EachRecord } else { Synced::Bytes(0) };
        repair_file(path, *number, synced).map_err(failed)??;
    }
    let rewritten = files(dir, ".rewrite").map_err(failed)?;
    if let Some(gap) = last_gap(&rewritten) {
        report_missing(".rewrite", gap);
    }
    if let Some((number, path)) = rewritten.last_key_value() {
        let synced = Synced::Bytes(note.known().synced_of(*number));
        let length = repair_file(path, *number, synced).map_err(failed)??;
        // A process that was killed may have written more than it has synced, and the engine relies on all of it from
        // here on.
        std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(failed)?;
        note.set_synced(*number, length);
    }
    handle_gap(&appended, &note.known()).map_err(failed)
}

/// The log's files with this ending, by number.
fn files(dir: &Path, ending: &str) -> io::Result<BTreeMap<u64, PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    paths.filter_map(|path| path.map(|path| Some((number_of(&path, ending)?, path))).transpose()).collect()
}

/// The engine ignores all files before a gap. A crash can leave a harmless gap, because the engine keeps older files
/// for reuse while it deletes newer ones. Those older files are removed here. Any other gap is logged.
fn handle_gap(appended: &BTreeMap<u64, PathBuf>, known: &Known) -> io::Result<()> {
    let Some((before, after)) = last_gap(appended) else { return Ok(()) };
    if known.is_deleted(after - 1) {
        return appended.range(..=before).try_for_each(|(_, path)| std::fs::remove_file(path));
    }
    report_missing(".raftlog", (before, after));
    Ok(())
}

/// The numbers of the files on either side of the last gap.
fn last_gap(files: &BTreeMap<u64, PathBuf>) -> Option<(u64, u64)> {
    let numbers = || files.keys().copied();
    numbers().zip(numbers().skip(1)).rfind(|(one, next)| one + 1 < *next)
}

fn report_missing(extension: &str, (before, after): (u64, u64)) {
    tracing::error!(
        extension,
        from = before + 1,
        to = after - 1,
        "log files are missing, so the older files are ignored: if this node now lacks data, restore the files, or \
         remove its data and let its peers repair it"
    );
}

/// Repairs a file and returns its new length. The outer error is an I/O error.
fn repair_file(path: &Path, number: u64, synced: Synced) -> io::Result<Result<u64, OpenError>> {
    let bytes = std::fs::read(path)?;
    let header = Header::read(&bytes, number);
    let signature = header.as_ref().map_or(number as u32, |header| header.signature);
    let mut offset = header.as_ref().map_or(0, |header| header.bytes);
    while header.is_some()
        && let Some(length) = intact(&bytes[offset..], signature)
    {
        offset += length;
    }
    let is_damaged = match synced {
        Synced::EachRecord => another_follows(&bytes[offset..], signature),
        // A file without records has lost none.
        Synced::Bytes(synced) => (offset.max(Header::fresh().len()) as u64) < synced,
    };
    if is_damaged {
        return Ok(Err(OpenError::Damaged { path: path.to_owned(), offset: offset as u64 }));
    }
    if header.is_some() && offset == bytes.len() {
        return Ok(Ok(offset as u64));
    }
    let file = OpenOptions::new().write(true).open(path)?;
    if header.is_none() {
        let fresh = Header::fresh();
        file.write_all_at(&fresh, 0)?;
        offset = fresh.len();
    }
    file.set_len(offset as u64)?;
    file.sync_all()?;
    Ok(Ok(offset as u64))
}

/// Whether an intact record begins anywhere after the bad one at the beginning.
fn another_follows(bytes: &[u8], signature: u32) -> bool {
    // Skip the bad record if its length is plausible, so that a payload in it is not mistaken for a record.
    let from = super::records::lengths(bytes).map_or(1, |(length, _)| length);
    from < bytes.len() && any_intact(&Sums::new(bytes), bytes, from, signature)
}
