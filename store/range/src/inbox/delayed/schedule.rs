//! The delayed messages that one tenant has in one range.
//!
//! ```text
//!  deleted │ sending │ ready │ only on disk ──► later
//!                  begun   unread
//! ```
//! Memory holds only what is due within a second, and no more than a window of that.

use super::clock::{Clock, StoredClock};
use super::operations::Operation;
use super::{DELAYED, DelayedTotals, SCHEDULE, SendWindow};
use crate::inbox::accounts::Key;
use crate::inbox::effect::InboxEffect;
use crate::inbox::mutation::Mutation;
use crate::inbox::queued_bytes;
use crate::inbox::summaries::key_of;
use crate::limits::{
    DELAYED_HELD_PAUSE, DELAYED_LARGE_PAUSE, DELAYED_READ_AHEAD, DELAYED_WINDOW, DELAYED_WINDOW_BYTES,
};
use crate::record::{Reader, Writer, write_delayed};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::delayed::{ClockLead, Delay, DelayedId, DelayedMessage};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::RangeIdx;
use bifro_core::overflow::QueueLimit;
use bifro_core::settings::{Quota, Resource};
use bifro_core::span::Span;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::{Calendar, Instant, earlier};
use core::time::Duration;

/// A due message on its way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    bytes: u64,
    has_blob: bool,
    /// False once all receivers have it. It keeps its place in the window until slow ones have caught up.
    pub(super) is_stored: bool,
}

/// The one read that a schedule may have under way.
#[derive(Debug)]
pub(super) enum Reading {
    /// Of the next messages. What it finds from this id on may be outdated by an arrival.
    Next(Option<DelayedId>),
    Operation(Operation),
}

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) index: u32,
    pub(super) tenant: TenantName,
    quota: Arc<Quota>,
    pub(super) clock: Clock,
    /// No arrival, and no time of a begun message, is later.
    last: u64,
    /// The same at the load: an earlier leader has stored the messages that arrived until then.
    last_inherited: u64,
    /// Messages up to this one may have reached receivers. It is durable before they do.
    pub(super) begun: DelayedId,
    /// The same at the load.
    pub(super) inherited: DelayedId,
    /// The messages after `begun`, and their bytes.
    pub(super) waiting: (u64, u64),
    pub(super) sending: BTreeMap<DelayedId, Sending>,
    ready: VecDeque<(DelayedId, DelayedMessage)>,
    /// No message that is only on disk has a smaller id. `None` if there is none.
    unread: Option<DelayedId>,
    /// How many records the next read takes. It follows the use of the last one.
    read_limit: u64,
    pub(super) reading: Option<Reading>,
    pub(super) operations: VecDeque<Operation>,
    pub(super) deadline: Option<Instant>,
    /// The first ready message is due, and meets an [obstacle](Self::obstacle).
    is_held: bool,
    /// It has a record.
    pub(super) is_stored: bool,
    /// Its part of the table's totals.
    pub(super) counted: DelayedTotals,
}

pub(super) fn record_key(index: u32) -> Key {
    key_of(SCHEDULE, &[&index.to_be_bytes()])
}

