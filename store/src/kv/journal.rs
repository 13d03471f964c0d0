//! Checks fjall's journals before fjall opens them, to distinguish a checkpoint torn by a power cut from damage.
//!
//! fjall (3.1) truncates a batch without an end, refuses to open if a batch has its end but not its middle, and drops
//! everything after an unknown mark, synced or not. This module truncates only what cannot have been synced, which the
//! Raft log still has. Any other damage is reported, and changes nothing.
//!
//! Known to be synced:
//! - every journal but the newest, because a journal is synced before the next is created;
//! - the newest up to the end of any checkpoint that is followed by more data. Every change of the catalog is synced
//!   before the next write. Chunks of an incoming snapshot are not.
//!
//! A damaged or missing end looks like a torn write. `unflushed.rs` tells the two apart.
//!
//! The format, from fjall 3.1.13 (`journal/entry.rs`), integers little-endian:
//! ```text
//! N.jnl    batch... | zeros: 64 MiB are allocated ahead
//! batch    1 | marks u32 | sequence number u64 | mark... | 3 | XXH3 of the marks u64 | "FJL" 3
//! mark     2 | kind | compression | keyspace u64 | key bytes u16 | value bytes u32 | as stored u32 | key | value
//!          4 | keyspace u64                                                             (all of it is cleared)
//! ```
//! No checksum covers the sequence number, although it decides which value of a key is the newest. So the numbers must
//! rise within a journal, and those that `unflushed.rs` names must be present.

use super::error::KvError;
use super::unflushed::Needed;
use crate::reading::{ReadRate, is_unreadable};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

/// The keyspace that `make_empty` creates first, the catalog, as the journal calls it.
pub(super) const CATALOG: u64 = 1;

const BATCH: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const END_MAGIC: &[u8] = b"FJL\x03";
const END_BYTES: usize = 1 + 8 + END_MAGIC.len();

/// fjall reserves the highest bit of sequence numbers.
const SEQUENCE_END: u64 = 1 << 63;

/// Bytes of an item before its key.
const ITEM_HEADER_BYTES: usize = 1 + 1 + 1 + 8 + 2 + 4 + 4;
/// Offset of the keyspace and the key length in an item.
const ITEM_KEYSPACE: usize = 3;
/// Bytes of a key in the catalog: a space's number.
const CATALOG_KEY_BYTES: usize = 8;
/// Bytes of a catalog record at most: a range has few members.
const CATALOG_RECORD_BYTES_MAX: usize = 4 << 10;

/// Bytes read at a time.
const WINDOW_BYTES: usize = 1 << 20;
/// Bytes that a catalog record, the end of its batch and the beginning of the next may need.
const OVERLAP_BYTES: usize = 8 << 10;

const _: () = assert!(
    ITEM_HEADER_BYTES + CATALOG_KEY_BYTES + CATALOG_RECORD_BYTES_MAX + END_BYTES + 1 + 4 + 8 <= OVERLAP_BYTES
        && OVERLAP_BYTES < WINDOW_BYTES
);

/// The intact beginning of a journal.
struct Journal {
    number: u64,
    path: PathBuf,
    whole: u64,
    /// The sequence numbers of its batches, in rising order.
    batches: Vec<u64>,
    /// What follows is certainly not a torn write.
    is_damaged: bool,
}

impl Journal {
    fn read(number: u64, path: PathBuf, file: impl Read) -> io::Result<Self> {
        let mut source = Batches { source: BufReader::with_capacity(WINDOW_BYTES, file), at: 0 };
        let (mut batches, mut last_begins, mut whole) = (Vec::new(), 0, 0);
        let is_damaged = loop {
            match source.next() {
                Ok(None) => break false,
                Ok(Some(batch)) if batches.last() < Some(&batch) && batch < SEQUENCE_END => {
                    batches.push(batch);
                    (last_begins, whole) = (whole, source.at);
                }
                Ok(Some(_)) => {
                    // Either of the two numbers may be the wrong one.
                    batches.pop();
                    whole = last_begins;
                    break true;
                }
                Err(error) if is_unreadable(&error) => break true,
                Err(error) => return Err(error),
            }
        };
        Ok(Self { number, path, whole, batches, is_damaged })
    }

