//! A sorted map of small records, with little memory beyond their bytes.
//!
//! Neighbouring records share a block of a few kilobytes, which is searched from its start. A record is the lengths of
//! its key (2 bytes) and of its value (4), then both.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

/// A larger block is split, unless it holds a single record.
const BLOCK_BYTES_MAX: usize = if cfg!(test) { 64 } else { 2_048 };
const HEADER_BYTES: usize = 6;

/// Keys and values in key order.
#[derive(Debug, Default)]
pub(super) struct PackedMap {
    /// No block is empty. Its keys are at least its own key here, and below that of the next block.
    blocks: BTreeMap<Box<[u8]>, Vec<u8>>,
    bytes: usize,
}

struct Record<'a> {
    key: &'a [u8],
    value: &'a [u8],
    /// Its place in the block.
    span: Range<usize>,
}

impl PackedMap {
    /// The size of all records.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        let key_len = u16::try_from(key.len()).expect("keys are shorter than 64 KiB");
        let value_len = u32::try_from(value.len()).expect("a record is far smaller than 4 GiB");
        let parts = [&key_len.to_le_bytes()[..], &value_len.to_le_bytes(), key, value];
        self.bytes += HEADER_BYTES + key.len() + value.len();
        let Some((_, block)) = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            // The empty key is the lowest, so this block also takes the keys below this one.
            self.blocks.insert(Box::default(), parts.concat());
            return;
        };
        let old = span_of(block, key);
        self.bytes -= old.len();
        replace(block, old, &parts);
        if block.len() > BLOCK_BYTES_MAX {
            let mut later = Vec::new();
            split(block, &mut later);
            self.blocks.extend(later);
        }
    }

    pub(super) fn delete(&mut self, key: &[u8]) {
        let Some((first, block)) = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            return;
        };
        let old = span_of(block, key);
        self.bytes -= old.len();
        replace(block, old, &[]);
        if block.is_empty() {
            let first = first.clone();
            self.blocks.remove(&first);
        }
    }

    /// The keys and values, beginning at `from`.
    pub(super) fn iter_from<'a>(&'a self, from: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let first = self.blocks.range::<[u8], _>((Unbounded, Included(from))).next_back().map_or(from, |(key, _)| key);
        let all = self.blocks.range::<[u8], _>((Included(first), Unbounded)).flat_map(|(_, block)| records(block));
        all.map(|record| (record.key, record.value)).skip_while(move |(key, _)| *key < from)
    }
}

fn records(block: &[u8]) -> impl Iterator<Item = Record<'_>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (&[k0, k1, v0, v1, v2, v3], rest) = block[start..].split_first_chunk::<HEADER_BYTES>()?;
        let (key, rest) = rest.split_at(u16::from_le_bytes([k0, k1]).into());
        let value = &rest[..u32::from_le_bytes([v0, v1, v2, v3]) as usize];
        let span = start..start + HEADER_BYTES + key.len() + value.len();
        start = span.end;
        Some(Record { key, value, span })
    })
}

/// The place of a key's record. If there is none, the empty place where it belongs.
fn span_of(block: &[u8], key: &[u8]) -> Range<usize> {
    match records(block).find(|record| record.key >= key) {
        Some(record) if record.key == key => record.span,
        Some(record) => record.span.start..record.span.start,
        None => block.len()..block.len(),
    }
}

/// Replaces a part of a block, and leaves no spare capacity.
fn replace(block: &mut Vec<u8>, old: Range<usize>, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let (before, after) = (block.len(), block.len() - old.len() + len);
    block.reserve_exact(after.saturating_sub(before));
    block.resize(before.max(after), 0);
    block.copy_within(old.end..before, old.start + len);
    let mut at = old.start;
    for part in parts {
        block[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    block.truncate(after);
    block.shrink_to_fit();
}

/// Halves a block until all pieces are small enough. The first piece stays, and the others go to `later`.
fn split(block: &mut Vec<u8>, later: &mut Vec<(Box<[u8]>, Vec<u8>)>) {
    while block.len() > BLOCK_BYTES_MAX {
        let middle = records(block).skip(1).min_by_key(|record| record.span.start.abs_diff(block.len() / 2));
        let Some((first, at)) = middle.map(|record| (record.key.into(), record.span.start)) else { break };
        let mut rest = block.split_off(at);
        split(&mut rest, later);
        later.push((first, rest));
    }
    // A copy, because allocators may keep all the memory when they are asked to shrink it by half.
    *block = block.as_slice().to_vec();
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0_u8..4, 0..4)
    }

    fn value() -> impl Strategy<Value = Vec<u8>> {
        let of_len = |len| prop::collection::vec(any::<u8>(), len);
        prop_oneof![8 => of_len(0..12), 1 => of_len(0..2 * BLOCK_BYTES_MAX)]
    }

    proptest! {
        #[test]
        fn it_holds_what_a_plain_map_holds_in_small_blocks(
            changes in prop::collection::vec((key(), prop::option::weighted(0.6, value()), key()), 0..200),
        ) {
            let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
            for (key, value, from) in changes {
                if let Some(value) = value {
                    map.put(&key, &value);
                    model.insert(key, value);
                } else {
                    map.delete(&key);
                    model.remove(&key);
                }
                let expected = model.range(from.clone()..).map(|(key, value)| (&**key, &**value));
                prop_assert!(map.iter_from(&from).eq(expected));
                let sizes = model.iter().map(|(key, value)| HEADER_BYTES + key.len() + value.len());
                prop_assert_eq!(map.bytes(), sizes.sum::<usize>());
                prop_assert_eq!(map.bytes(), map.blocks.values().map(Vec::capacity).sum::<usize>());
                for block in map.blocks.values() {
                    prop_assert!((1..=BLOCK_BYTES_MAX).contains(&block.len()) || records(block).count() == 1);
                }
            }
        }
    }
}
