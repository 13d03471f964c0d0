//! Rebuilds a table from its records. The loader names the keys that it needs, step by step:
//!
//! 1. all but the messages;
//! 2. the queued messages that the [summaries] do not cover;
//! 3. the shared messages among those that stay in memory.

use super::absence::{self, ABSENCE};
use super::accounts::{Kind, SESSION_KEYS};
use super::delayed::{self, SCHEDULE};
use super::effect::InboxEffect;
use super::load_queues::{QueueLoader, was_attached};
use super::numbers;
use super::paging::read_readers;
use super::partition::{Owner, Partition};
use super::partition_annex::{self, JOURNAL, KEPT, PROGRESS};
use super::queue::{Queued, Resident, Stage, Stored};
use super::queued_record::{Envelope, read_qos};
use super::retired::Retired;
use super::session::{Inbox, Presence, Terms};
use super::summaries::{self, MARK, Mark, READERS, SUMMARY, Summary};
use super::table::InboxTable;
use super::trailer;
use super::transfer::read_lookups;
use crate::dist::{Route, RouteFilter};
use crate::record::{Reader, read_client, read_message};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::client::split_id;
use bifro_core::ids::{InboxSeq, Slot, publisher_key};
use bifro_core::origins::Note;
use bifro_core::ports::{FutureWill, Given, Receiver, SubOptions};
use bifro_core::settings::Resource;
use bifro_core::span::Span;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use core::num::{NonZeroU16, NonZeroU32};
use core::time::Duration;
use hashbrown::{HashMap, HashSet};

/// The next step of a load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Sessions,
    Queues,
    SharedMessages,
    End,
}

/// Builds a table from its records.
#[derive(Debug, Default)]
pub struct Loader {
    table: InboxTable,
    last_generation: u32,
    changed_in: u64,
    step: Step,
    has_recounted: bool,
    queues: QueueLoader,
    /// Each with its first unused number.
    sessions: Vec<(Slot, InboxSeq)>,
    /// See [`super::transfer`].
    transferred: HashMap<Slot, Vec<(InboxSeq, Resident)>>,
}

/// The part of a key after its kind.
struct Key<'a>(&'a [u8]);

impl<'a> Key<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(RecordError::Truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    fn slot(&mut self) -> Result<Slot, RecordError> {
        Ok(Slot { index: u32::from_be_bytes(self.take()?), generation: u32::from_be_bytes(self.take()?) })
    }

    fn seq(&mut self) -> Result<InboxSeq, RecordError> {
        Ok(InboxSeq(u64::from_be_bytes(self.take()?)))
    }

    const fn finish(self) -> Result<(), RecordError> {
        if self.0.is_empty() { Ok(()) } else { Err(RecordError::Trailing) }
    }
}

impl Loader {
    /// Loads into `table`, which must be empty. No leader of a term after `changed_in` has changed the records.
    pub fn new(table: InboxTable, changed_in: u64) -> Self {
        Self { table, changed_in, ..Self::default() }
    }

    /// The keys whose records [`Self::load`] must get next, in order. Empty when [`Self::finish`] is due. Do not call
    /// it again then.
    ///
    /// # Errors
    /// If a record refers to a missing session or message.
    pub fn next_keys(&mut self) -> Result<Vec<Span>, RecordError> {
        let table = &mut self.table;
        let spans;
        (spans, self.step) = match self.step {
            Step::Sessions => {
                let sessions = Span::new(SESSION_KEYS.start, SESSION_KEYS.end);
                let others = Span::new(&[Kind::Received as u8], &[Kind::Chunk as u8]);
                let summaries = Span::new(&summaries::key_of(MARK, &[]), &summaries::key_of(READERS, &[]));
                let (annexes, schedules) = (partition_annex::keys(), delayed::keys());
                let spans = [Kind::Counter.keys(), sessions, others, summaries, annexes, schedules, absence::keys()];
                (spans.into(), Step::Queues)
            }
            Step::Queues => match table.accounts.summaries.mark {
                Some(Mark { term, shared_below }) if term >= self.changed_in => {
                    table.accounts.shared.last = shared_below;
                    (self.queues.trust_summaries(table)?, Step::SharedMessages)
                }
                None if self.sessions.is_empty() => (Vec::new(), Step::SharedMessages),
                _ => (self.queues.distrust_summaries(table), Step::SharedMessages),
            },
            Step::SharedMessages => (self.queues.payload_keys(), Step::End),
            Step::End => {
                self.has_recounted = self.queues.has_paged_out;
                return core::mem::take(&mut self.queues).finish(table).map(|()| Vec::new());
            }
        };
        if spans.is_empty() { self.next_keys() } else { Ok(spans) }
    }