    fn has(&self, batch: u64) -> bool {
        self.batches.binary_search(&batch).is_ok()
    }

    fn end(&self) -> io::Result<Found> {
        if self.is_damaged {
            return Ok(Found::Broken { whole: self.whole, is_synced: true });
        }
        remains(&File::open(&self.path)?, self.whole, self.batches.last().copied().unwrap_or(0))
    }

    fn cut(&self) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(&self.path)?;
        file.set_len(self.whole)?;
        file.sync_all()
    }
}

/// The journals of a base, oldest first.
pub(crate) struct Journals {
    dir: PathBuf,
    all: Vec<Journal>,
}

impl Journals {
    pub(super) fn read(dir: &Path, pace: &ReadRate) -> io::Result<Self> {
        let read = |(number, path): (u64, PathBuf)| Journal::read(number, path.clone(), pace.open(&path)?);
        Ok(Self { dir: dir.to_owned(), all: journals(dir)?.into_iter().map(read).collect::<io::Result<_>>()? })
    }

    /// The last sequence number.
    pub(super) fn last(&self) -> Option<u64> {
        self.all.iter().filter_map(|journal| journal.batches.last().copied()).max()
    }

    /// Checks that nothing but a torn write follows the intact batches.
    pub(super) fn check_ends(&self) -> Result<(), KvError> {
        if self.all.is_empty() {
            return Err(KvError::File { path: self.dir.clone(), what: "its journal is missing" });
        }
        for (at, journal) in self.all.iter().enumerate() {
            if let Found::Broken { whole, is_synced } = journal.end()?
                && (is_synced || at + 1 < self.all.len())
            {
                return Err(KvError::Journal { path: journal.path.clone(), offset: whole });
            }
        }
        Ok(())
    }

    /// Checks that the journals have what a keyspace needs.
    pub(super) fn check(&self, Needed { first, last, .. }: Needed) -> Result<(), KvError> {
        let has = |run: &[Journal], batch| run.iter().any(|one| one.has(batch));
        let mut runs = self.all.chunk_by(|one, next| one.number + 1 == next.number && !one.batches.is_empty());
        if runs.any(|run| has(run, first) && has(run, last)) {
            return Ok(());
        }
        Err(KvError::File { path: self.dir.join("*.jnl"), what: "synced checkpoints are missing or unreadable" })
    }

    /// Cuts what was never synced off the newest journal.
    pub(super) fn trim(self) -> io::Result<()> {
        if let Some(newest) = self.all.last()
            && newest.end()? != Found::Whole
        {
            newest.cut()?;
            tracing::warn!(
                journal = %newest.path.display(), offset = newest.whole,
                "the previous process ended while it wrote a checkpoint: the incomplete part is discarded, and \
                 rebuilt from the log"
            );
        }
        Ok(())
    }

    /// Removes everything from the first bad batch on.
    pub(super) fn cut_at_damage(mut self) -> io::Result<Self> {
        let ends = self.all.iter().map(Journal::end).collect::<io::Result<Vec<_>>>()?;
        if let Some(at) = ends.iter().position(|end| *end != Found::Whole) {
            self.all.drain(at + 1..).rev().try_for_each(|later| crate::aside::remove(&later.path))?;
            self.all[at].cut()?;
        }
        // Without any journal, fjall would not continue the sequence numbers of its tables.
        if self.all.is_empty() {
            File::create(self.dir.join("0.jnl"))?.sync_all()?;
            crate::aside::sync(&self.dir)?;
        }
        Ok(self)
    }
}

