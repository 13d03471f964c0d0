//! The operations that move entries into and out of a partition's logs. Each may be repeated without a second effect.

use super::kept::Replay;
use super::mutation::Mutation;
use super::partition::Partition;
use crate::limits::COPIES_REMEMBERED_MAX;
use bifro_core::changes::Changes;
use bifro_core::queue::{Batch, Entries, LogKind, PartitionEntry, PartitionOutcome, Position, Settlement};

impl Partition {
    /// An epoch is not used again if the range goes back to older data, or the partition is made anew.
    pub(super) fn fence(&mut self, now_us: u64) -> u64 {
        self.epoch = now_us.max(self.epoch + 1);
        self.epoch
    }

    pub(super) fn commit(
        &mut self,
        now_us: u64,
        upto: Option<Position>,
        dead: &Entries,
        changes: &mut Changes,
    ) -> PartitionOutcome {
        // A repetition, or the entries were dropped meanwhile.
        if upto.is_some_and(|upto| !self.backlog.has_before(upto)) && !Mutation::RepeatDeadLetters.is_planted() {
            return PartitionOutcome::Done(0);
        }
        for (nth, mut letter) in dead.iter().enumerate() {
            if nth == 0 && self.dead_letters.state.bytes() >= self.room(LogKind::DeadLetters) {
                if Mutation::DropDeadLetters.is_planted() {
                    break;
                }
                return PartitionOutcome::Full;
            }
            if letter.is_incoming {
                (letter.id, letter.received_at_us) = (self.take_id(now_us), now_us);
            }
            self.dead_letters.append(&letter, changes);
        }
        if Mutation::CommitToTail.is_planted() {
            return PartitionOutcome::Done(self.backlog.clear(changes));
        }
        PartitionOutcome::Done(upto.map_or(0, |upto| self.backlog.deliver(upto, now_us, self.bytes_max)))
    }

    pub(super) fn settle(&mut self, now_us: u64, settlement: Settlement, changes: &mut Changes) -> PartitionOutcome {
        let Settlement { epoch, serial, upto, oldest_at_us, mut note, dead, expired, left_out, journal } = settlement;
        let (last_epoch, last_serial) = self.progress.settlement;
        if epoch == last_epoch && serial <= last_serial && !Mutation::RepeatDeadLetters.is_planted() {
            return PartitionOutcome::Done(0);
        }
        let outcome = self.commit(now_us, self.backlog.has_before(upto).then_some(upto), &dead, changes);
        if outcome == PartitionOutcome::Full {
            return outcome;
        }
        journal.iter().for_each(|entry| self.journal.append(entry, changes));
        let (state, progress) = (&mut self.backlog.state, &mut self.progress);
        state.oldest_at_us = oldest_at_us.filter(|_| upto == state.head).unwrap_or(state.oldest_at_us);
        note.forget_before(state.head.messages);
        note.forget_from(state.tail.messages);
        if note.is_full() {
            note = note.stored();
        }
        // A settlement that only moves the head can be repeated, so its serial needs no record.
        progress.is_changed |=
            note != progress.note || !dead.as_bytes().is_empty() || expired + left_out > 0 || journal.is_some();
        (progress.settlement, progress.note) = ((epoch, serial), note);
        progress.expired += expired;
        progress.left_out += left_out;
        outcome
    }

    /// Empties a log, and returns the number of entries that were waiting.
    pub(super) fn clear(&mut self, kind: LogKind, changes: &mut Changes) -> u64 {
        self.recount();
        let settled = if kind == LogKind::Backlog { self.progress.note.settled() } else { 0 };
        self.log(kind).clear(changes).saturating_sub(settled)
    }

    /// It may exceed the bound, because the reader of a full backlog may be waiting for room among the dead letters. A
    /// letter that came from the target was never in the backlog, so it stays a dead letter.
    pub(super) fn replay(&mut self, now_us: u64, letters: &Batch, changes: &mut Changes) -> PartitionOutcome {
        let (start, is_first) = (self.backlog.state.tail.messages, letters.from == self.dead_letters.state.head);
        for (letter, behind) in letters.iter().filter(|_| is_first) {
            self.dead_letters.consume(behind);
            if letter.is_incoming {
                self.dead_letters.append(&letter, changes);
            } else {
                let id = self.take_id(now_us);
                self.backlog.append(&PartitionEntry { id, reason: "", ..letter }, changes);
            }
        }
        let (end, first) = (self.backlog.state.tail.messages, self.backlog.first());
        self.backlog.kept.add_repeats(start..end, first);
        PartitionOutcome::Done(end - start)
    }

    /// All entries up to the tail get new ids, because the target may have some that are not settled yet.
    pub(super) fn rewind(&mut self, now_us: u64, to: Position, oldest_at_us: u64, token: u64) -> PartitionOutcome {
        if let Some(count) = self.backlog.kept.replayed_by(token) {
            return PartitionOutcome::Done(count);
        }
        self.recount();
        let (to, state, mut note) = (self.backlog.stored_from(to), self.backlog.state, self.progress.note.clone());
        let repeats = self.backlog.kept.delivered_repeats(state.head, &note);
        note.forget_from(to.messages);
        repeats.runs().for_each(|run| note.settle_run(run.start.max(to.messages)..run.end));
        let count = state.head.messages.saturating_sub(to.messages) + self.progress.note.settled() - note.settled();
        let replay = Replay { token, epoch: self.fence(now_us), ordinals: to.messages..state.tail.messages, count };
        if !self.backlog.kept.begin(replay, state.head) {
            return PartitionOutcome::Full;
        }
        (self.progress.note, self.progress.is_changed) = (note, true);
        if to < state.head {
            (self.backlog.state.head, self.backlog.state.oldest_at_us) = (to, oldest_at_us);
        }
        PartitionOutcome::Done(count)
    }

    pub(super) fn copy(&mut self, entries: &Entries, changes: &mut Changes) -> PartitionOutcome {
        let end = self.backlog.state.tail.bytes + self.room_for_copies();
        let (copied, mut count) = (&mut self.progress.copied, 0);
        for entry in entries.iter() {
            count += 1;
            let known = copied.iter().rposition(|last| last.incarnation == entry.id.incarnation);
            if known.is_some_and(|at| entry.id <= copied[at]) {
                continue;
            }
            if self.backlog.state.tail.bytes >= end {
                return PartitionOutcome::Done(count - 1);
            }
            if let Some(outdated) = known.or((copied.len() >= COPIES_REMEMBERED_MAX).then_some(0)) {
                copied.remove(outdated);
            }
            copied.push(entry.id);
            self.progress.is_changed = true;
            self.backlog.append(&entry, changes);
        }
        PartitionOutcome::Done(count)
    }
}