    /// Loads the next record. `tenant` finds a tenant by its name.
    ///
    /// # Errors
    /// If the record is malformed, or refers to a missing session or message.
    pub fn load(
        &mut self,
        key: &[u8],
        value: &[u8],
        tenant: impl FnOnce(&str) -> Arc<TenantCtx>,
    ) -> Result<(), RecordError> {
        if let Some(key) = key.strip_prefix(&summaries::PREFIX) {
            return self.summary(Key(key), Reader::dated(value, self.table.accounts.calendar)?, tenant);
        }
        let (&kind, numbers) = key.split_first().ok_or(RecordError::Truncated)?;
        let kind = Kind::of(kind)?;
        let earlier = self.table.dates_read_by.filter(|_| matches!(kind, Kind::Session));
        let (mut key, mut value) =
            (Key(numbers), Reader::dated(value, earlier.unwrap_or(self.table.accounts.calendar))?);
        match kind {
            Kind::Counter => self.last_generation = value.u32()?,
            Kind::Message => {
                let number = u64::from_be_bytes(key.take()?);
                self.queues.message(number, read_message(&mut value)?);
            }
            Kind::Session => self.session(key.slot()?, &mut value, tenant)?,
            Kind::Subscription => {
                let (slot, place) = (key.slot()?, u32::from_be_bytes(key.take()?));
                self.subscription(slot, place, &mut value)?;
            }
            Kind::Queued => {
                let (slot, seq) = (key.slot()?, key.seq()?);
                let inbox = self.table.inboxes.occupant_mut(slot).ok_or(RecordError::Value("session"))?;
                self.queues.queued(inbox, seq, &mut value)?;
            }
            Kind::Transferred => {
                let (slot, seq) = (key.slot()?, key.seq()?);
                let resident = Envelope::read(&mut value)?.with(seq, read_message(&mut value)?);
                self.table.accounts.delete(&super::accounts::key(kind, Some(slot), &seq.0.to_be_bytes()));
                self.transferred.entry(slot).or_default().push((seq, resident));
            }
            Kind::Received => {
                let (slot, packet_id) = (key.slot()?, u16::from_be_bytes(key.take()?));
                self.inbox(slot)?.activity.to_mut().received_qos2.push(packet_id);
            }
            Kind::Held => _ = self.queues.held.insert((key.slot()?, key.seq()?)),
            Kind::Origin => {
                let slot = key.slot()?;
                let (range, packet_id) = (u16::from_be_bytes(key.take()?), u16::from_be_bytes(key.take()?));
                let group = if key.0.is_empty() { 0 } else { u64::from_be_bytes(key.take()?) };
                // Version 0.1 stored only the key.
                let (epoch, nth) = if value.is_at_end() { (0, 0) } else { (value.u64()?, value.u64()?) };
                self.table.accounts.origins.put((range, slot, packet_id, group), Note { epoch, nth }, ());
            }
            Kind::Given => {
                let (slot, packet_id) = (key.slot()?, u16::from_be_bytes(key.take()?));
                let given = Given { group: u64::from_be_bytes(key.take()?), nonce: value.u64()? };
                self.inbox(slot)?.activity.to_mut().given.push((packet_id, given));
            }
            Kind::Lookups => self.lookups(key.slot()?, &mut value)?,
            Kind::Partition | Kind::Chunk => {
                let slot = key.slot()?;
                let owner = self.table.inboxes.occupant(slot).and_then(Owner::of);
                self.table.partitions.restore(slot, Partition::read(slot, owner, &mut value)?);
            }
        }
        key.finish().and(value.finish())
    }

