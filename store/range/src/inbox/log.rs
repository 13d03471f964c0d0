//! One log of a partition. It keeps nothing in memory for an entry, once the entry's chunk is a record.
//!
//! ```text
//!   deleted │ consumed, not deleted yet │ waiting          │ the open chunk
//!        removed                    head.chunk         tail.chunk
//! ```
//! The entries of one turn become one chunk, so a busy log writes few records.

use super::accounts::{Key, Kind, key};
use crate::changes::Changes;
use crate::limits::{CHUNK_BYTES, CHUNKS_REMOVED_PER_STEP_MAX};
use crate::record::{Reader, RecordError, Writer};
use alloc::vec::Vec;
use bifro_core::ids::Slot;
use bifro_core::queue::{Batch, Entries, LogKind, LogState, PartitionEntry, Position};

#[derive(Debug)]
pub(super) struct Log {
    slot: Slot,
    kind: LogKind,
    pub(super) state: LogState,
    /// The chunks before this one are deleted.
    removed: u64,
    /// The entries of the chunk `tail.chunk`.
    open: Vec<u8>,
}

impl Log {
    pub(super) fn new(slot: Slot, kind: LogKind) -> Self {
        Self { slot, kind, state: LogState::default(), removed: 0, open: Vec::new() }
    }

    fn key(&self, chunk: u64) -> Key {
        let mut key = key(Kind::Chunk, Some(self.slot), &[self.kind as u8]);
        key.extend_from_slice(&chunk.to_be_bytes());
        key
    }

    pub(super) fn append(&mut self, entry: &PartitionEntry<'_>, changes: &mut Changes) {
        if self.state.messages() == 0 {
            self.state.oldest_at_us = entry.received_at_us;
        }
        entry.write(&mut self.open);
        let tail = &mut self.state.tail;
        (tail.messages, tail.bytes) = (tail.messages + 1, tail.bytes + entry.bytes() as u64);
        if self.open.len() >= CHUNK_BYTES {
            self.seal(changes);
        }
    }

    /// Makes a record of the open chunk.
    pub(super) fn seal(&mut self, changes: &mut Changes) {
        if !self.open.is_empty() {
            let open = core::mem::take(&mut self.open);
            changes.put(&self.key(self.state.tail.chunk), true, |out| out.extend_from_slice(&open));
            self.state.tail.chunk += 1;
        }
    }

    /// Whether a place is behind the head, and so still has entries before it.
    pub(super) fn has_before(&self, place: Position) -> bool {
        let LogState { head, tail, .. } = self.state;
        head.messages < place.messages && place <= tail && place.bytes <= tail.bytes && place.chunk <= tail.chunk
    }

    /// Consumes the entries before a place, and returns their number.
    pub(super) fn consume(&mut self, upto: Position) -> u64 {
        if !self.has_before(upto) {
            return 0;
        }
        upto.messages - core::mem::replace(&mut self.state.head, upto).messages
    }

    /// Consumes all entries, and returns their number.
    pub(super) fn clear(&mut self, changes: &mut Changes) -> u64 {
        self.seal(changes);
        self.consume(self.state.tail)
    }

    /// Deletes some consumed chunks.
    pub(super) fn sweep(&mut self, changes: &mut Changes) {
        let end = self.state.head.chunk.min(self.removed + CHUNKS_REMOVED_PER_STEP_MAX);
        (self.removed..end).for_each(|chunk| changes.delete(&self.key(chunk)));
        self.removed = end;
    }

    pub(super) const fn is_swept(&self) -> bool {
        self.removed == self.state.head.chunk
    }

    /// The keys of the sealed chunks from a place on: the first, and the exclusive end.
    pub(super) fn keys(&self, from: Position) -> (Vec<u8>, Vec<u8>) {
        (self.key(from.chunk).to_vec(), self.key(self.state.tail.chunk).to_vec())
    }

    /// Makes a batch of the records that were read for `from`. If the head has passed that place meanwhile, the batch
    /// is empty and begins at the head.
    ///
    /// # Errors
    /// If the chunk of a waiting entry is missing, or has no such entry.
    pub(super) fn batch(
        &mut self,
        from: Position,
        records: impl Iterator<Item = (impl AsRef<[u8]>, Vec<u8>)>,
    ) -> Result<Batch, RecordError> {
        let expected = records.zip(from.chunk..).take_while(|((key, _), chunk)| key.as_ref() == &*self.key(*chunk));
        let batch = Batch { from, chunks: expected.map(|((_, value), _)| Entries::stored(value)).collect() };
        let first = batch.iter().next().map(|(entry, _)| entry.received_at_us);
        match first {
            None if from < self.state.head => return Ok(Batch { from: self.state.head, chunks: Vec::new() }),
            None => return Err(RecordError::Value("entry of a queue")),
            Some(received_at_us) if from == self.state.head => self.state.oldest_at_us = received_at_us,
            Some(_) => {}
        }
        Ok(batch)
    }

    /// The log must be sealed.
    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        let LogState { head, tail, oldest_at_us } = self.state;
        for Position { messages, bytes, chunk, offset } in [head, tail] {
            [messages, bytes, chunk, offset].into_iter().for_each(|number| writer.u64(number));
        }
        writer.u64(oldest_at_us);
        writer.u64(self.removed);
    }

    pub(super) fn read(slot: Slot, kind: LogKind, value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let mut position = || -> Result<_, RecordError> {
            Ok(Position { messages: value.u64()?, bytes: value.u64()?, chunk: value.u64()?, offset: value.u64()? })
        };
        let (head, tail) = (position()?, position()?);
        let (state, removed) = (LogState { head, tail, oldest_at_us: value.u64()? }, value.u64()?);
        if head > tail || head.bytes > tail.bytes || removed > head.chunk {
            return Err(RecordError::Value("position in a queue"));
        }
        Ok(Self { slot, kind, state, removed, open: Vec::new() })
    }
}
