//! The format of a journal: lines of JSON. The header has the format and the synced length of the file. Each further
//! line has the records of one write.
//!
//! A line ends with its *seal*: its CRC-32, with a space for each 0 and a tab for each 1. JSON ignores that, so earlier
//! releases read the file. They write no seals and no length, so only lines within the length must have a seal.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead};

/// The format that this release reads and writes.
pub(super) const FORMAT: u32 = 1;
const SEAL_BYTES: usize = 32;

#[derive(Deserialize)]
struct Header {
    format: u32,
    #[serde(default)]
    bytes: u64,
}

fn seal(json: &[u8]) -> [u8; SEAL_BYTES] {
    let check = crc32fast::hash(json);
    std::array::from_fn(|bit| if check >> bit & 1 == 1 { b'\t' } else { b' ' })
}

fn sealed(json: &[u8]) -> Vec<u8> {
    [json, &seal(json), b"\n"].concat()
}

pub(super) fn is_sealed(line: &[u8]) -> bool {
    line.strip_suffix(b"\n").and_then(<[u8]>::split_last_chunk).is_some_and(|(json, found)| seal(json) == *found)
}

/// Whether the line is as an earlier release writes it.
fn is_plain(line: &[u8]) -> bool {
    let json = line.trim_ascii_end();
    line.len() - json.len() <= "\r\n".len() && matches!(json.last(), None | Some(b']' | b'}'))
}

pub(super) fn line(records: &[impl Serialize]) -> Vec<u8> {
    sealed(&serde_json::to_vec(records).expect("records are JSON"))
}

/// Its size is fixed and less than a sector, so it can be overwritten in place.
pub(super) fn header(bytes: u64) -> Vec<u8> {
    sealed(format!("{{\"format\":{FORMAT},\"bytes\":{bytes:20}}}").as_bytes())
}

/// What reading a file has found.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// If it is newer than [`FORMAT`], nothing else was read.
    pub(super) format: u32,
    pub(super) records: usize,
    pub(super) bytes: u64,
    /// The length in the header.
    pub(super) synced_bytes: u64,
    /// The last line is from a write that was never answered.
    pub(super) is_torn: bool,
    bad_lines: Vec<usize>,
}

impl Reading {
    /// Passes the records of all intact lines to `take`.
    pub(super) fn of<T: DeserializeOwned>(mut file: impl BufRead, mut take: impl FnMut(T)) -> io::Result<Self> {
        let mut line = Vec::new();
        let mut found = Self { bytes: file.read_until(b'\n', &mut line)? as u64, ..Self::default() };
        match serde_json::from_slice(&line).ok().filter(|_| is_sealed(&line) || is_plain(&line)) {
            Some(Header { format, .. }) if format > FORMAT => return Ok(Self { format, ..found }),
            Some(Header { bytes, .. }) => found.synced_bytes = bytes,
            None => found.bad_lines.push(1),
        }
        for number in 2.. {
            line.clear();
            if file.read_until(b'\n', &mut line)? == 0 {
                break;
            }
            let is_late = found.bytes >= found.synced_bytes;
            found.bytes += line.len() as u64;
            let is_trusted = is_sealed(&line) || is_late && is_plain(&line);
            let is_partial = || !line.ends_with(b"\n") || line.contains(&0);
            match serde_json::from_slice::<Vec<T>>(&line) {
                Ok(records) if is_trusted => found.records += records.into_iter().map(&mut take).count(),
                _ if is_late && line.trim_ascii().is_empty() => {}
                _ if is_late && is_partial() && file.fill_buf()?.is_empty() => found.is_torn = true,
                _ => found.bad_lines.push(number),
            }
        }
        Ok(found)
    }

    /// What is wrong with the file, to follow its name.
    pub(super) fn damage(&self) -> Option<String> {
        if self.bytes < self.synced_bytes {
            return Some(format!("is damaged: it was cut from {} to {} bytes", self.synced_bytes, self.bytes));
        }
        Some(match self.bad_lines.split_first()? {
            (only, []) => format!("is damaged in line {only}"),
            (first, others) => format!("is damaged in line {first} and {} more", others.len()),
        })
    }
}
