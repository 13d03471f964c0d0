//! One log of a partition. It keeps nothing in memory for an entry, once the entry's chunk is a record.
//!
//! ```text
//!   deleted │ not deleted yet │ kept       │ waiting          │ the open chunk
//!        removed        first().chunk  head.chunk         tail.chunk
//! ```
//! The entries of one turn become one chunk, so a busy log writes few records.

use super::accounts::{Key, Kind, key};
use super::blob_chunk::BlobChunk;
use super::kept::Kept;
use crate::limits::{CHUNK_BYTES, CHUNKS_REMOVED_PER_STEP_MAX};
use crate::record::{Reader, Writer};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::blob::Blob;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::ids::Slot;
use bifro_core::queue::{Batch, Entries, LogKind, LogState, Note, PartitionEntry, Position};
use bifro_core::span::Span;
use core::ops::Range;

#[derive(Debug)]
pub(super) struct Log {
    slot: Slot,
    kind: LogKind,
    pub(super) state: LogState,
    pub(super) kept: Kept,
    /// The chunks before this one are deleted.
    removed: u64,
    /// The entries of the chunk `tail.chunk`.
    open: Vec<u8>,
    /// Only these chunks can have a blob, and so a reference.
    pub(super) with_blobs: Range<u64>,
}

impl Log {
    pub(super) fn new(slot: Slot, kind: LogKind) -> Self {
        Self {
            slot,
            kind,
            state: LogState::default(),
            kept: Kept::default(),
            removed: 0,
            open: Vec::new(),
            with_blobs: 0..0,
        }
    }

    fn key(&self, chunk: u64) -> Key {
        let mut key = key(Kind::Chunk, Some(self.slot), &[self.kind as u8]);
        key.extend_from_slice_copy(&chunk.to_be_bytes());
        key
    }

    pub(super) fn append(&mut self, entry: &PartitionEntry<'_>, changes: &mut Changes) {
        self.count(entry, 0);
        entry.write(&mut self.open);
        if self.open.len() >= CHUNK_BYTES {
            self.seal(changes);
        }
    }

    /// Appends an entry whose payload is `blob`.
    pub(super) fn append_blob(&mut self, entry: &PartitionEntry<'_>, blob: &Arc<Blob>, changes: &mut Changes) {
        self.seal(changes);
        let (entry, chunk) = (PartitionEntry { payload: &[], ..*entry }, self.state.tail.chunk);
        self.count(&entry, blob.id().size());
        BlobChunk { entry, blob: blob.id() }.write(&mut self.open);
        self.seal(changes);
        changes.put_reference(&self.key(chunk), true, blob.id());
        changes.require(blob);
        self.with_blobs = if self.with_blobs.is_empty() { chunk } else { self.with_blobs.start }..chunk + 1;
    }

    #[inline]
    fn count(&mut self, entry: &PartitionEntry<'_>, blob_bytes: usize) {
        if self.state.messages() == 0 {
            self.state.oldest_at_us = entry.received_at_us;
        }
        let tail = &mut self.state.tail;
        (tail.messages, tail.bytes) = (tail.messages + 1, tail.bytes + (entry.bytes() + blob_bytes) as u64);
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
        self.is_behind(self.state.head, place)
    }

    /// A place of an earlier partition with this name may be anywhere.
    fn is_behind(&self, start: Position, place: Position) -> bool {
        let tail = self.state.tail;
        (start.messages + 1..=tail.messages).contains(&place.messages)
            && (start.bytes..=tail.bytes).contains(&place.bytes)
            && (start.chunk..tail.chunk + u64::from(place == tail || !self.open.is_empty())).contains(&place.chunk)
    }

    /// The place before the first entry that is kept or waits.
    pub(super) fn first(&self) -> Position {
        self.kept.first().unwrap_or(self.state.head)
    }

    /// The place itself if it is among the waiting entries, and otherwise the head.
    pub(super) fn waiting_from(&self, place: Position) -> Position {
        if self.has_before(place) { place } else { self.state.head }
    }

    /// As [`Self::waiting_from`], with the kept entries.
    pub(super) fn stored_from(&self, place: Position) -> Position {
        if self.is_behind(self.first(), place) { place } else { self.first() }
    }

    /// Moves the head to a place, and returns the number of entries that it has passed. They may be kept.
    pub(super) fn deliver(&mut self, upto: Position, now_us: u64, share_bytes: u64) -> u64 {
        if self.has_before(upto) {
            self.kept.extend(self.state.head, now_us, share_bytes);
        }
        self.advance(upto)
    }

    /// As [`Self::deliver`], but nothing before the head is kept.
    pub(super) fn consume(&mut self, upto: Position) -> u64 {
        self.kept.clear();
        self.advance(upto)
    }

