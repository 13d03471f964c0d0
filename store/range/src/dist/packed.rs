//! All routes of one range in a compact form that two nodes can compare.
//!
//! A route is a *record* of bytes, and lies in the *bucket* that its hash names. The *digest* of a bucket is the sum of
//! its hashes. So two nodes find the buckets in which they differ without sending any route.
//!
//! | bytes | part of a record; numbers are little-endian |
//! |---|---|
//! | 2, 2, 2 | the lengths of the three texts |
//! | 1 | 0 for a plain subscription, 1 for a shared one, 2 for an ordered shared one |
//! | 4, 4, 4 | the index and the generation of the inbox, and the place of the subscription |
//! | | the tenant's name, the filter, and the group's name |

use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::ids::{Slot, keyed_hash};
use hashbrown::HashSet;

/// Buckets of a range. A bucket's number fits into one byte.
pub const BUCKETS: usize = 256;

const HEAD_BYTES: usize = 19;

/// The route of one subscription of a persistent session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackedRoute<'a> {
    /// The tenant's name. Its index differs between nodes.
    pub tenant: &'a str,
    /// The filter without its share prefix.
    pub filter: &'a str,
    /// For a shared subscription: the name of the group, and whether it is ordered.
    pub group: Option<(&'a str, bool)>,
    /// The session's inbox.
    pub inbox: Slot,
    /// The place of the subscription in that inbox.
    pub subscription: u32,
}

impl<'a> PackedRoute<'a> {
    /// Replaces the content of `record` with this route.
    ///
    /// # Panics
    /// If a text is longer than MQTT allows.
    pub fn write(&self, record: &mut Vec<u8>) {
        let (group, kind) = self.group.map_or(("", 0), |(name, ordered)| (name, 1 + u8::from(ordered)));
        let texts = [self.tenant, self.filter, group];
        record.clear();
        for text in texts {
            record.extend(u16::try_from(text.len()).expect("names and filters have a two-byte length").to_le_bytes());
        }
        record.push(kind);
        for number in [self.inbox.index, self.inbox.generation, self.subscription] {
            record.extend(number.to_le_bytes());
        }
        texts.iter().for_each(|text| record.extend_from_slice(text.as_bytes()));
    }

    /// None unless the bytes are exactly one record.
    pub fn read(record: &'a [u8]) -> Option<Self> {
        let (head, texts) =
            record.split_first_chunk::<HEAD_BYTES>().filter(|_| length(record) == Some(record.len()))?;
        let (tenant, texts) = str::from_utf8(texts).ok()?.split_at_checked(text_length(head, 0))?;
        let (filter, name) = texts.split_at_checked(text_length(head, 1))?;
        let group = match head[6] {
            0 => None,
            kind @ (1 | 2) => Some((name, kind == 2)),
            _ => return None,
        };
        let number = |nth: usize| u32::from_le_bytes(head[7..].as_chunks().0[nth]);
        let inbox = Slot { index: number(0), generation: number(1) };
        Some(Self { tenant, filter, group, inbox, subscription: number(2) })
    }
}

fn text_length(head: &[u8; HEAD_BYTES], nth: usize) -> usize {
    u16::from_le_bytes(head.as_chunks().0[nth]).into()
}

/// The length of the record with which the bytes begin.
fn length(bytes: &[u8]) -> Option<usize> {
    let head = bytes.first_chunk()?;
    Some(HEAD_BYTES + (0..3).map(|nth| text_length(head, nth)).sum::<usize>())
}

/// The records of a bucket. If the bytes end within a record, that rest comes last.
pub fn records(mut bucket: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || {
        let length = length(bucket).unwrap_or(usize::MAX).min(bucket.len());
        bucket.split_off(..length).filter(|record| !record.is_empty())
    })
}

/// The records of one bucket that another one lacks.
pub fn difference<'a>(bucket: &'a [u8], other: &[u8]) -> Vec<&'a [u8]> {
    let other: HashSet<&[u8]> = records(other).collect();
    records(bucket).filter(|record| !other.contains(record)).collect()
}

/// The digest of a set whose buckets have these digests.
pub fn digest_of(digests: &[u64]) -> u64 {
    digests.iter().copied().fold(0, u64::wrapping_add)
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    records: Vec<u8>,
    digest: u64,
}

impl Bucket {
    fn position(&self, record: &[u8]) -> Option<usize> {
        let mut at = 0;
        for other in records(&self.records) {
            if other == record {
                return Some(at);
            }
            at += other.len();
        }
        None
    }
}

/// A set of records.
#[derive(Debug)]
pub struct RouteSet {
    seed: u64,
    buckets: Box<[Bucket]>,
    digest: u64,
}

impl RouteSet {
    /// An empty set. Two sets can be compared if they have the same seed.
    pub fn new(seed: u64) -> Self {
        Self { seed, buckets: alloc::vec![Bucket::default(); BUCKETS].into(), digest: 0 }
    }

    /// The sum of all digests.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// The digest of each bucket.
    pub fn digests(&self) -> Vec<u64> {
        self.buckets.iter().map(|bucket| bucket.digest).collect()
    }

