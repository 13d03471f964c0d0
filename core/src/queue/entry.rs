//! The entries of a queue, and their encoding on disk, between nodes and in backups.
//!
//! An entry is a head of [`HEAD_BYTES`] and six byte strings, whose lengths are in the head. Numbers are little-endian.

use crate::message::QoS;
use alloc::vec::Vec;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The first byte of every entry.
const FORMAT: u8 = 1;

/// Format, flags, the id, two dates and six lengths.
const HEAD_BYTES: usize = 2 + 4 * size_of::<u64>() + 6 * size_of::<u32>();

const RETAIN: u8 = 1 << 2;
const INCOMING: u8 = 1 << 3;
const PARTIAL: u8 = 1 << 4;
const FOLLOWS_GAP: u8 = 1 << 5;

/// Names an entry for good: a repeated delivery has the same id, and so has the entry in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EntryId {
    /// A random number of the partition that has first stored the entry.
    pub incarnation: u64,
    /// Rises within an incarnation, with gaps. It is below 2^63.
    pub number: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.incarnation, self.number)
    }
}

/// A message in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionEntry<'a> {
    /// Its id.
    pub id: EntryId,
    /// When the queue has stored it, in microseconds since 1970.
    pub received_at_us: u64,
    /// When it expires, likewise.
    pub expires_at_us: Option<u64>,
    /// The client id of its sender.
    pub client_id: &'a str,
    /// The user of its sender.
    pub user: &'a str,
    /// Its topic.
    pub topic: &'a str,
    /// See [`MessageView::properties`](crate::message::MessageView::properties).
    pub properties: &'a [u8],
    /// Its payload.
    pub payload: &'a [u8],
    /// The QoS with which it was published.
    pub qos: QoS,
    /// The retain flag with which it was published.
    pub retain: bool,
    /// For a dead letter, why it is one.
    pub reason: &'a str,
    /// It is a dead letter that came from a connector's target, and could not be published.
    pub is_incoming: bool,
    /// A connector has made it of a part of a message. Either its first property names the records that are left, or it
    /// is Sparkplug, has only those, and belongs to no birth any more.
    pub is_partial: bool,
    /// Its partition has missed messages just before it, because it was full or had other filters.
    pub follows_gap: bool,
}

impl<'a> PartitionEntry<'a> {
    /// An entry with QoS 1, and without id, sender, dates and properties.
    pub const fn new(topic: &'a str, payload: &'a [u8]) -> Self {
        Self {
            id: EntryId { incarnation: 0, number: 0 },
            received_at_us: 0,
            expires_at_us: None,
            client_id: "",
            user: "",
            topic,
            properties: &[],
            payload,
            qos: QoS::AtLeastOnce,
            retain: false,
            reason: "",
            is_incoming: false,
            is_partial: false,
            follows_gap: false,
        }
    }

    /// Whether a replay has copied it from another queue. It then has an ordinal as its number. Other numbers follow
    /// the clock.
    pub const fn is_copy(&self) -> bool {
        self.id.number < self.received_at_us
    }

    const fn parts(&self) -> [&'a [u8]; 6] {
        let Self { client_id, user, topic, reason, properties, payload, .. } = *self;
        [client_id.as_bytes(), user.as_bytes(), topic.as_bytes(), reason.as_bytes(), properties, payload]
    }

    /// The size of its encoding. This is what counts against the bound of a queue.
    pub fn bytes(&self) -> usize {
        HEAD_BYTES + self.parts().iter().map(|part| part.len()).sum::<usize>()
    }