    fn summary(
        &mut self,
        mut key: Key<'_>,
        mut value: Reader<'_>,
        tenant: impl FnOnce(&str) -> Arc<TenantCtx>,
    ) -> Result<(), RecordError> {
        match key.take()? {
            [MARK] => self.table.accounts.summaries.mark = Some(Mark::read(&mut value)?),
            [SUMMARY] => _ = self.queues.summaries.insert(key.slot()?, Summary::read(&mut value)?),
            [READERS] => _ = self.queues.readers.insert(u64::from_be_bytes(key.take()?), read_readers(&mut value)?),
            [kind @ (PROGRESS | KEPT | JOURNAL)] => self.table.partitions.load_annex(kind, key.slot()?, &mut value)?,
            [SCHEDULE] => self.table.schedules.load(u32::from_be_bytes(key.take()?), &mut value, tenant)?,
            [ABSENCE] => self.table.load_absence(key.slot()?, &mut value)?,
            _ => return Err(RecordError::Value("kind of key")),
        }
        key.finish().and(value.finish())
    }

    /// Whether it has read and counted backlogs, for lack of valid summaries.
    pub const fn has_recounted(&self) -> bool {
        self.has_recounted
    }

    /// Gives up the load. The records so far have been charged to their tenants' quotas.
    pub fn abandon(self) -> Retired {
        Retired(self.table)
    }

    fn inbox(&mut self, slot: Slot) -> Result<&mut Inbox, RecordError> {
        self.table.inboxes.occupant_mut(slot).ok_or(RecordError::Value("session"))
    }

    fn session(
        &mut self,
        slot: Slot,
        value: &mut Reader<'_>,
        tenant: impl FnOnce(&str) -> Arc<TenantCtx>,
    ) -> Result<(), RecordError> {
        let client = read_client(value)?;
        let epoch = value.u64()?;
        let presence = read_presence(value)?;
        let mut in_flight = Vec::new();
        for _ in 0..value.count()? {
            let packet_id = NonZeroU16::new(value.u16()?).ok_or(RecordError::Value("packet identifier"))?;
            in_flight.push((packet_id, false, InboxSeq(value.u64()?)));
        }
        let tenant = tenant(&client.tenant);
        let table = &mut self.table;
        let publisher = publisher_key(table.seed, &tenant.name, &client.client_id);
        let is_known = table.index.find(&table.inboxes, tenant.idx, &client.client_id).is_some();
        let (client, is_apart) = match split_id(&client.client_id) {
            Some((client_id, _)) => (Arc::new(client.entered_as(client_id)), true),
            None => (client, false),
        };
        let mut inbox = Inbox::new(slot, tenant.idx, client, publisher, tenant.quota.clone(), epoch, presence);
        inbox.is_apart = is_apart;
        let first_unused = trailer::restore(&mut inbox, in_flight);
        // This also matches a session resumed with expiry 0, which differs by having subscriptions.
        if let Presence::Expected { terms, .. } = &inbox.presence {
            inbox.keeps_only_a_will = terms.expiry_s == 0 && (terms.will.is_some() || terms.is_reported);
        }
        let is_counted = inbox.is_counted();
        table.index.insert(&inbox);
        if is_known || !table.inboxes.restore(slot, inbox) {
            return Err(RecordError::Value("place of a session"));
        }
        tenant.quota.recount(Resource::TotalPersistentSessions, 0, u64::from(is_counted));
        table.accounts.totals.inboxes += u64::from(is_counted);
        table.last_epoch = table.last_epoch.max(epoch);
        self.sessions.push((slot, first_unused));
        Ok(())
    }

