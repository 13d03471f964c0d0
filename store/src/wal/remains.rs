//! Reads what is left of a damaged log, without the engine, which refuses a log with holes.
//!
//! The footer of a record (`records.rs`) lists its items. All numbers are varints:
//! ```text
//! footer   count | (group | item)...
//! item     1 | count | first index | end of each entry...        entries
//!          2 | 1        2 | 2 | first index kept                 delete the group; compact it
//!          3 | 1 | key | value        3 | 2 | key                put a record; delete it
//! ```

use super::manifest::{FileId, Known, Queue};
use super::records::{Header, intact, next_intact, parts};
use super::sums::Sums;
use super::{GroupId, Record, WalEntry};
use litemap::LiteMap;
use protobuf::well_known_types::BytesValue;
use protobuf::{CodedInputStream, Message};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The readable part of a log.
#[derive(Default)]
pub(crate) struct Remains {
    /// Entries by index, each with the number of holes in the log before it. A hole may have replaced earlier entries.
    pub(crate) entries: LiteMap<GroupId, BTreeMap<u64, (WalEntry, usize)>>,
    /// The entries of the groups that have bundles, in the same way. Those that were deleted are still right.
    pub(crate) bundles: Vec<(WalEntry, usize)>,
    /// The highest term in the manifest and the readable records.
    pub(crate) term: u64,
    /// No manifest confirms that term.
    pub(crate) is_term_guessed: bool,
    holes: usize,
}

impl Remains {
    /// Reads the log of a data directory. Leaves out the entries up to each group's `checkpoint`.
    pub(crate) fn read(data: &Path, checkpoint: &dyn Fn(GroupId) -> u64) -> io::Result<Self> {
        let known = Known::read(data)?;
        let mut remains = Self { term: known.term, is_term_guessed: known.is_guessed, ..Self::default() };
        for queue in Queue::ALL {
            for file in super::tail::expected(data, queue, &known)? {
                let bytes = super::tail::read(&file.path(data))?.unwrap_or_default();
                let end = remains.read_file(file, &bytes, checkpoint);
                let synced = known.synced.get(&file).map_or(bytes.len().max(1), |synced| *synced as usize);
                remains.holes += usize::from(end < synced);
            }
        }
        Ok(remains)
    }

    /// Returns where the last intact record ends.
    fn read_file(&mut self, file: FileId, bytes: &[u8], checkpoint: &dyn Fn(GroupId) -> u64) -> usize {
        let header = Header::read(bytes, file.number);
        let Header { bytes: mut offset, signature } =
            header.unwrap_or(Header { bytes: 0, signature: file.number as u32 });
        let sums = LazyCell::new(|| Sums::new(bytes));
        while offset < bytes.len() {
            if let Some(length) = intact(&bytes[offset..], signature) {
                let is_read = self.read_record(file.queue, &bytes[offset..], checkpoint).is_some();
                self.holes += usize::from(!is_read);
                offset += length;
                continue;
            }
            // Skip the bad record if its length leads to the next, so that no payload is mistaken for a record.
            let after = super::records::lengths(&bytes[offset..]).map(|(length, _)| offset + length);
            let after = after.filter(|after| intact(&bytes[*after..], signature).is_some());
            let Some(next) = after.or_else(|| next_intact(&sums, bytes, offset + 1, signature)) else { break };
            (offset, self.holes) = (next, self.holes + 1);
        }
        offset
    }

    fn read_record(&mut self, queue: Queue, record: &[u8], checkpoint: &dyn Fn(GroupId) -> u64) -> Option<()> {
        let (block, footer) = parts(record)?;
        let (input, mut begin) = (&mut CodedInputStream::from_bytes(footer), 0);
        let number = |input: &mut CodedInputStream<'_>| input.read_raw_varint64().ok();
        for _ in 0..number(input)? {
            let group = GroupId(number(input)?);
            let entries = self.entries.entry(group).or_default();
            match (number(input)?, number(input)?) {
                (1, 0) => {}
                (1, count) => {
                    let (first, checkpoint) = (number(input)?, checkpoint(group));
                    for index in first..first.checked_add(count)? {
                        let end = usize::try_from(number(input)?).ok()?;
                        let stored = BytesValue::parse_from_bytes(block.get(begin..end)?).ok()?;
                        let entry = WalEntry::from_stored(stored).ok()?;
                        begin = end;
                        if group.has_bundles() {
                            self.bundles.push((entry, self.holes));
                            continue;
                        }
                        // A purge may stop after it has copied the first entries again.
                        let is_same = |(known, _): &(WalEntry, usize)| *known == entry;
                        if queue == Queue::Append || index > checkpoint && !entries.get(&index).is_some_and(is_same) {
                            entries.split_off(&index);
                        }
                        if index > checkpoint {
                            entries.insert(index, (entry, self.holes));
                        }
                    }
                }
                (2, 1) => entries.clear(),
                // Compacted entries are still right, and help if their checkpoint is lost.
                (2, 2) => drop(number(input)?),
                (3, 1) => {
                    if let (&[b'r', record], value) = (&*input.read_bytes().ok()?, input.read_bytes().ok()?) {
                        self.term = self.term.max(Record(record).term_in(&value));
                    }
                }
                (3, 2) => drop(input.read_bytes().ok()?),
                _ => return None,
            }
        }
        Some(())
    }
}