    fn advance(&mut self, upto: Position) -> u64 {
        let upto = self.waiting_from(upto);
        upto.messages - core::mem::replace(&mut self.state.head, upto).messages
    }

    /// Consumes all entries, and returns their number.
    pub(super) fn clear(&mut self, changes: &mut Changes) -> u64 {
        self.seal(changes);
        self.consume(self.state.tail)
    }

    /// Deletes some consumed chunks.
    pub(super) fn sweep(&mut self, changes: &mut Changes) {
        let end = self.first().chunk.min(self.removed + CHUNKS_REMOVED_PER_STEP_MAX);
        (self.removed..end).for_each(|chunk| changes.delete(&self.key(chunk)));
        while self.with_blobs.start < end
            && let Some(chunk) = self.with_blobs.next()
        {
            changes.delete_reference(&self.key(chunk));
        }
        self.removed = end;
    }

    pub(super) fn is_swept(&self) -> bool {
        self.removed == self.first().chunk
    }

    /// The keys of the sealed chunks from a place on.
    pub(super) fn keys(&self, from: Position) -> Span {
        Span::new(&self.key(from.chunk), &self.key(self.state.tail.chunk))
    }

    /// Makes a batch of the records that were read for `from`. If they were deleted meanwhile, the batch is empty
    /// and begins at a later place.
    ///
    /// # Errors
    /// If the chunk of a waiting entry is missing, or has no such entry.
    pub(super) fn batch(
        &mut self,
        from: Position,
        records: impl Iterator<Item = (impl AsRef<[u8]>, Vec<u8>)>,
    ) -> Result<Batch, RecordError> {
        let expected = records.zip(from.chunk..).take_while(|((key, _), chunk)| key.as_ref() == &*self.key(*chunk));
        let mut batch = Batch { from, chunks: expected.map(|((_, value), _)| Entries::stored(value)).collect() };
        let first = batch.iter().next().map(|(entry, _)| entry.received_at_us);
        match first {
            None if from < self.first() => return Ok(Batch { from: self.first(), chunks: Vec::new() }),
            // The place is from a cursor, which may be outdated.
            None if !batch.chunks.is_empty() && from != self.state.head && from != self.first() => {
                return Ok(Batch { from: self.state.head, chunks: Vec::new() });
            }
            None => return Err(RecordError::Value("entry of a queue")),
            Some(received_at_us) if from == self.state.head => self.state.oldest_at_us = received_at_us,
            Some(_) => {}
        }
        self.kept.rename(&mut batch);
        Ok(batch)
    }

    /// The log must be sealed.
    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        let LogState { head, tail, oldest_at_us } = self.state;
        write_position(writer, head);
        write_position(writer, tail);
        writer.u64(oldest_at_us);
        writer.u64(self.removed);
    }

    pub(super) fn read_kept(&mut self, value: &mut Reader<'_>) -> Result<(), RecordError> {
        let head = self.state.head;
        let is_stored =
            |at: Position| at < head && at.bytes < head.bytes && (self.removed..=head.chunk).contains(&at.chunk);
        self.kept = Kept::read(value, is_stored)?;
        Ok(())
    }

    pub(super) fn read(slot: Slot, kind: LogKind, value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let (head, tail) = (read_position(value)?, read_position(value)?);
        let (state, removed) = (LogState { head, tail, oldest_at_us: value.u64()? }, value.u64()?);
        if head > tail || head.bytes > tail.bytes || removed > head.chunk {
            return Err(RecordError::Value("position in a queue"));
        }
        Ok(Self { slot, kind, state, kept: Kept::default(), removed, open: Vec::new(), with_blobs: 0..0 })
    }
}

pub(super) fn write_position(writer: &mut Writer<'_>, Position { messages, bytes, chunk, offset }: Position) {
    [messages, bytes, chunk, offset].into_iter().for_each(|number| writer.u64(number));
}

pub(super) fn read_position(value: &mut Reader<'_>) -> Result<Position, RecordError> {
    Ok(Position { messages: value.u64()?, bytes: value.u64()?, chunk: value.u64()?, offset: value.u64()? })
}

pub(super) fn write_runs(writer: &mut Writer<'_>, note: &Note) {
    writer.count(note.runs().len());
    note.runs().flat_map(|run| [run.start, run.end]).for_each(|number| writer.u64(number));
}

pub(super) fn read_runs(value: &mut Reader<'_>) -> Result<Note, RecordError> {
    let mut note = Note::default();
    for _ in 0..value.count()? {
        note.settle_run(value.u64()?..value.u64()?);
    }
    Ok(note)
}
