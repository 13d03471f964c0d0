//! What a shard hands to the log in one turn.

use super::appended::Appended;
use protobuf::well_known_types::BytesValue;
use smallvec::SmallVec;
use std::fmt;

/// A Raft group on this node. Zero is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupId(pub u64);

impl GroupId {
    /// From here on, the entries of a group hold those of several ranges. No range has such an id.
    pub(crate) const FIRST_OF_BUNDLES: Self = Self(0xff << 32);

    pub(crate) const fn has_bundles(self) -> bool {
        self.0 >= Self::FIRST_OF_BUNDLES.0
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Names one small record of a group; records live beside its entries, are kept in memory and survive compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Record(pub u8);

impl Record {
    /// Term, vote and commit index: Raft's hard state.
    pub const HARD_STATE: Self = Self(0);

    /// The term that a hard state begins with. Zero for other records.
    pub(super) fn term_in(self, value: &[u8]) -> u64 {
        value.first_chunk().filter(|_| self == Self::HARD_STATE).map_or(0, |term| u64::from_le_bytes(*term))
    }
}

/// Bytes of the index before the payload.
const INDEX_BYTES: usize = 8;

/// One log entry: its index and bytes that only the group's owner understands.
#[derive(Clone, PartialEq)]
pub struct WalEntry(pub(super) BytesValue);

impl WalEntry {
    /// Copies the payload.
    pub fn new(index: u64, payload: &[u8]) -> Self {
        Self::written(index, payload.len(), |out| out.extend_from_slice(payload))
    }

    /// The payload is what `write` appends, about `bytes` in all.
    pub fn written(index: u64, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut framed = Vec::with_capacity(INDEX_BYTES + bytes);
        framed.extend_from_slice(&index.to_le_bytes());
        write(&mut framed);
        let mut message = BytesValue::new();
        message.value = framed;
        Self(message)
    }

    /// From what the engine read.
    ///
    /// # Errors
    /// If it is too short to hold an index.
    pub(super) fn from_stored(message: BytesValue) -> Result<Self, &'static str> {
        if message.value.len() < INDEX_BYTES { Err("an entry without an index") } else { Ok(Self(message)) }
    }

    /// Its place in the group's log.
    pub fn index(&self) -> u64 {
        index_of(&self.0)
    }

    /// What was given to [`Self::new`].
    pub fn payload(&self) -> &[u8] {
        &self.0.value[INDEX_BYTES..]
    }
}

impl fmt::Debug for WalEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WalEntry({}, {} bytes)", self.index(), self.payload().len())
    }
}

/// The index of a framed entry; zero for bytes too short to hold one (an index no log has).
pub(super) fn index_of(message: &BytesValue) -> u64 {
    message.value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// One step of a batch.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operation {
    /// Entries with consecutive indexes; what the log has from the first of them on is replaced.
    Append { group: GroupId, entries: SmallVec<Appended, 1>, bytes: usize },
    /// A record is set.
    Put { group: GroupId, record: Record, value: Vec<u8> },
    /// Drops the entries below `first_kept`.
    Compact { group: GroupId, first_kept: u64 },
    /// Drops all entries and records.
    Delete { group: GroupId },
}

/// Steps that become durable together: after a crash either all of a batch is there or none of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalBatch {
    pub(super) steps: Vec<Operation>,
    bytes: usize,
}

/// What a step costs beside its bytes, as counted against the queue's limit.
const STEP_BYTES: usize = 64;

/// What an entry costs beside its payload.
const ENTRY_BYTES: usize = 32;

impl WalBatch {
    /// An empty batch with room for as many steps as this one has.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self { steps: Vec::with_capacity(self.steps.len().next_power_of_two()), bytes: 0 }
    }

    /// Appends entries. If the log reaches to or beyond the first of them, its conflicting tail is replaced.
    ///
    /// # Panics
    /// If the indexes are not consecutive.
    pub fn append(&mut self, group: GroupId, entries: impl IntoIterator<Item: Into<Appended>>) {
        let entries: SmallVec<Appended, 1> = entries.into_iter().map(Into::into).collect();
        let Some(first) = entries.first().map(Appended::index) else { return };
        let consecutive = entries.iter().zip(first..).all(|(entry, index)| entry.index() == index);
        assert!(consecutive, "the entries of an append follow each other");
        let bytes: usize = entries.iter().map(|entry| entry.len() + ENTRY_BYTES).sum();
        self.bytes += bytes + STEP_BYTES;
        self.steps.push(Operation::Append { group, entries, bytes });
    }

    /// Sets a record.
    pub fn put_record(&mut self, group: GroupId, record: Record, value: Vec<u8>) {
        self.bytes += value.len() + STEP_BYTES;
        self.steps.push(Operation::Put { group, record, value });
    }

    /// Drops the entries below `first_kept`. If that is all of them, the next append may begin anywhere.
    pub fn compact_to(&mut self, group: GroupId, first_kept: u64) {
        self.bytes += STEP_BYTES;
        self.steps.push(Operation::Compact { group, first_kept });
    }

    /// Drops entries and records; the group may begin again, in the same batch even.
    pub fn delete_group(&mut self, group: GroupId) {
        self.bytes += STEP_BYTES;
        self.steps.push(Operation::Delete { group });
    }

    /// The highest term in its hard states.
    pub(super) fn term(&self) -> u64 {
        let term =
            |step: &Operation| if let Operation::Put { record, value, .. } = step { record.term_in(value) } else { 0 };
        self.steps.iter().map(term).max().unwrap_or(0)
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Approximate size in memory and on disk.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
