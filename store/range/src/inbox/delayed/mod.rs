//! Delayed messages. Each tenant that has some in a range has a [`schedule`] there.
//!
//! | key after [`PREFIX`](super::summaries::PREFIX) | value |
//! |---|---|
//! | schedule, index | the tenant, the [`clock`], the first and the last begun message, the count of the others |
//! | delayed, index, due, number | a message and its publisher; not loaded |
//!
//! A due message is an internal publish, like a [will](super::will): it is recorded as begun, published, and deleted
//! when its receivers have it. So the next leader sends it again if this one fails, and knows that it is a repetition.

mod clock;
mod operations;
mod schedule;

use super::effect::InboxEffect;
use super::mutation::Mutation;
use super::paging::Fetched;
use super::partition_annex::JOURNAL;
use super::summaries::key_of;
use super::table::InboxTable;
use crate::deadlines::Deadlines;
use crate::key::ReplyTo;
use crate::limits::{DELAYED_SENDING_BYTES_MAX, DELAYED_SENDING_MAX, DELAYED_WINDOW, SCHEDULES_SERVED_PER_CALL_MAX};
use crate::record::{DelayEnvelope, Reader, Writer, read_delayed};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::delayed::{ClockLead, DelayedId, DueMessage};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::message::Message;
use bifro_core::origins::Seen;
use bifro_core::overflow::QueueLimit;
use bifro_core::ports::{DuePublish, InternalKind, Origin, PortError, StoredPublish};
use bifro_core::span::Span;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::{Calendar, Instant};
use clock::{Clock, StoredClock};
use schedule::{Reading, Schedule, record_key};

pub(super) const SCHEDULE: u8 = JOURNAL + 1;
const DELAYED: u8 = JOURNAL + 2;

/// The keys of the records that a load reads.
pub(super) fn keys() -> Span {
    Span::new(&key_of(SCHEDULE, &[]), &key_of(DELAYED, &[]))
}

/// Sums over schedules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DelayedTotals {
    /// Messages that wait.
    pub messages: u64,
    /// Their bytes, see [`queued_bytes`](super::queued_bytes).
    pub bytes: u64,
    /// Schedules that have due messages on their way.
    pub busy: u64,
    /// The bytes of those messages.
    pub sending_bytes: u64,
    /// Schedules that hold their due messages.
    pub held: u64,
}

impl DelayedTotals {
    const fn replace(&mut self, before: Self, after: Self) {
        self.messages = self.messages + after.messages - before.messages;
        self.bytes = self.bytes + after.bytes - before.bytes;
        self.busy = self.busy + after.busy - before.busy;
        self.sending_bytes = self.sending_bytes + after.sending_bytes - before.sending_bytes;
        self.held = self.held + after.held - before.held;
    }
}

/// What each schedule of a shard may have on its way. One whose receivers are stuck takes no room from the others.
#[derive(Clone, Copy, Debug)]
pub struct SendWindow {
    messages: usize,
    admits_large: bool,
    is_short_of_space: bool,
    lead: ClockLead,
}

impl SendWindow {
    /// For a node that is about to end.
    pub const CLOSED: Self = Self { messages: 0, admits_large: false, is_short_of_space: false, lead: ClockLead::NONE };

    /// For a shard with these totals.
    #[inline]
    pub fn of(DelayedTotals { busy, sending_bytes, .. }: DelayedTotals, lead: ClockLead) -> Self {
        let messages = (DELAYED_SENDING_MAX / (busy + 1)).clamp(DELAYED_WINDOW.0, DELAYED_WINDOW.1) as usize;
        Self { messages, admits_large: sending_bytes < DELAYED_SENDING_BYTES_MAX, is_short_of_space: false, lead }
    }

    /// The same for a node whose disk may be nearly full. Due messages wait then.
    #[must_use]
    pub const fn with_space(self, is_short: bool) -> Self {
        Self { is_short_of_space: is_short, ..self }
    }
}

impl Default for SendWindow {
    fn default() -> Self {
        Self::of(DelayedTotals::default(), ClockLead::NONE)
    }
}

/// The schedules of a table.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    all: BTreeMap<u32, Box<Schedule>>,
    by_tenant: BTreeMap<TenantName, u32>,
    /// The clocks of a load, until it is finished.
    loaded: Vec<(u32, StoredClock)>,
    deadlines: Deadlines<u32>,
    /// Those whose record must be written or deleted.
    changed: BTreeSet<u32>,
    /// The time of the last call.
    now: Instant,
    window: SendWindow,
    totals: DelayedTotals,
}

impl Schedules {
    /// Finds or makes the schedule of a tenant. Call [`Self::update`] next.
    fn open(&mut self, tenant: &TenantCtx, calendar: Calendar) -> &mut Schedule {
        let unused = || self.all.last_key_value().map_or(0, |(last, _)| last + 1);
        let index = *self.by_tenant.entry(tenant.name.clone()).or_insert_with(unused);
        self.all.entry(index).or_insert_with(|| Box::new(Schedule::new(index, tenant, Clock::new(calendar))))
    }