    fn subscription(&mut self, slot: Slot, place: u32, value: &mut Reader<'_>) -> Result<(), RecordError> {
        let full = value.str()?;
        let (options, is_owed) = read_options(value)?;
        let target = Arc::new(RouteFilter::parse(full));
        let inbox = self.inbox(slot)?;
        inbox.quota.recount(Resource::TotalPersistentSubscriptions, 0, 1);
        if target.group.is_some() {
            inbox.quota.recount(Resource::TotalSharedSubscriptions, 0, 1);
        }
        inbox.subscriptions.restore(place, full, target, options);
        if is_owed {
            inbox.activity.to_mut().owed.insert(place);
        }
        Ok(())
    }

    fn lookups(&mut self, slot: Slot, value: &mut Reader<'_>) -> Result<(), RecordError> {
        self.table.accounts.delete(&super::accounts::key(Kind::Lookups, Some(slot), &[]));
        match self.table.inboxes.occupant_mut(slot) {
            Some(inbox) => read_lookups(value, inbox.activity.to_mut()),
            // The session has ended during the transfer.
            None => read_lookups(value, &mut Default::default()),
        }
    }

    /// Restores the sessions after the last record, and emits their routes. The timer handles wills and expiry.
    ///
    /// `first` is the lowest sequence number for new messages. It must exceed those of all earlier leaders, so that an
    /// owner can report which messages it has. With `first`, sessions that had an owner wait for it to reattach,
    /// counted from [`InboxTable::expect_owners`]. Without it, they are treated as disconnected at `now`.
    ///
    /// With `first`, the caller takes the routes from [`InboxTable::routes`]. Without it, effects add them.
    pub fn finish(self, now: Instant, first: Option<InboxSeq>, effects: &mut Vec<InboxEffect>) -> InboxTable {
        let Self { mut table, last_generation, sessions, mut transferred, .. } = self;
        let range = table.range();
        (table.is_replicated, table.leadership) = (first.is_some(), first.unwrap_or_default().0);
        table.accounts.forget_old_numbers(now);
        table.inboxes.restored(last_generation);
        let calendar = table.accounts.calendar;
        table.schedules.start(now, table.dates_read_by.unwrap_or(calendar), calendar);
        for (slot, first_unused) in sessions {
            let inbox = &mut table.inboxes[slot];
            let was_attached = was_attached(inbox);
            inbox.has_loaded_dates = !was_attached && !inbox.has_ended();
            inbox.left_at = inbox.left_at.min(now);
            if inbox.has_ended() {
                // Its date may be from a clock that is ahead.
                inbox.presence = Presence::Detached { expires_at: Some(now), will: None };
            }
            inbox.restore(if was_attached { PushHistory::Unknown } else { PushHistory::Record });
            // Only now, because they are never in flight.
            for (seq, resident) in transferred.remove(&slot).into_iter().flatten() {
                inbox.queue.restore(seq, resident, Stored::Nowhere);
            }
            inbox.queue.inherit();
            inbox.queue.skip_to(numbers::leap(inbox.queue.end().max(first_unused), first.unwrap_or_default()));
            if first.is_none() {
                inbox.give_up_owner(now, &mut table.accounts);
            }
            inbox.page_out(&mut table.accounts);
            inbox.recount();
            inbox.update_accounts(&mut table.accounts);
            if first.is_some() {
                inbox.subscriptions.set_all_added();
            } else {
                for (subscription, entry) in inbox.subscriptions.iter() {
                    let receiver = Receiver::Inbox { range, inbox: slot, subscription };
                    let route = Route { tenant: inbox.tenant, filter: entry.target(), receiver };
                    effects.push(InboxEffect::AddRoute(route));
                }
            }
            inbox.mark(range, effects);
            if was_attached && first.is_none() {
                table.put_detached(slot);
            }
            table.set_deadline(slot);
        }
        table.list_largest();
        table
    }
}

