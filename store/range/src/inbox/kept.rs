//! The entries that a backlog keeps after their delivery, and their replay.
//!
//! Keeping only delays the deletion of chunks. Kept entries are grouped in segments, which end without being read.
//!
//! A replay moves the head back. That is one small change, so it needs no room, keeps the order, and a failover finds
//! it done or not done. Targets skip ids that they know, so replayed entries are read with another incarnation.
//!
//! A dead letter that goes back into the backlog is in the log twice. Its second entry is a *repeat*. A replay marks
//! the delivered repeats as settled, so that each message comes once.

use super::log::{read_position, read_runs, write_position, write_runs};
use crate::limits::{KEPT_SEGMENTS, KEPT_SEGMENTS_MAX, REPLAYS_MAX};
use crate::record::{Reader, Writer};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::keyed_hash;
use bifro_core::queue::{Batch, Note, Position};
use core::ops::Range;

/// The entries from a place up to the next segment, or up to the head.
#[derive(Debug)]
struct Segment {
    from: Position,
    delivered_before_us: u64,
}

#[derive(Debug)]
pub(super) struct Replay {
    /// Names the operator's request.
    pub(super) token: u64,
    /// The epoch that it has begun, from which its ids are derived.
    pub(super) epoch: u64,
    pub(super) ordinals: Range<u64>,
    /// The entries that are delivered again.
    pub(super) count: u64,
}

#[derive(Debug, Default)]
pub(super) struct Kept {
    keep_s: u32,
    segments: VecDeque<Segment>,
    /// Where they overlap, the last one holds.
    replays: Vec<Replay>,
    /// Only its runs are used. When it is full, the oldest run counts as ordinary entries.
    repeats: Note,
    /// Its record is out of date.
    pub(super) is_changed: bool,
}

impl Kept {
    pub(super) const fn keep_s(&self) -> u32 {
        self.keep_s
    }

    const fn keep_us(&self) -> u64 {
        self.keep_s as u64 * 1_000_000
    }

    pub(super) fn set_keep_s(&mut self, keep_s: u32, now_us: u64) {
        if core::mem::replace(&mut self.keep_s, keep_s) != keep_s {
            self.is_changed = true;
            self.segments.iter_mut().for_each(|it| it.delivered_before_us = it.delivered_before_us.min(now_us));
        }
    }

    /// The place before the first kept entry.
    pub(super) fn first(&self) -> Option<Position> {
        self.segments.front().map(|segment| segment.from)
    }

    /// A place before all kept entries that were delivered, and so may have been received, from this time on.
    pub(super) fn first_since(&self, since_us: u64) -> Option<Position> {
        self.segments.iter().find(|segment| segment.delivered_before_us >= since_us).map(|segment| segment.from)
    }

    /// Keeps the entries that the head is about to pass.
    pub(super) fn extend(&mut self, head: Position, now_us: u64, share_bytes: u64) {
        if self.keep_s == 0 {
            return self.clear();
        }
        let bytes_max = share_bytes.max(head.bytes - self.first().unwrap_or(head).bytes) / KEPT_SEGMENTS;
        let (delivered_before_us, count) = (now_us + self.keep_us() / KEPT_SEGMENTS, self.segments.len());
        match self.segments.back_mut() {
            Some(last) if now_us < last.delivered_before_us && head.bytes - last.from.bytes < bytes_max => return,
            Some(last) if count >= KEPT_SEGMENTS_MAX => last.delivered_before_us = delivered_before_us,
            _ => self.segments.push_back(Segment { from: head, delivered_before_us }),
        }
        self.is_changed = true;
    }

    /// Ends the segments that are too old, or have no room. Returns whether there were any.
    pub(super) fn shrink(&mut self, head: Position, now_us: u64, bytes_max: u64) -> bool {
        let is_over =
            |it: &&Segment| it.delivered_before_us + self.keep_us() <= now_us || head.bytes - it.from.bytes > bytes_max;
        let count = self.segments.iter().take_while(is_over).count();
        self.segments.drain(..count);
        self.is_changed |= count > 0;
        count > 0
    }

