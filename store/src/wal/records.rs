//! Files and records as raft-engine 0.4.2 writes them (`log_batch.rs`, `file_pipe_log/format.rs`), as far as the start
//! has to know. Integers are big-endian unless noted:
//! ```text
//! file    magic 53 bytes | version u64 = 2 | alignment u64 = 0 | record...
//! file    magic 53 bytes | version u64 = 1 | record...
//! record  length u56, compression u8 | footer offset u64 | entries, crc32 (little-endian)
//!         | footer, crc32 (little-endian) xor signature
//! ```
//! The signature is the file's number, so that what is left of a file that was used before does not pass; version 1 has
//! none. The engine writes a file of version 1 in the place of one that it finds empty.

use super::sums::Sums;

const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
const RECORD_HEADER_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 4;

/// The header of a log file.
pub(super) struct Header {
    /// Its length.
    pub(super) bytes: usize,
    /// What the footers of the file's records are signed with.
    pub(super) signature: u32,
}

impl Header {
    /// The length in the current format.
    pub(super) const BYTES: usize = MAGIC.len() + 16;

    /// Parses the header of file `number`, if it is complete.
    pub(super) fn read(file: &[u8], number: u64) -> Option<Self> {
        let (version, rest) = file.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
        let bytes = MAGIC.len() + 8;
        match u64::from_be_bytes(*version) {
            1 => Some(Self { bytes, signature: 0 }),
            2 if rest.starts_with(&[0; 8]) => Some(Self { bytes: bytes + 8, signature: number as u32 }),
            _ => None,
        }
    }

    /// The header of a new file.
    pub(super) fn fresh() -> Vec<u8> {
        [MAGIC, &2_u64.to_be_bytes(), &0_u64.to_be_bytes()].concat()
    }
}

/// Length and footer offset, if they could be those of a record that begins here.
pub(super) fn lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let (first, rest) = bytes.split_first_chunk::<8>()?;
    let first = u64::from_be_bytes(*first);
    let footer = usize::try_from(u64::from_be_bytes(*rest.first_chunk::<8>()?)).ok()?;
    let (length, compression) = (usize::try_from(first >> 8).ok()?, first & 0xff);
    let fits = length <= bytes.len() && RECORD_HEADER_BYTES <= footer && footer + CHECKSUM_BYTES < length;
    (fits && compression == 0).then_some((length, footer))
}

/// The length of the record that begins here, if it is as it was written.
pub(super) fn intact(bytes: &[u8], signature: u32) -> Option<usize> {
    let (length, footer) = lengths(bytes)?;
    let passes = |part: &[u8], signature| {
        let (content, checksum) = part.split_last_chunk::<CHECKSUM_BYTES>()?;
        (crc32fast::hash(content) ^ signature == u32::from_le_bytes(*checksum)).then_some(())
    };
    passes(&bytes[footer..length], signature)?;
    let entries = &bytes[RECORD_HEADER_BYTES..footer];
    if !entries.is_empty() {
        passes(entries, 0)?;
    }
    Some(length)
}

/// The entries and the footer of the record that begins here.
pub(super) fn parts(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    lengths(bytes).map(|(length, footer)| (&bytes[RECORD_HEADER_BYTES..footer], &bytes[footer..length]))
}

/// The first intact record at or after `from`. Takes linear time, even though client payloads often look like
/// the headers of long records.
pub(super) fn next_intact(sums: &Sums<'_>, bytes: &[u8], from: usize, signature: u32) -> Option<usize> {
    let passes = |begin: usize, end: usize, signature| {
        let content = end - CHECKSUM_BYTES;
        let checksum = bytes[content..end].first_chunk().map(|checksum| u32::from_le_bytes(*checksum));
        checksum == Some(sums.of(begin..content) ^ signature)
    };
    (from..bytes.len()).find(|&offset| {
        lengths(&bytes[offset..]).is_some_and(|(length, footer)| {
            let (entries, footer, end) = (offset + RECORD_HEADER_BYTES, offset + footer, offset + length);
            passes(footer, end, signature)
                && (entries == footer || entries + CHECKSUM_BYTES <= footer && passes(entries, footer, 0))
        })
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A record with these entries and this footer.
    pub(in crate::wal) fn record(entries: &[u8], footer: &[u8], signature: u32) -> Vec<u8> {
        let summed = |part: &[u8], signature: u32| [part, &(crc32fast::hash(part) ^ signature).to_le_bytes()].concat();
        let entries = if entries.is_empty() { Vec::new() } else { summed(entries, 0) };
        let footer = summed(footer, signature);
        let footer_at = (RECORD_HEADER_BYTES + entries.len()) as u64;
        let length = footer_at + footer.len() as u64;
        [&(length << 8).to_be_bytes(), &footer_at.to_be_bytes(), &entries[..], &footer].concat()
    }

    /// What clients send, and what files hold that were used before.
    fn contents(bytes: usize) -> Vec<(&'static str, Vec<u8>)> {
        let mut rng = bifro_core::rng::Prng::new(7);
        let trackers = (0..).flat_map(|step| {
            [13_404_954 + 7 * step, 34_000 + step % 2_000, step % 100, step % 360].map(u64::to_be_bytes)
        });
        let likely = [(bytes as u64) << 7, 20].map(u64::to_be_bytes).concat();
        let foreign = record(&[b'x'; 5_000], b"of another file", 6);
        vec![
            ("zeros", vec![0; bytes]),
            ("numbers of trackers", trackers.flatten().take(bytes).collect()),
            ("small numbers", (0..).flat_map(|step: u64| (step % 70_000).to_be_bytes()).take(bytes).collect()),
            ("text", b"{\"longitude\": 13.404954}, ".iter().copied().cycle().take(bytes).collect()),
            ("random bytes", std::iter::repeat_with(|| rng.below(256) as u8).take(bytes).collect()),
            ("what looks like records", likely.into_iter().cycle().take(bytes).collect()),
            ("records of another file", foreign.into_iter().cycle().take(bytes).collect()),
        ]
    }

    #[test]
    fn a_record_is_found_behind_anything_and_looking_for_it_costs_a_few_times_the_bytes() {
        for (what, mut bytes) in contents(1 << 18) {
            let sums = Sums::new(&bytes);
            assert!(next_intact(&sums, &bytes, 1, 7).is_none(), "{what}");
            assert!(sums.hashed() < 8 * bytes.len() as u64, "{what}: {} bytes hashed", sums.hashed());
            for record in [record(b"entries", b"footer", 7), record(b"", b"footer", 7)] {
                assert_eq!(intact(&record, 7), Some(record.len()));
                let end = bytes.len() - record.len();
                bytes[end..].copy_from_slice(&record);
                assert_eq!(next_intact(&Sums::new(&bytes), &bytes, 1, 7), Some(end), "{what}, and a record");
                bytes[end..].fill(0);
            }
        }
    }
}