impl Schedule {
    pub(super) fn new(index: u32, tenant: &TenantCtx, clock: Clock) -> Self {
        Self {
            index,
            tenant: tenant.name.clone(),
            quota: tenant.quota.clone(),
            clock,
            last: 0,
            last_inherited: 0,
            begun: DelayedId::default(),
            inherited: DelayedId::default(),
            waiting: (0, 0),
            sending: BTreeMap::new(),
            ready: VecDeque::new(),
            unread: None,
            read_limit: 2,
            reading: None,
            operations: VecDeque::new(),
            deadline: None,
            is_held: false,
            is_stored: false,
            counted: DelayedTotals::default(),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer<'_>, now: Instant, calendar: Calendar) {
        writer.bytes(self.tenant.as_bytes());
        self.clock.write(writer, now, calendar);
        let ids = [self.first_stored(), self.begun].into_iter().flat_map(|id| [id.due, id.number]);
        ids.chain([self.last, self.waiting.0, self.waiting.1]).for_each(|number| writer.u64(number));
    }

    /// The caller starts the clock.
    pub(super) fn read(
        index: u32,
        value: &mut Reader<'_>,
        find_tenant: impl FnOnce(&str) -> Arc<TenantCtx>,
    ) -> Result<(Self, StoredClock), RecordError> {
        let (name, clock) = (value.str()?, StoredClock::read(value)?);
        let mut id = || Ok(DelayedId { due: value.u64()?, number: value.u64()? });
        let (first, begun) = (id()?, id()?);
        let (last, waiting) = (value.u64()?, (value.u64()?, value.u64()?));
        let empty = Self::new(index, &find_tenant(name), Clock::new(Calendar::default()));
        empty.quota.recount(Resource::TotalPersistentSessionSpaceBytes, 0, waiting.1);
        let (tenant, unread) = (name.into(), Some(if Mutation::SkipBegun.is_planted() { begun.next() } else { first }));
        let schedule = Self {
            tenant,
            last,
            last_inherited: last,
            begun,
            inherited: begun,
            waiting,
            unread,
            is_stored: true,
            ..empty
        };
        Ok((schedule, clock))
    }

    pub(super) fn key(&self, id: DelayedId) -> Key {
        key_of(DELAYED, &[&self.index.to_be_bytes(), &id.to_bits().to_be_bytes()])
    }

    pub(super) fn keys(&self, from: DelayedId, to: Option<DelayedId>) -> Span {
        Span::new(&self.key(from), &self.key(to.unwrap_or(DelayedId::from_bits(u128::MAX))))
    }

    /// The id for a message that arrives now.
    pub(super) fn next_id(&mut self, now: Instant, calendar: Calendar, delay: Delay, range: RangeIdx) -> DelayedId {
        self.last = self.clock.time(now).max(self.last + 1);
        let due = match delay {
            Delay::For(time) => self.last.saturating_add(time.as_micros() as u64),
            Delay::Until(date) => self.last.max(self.clock.time(calendar.moment(date))),
        };
        DelayedId::new(due, self.last, range)
    }

    /// Stores a message. Returns false if its tenant has no room.
    pub(super) fn add(&mut self, id: DelayedId, delayed: &DelayedMessage, range: RangeIdx, to: &mut Changes) -> bool {
        let (key, bytes) = (self.key(id), queued_bytes(&delayed.message));
        if !self.quota.acquire_delayed(range, bytes) {
            return false;
        }
        to.reserve(delayed.message.own_bytes());
        to.put(&key, false, |out| write_delayed(out, delayed));
        if let Some(blob) = delayed.message.blob() {
            to.put_reference(&key, false, blob.id());
            to.require(blob);
        }
        self.waiting = (self.waiting.0 + 1, self.waiting.1 + bytes);
        self.clock.rely();
        // All messages take the same way through the disk, so they stay in order.
        self.ready.truncate(self.ready.partition_point(|(ready, _)| *ready < id));
        self.unread = Some(self.unread.map_or(id, |unread| unread.min(id)));
        if let Some(Reading::Next(outdated)) = &mut self.reading {
            *outdated = Some(outdated.map_or(id, |outdated| outdated.min(id)));
        }
        true
    }

    /// Deletes a waiting message.
    pub(super) fn cancel(&mut self, id: DelayedId, delayed: &DelayedMessage, range: RangeIdx, changes: &mut Changes) {
        self.delete(id, delayed.message.blob().is_some(), changes);
        self.stop_waiting(queued_bytes(&delayed.message), range);
        self.ready.retain(|(ready, _)| *ready != id);
    }

    fn delete(&self, id: DelayedId, has_blob: bool, changes: &mut Changes) {
        changes.delete(&self.key(id));
        if has_blob {
            changes.delete_reference(&self.key(id));
        }
    }

    /// A due message gives its quota back before it is sent, because its receivers need that room.
    fn stop_waiting(&mut self, bytes: u64, range: RangeIdx) {
        self.waiting = (self.waiting.0.saturating_sub(1), self.waiting.1.saturating_sub(bytes));
        self.quota.release_queued(range, bytes);
    }

    pub(super) fn release_quota(&self) {
        self.quota.release(Resource::TotalPersistentSessionSpaceBytes, self.waiting.1);
        self.quota.recount_delayed(self.counted.bytes, 0);
    }

    /// Deletes a message that was sent. Returns false if it is not stored.
    pub(super) fn finish(&mut self, id: DelayedId, changes: &mut Changes) -> bool {
        let Some(sending) = self.sending.get_mut(&id).filter(|it| it.is_stored) else { return false };
        sending.is_stored = false;
        let has_blob = sending.has_blob;
        self.delete(id, has_blob, changes);
        true
    }

    fn totals(&self) -> DelayedTotals {
        let ((messages, bytes), busy) = (self.waiting, (!self.sending.is_empty()).into());
        let held = (self.is_held && !self.ready.is_empty()).into();
        DelayedTotals { messages, bytes, busy, sending_bytes: self.sending_bytes(), held }
    }

    /// Brings its part of the table's totals and of the quota up to date.
    pub(super) fn recount(&mut self, all: &mut DelayedTotals) {
        let totals = self.totals();
        self.quota.recount_delayed(self.counted.bytes, totals.bytes);
        all.replace(core::mem::replace(&mut self.counted, totals), totals);
    }

    fn sending_bytes(&self) -> u64 {
        self.sending.values().map(|it| it.bytes).sum()
    }

    /// Whether it has no message and no work.
    pub(super) fn is_empty(&self) -> bool {
        let has_inherited = self.ready.front().map(|(id, _)| *id).or(self.unread).is_some_and(|id| id <= self.begun);
        let is_in_use = !self.sending.is_empty() || self.reading.is_some() || !self.operations.is_empty();
        self.waiting.0 == 0 && !has_inherited && !is_in_use
    }

    /// When a message is surely due.
    fn due_at(&self, id: DelayedId, ClockLead { known, unknown }: ClockLead) -> Instant {
        self.clock.moment(id.due) + if id.arrival() <= self.last_inherited { known + unknown } else { known }
    }

    /// When the lifetime of a message ends. The sum comes first, because an instant cannot name a time that is long
    /// past.
    pub(super) const fn expiry_at(&self, id: DelayedId, lifetime: Duration) -> Instant {
        self.clock.moment(id.due.saturating_add(lifetime.as_micros() as u64))
    }

    /// No stored message has a smaller id. A read from here on passes no deleted records.
    pub(super) fn first_stored(&self) -> DelayedId {
        let sending = self.sending.iter().find(|(_, it)| it.is_stored).map(|(id, _)| *id);
        sending.or(self.ready.front().map(|(id, _)| *id)).or(self.unread).unwrap_or(self.begun.next())
    }

    /// The setting because of which no message may begin. Receivers refuse none that has, so this is the only brake.
    fn obstacle(&self, window: SendWindow) -> Option<&'static Setting> {
        if self.quota.is_suspended() {
            Some(&Setting::Tenant("suspended"))
        } else if window.is_short_of_space {
            Some(&Setting::Node("store.disk_reserve_mib"))
        } else {
            self.quota.is_space_overdrawn().then(|| QueueLimit::TenantSpace.setting())
        }
    }