    pub(super) fn clear(&mut self) {
        self.is_changed |= !self.segments.is_empty();
        self.segments.clear();
    }

    /// Remembers new repeats. The log has no entry before `first`.
    pub(super) fn add_repeats(&mut self, ordinals: Range<u64>, first: Position) {
        if self.keep_s > 0 && !ordinals.is_empty() {
            let displaced = self.repeats.runs().next().filter(|_| self.repeats.is_full());
            self.repeats.forget_before(displaced.map_or(0, |run| run.end).max(first.messages));
            self.repeats.settle_run(ordinals);
            self.is_changed = true;
        }
    }

    /// The repeats that are before the head, or are settled in the reader's note.
    pub(super) fn delivered_repeats(&self, head: Position, note: &Note) -> Note {
        let mut found = Note::default();
        let mut delivered = core::iter::once(0..head.messages).chain(note.runs()).peekable();
        let mut repeats = self.repeats.runs().peekable();
        while let Some((a, b)) = delivered.peek().zip(repeats.peek()) {
            found.settle_run(a.start.max(b.start)..a.end.min(b.end));
            _ = if a.end < b.end { delivered.next() } else { repeats.next() };
        }
        found
    }

    /// The count of a recent replay.
    pub(super) fn replayed_by(&self, token: u64) -> Option<u64> {
        self.replays.iter().find(|replay| replay.token == token).map(|replay| replay.count)
    }

    /// Gives up the entries that are in the backlog again. Returns false at [`REPLAYS_MAX`].
    pub(super) fn begin(&mut self, replay: Replay, head: Position) -> bool {
        let start = replay.ordinals.start;
        self.replays.retain(|earlier| earlier.ordinals.start.max(head.messages) < earlier.ordinals.end.min(start));
        self.is_changed = true;
        if self.replays.len() >= REPLAYS_MAX {
            return false;
        }
        self.segments.retain(|segment| segment.from.messages < start);
        self.replays.push(replay);
        true
    }

    /// Gives replayed entries their ids.
    pub(super) fn rename(&self, batch: &mut Batch) {
        if self.replays.last().is_some_and(|last| batch.from.messages < last.ordinals.end) {
            batch.set_incarnations(|ordinal, stored| {
                let replay = self.replays.iter().rfind(|replay| replay.ordinals.contains(&ordinal));
                replay.map_or(stored, |replay| keyed_hash(replay.epoch, &[&stored.to_le_bytes()]))
            });
        }
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>) {
        writer.u32(self.keep_s);
        writer.count(self.segments.len());
        for segment in &self.segments {
            write_position(writer, segment.from);
            writer.u64(segment.delivered_before_us);
        }
        writer.count(self.replays.len());
        for Replay { token, epoch, ordinals, count } in &self.replays {
            [*token, *epoch, ordinals.start, ordinals.end, *count].into_iter().for_each(|number| writer.u64(number));
        }
        write_runs(writer, &self.repeats);
    }

    /// Leaves out the segments that the log no longer has.
    pub(super) fn read(value: &mut Reader<'_>, is_stored: impl Fn(Position) -> bool) -> Result<Self, RecordError> {
        let mut kept = Self { keep_s: value.u32()?, ..Self::default() };
        for _ in 0..value.count()? {
            kept.segments.push_back(Segment { from: read_position(value)?, delivered_before_us: value.u64()? });
        }
        kept.segments.retain(|segment| is_stored(segment.from));
        for _ in 0..value.count()? {
            let (token, epoch) = (value.u64()?, value.u64()?);
            kept.replays.push(Replay { token, epoch, ordinals: value.u64()?..value.u64()?, count: value.u64()? });
        }
        if !value.is_at_end() {
            kept.repeats = read_runs(value)?;
        }
        Ok(kept)
    }
}
