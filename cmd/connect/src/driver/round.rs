//! A *round*: the messages of one read, from their selection to their settlement. No I/O and no clock.

use super::Plan;
use super::holds::Holds;
use crate::decode::{Decoder, Place};
use crate::record::EXPIRED;
use crate::select::Watch;
use crate::{Decoded, Fault, Limit, OrderingKey, Outcome, Record, Sink};
use bifro_core::ids::keyed_hash;
use bifro_core::queue::{Batch, Entries, Note, PartitionEntry, Position, Settlement};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use tokio::time::Instant;

/// Records from which on a round takes no further message. Those that are left out count too.
const RECORDS_MAX: usize = 8_192;

/// Rounds shrink to this size while the target is slow or down, because what a round leaves is selected again.
const RECORDS_MIN: usize = 256;

/// A round takes no further message when it has decoded this many bytes for each record that it may have. A target
/// that waits for a full batch gets more.
const DECODED_BYTES_PER_RECORD: usize = 128;
const DECODED_BYTES_PER_BATCHED_RECORD: usize = 1_024;

/// Characters of a dead letter's reason. It may quote the target's answer.
const REASON_CHARACTERS_MAX: usize = 1_000;

/// What outlasts a round. Only the note and the births also outlast the reader.
pub(super) struct Progress {
    pub(super) holds: Holds,
    pub(super) note: Note,
    pub(super) decoder: Decoder,
    pub(super) watch: Watch,
    /// The messages of which only some records have an outcome.
    begun: BTreeMap<Position, Tally>,
    round_size: usize,
    /// The last round has ended at a message that waits for an earlier one.
    pub(super) is_waiting: bool,
}

/// The outcomes of a message's records.
#[derive(Default)]
struct Tally {
    written: BTreeSet<u32>,
    bad: BTreeSet<u32>,
    /// The first bad record's index and reason.
    reason: Option<(Option<u32>, String)>,
    /// A record is bad because of the expiry.
    has_expired: bool,
}

impl Tally {
    fn add(&mut self, item: Option<u32>, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => self.written.extend(item),
            Err(reason) => {
                self.bad.extend(item);
                self.has_expired |= reason == EXPIRED;
                self.reason.get_or_insert((item, reason));
            }
        }
    }

    fn has(&self, item: Option<u32>) -> bool {
        item.is_some_and(|index| self.written.contains(&index) || self.bad.contains(&index))
    }
}

/// An entry that was open when it was read.
pub(super) struct Message<'a> {
    place: Position,
    entry: PartitionEntry<'a>,
    decoded: Decoded<'a>,
    only: Option<BTreeSet<u32>>,
    is_expired: bool,
}

impl Progress {
    pub(super) fn new(plan: &Plan, note: Note) -> Self {
        let (decoder, watch) = (Decoder::new(&plan.config), plan.selection.watch(&plan.config));
        Self {
            holds: Holds::new(plan.patience),
            note,
            decoder,
            watch,
            begun: BTreeMap::new(),
            round_size: RECORDS_MAX,
            is_waiting: false,
        }
    }

    /// Adapts the size of rounds to whether the target has kept up with the last one.
    pub(super) fn resize(&mut self, plan: &Plan, has_kept_up: bool) {
        let size = if has_kept_up { 2 * self.round_size } else { self.round_size / 2 };
        self.round_size = size.clamp(RECORDS_MIN, RECORDS_MAX).max(plan.batch);
    }

    /// The first open messages of a batch, and the place behind them.
    pub(super) fn open_messages<'a>(
        &mut self,
        plan: &Plan,
        batch: &'a Batch,
        now_us: u64,
    ) -> (Vec<Message<'a>>, Position) {
        let (mut messages, mut place, head) = (Vec::new(), batch.from, self.holds.head());
        let mut room = (self.round_size * DECODED_BYTES_PER_RECORD).max(plan.batch * DECODED_BYTES_PER_BATCHED_RECORD);
        self.is_waiting = false;
        for (entry, behind) in batch.iter() {
            if room == 0 {
                break;
            }
            if place >= head && !self.note.is_settled(place.messages) {
                let (unmarked, only) = plan.selection.unmark(entry);
                let at = Place { batch, ordinal: place.messages, oldest_open: head.messages, now_us };
                let Some(decoded) = self.decoder.decode(unmarked, at) else {
                    self.is_waiting = true;
                    break;
                };
                let is_expired = !plan.delivers_expired && entry.expires_at_us.is_some_and(|at| at <= now_us);
                room = room.saturating_sub(decoded.decoded().and_then(Result::ok).map_or(0, |json| json.raw().len()));
                messages.push(Message { place, entry, decoded, only, is_expired });
            }
            place = behind;
        }
        (messages, place)
    }
}

