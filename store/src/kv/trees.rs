//! Checks the files of one keyspace. lsm-tree (3.1) writes a checksum of each file, but never verifies it.
//!
//! ```text
//! current    version u64 | XXH3-128 of that version's file | 0                          little-endian
//! vN         an sfa archive; its section "tables" is
//!            levels u8 | (runs u8 | (tables u32 | (id u64 | 0 | XXH3-128 | sequence number u64)...)...)...
//! tables/ID
//! ```

use super::error::KvError;
use super::keyspaces::CURRENT;
use crate::reading::{ReadRate, is_unreadable};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// The current version of a keyspace, with its checksum. Each flush and each compaction makes a new version.
pub(super) fn version(folder: &Path) -> io::Result<(u64, u128)> {
    let mut file = File::open(folder.join(CURRENT))?;
    Ok((u64::from_le_bytes(take(&mut file)?), u128::from_le_bytes(take(&mut file)?)))
}

/// Checks that all tables exist, and reads them until `pace` has read `bytes_max` in total.
pub(super) fn verify(folder: &Path, pace: &ReadRate, bytes_max: u64) -> Result<(), KvError> {
    let (version, checksum) = version(folder).map_err(|error| unread(&folder.join(CURRENT), error))?;
    let list = folder.join(format!("v{version}"));
    verify_file(&list, checksum, pace)?;
    for (id, checksum) in tables(&list)? {
        let table = folder.join(format!("tables/{id}"));
        let bytes = table.metadata().map_err(|error| unread(&table, error))?.len();
        if pace.read_bytes.read() + bytes <= bytes_max {
            verify_file(&table, checksum, pace)?;
        }
    }
    Ok(())
}

pub(super) fn verify_file(path: &Path, checksum: u128, pace: &ReadRate) -> Result<(), KvError> {
    let hash = || {
        let (mut file, mut hasher) = (BufReader::with_capacity(128 << 10, pace.open(path)?), Xxh3::new());
        while let chunk @ [_, ..] = file.fill_buf()? {
            hasher.update(chunk);
            let bytes = chunk.len();
            file.consume(bytes);
        }
        Ok(hasher.digest128())
    };
    if hash().map_err(|error| unread(path, error))? == checksum {
        return Ok(());
    }
    Err(KvError::File { path: path.to_owned(), what: "it does not match its checksum" })
}

fn unread(path: &Path, error: io::Error) -> KvError {
    let what = if error.kind() == io::ErrorKind::NotFound { "it is missing" } else { "it cannot be read to its end" };
    if is_unreadable(&error) { KvError::File { path: path.to_owned(), what } } else { error.into() }
}

/// The ids and checksums in a verified version.
fn tables(list: &Path) -> io::Result<Vec<(u64, u128)>> {
    let archive = sfa::Reader::new(list).map_err(io::Error::other)?;
    let section = archive.toc().section(b"tables").ok_or(io::ErrorKind::InvalidData)?;
    let (input, mut tables) = (&mut section.buf_reader(list)?, Vec::new());
    for _level in 0..u8::from_le_bytes(take(input)?) {
        for _run in 0..u8::from_le_bytes(take(input)?) {
            for _table in 0..u32::from_le_bytes(take(input)?) {
                let (id, _, checksum, _) = (take(input)?, take::<1>(input)?, take(input)?, take::<8>(input)?);
                tables.push((u64::from_le_bytes(id), u128::from_le_bytes(checksum)));
            }
        }
    }
    Ok(tables)
}

fn take<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}