    /// Notes whether a due message is held. Returns the event when that begins.
    pub(super) fn note_hold(&mut self, now: Instant, window: SendWindow) -> Option<Event> {
        let due = self.ready.front().filter(|(id, _)| *id > self.begun && self.due_at(*id, window.lead) <= now);
        let held = due.and_then(|(_, first)| Some((first, self.obstacle(window)?)));
        let was_held = core::mem::replace(&mut self.is_held, held.is_some());
        let (DelayedMessage { client, message, .. }, setting) = held.filter(|_| !was_held)?;
        let event = Event::of(EventKind::OutOfTenantResource, Some(client), "a delayed message is due, but must wait");
        Some(event.on(message.topic()).because_of(setting))
    }

    /// When the first ready message may be sent. `None` while the window has no room for it.
    fn send_at(&self, now: Instant, window: SendWindow) -> Option<Instant> {
        let (id, first) = self.ready.front()?;
        let (due, bytes) = (self.due_at(*id, window.lead), queued_bytes(&first.message));
        if self.obstacle(window).is_some() && *id > self.begun {
            return Some(due.max(now.next_tick(DELAYED_HELD_PAUSE)));
        }
        // A blob is loaded on its way, so later messages would overtake it.
        let is_large = bytes > DELAYED_WINDOW_BYTES || first.message.blob().is_some();
        if self.sending.is_empty() {
            return Some(if is_large && !window.admits_large {
                due.max(now.next_tick(DELAYED_LARGE_PAUSE))
            } else {
                due
            });
        }
        let has_room = self.sending.len() < window.messages && self.sending_bytes() + bytes <= DELAYED_WINDOW_BYTES;
        (has_room && !is_large && !self.sending.values().any(|it| it.has_blob)).then_some(due)
    }