/// Concatenates the repaired journals. A crash midway duplicates some batches, which is harmless.
pub(super) fn join(dir: &Path) -> io::Result<()> {
    let journals = Journals::read(dir, &ReadRate::default())?.all;
    let Some((newest, older)) = journals.split_last().filter(|(_, older)| !older.is_empty()) else {
        return Ok(());
    };
    let unfinished = dir.join("journal.new");
    let mut joined = File::create(&unfinished)?;
    // After such a crash, the newest journal has the older batches already.
    let lacked = older.iter().filter(|one| !one.batches.iter().all(|batch| newest.has(*batch)));
    let copied = lacked
        .chain([newest])
        .try_for_each(|one| io::copy(&mut File::open(&one.path)?.take(one.whole), &mut joined).map(drop));
    // Half a copy would keep the disk full.
    copied.inspect_err(|_| drop(std::fs::remove_file(&unfinished)))?;
    joined.sync_all()?;
    std::fs::rename(unfinished, &newest.path)?;
    File::open(dir)?.sync_all()?;
    older.iter().try_for_each(|one| std::fs::remove_file(&one.path))?;
    File::open(dir)?.sync_all()
}

/// The journals, oldest first.
fn journals(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        // fjall refuses names that it does not understand, and says so.
        if let Some(number) = name.strip_suffix(".jnl").and_then(|digits| digits.parse::<u64>().ok()) {
            found.push((number, path));
        }
    }
    bifro_core::sort::ascending(&mut found);
    Ok(found)
}

/// The condition of a journal.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// Nothing but whole batches is written in it.
    Whole,
    /// Something else follows its whole batches.
    Broken {
        /// Length of the intact batches.
        whole: u64,
        /// Whether the broken part must have been synced, even in the newest journal.
        is_synced: bool,
    },
}

/// Walks from batch to batch.
struct Batches<R> {
    source: BufReader<R>,
    at: u64,
}

impl<R: Read> Batches<R> {
    /// The sequence number of the next batch, if it is as it was written.
    fn next(&mut self) -> io::Result<Option<u64>> {
        match self.batch() {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read,
        }
    }

    fn batch(&mut self) -> io::Result<Option<u64>> {
        let [BATCH] = self.bytes::<1>()? else { return Ok(None) };
        let marks = u32::from_le_bytes(self.bytes()?);
        let number = u64::from_le_bytes(self.bytes()?);
        let mut hasher = Xxh3::new();
        for _ in 0..marks {
            let is_known = match self.bytes::<1>()? {
                [ITEM] => self.item(&mut hasher)?,
                [CLEAR] => {
                    hasher.update(&[CLEAR]);
                    hasher.update(&self.bytes::<8>()?);
                    true
                }
                _ => false,
            };
            if !is_known {
                return Ok(None);
            }
        }
        let [mark, rest @ ..] = self.bytes::<END_BYTES>()?;
        let (hash, magic) = rest.split_at(8);
        let is_whole = mark == END && magic == END_MAGIC && hash == hasher.digest().to_le_bytes();
        Ok(is_whole.then_some(number))
    }

    /// Reads an item after its mark. False if it is malformed.
    fn item(&mut self, hasher: &mut Xxh3) -> io::Result<bool> {
        let header = self.bytes::<{ ITEM_HEADER_BYTES - 1 }>()?;
        let key = u16::from_le_bytes([header[10], header[11]]);
        let stored = u32::from_le_bytes([header[16], header[17], header[18], header[19]]);
        hasher.update(&[ITEM]);
        hasher.update(&header);
        let mut left = u64::from(key) + u64::from(stored);
        while left > 0 {
            let chunk = self.source.fill_buf()?;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let taken = chunk.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            hasher.update(&chunk[..taken]);
            self.source.consume(taken);
            (self.at, left) = (self.at + taken as u64, left - taken as u64);
        }
        // fjall panics if the two lengths of an uncompressed value differ.
        Ok(header[1] != 0 || header[12..16] == header[16..20])
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.at += N as u64;
        Ok(bytes)
    }
}