    /// Sets the timer and the totals of a schedule that has changed, or removes it if it is empty.
    fn update(&mut self, now: Instant, index: u32) {
        self.now = now;
        let Some(schedule) = self.all.get_mut(&index) else { return };
        schedule.recount(&mut self.totals);
        let is_empty = schedule.is_empty();
        let next = schedule.next_deadline(now, self.window).filter(|_| !is_empty && self.window.messages > 0);
        if let Some(before) = core::mem::replace(&mut schedule.deadline, next) {
            self.deadlines.clear(before, index);
        }
        next.into_iter().for_each(|at| self.deadlines.set(at, index));
        if is_empty {
            self.by_tenant.remove(&schedule.tenant);
            self.changed.extend(schedule.is_stored.then_some(index));
            self.all.remove(&index);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Whether the range keeps this due message.
    pub(super) fn is_open(&self, index: u32, id: DelayedId) -> bool {
        self.all.get(&index).and_then(|schedule| schedule.sending.get(&id)).is_some_and(|it| it.is_stored)
    }

    pub(super) fn is_sending(&self) -> bool {
        self.totals.busy > 0 && self.all.values().flat_map(|it| it.sending.values()).any(|it| it.is_stored)
    }

    pub(super) fn load(
        &mut self,
        index: u32,
        value: &mut Reader<'_>,
        find_tenant: impl FnOnce(&str) -> Arc<TenantCtx>,
    ) -> Result<(), RecordError> {
        let (schedule, clock) = Schedule::read(index, value, find_tenant)?;
        self.by_tenant.insert(schedule.tenant.clone(), index);
        self.all.insert(index, Box::new(schedule));
        self.loaded.push((index, clock));
        Ok(())
    }

    /// Ends a load. The stored dates are read by `read_by`, which may be an earlier clock than `calendar`.
    pub(super) fn start(&mut self, now: Instant, read_by: Calendar, calendar: Calendar) {
        for (index, clock) in core::mem::take(&mut self.loaded) {
            self.all.entry(index).and_modify(|schedule| schedule.clock = clock.start(now, read_by));
            self.changed.extend((read_by != calendar).then_some(index));
            self.update(now, index);
        }
    }

    /// The wall clock was set.
    pub(super) fn follow(&mut self, before: Calendar, after: Calendar) {
        for index in Vec::from_iter(self.all.keys().copied()) {
            self.all.entry(index).and_modify(|schedule| schedule.clock.follow(before, after));
            self.changed.insert(index);
            self.update(self.now, index);
        }
    }

    /// Frees up to `most` schedules of a past leadership. Returns their number.
    pub(super) fn free_some(&mut self, most: usize) -> usize {
        core::iter::from_fn(|| self.all.pop_first()).take(most).map(|(_, it)| it.release_quota()).count()
    }

    pub(super) fn validate(&self) {
        let mut totals = DelayedTotals::default();
        for (index, schedule) in &self.all {
            schedule.validate();
            assert!(self.by_tenant[&schedule.tenant] == *index && !schedule.is_empty());
            totals.replace(DelayedTotals::default(), schedule.counted);
        }
        assert_eq!((totals, self.all.len()), (self.totals, self.by_tenant.len()));
    }
}

impl InboxTable {
    /// Sums over all schedules.
    pub const fn delayed_totals(&self) -> DelayedTotals {
        self.schedules.totals
    }

    /// Sets the window for the due messages that [`Self::handle_timeout`] sends.
    pub const fn set_send_window(&mut self, window: SendWindow) {
        self.schedules.window = window;
    }

    /// Stores the message in an [envelope](DelayEnvelope). Returns false if it is refused. Otherwise it is as
    /// [`Self::insert`].
    pub fn delay(
        &mut self,
        now: Instant,
        to: ReplyTo,
        tenant: &TenantCtx,
        (envelope, origin): (&Message, Option<Origin>),
        effects: &mut Vec<InboxEffect>,
    ) -> bool {
        let result = match origin.map_or(Seen::Never, |origin| self.accounts.seen(&origin)) {
            Seen::Never => self.add_delayed(now, tenant, envelope, effects).inspect(|()| {
                let noted = origin.filter(|_| !Mutation::DelayWithoutNote.is_planted());
                noted.into_iter().for_each(|origin| self.accounts.put_origin(now, &origin, None));
            }),
            Seen::Before => Ok(()),
            Seen::Late => Err(PortError::NotOwner),
        };
        effects.push(InboxEffect::Inserted { to, result });
        result != Err(PortError::QuotaExceeded)
    }

    fn add_delayed(
        &mut self,
        now: Instant,
        tenant: &TenantCtx,
        envelope: &Message,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), PortError> {
        let (range, calendar) = (self.range(), self.accounts.calendar);
        let (Ok((delay, delayed)), Some(changes)) = (DelayEnvelope::open(envelope), &mut self.accounts.changes) else {
            return Err(PortError::Unavailable);
        };
        let schedule = self.schedules.open(tenant, calendar);
        let (index, id) = (schedule.index, schedule.next_id(now, calendar, delay, range));
        let has_room = schedule.add(id, &delayed, range, changes);
        self.schedules.changed.extend(has_room.then_some(index));
        self.schedules.update(now, index);
        if has_room {
            return Ok(());
        }
        let detail = "a delayed message is refused: the tenant's persistent space is nearly used up";
        let event = Event::of(EventKind::OutOfTenantResource, Some(&delayed.client), detail);
        effects
            .push(InboxEffect::Event(event.on(delayed.message.topic()).because_of(QueueLimit::TenantSpace.setting())));
        Err(PortError::QuotaExceeded)
    }

    /// Sends the messages that are due, and reads the next ones.
    pub(super) fn serve_schedules(&mut self, now: Instant, effects: &mut Vec<InboxEffect>) {
        let (range, window) = (self.range(), self.schedules.window);
        for _ in 0..SCHEDULES_SERVED_PER_CALL_MAX {
            let Some(index) = self.schedules.deadlines.pop_due(now) else { return };
            let internal = self.internals_of(Slot { index, generation: 0 });
            let Some(schedule) = self.schedules.all.get_mut(&index) else { continue };
            while window.messages > 0
                && let Some((id, delayed)) = schedule.begin_next(now, window, range)
            {
                let stored = internal(InternalKind::Delayed(id), id <= schedule.inherited);
                let expiry_at = delayed.lifetime.map(|lifetime| schedule.expiry_at(id, lifetime));
                let due = Box::new(DueMessage { delayed, expiry_at, stored });
                effects.push(InboxEffect::Publish(DuePublish::Delayed(due)));
                self.schedules.changed.insert(index);
            }
            effects.extend(schedule.note_hold(now, window).map(InboxEffect::Event));
            effects.extend(schedule.begin_read(now, window));
            self.schedules.update(now, index);
        }
    }

    /// Answers [`InboxEffect::ReadDelayed`].
    ///
    /// # Errors
    /// If a record is malformed.
    pub fn delayed_read(
        &mut self,
        now: Instant,
        index: u32,
        Fetched { records, next, .. }: Fetched<'_>,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), RecordError> {
        let (range, calendar) = (self.range(), self.accounts.calendar);
        let (Some(schedule), Some(changes)) = (self.schedules.all.get_mut(&index), &mut self.accounts.changes) else {
            return Ok(());
        };
        let page = records.iter().map(|(key, value)| Ok((id_from(key), read_delayed(value)?)));
        let (page, next) = (page.collect::<Result<Vec<_>, _>>()?, next.map(id_from));
        let before = schedule.waiting;
        match schedule.reading.take() {
            Some(Reading::Next(outdated)) => schedule.take_page(now, page, next, outdated),
            Some(Reading::Operation(operation)) => {
                effects.extend(schedule.end_operation((now, calendar, range), operation, (page, next), changes));
                // Due messages and operators take turns.
                effects.extend(schedule.begin_read(now, self.schedules.window));
            }
            None => {}
        }
        effects.extend(schedule.begin_operation(calendar));
        self.schedules.changed.extend((schedule.waiting != before).then_some(index));
        self.schedules.update(now, index);
        Ok(())
    }

    /// Deletes a due message. Returns false if the table does not keep it.
    pub(super) fn finish_delayed(&mut self, index: u32, id: DelayedId) -> bool {
        let found = self.schedules.all.get_mut(&index).zip(self.accounts.changes.as_mut());
        found.is_some_and(|(schedule, changes)| schedule.finish(id, changes))
    }

    /// See `RangeServices::vacate_internal`.
    pub fn vacate_internal(&mut self, now: Instant, internal: StoredPublish) {
        let (InternalKind::Delayed(id), index) = (internal.kind, internal.inbox.1.index) else { return };
        if internal.leadership == self.leadership {
            self.finish_delayed(index, id);
            self.schedules.all.entry(index).and_modify(|schedule| _ = schedule.sending.remove(&id));
            self.schedules.update(now, index);
        }
    }

    /// Writes the records of the schedules that have changed.
    pub(super) fn seal_schedules(&mut self) {
        let (Some(changes), calendar) = (&mut self.accounts.changes, self.accounts.calendar) else { return };
        let Schedules { all, changed, now, .. } = &mut self.schedules;
        while let Some(index) = changed.pop_first() {
            match all.get_mut(&index) {
                None => changes.delete(&record_key(index)),
                Some(schedule) => {
                    changes
                        .put(&record_key(index), false, |out| schedule.write(&mut Writer::begin(out), *now, calendar));
                    schedule.is_stored = true;
                }
            }
        }
    }
}

/// The first id at or after a key among those of a schedule. The key at which a page goes on may have any length.
fn id_from(key: &[u8]) -> DelayedId {
    let (rest, mut bits) = (key.get(record_key(0).len()..).unwrap_or_default(), [0; size_of::<u128>()]);
    bits.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
    let id = DelayedId::from_bits(u128::from_be_bytes(bits));
    if rest.len() > bits.len() { id.next() } else { id }
}