    /// The buckets in which this set differs from one with these digests.
    pub fn differing(&self, digests: &[u64]) -> Vec<u8> {
        let pairs = (0..=u8::MAX).zip(self.buckets.iter().zip(digests));
        pairs.filter(|(_, (bucket, digest))| bucket.digest != **digest).map(|(number, _)| number).collect()
    }

    /// The records of a bucket, one after the other.
    pub fn bucket(&self, number: u8) -> &[u8] {
        &self.buckets[usize::from(number)].records
    }

    /// Adds a record. Returns false if it was there.
    pub fn insert(&mut self, record: &[u8]) -> bool {
        let hash = self.hash(record);
        let is_new = self.bucket_of(hash).position(record).is_none();
        if is_new {
            self.push_hashed(hash, record);
        }
        is_new
    }

    /// Adds a record that is known not to be there.
    pub fn push(&mut self, record: &[u8]) {
        self.push_hashed(self.hash(record), record);
    }

    fn push_hashed(&mut self, hash: u64, record: &[u8]) {
        let Bucket { records, digest } = self.bucket_of(hash);
        if records.capacity() - records.len() < record.len() {
            // Doubling would leave a third of the memory unused.
            records.reserve_exact(record.len().max(records.len() / 8));
        }
        records.extend_from_slice(record);
        *digest = digest.wrapping_add(hash);
        self.digest = self.digest.wrapping_add(hash);
    }

    /// Removes a record. Returns false if it was not there.
    pub fn remove(&mut self, record: &[u8]) -> bool {
        let hash = self.hash(record);
        let bucket = self.bucket_of(hash);
        let Some(at) = bucket.position(record) else { return false };
        bucket.records.drain(at..at + record.len());
        if bucket.records.len() <= bucket.records.capacity() / 2 {
            bucket.records.shrink_to_fit();
        }
        bucket.digest = bucket.digest.wrapping_sub(hash);
        self.digest = self.digest.wrapping_sub(hash);
        true
    }

    fn hash(&self, record: &[u8]) -> u64 {
        keyed_hash(self.seed, &[record])
    }

    fn bucket_of(&mut self, hash: u64) -> &mut Bucket {
        &mut self.buckets[(hash >> 56) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn record(nth: u32) -> Vec<u8> {
        let (filter, inbox) = (&format!("devices/{nth}/#"), Slot { index: nth, generation: 7 });
        let mut record = Vec::new();
        PackedRoute { tenant: "acme", filter, group: None, inbox, subscription: 2 }.write(&mut record);
        record
    }

    fn set_of(numbers: impl Iterator<Item = u32>) -> RouteSet {
        let mut set = RouteSet::new(5);
        numbers.for_each(|nth| assert!(set.insert(&record(nth))));
        set
    }

    #[test]
    fn a_route_is_read_as_it_was_written_and_nothing_else_is() {
        for group in [None, Some(("gruppe", false)), Some(("größe", true))] {
            let inbox = Slot { index: 1, generation: u32::MAX };
            let route = PackedRoute { tenant: "t", filter: "ä/+", group, inbox, subscription: 3 };
            let mut record = alloc::vec![9];
            route.write(&mut record);
            assert_eq!(PackedRoute::read(&record), Some(route));
            assert!((0..record.len()).all(|length| PackedRoute::read(&record[..length]).is_none()));
            assert_eq!(PackedRoute::read(&[&record[..], b"x"].concat()), None);
            record[6] = 3;
            assert_eq!(PackedRoute::read(&record), None);
        }
    }

    #[test]
    fn the_layout_of_a_record_is_fixed_because_other_releases_read_it() {
        let head = [4, 0, 11, 0, 0, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0, 2, 0, 0, 0];
        assert_eq!(record(1), [&head[..], b"acmedevices/1/#"].concat());
    }

    #[test]
    fn a_bucket_that_is_cut_short_ends_with_a_record_that_cannot_be_read() {
        let bytes = [record(1), record(2)].concat();
        for cut in [1, record(2).len() - 1] {
            let read: Vec<_> =
                records(&bytes[..bytes.len() - cut]).map(|one| PackedRoute::read(one).is_some()).collect();
            assert_eq!(read, [true, false]);
        }
    }

    #[test]
    fn digests_depend_on_the_content_alone() {
        let mut set = set_of((0..3_000).rev());
        assert!(!set.insert(&record(5)) && !set.remove(&record(3_000)));
        (1_000..3_000).for_each(|nth| assert!(set.remove(&record(nth))));
        let same = set_of(0..1_000);
        assert_eq!((set.digest(), set.digests()), (same.digest(), same.digests()));
        assert_eq!(digest_of(&set.digests()), set.digest());
    }

    #[test]
    fn two_sets_differ_only_in_the_buckets_of_their_differences() {
        let (old, new) = (set_of(0..5_000), set_of(1..5_002));
        let differing = old.differing(&new.digests());
        assert_eq!(differing.len(), 3);
        let lacking = |of: &RouteSet, other: &RouteSet| {
            let records = differing.iter().flat_map(|&number| difference(of.bucket(number), other.bucket(number)));
            let mut found: Vec<_> = records.map(<[u8]>::to_vec).collect();
            found.sort();
            found
        };
        assert_eq!(lacking(&old, &new), [record(0)]);
        assert_eq!(lacking(&new, &old), [record(5_000), record(5_001)]);
    }
}