struct Slot<'a> {
    message: &'a Message<'a>,
    /// The hash of its ordering key.
    key: u64,
    /// Its records without an outcome. `None` if its key is not admitted.
    open: Option<usize>,
    tally: Tally,
}

pub(super) struct Round<'a> {
    plan: &'a Plan,
    slots: Vec<Slot<'a>>,
    end: Position,
    /// What the sink is offered.
    pub(super) records: Vec<Record<'a>>,
    /// The slot of each record.
    owners: Vec<usize>,
    /// Slots that are complete, and not yet in a settlement.
    complete: Vec<usize>,
    left_out: u64,
    /// The limits that have caused the dead letters of the last settlement.
    pub(super) exceeded: Vec<Limit>,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        sink: &dyn Sink,
        progress: &mut Progress,
        messages: &'a [Message<'a>],
        end: Position,
    ) -> Self {
        let (slots, records, owners, complete) = Default::default();
        let mut round = Self { plan, slots, end, records, owners, complete, left_out: 0, exceeded: Vec::new() };
        let (mut selected, mut examined) = (Vec::new(), 0);
        for (at, message) in messages.iter().enumerate() {
            if examined >= progress.round_size {
                round.end = message.place;
                break;
            }
            let key = match sink.ordering_key(&message.decoded.whole()) {
                OrderingKey::OfQueue => keyed_hash(0, &[plan.share.key(message.entry.topic).as_bytes()]),
                OrderingKey::Named(name) => keyed_hash(1, &[name.as_bytes()]),
                OrderingKey::Partition => 0,
            };
            let mut slot = Slot { message, key, open: None, tally: Tally::default() };
            if progress.holds.admits(key) {
                slot.tally = progress.begun.remove(&message.place).unwrap_or_default();
                examined +=
                    plan.selection.select(&message.decoded, message.only.as_ref(), &mut progress.watch, &mut selected);
                round.left_out += u64::from(selected.is_empty());
                for (record, verdict) in selected.drain(..) {
                    match verdict {
                        _ if slot.tally.has(record.id.item) => {}
                        Ok(()) if message.is_expired => slot.tally.add(record.id.item, Err(EXPIRED.to_owned())),
                        Ok(()) => round.records.push(record),
                        Err(_) => slot.tally.add(record.id.item, verdict),
                    }
                }
                slot.open = Some(round.records.len() - round.owners.len());
                round.owners.resize(round.records.len(), at);
                round.complete.extend((slot.open == Some(0)).then_some(at));
            }
            round.slots.push(slot);
        }
        round
    }

    /// How many records the next write may have. A suspect goes alone, so that it spoils no batch.
    pub(super) fn offered(&self, holds: &Holds) -> usize {
        match self.owners.first().map(|&owner| &self.slots[owner]) {
            Some(first) if holds.is_suspect(first.key) => self.owners.partition_point(|&it| it == self.owners[0]),
            _ => self.records.len(),
        }
    }

    /// Takes the outcomes of the first records. Returns how many of them are final.
    pub(super) fn apply(&mut self, now: Instant, holds: &mut Holds, outcomes: Vec<Outcome>) -> usize {
        let (mut outcomes, mut finals) = (outcomes.into_iter(), 0);
        for (record, owner) in take(&mut self.records).into_iter().zip(take(&mut self.owners)) {
            let slot = &mut self.slots[owner];
            let (key, place) = (slot.key, slot.message.place);
            let outcome = match outcomes.next().unwrap_or(Outcome::Open) {
                // What has overtaken a failed record is written again later, so that the last record stays the last.
                _ if !holds.admits(key) => continue,
                Outcome::Open => {
                    self.records.push(record);
                    self.owners.push(owner);
                    continue;
                }
                Outcome::Pending => {
                    holds.wait(now, key);
                    continue;
                }
                Outcome::Written => {
                    holds.pass(key, place);
                    Ok(())
                }
                Outcome::Refused(Fault::Bad(reason) | Fault::BadAmong(reason)) => {
                    holds.release(key);
                    Err(reason)
                }
                Outcome::Refused(fault) if holds.fail(now, key, place, &fault) => {
                    Err(format!("it has failed while other messages passed: {fault}"))
                }
                Outcome::Refused(_) => continue,
            };
            slot.tally.add(record.id.item, outcome);
            slot.open = slot.open.map(|open| open - 1);
            self.complete.extend((slot.open == Some(0)).then_some(owner));
            finals += 1;
        }
        // A sink may have left a record open before one that has failed.
        let open = take(&mut self.records).into_iter().zip(take(&mut self.owners));
        (self.records, self.owners) = open.filter(|&(_, owner)| holds.admits(self.slots[owner].key)).unzip();
        finals
    }

    /// What the partition must store, unless nothing has changed since its head was `stored_head`.
    pub(super) fn settle(&mut self, progress: &mut Progress, stored_head: Position) -> Option<Settlement> {
        let mut open = self.slots.iter().filter(|slot| slot.open != Some(0));
        progress.holds.advance(open.clone().map(|slot| (slot.key, slot.message.place)), self.end);
        let (upto, mut dead) = (progress.holds.head(), Vec::new());
        if self.complete.is_empty() && upto <= stored_head {
            return None;
        }
        self.complete.sort_unstable();
        let mut expired = 0;
        for slot in take(&mut self.complete).into_iter().map(|at| &self.slots[at]) {
            if slot.message.place >= upto {
                progress.note.settle(slot.message.place.messages);
            }
            self.write_letter(slot, &mut dead);
            expired += u64::from(slot.tally.has_expired);
            self.exceeded.extend(slot.tally.reason.as_ref().and(slot.message.decoded.exceeded()));
        }
        progress.note.forget_before(upto.messages);
        progress.begun = progress.begun.split_off(&upto);
        let oldest = open.next().map(|slot| slot.message).filter(|message| message.place == upto);
        Some(Settlement {
            upto,
            oldest_at_us: oldest.map(|message| message.entry.received_at_us),
            note: progress.note.stored(),
            dead: Entries::stored(dead),
            expired,
            left_out: take(&mut self.left_out),
            ..Settlement::default()
        })
    }

    /// A message with bad records becomes one dead letter. If it has expired, the letter has no expiry, so that an
    /// operator can still have it delivered.
    fn write_letter(&self, Slot { message, tally, .. }: &Slot<'_>, out: &mut Vec<u8>) {
        let Some((item, reason)) = &tally.reason else { return };
        let expires_at_us = message.entry.expires_at_us.filter(|_| !tally.has_expired);
        let entry = PartitionEntry { expires_at_us, ..message.entry };
        let mut reason = String::from_iter(reason.chars().take(REASON_CHARACTERS_MAX));
        if self.plan.config.is_sparkplug() {
            let is_bad = |index| item.is_none() || tally.bad.contains(&index);
            let resolved = message.decoded.sparkplug.as_ref().map(|payload| payload.encode(is_bad));
            let payload = resolved.as_deref().unwrap_or(message.entry.payload);
            return PartitionEntry { reason: &reason, payload, is_partial: true, ..entry }.write(out);
        }
        let mut marked = None;
        if let Some(index) = item {
            reason = format!("element {index}: {reason}");
            marked = (!tally.written.is_empty()).then(|| self.plan.selection.mark(&message.decoded, &tally.bad));
        }
        let properties = marked.as_deref().unwrap_or(message.entry.properties);
        let is_partial = marked.is_some() || message.entry.is_partial;
        PartitionEntry { reason: &reason, properties, is_partial, ..entry }.write(out);
    }

    pub(super) fn finish(self, now: Instant, progress: &mut Progress) {
        self.owners.iter().for_each(|&owner| progress.holds.pass_turn(now, self.slots[owner].key));
        for Slot { message, open, tally, .. } in self.slots {
            if open != Some(0) && !(tally.written.is_empty() && tally.bad.is_empty()) {
                progress.begun.insert(message.place, tally);
            }
        }
    }
}