    /// Takes the next message that is due and has room in the window.
    pub(super) fn begin_next(
        &mut self,
        now: Instant,
        window: SendWindow,
        range: RangeIdx,
    ) -> Option<(DelayedId, DelayedMessage)> {
        let is_due = self.send_at(now, window)? <= now || Mutation::SendWhenRead.is_planted();
        let (id, delayed) = self.ready.pop_front_if(|_| is_due)?;
        let (bytes, has_blob) = (queued_bytes(&delayed.message), delayed.message.blob().is_some());
        if id > self.begun {
            (self.begun, self.last) = (id, self.last.max(id.due));
            self.stop_waiting(bytes, range);
        }
        self.clock.rely();
        self.sending.insert(id, Sending { bytes, has_blob, is_stored: true });
        if self.ready.is_empty() {
            self.ready.shrink_to_fit();
        }
        Some((id, delayed))
    }

    /// When the next messages must be read.
    fn read_at(&self, window: SendWindow) -> Option<Instant> {
        let ready_bytes = || self.ready.iter().map(|(_, it)| it.message.own_bytes() as u64).sum::<u64>();
        let has_room = || self.ready.len() < window.messages && ready_bytes() < DELAYED_WINDOW_BYTES;
        let unread = self.unread.filter(|_| self.reading.is_none() && has_room())?;
        Some(self.clock.moment(unread.due) - DELAYED_READ_AHEAD)
    }

    pub(super) fn next_deadline(&self, now: Instant, window: SendWindow) -> Option<Instant> {
        earlier(self.send_at(now, window), self.read_at(window))
    }

    /// Begins to read the next messages, if it is time.
    pub(super) fn begin_read(&mut self, now: Instant, window: SendWindow) -> Option<InboxEffect> {
        let from = self.unread.filter(|_| self.read_at(window).is_some_and(|at| at <= now))?;
        self.reading = Some(Reading::Next(None));
        let (spans, limit) = ([self.keys(from, None)].into(), window.messages.min(self.read_limit as usize));
        Some(InboxEffect::ReadDelayed { schedule: self.index, spans, limit })
    }

    /// Takes the messages of that read. `next` is where the following page begins.
    pub(super) fn take_page(
        &mut self,
        now: Instant,
        page: Vec<(DelayedId, DelayedMessage)>,
        next: Option<DelayedId>,
        outdated: Option<DelayedId>,
    ) {
        let (horizon, before) = (self.clock.time(now + DELAYED_READ_AHEAD), self.ready.len());
        self.unread = next.into_iter().chain(outdated).min();
        for (id, delayed) in page {
            if id.due > horizon || outdated.is_some_and(|outdated| id >= outdated) {
                self.unread = self.unread.into_iter().chain([id]).min();
                break;
            }
            self.ready.push_back((id, delayed));
        }
        self.read_limit = (4 * (self.ready.len() - before) as u64 + 2).min(DELAYED_WINDOW.1);
    }

    pub(super) fn validate(&self) {
        let ready = self.ready.iter().map(|(id, _)| *id);
        assert!(self.sending.keys().copied().chain(ready).chain(self.unread).is_sorted_by(|one, next| one < next));
        assert!(self.sending.keys().all(|id| *id <= self.begun) && self.begun.due <= self.last);
        assert_eq!(self.counted, self.totals());
    }
}