    /// Appends its encoding.
    ///
    /// # Panics
    /// If a part has 4 GiB, which no packet can bring.
    pub fn write(&self, out: &mut Vec<u8>) {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.reserve(self.bytes());
        let flags = flag(self.retain, RETAIN) | flag(self.is_incoming, INCOMING) | flag(self.is_partial, PARTIAL);
        out.extend([FORMAT, self.qos as u8 | flags | flag(self.follows_gap, FOLLOWS_GAP)]);
        for number in [self.id.incarnation, self.id.number, self.received_at_us, self.expires_at_us.unwrap_or(0)] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for part in self.parts() {
            out.extend_from_slice(&u32::try_from(part.len()).expect("it came in a packet").to_le_bytes());
        }
        self.parts().into_iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Takes an entry off the front of `bytes`. `None` if they do not begin with one.
    pub fn read(bytes: &mut &'a [u8]) -> Option<Self> {
        let (&[FORMAT, flags, ref head @ ..], mut rest) = bytes.split_first_chunk::<HEAD_BYTES>()? else { return None };
        let (numbers, lengths) = head.split_at(4 * size_of::<u64>());
        let number = |at: usize| u64::from_le_bytes(numbers.as_chunks().0[at]);
        let mut parts = [&[][..]; 6];
        for (part, length) in parts.iter_mut().zip(lengths.as_chunks().0) {
            *part = rest.split_off(..u32::from_le_bytes(*length) as usize)?;
        }
        let [client_id, user, topic, reason, properties, payload] = parts;
        let text = |bytes| str::from_utf8(bytes).ok();
        *bytes = rest;
        Some(Self {
            id: EntryId { incarnation: number(0), number: number(1) },
            received_at_us: number(2),
            expires_at_us: Some(number(3)).filter(|&at| at != 0),
            client_id: text(client_id)?,
            user: text(user)?,
            topic: text(topic)?,
            properties,
            payload,
            qos: QoS::from_bits(flags & 3)?,
            retain: flags & RETAIN != 0,
            reason: text(reason)?,
            is_incoming: flags & INCOMING != 0,
            is_partial: flags & PARTIAL != 0,
            follows_gap: flags & FOLLOWS_GAP != 0,
        })
    }
}

/// Encoded entries, one after the other. In JSON they are Base64, and are checked when they are read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries(Vec<u8>);

impl Entries {
    /// `None` unless the bytes are whole entries.
    pub fn checked(bytes: Vec<u8>) -> Option<Self> {
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            PartitionEntry::read(&mut rest)?;
        }
        Some(Self(bytes))
    }

    /// Takes a record that has passed its checksum.
    pub const fn stored(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// The encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Changes the entry that begins at `offset`. The incarnation follows its format and its flags.
    pub(super) fn set_incarnation(&mut self, offset: usize, incarnation: u64) {
        self.0[offset + 2..][..size_of::<u64>()].copy_from_slice(&incarnation.to_le_bytes());
    }

    /// The entries, in order.
    pub fn iter(&self) -> impl Iterator<Item = PartitionEntry<'_>> {
        let mut rest = &self.0[..];
        core::iter::from_fn(move || PartitionEntry::read(&mut rest))
    }
}

impl<'a> FromIterator<PartitionEntry<'a>> for Entries {
    fn from_iter<I: IntoIterator<Item = PartitionEntry<'a>>>(entries: I) -> Self {
        let mut bytes = Vec::new();
        entries.into_iter().for_each(|entry| entry.write(&mut bytes));
        Self(bytes)
    }
}

impl Serialize for Entries {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(alloc::string::String::deserialize(deserializer)?).ok();
        bytes.and_then(Self::checked).ok_or_else(|| serde::de::Error::custom("these are not entries of a queue"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: PartitionEntry<'static> = PartitionEntry {
        id: EntryId { incarnation: 0xab, number: 7 },
        received_at_us: 1,
        expires_at_us: Some(2),
        client_id: "c",
        user: "ü",
        properties: &[1, 1],
        qos: QoS::ExactlyOnce,
        retain: true,
        reason: "why",
        is_incoming: true,
        is_partial: true,
        ..PartitionEntry::new("a/b", &[0, 255])
    };

    #[test]
    fn the_encoding_stays_as_it_is() {
        let numbers = [0xab_u64, 7, 1, 2].map(u64::to_le_bytes).concat();
        let lengths = [1_u32, 2, 3, 3, 2, 2].map(u32::to_le_bytes).concat();
        let expected = [&[1, 0b1_1110], &numbers[..], &lengths, "cüa/bwhy".as_bytes(), &[1, 1, 0, 255]].concat();
        let entries = Entries::from_iter([FULL]);
        assert_eq!((entries.as_bytes(), FULL.bytes()), (&expected[..], expected.len()));
        assert_eq!(Vec::from_iter(entries.iter()), [FULL]);
        assert_eq!(alloc::format!("{}", FULL.id), "00000000000000ab-0000000000000007");
    }

    #[test]
    fn a_part_of_an_entry_is_refused() {
        let whole = Entries::from_iter([FULL]).0;
        assert!((1..whole.len()).all(|end| Entries::checked(whole[..end].to_vec()).is_none()));
        assert!(Entries::checked(whole).is_some());
    }
}
