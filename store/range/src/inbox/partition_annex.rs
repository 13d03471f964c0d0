//! The records that a partition has besides its own, once it needs them: its [`Progress`], what it
//! [keeps](super::kept), and the state of its [`Journal`].
//!
//! Their keys follow those of the [summaries](super::summaries), so a release ignores those that it does not know. It
//! only moves the head forward, deletes chunks and deletes partitions. The load drops what that has outdated.

use super::accounts::Key;
use super::log::{Log, read_runs, write_runs};
use super::partition::{Partition, Partitions};
use super::summaries::{READERS, key_of};
use crate::record::{Reader, Writer};
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::ids::Slot;
use bifro_core::queue::{EntryId, JournalEntry, LogKind, Note, Position};
use bifro_core::span::Span;

pub(super) const PROGRESS: u8 = READERS + 1;
pub(super) const KEPT: u8 = READERS + 2;
pub(super) const JOURNAL: u8 = READERS + 3;

/// The keys of all these records.
pub(super) fn keys() -> Span {
    Span::new(&key_of(PROGRESS, &[]), &key_of(JOURNAL + 1, &[]))
}

fn key(kind: u8, slot: Slot) -> Key {
    key_of(kind, &[&slot.index.to_be_bytes(), &slot.generation.to_be_bytes()])
}

/// How far the reader has come, and the copies from other queues.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The epoch and the serial of the last settlement.
    pub(super) settlement: (u64, u64),
    pub(super) note: Note,
    pub(super) expired: u64,
    pub(super) left_out: u64,
    /// The last entry of each recent copy. The most recent is last.
    pub(super) copied: Vec<EntryId>,
    /// Its record is out of date.
    pub(super) is_changed: bool,
}

impl Progress {
    fn write(&self, writer: &mut Writer<'_>) {
        let Self { settlement: (epoch, serial), note, expired, left_out, copied, .. } = self;
        [epoch, serial, expired, left_out].into_iter().for_each(|number| writer.u64(*number));
        write_runs(writer, note);
        writer.count(note.counts().len());
        for (ordinal, count) in note.counts() {
            writer.u64(ordinal);
            writer.u32(count);
        }
        writer.count(copied.len());
        copied.iter().flat_map(|id| [id.incarnation, id.number]).for_each(|number| writer.u64(number));
    }

    fn read(value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let settlement = (value.u64()?, value.u64()?);
        let mut progress = Self { settlement, expired: value.u64()?, left_out: value.u64()?, ..Self::default() };
        progress.note = read_runs(value)?;
        for _ in 0..value.count()? {
            progress.note.set_deliveries(value.u64()?, value.u32()?);
        }
        for _ in 0..value.count()? {
            progress.copied.push(EntryId { incarnation: value.u64()?, number: value.u64()? });
        }
        Ok(progress)
    }
}

/// What a reader leaves to the next one.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) log: Log,
    /// Where the last copy has begun. If a new leader lacks it, the next copy deletes more.
    copy_from: Position,
    /// The partition has missed messages since its last entry, so what the journal says may be outdated.
    has_gap: bool,
    /// Its record is out of date.
    is_changed: bool,
}

impl Journal {
    pub(super) fn new(log: Log) -> Self {
        Self { log, copy_from: Position::default(), has_gap: false, is_changed: false }
    }

    /// Returns the earlier value.
    pub(super) const fn set_gap(&mut self, has_gap: bool) -> bool {
        self.is_changed |= self.has_gap != has_gap;
        core::mem::replace(&mut self.has_gap, has_gap)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.log.write(writer);
        writer.u8(self.has_gap.into());
    }

    fn read(slot: Slot, value: &mut Reader<'_>) -> Result<Self, RecordError> {
        let log = Log::read(slot, LogKind::Journal, value)?;
        Ok(Self { has_gap: value.flag()?, ..Self::new(log) })
    }

    pub(super) fn append(
        &mut self,
        JournalEntry { entry, begins_copy, ends_copy }: &JournalEntry,
        changes: &mut Changes,
    ) {
        if *begins_copy {
            self.copy_from = self.log.state.tail;
        }
        entry.iter().for_each(|entry| self.log.append(&entry, changes));
        self.log.seal(changes);
        if *ends_copy {
            self.log.consume(self.copy_from);
        }
        self.is_changed = true;
    }

    pub(super) fn sweep(&mut self, is_deleted: bool, changes: &mut Changes) {
        if is_deleted {
            self.log.clear(changes);
        }
        self.is_changed |= !self.log.is_swept();
        self.log.sweep(changes);
    }
}

impl Partition {
    pub(super) fn write_annex(&mut self, slot: Slot, changes: &mut Changes) {
        if core::mem::take(&mut self.progress.is_changed) {
            changes.put(&key(PROGRESS, slot), false, |out| self.progress.write(&mut Writer::begin(out)));
        }
        if core::mem::take(&mut self.backlog.kept.is_changed) {
            changes.put(&key(KEPT, slot), false, |out| self.backlog.kept.write(&mut Writer::begin(out)));
        }
        if core::mem::take(&mut self.journal.is_changed) {
            changes.put(&key(JOURNAL, slot), false, |out| self.journal.write(&mut Writer::begin(out)));
        }
    }
}

pub(super) fn delete(slot: Slot, changes: &mut Changes) {
    [PROGRESS, KEPT, JOURNAL].into_iter().for_each(|kind| changes.delete(&key(kind, slot)));
}

impl Partitions {
    /// A record without a partition gets a deleted one, whose sweep removes the record.
    pub(super) fn load_annex(&mut self, kind: u8, slot: Slot, value: &mut Reader<'_>) -> Result<(), RecordError> {
        let mut partition = self.all.remove(&slot).unwrap_or_else(|| Partition::new(slot, None, 0));
        match kind {
            PROGRESS => partition.progress = Progress::read(value)?,
            JOURNAL => partition.journal = Journal::read(slot, value)?,
            _ => partition.backlog.read_kept(value)?,
        }
        self.restore(slot, partition);
        Ok(())
    }
}