/// The source of knowledge about which messages were pushed to a session's last owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushHistory {
    /// The owner detached cleanly, so the session's record lists the messages in flight.
    Record,
    /// This table pushed them.
    Table,
    /// An earlier process or leader pushed them. Any message in the push window may be among them, so the loader keeps
    /// all of those in memory.
    Unknown,
}

impl Inbox {
    /// Resets the queue of a session whose owner has gone, possibly without reporting its state.
    pub(super) fn restore(&mut self, history: PushHistory) {
        self.restore_in_flight(history);
        self.rewind();
    }

    /// Marks messages that may have reached the client to be resent with the same packet identifier [MQTT-4.4.0-1].
    pub(super) fn restore_in_flight(&mut self, history: PushHistory) {
        self.activity.to_mut().in_flight.retain(|&(_, _, seq)| self.queue.entry(seq).is_some());
        let known: HashSet<InboxSeq> = self.activity.in_flight.iter().map(|&(_, _, seq)| seq).collect();
        let window = if history == PushHistory::Record { 0 } else { self.pushed_at_most() };
        let was_pushed = |queued: &Queued| history == PushHistory::Unknown || queued.stage != Stage::Waiting;
        let pushed = self.queue.iter().take(window).filter(|(_, queued)| was_pushed(queued));
        // PUBREC is stored for these messages, but a crash came before the session's record listed them.
        let held = self.queue.iter().skip(window).filter(|(_, queued)| queued.held);
        let more = pushed.chain(held).filter(|(seq, _)| !known.contains(seq));
        let more: Vec<_> = more.map(|(seq, queued)| (seq.packet_id(), queued.held, seq)).collect();
        // The known ones were sent first. A retained message among them has a higher number than newer messages.
        self.activity.to_mut().in_flight.extend(more);
    }

    /// The most messages that can have been pushed: the longest prefix of the window with distinct packet identifiers.
    fn pushed_at_most(&self) -> usize {
        // The window may be that of a new owner already.
        let (window, mut used) = (self.window_max().max(self.queue.outstanding()), HashSet::new());
        self.queue.front().take(window).take_while(|(seq, _)| used.insert(seq.packet_id())).count()
    }
}

/// Also returns whether the subscription is [owed](super::owed) retained messages.
fn read_options(value: &mut Reader<'_>) -> Result<(SubOptions, bool), RecordError> {
    let (qos, flags) = (read_qos(value)?, value.u8()?);
    let options = SubOptions {
        qos,
        no_local: flags & 1 != 0,
        retain_as_published: flags & 2 != 0,
        check_deliveries: flags & 4 != 0,
        subscription_id: NonZeroU32::new(value.u32()?),
    };
    Ok((options, flags & 8 != 0))
}

/// The owner of a stored session is expected to reattach.
fn read_presence(value: &mut Reader<'_>) -> Result<Presence, RecordError> {
    match value.u8()? {
        0 => {
            let expiry_s = value.u32()?;
            let will = if value.flag()? {
                let delay = Duration::from_micros(value.u64()?);
                let expires = value.flag()?;
                let expiry = Duration::from_micros(value.u64()?);
                let message = read_message(value)?;
                Some(FutureWill { delay, expiry: expires.then_some(expiry), message })
            } else {
                None
            };
            let terms = Box::new(Terms { expiry_s, will, ..Terms::default() });
            Ok(Presence::Expected { until: None, is_silent: false, terms })
        }
        1 => {
            let expires_at = value.maybe_instant()?;
            let will = if value.flag()? { Some((value.instant()?, read_message(value)?)) } else { None };
            Ok(Presence::Detached { expires_at, will })
        }
        _ => Err(RecordError::Value("presence")),
    }
}
