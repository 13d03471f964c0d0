//! Looks at the end of the log before the engine does, to tell a torn write from damage.
//!
//! The engine cuts the newest file at the first record it cannot read, and does not look at the entries of a record at all until
//! somebody reads them. Both would drop acknowledged entries silently if a bit has flipped, and the second would serve a write that
//! was only half done when the power went. So what a write can have left behind is cut off here, and a bad record that was on the disk
//! once is damage: then the node must not start by itself.
//!
//! What a write can have left behind:
//! - of the appended files: the very last record, since a write begins only after the one before it was synced. If an intact record
//!   follows a bad one, the bad one is damaged. A flip in the very last record cannot be told from a torn write by anybody; peers hold the copy;
//! - of the rewritten files: whatever comes behind the last sync (`note.rs`);
//! - of a file that was just created: nothing, or a part of its header. It gets a whole one, since the engine would give it another format.

use super::error::OpenError;
use super::note::{Known, Note, number_of};
use super::records::{Header, any_intact, intact};
use super::sums::Sums;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// What of a file was on the disk once.
#[derive(Clone, Copy)]
enum Synced {
    /// Each record before the next was begun.
    EachRecord,
    /// So many bytes, and perhaps more.
    Bytes(u64),
}

/// Checks the newest file of both queues and cuts off what was torn. `each_record` says that each record of an appended file was synced before
/// the next was begun; without, several may be torn and nothing is called damage.
///
/// # Errors
/// [`OpenError::Damaged`] with nothing changed, or what the system says.
pub(super) fn mend(dir: &Path, each_record: bool, note: &Note) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: dir.to_owned(), source };
    let appended = files(dir, ".raftlog").map_err(failed)?;
    if let Some((number, path)) = appended.last_key_value() {
        let synced = if each_record { Synced::EachRecord } else { Synced::Bytes(0) };
        mend_file(path, *number, synced).map_err(failed)??;
    }
    let rewritten = files(dir, ".rewrite").map_err(failed)?;
    if let Some(gap) = last_gap(&rewritten) {
        report_missing(".rewrite", gap);
    }
    if let Some((number, path)) = rewritten.last_key_value() {
        let synced = Synced::Bytes(note.known().synced_of(*number));
        let length = mend_file(path, *number, synced).map_err(failed)??;
        // A process that was killed may have written more than it has synced, and the engine relies on all of it from here on.
        std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(failed)?;
        note.set_synced(*number, length);
    }
    leave_out(&appended, &note.known()).map_err(failed)
}

/// The log's files with this ending, by number.
fn files(dir: &Path, ending: &str) -> io::Result<BTreeMap<u64, PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    paths.filter_map(|path| path.map(|path| Some((number_of(&path, ending)?, path))).transpose()).collect()
}

/// The engine reads no files from before a gap. There are such after a crash, since it deletes newer ones while it keeps older ones to use them
/// again: those go. If others are missing, somebody must know.
fn leave_out(appended: &BTreeMap<u64, PathBuf>, known: &Known) -> io::Result<()> {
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
        "files of the log are missing, and what older ones hold is left out: if this node lacks anything now, \
            restore them, or remove its data and let its peers repair it"
    );
}

/// The length of the file when it is as it should be. The outer error is the system's.
fn mend_file(path: &Path, number: u64, synced: Synced) -> io::Result<Result<u64, OpenError>> {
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
    // Past the bad record if its length can be believed: what clients wrote into it must not be taken for a record.
    let from = super::records::lengths(bytes).map_or(1, |(length, _)| length);
    from < bytes.len() && any_intact(&Sums::new(bytes), bytes, from, signature)
}