/// Classifies the bytes after the intact batches, which end at `whole` with sequence number `last`.
fn remains(file: &File, whole: u64, last: u64) -> io::Result<Found> {
    let (zeros, mut window) = (vec![0; WINDOW_BYTES], vec![0; WINDOW_BYTES]);
    let (mut at, mut is_blank) = (whole, true);
    loop {
        let read = read_full(file, &mut window, at)?;
        is_blank &= window[..read] == zeros[..read];
        let is_last = read < WINDOW_BYTES;
        let searched = if is_last { read } else { WINDOW_BYTES - OVERLAP_BYTES };
        if !is_blank && (0..searched).any(|from| is_left_behind(&window[from..read], last)) {
            return Ok(Found::Broken { whole, is_synced: true });
        }
        if is_last {
            return Ok(if is_blank { Found::Whole } else { Found::Broken { whole, is_synced: false } });
        }
        at += searched as u64;
    }
}

fn read_full(file: &File, window: &mut [u8], at: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < window.len() {
        match file.read_at(&mut window[read..], at + read as u64) {
            Ok(0) => break,
            Ok(bytes) => read += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Whether a record of the catalog begins here that ends its batch, and another batch follows.
fn is_left_behind(bytes: &[u8], last: u64) -> bool {
    let catalog = CATALOG.to_le_bytes();
    let is_item = bytes.first() == Some(&ITEM) && bytes.get(ITEM_KEYSPACE..ITEM_KEYSPACE + 8) == Some(&catalog);
    let Some((header, rest)) = bytes.split_at_checked(ITEM_HEADER_BYTES).filter(|_| is_item) else { return false };
    let stored = u32::from_le_bytes([header[17], header[18], header[19], header[20]]) as usize;
    if header[11..13] != (CATALOG_KEY_BYTES as u16).to_le_bytes() || stored > CATALOG_RECORD_BYTES_MAX {
        return false;
    }
    let Some((_, rest)) = rest.split_at_checked(CATALOG_KEY_BYTES + stored) else { return false };
    let Some((end, next)) = rest.split_at_checked(END_BYTES) else { return false };
    // A client's payload may imitate all of this, but the client does not know the sequence number.
    let is_later = next.first() == Some(&BATCH)
        && next.get(5..13).is_some_and(|number| u64::from_le_bytes(number.try_into().expect("eight bytes")) > last);
    end[0] == END && end.ends_with(END_MAGIC) && is_later
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A journal of empty batches.
    fn numbered(batches: &[u64]) -> Vec<u8> {
        let hash = Xxh3::new().digest().to_le_bytes();
        let batch = |number: &u64| [&[BATCH, 0, 0, 0, 0][..], &number.to_le_bytes(), &[END], &hash, END_MAGIC].concat();
        batches.iter().flat_map(batch).collect()
    }

    #[test]
    fn a_bad_sector_is_damage_and_a_lack_of_memory_is_not() {
        struct Failing(i32);
        impl Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::from_raw_os_error(self.0))
            }
        }
        let bytes = numbered(&[4, 5]);
        let end = |code| Journal::read(0, PathBuf::new(), bytes.chain(Failing(code)))?.end();
        assert_eq!(end(libc::EIO).ok(), Some(Found::Broken { whole: bytes.len() as u64, is_synced: true }));
        assert!(end(libc::ENOMEM).is_err());
    }

    #[test]
    fn a_join_that_is_repeated_after_a_crash_keeps_the_numbers_in_order() {
        let dir = tempfile::tempdir().expect("a directory");
        for newest in [&[8][..], &[4, 5, 8]] {
            std::fs::write(dir.path().join("0.jnl"), numbered(&[4, 5])).expect("written");
            std::fs::write(dir.path().join("1.jnl"), numbered(newest)).expect("written");
            join(dir.path()).expect("joined");
            assert_eq!(std::fs::read(dir.path().join("1.jnl")).expect("readable"), numbered(&[4, 5, 8]));
        }
    }
}
