//! One persistent session.

use super::absence::Absence;
use super::accounts::{Accounts, is_kept};
use super::ahead::Ahead;
use super::allowance::Allowance;
use super::effect::InboxEffect;
use super::queue::{Queue, Queued, Resident, SharedSources, Stored};
use super::queued_bytes;
use super::subscriptions::{RouteState, Subscription, Subscriptions};
use super::summaries::Summary;
use super::will::Farewell;
use crate::dist::Route;
use crate::limits::INBOX_ALLOWANCE_BYTES_MIN;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ConnRef, InboxSeq, PublisherKey, RangeIdx, Slot, TenantIdx};
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::message::Message;
use bifro_core::overflow::Overflow;
use bifro_core::ports::{
    Attached, ConnectionId, FutureWill, Given, InFlight, InHand, InboxAnswer, InboxMessage, OpenLookup, PortError,
    Receiver,
};
use bifro_core::settings::{Quota, Resource};
use bifro_core::sparse::{Empty, Sparse};
use bifro_core::time::Instant;
use core::num::NonZeroU16;
use hashbrown::HashSet;

/// What the record of a session says while it has an owner. It applies if the owner vanishes without detaching.
#[derive(Debug, Default)]
pub(super) struct Terms {
    pub(super) expiry_s: u32,
    pub(super) will: Option<FutureWill>,
    /// Which connection it is. Only set if it has a will, or is reported.
    pub(super) connection: Option<Box<ConnectionId>>,
    /// Its loss is published as a presence event.
    pub(super) is_reported: bool,
    /// The end of the [reserved numbers](super::numbers).
    pub(super) reserved_to: InboxSeq,
    /// By how many messages its window exceeds [`INBOX_PUSH_WINDOW`].
    pub(super) widened_by: u16,
}

/// Whether the session has an owner.
#[derive(Debug)]
pub(super) enum Presence {
    /// The owning connection, and its announcement number for this leader.
    Attached(ConnRef, u32, Box<Terms>),
    /// The owner may reattach, after a leader change or a lost link.
    Expected {
        /// The deadline. `None` until the grace period starts.
        until: Option<Instant>,
        /// Its node may be one that is declared dead, so shared groups prefer other members.
        is_silent: bool,
        terms: Box<Terms>,
    },
    /// No owner. The expiry and will timers are running.
    Detached {
        /// `None` if the session never expires.
        expires_at: Option<Instant>,
        will: Option<(Instant, Arc<Message>)>,
    },
}

impl Presence {
    /// Whether the owner has attached over a link that is older than `announcement`. That link has ended, but a request
    /// over the new link can arrive before the report of the end.
    pub(super) const fn is_stale(&self, announcement: u32) -> bool {
        matches!(self, Self::Attached(_, known, _) if *known < announcement)
    }

    /// Takes the terms out of a presence that is about to be replaced.
    pub(super) fn take_terms(&mut self) -> Option<Box<Terms>> {
        match core::mem::replace(self, Self::Detached { expires_at: None, will: None }) {
            Self::Attached(_, _, terms) | Self::Expected { terms, .. } => Some(terms),
            Self::Detached { .. } => None,
        }
    }
}

/// The size of a queue.
#[derive(Clone, Copy, Debug, Default)]
struct Counted {
    messages: u64,
    bytes: u64,
    resident_bytes: u64,
    is_receiving: bool,
}

#[derive(Debug)]
pub(super) struct Inbox {
    pub(super) slot: Slot,
    pub(super) tenant: TenantIdx,
    pub(super) client: Client,
    /// Another user had the client id first: this session is indexed and stored under
    /// [`id_of_user`](bifro_core::client::ClientInfo::id_of_user).
    pub(super) is_apart: bool,
    pub(super) publisher: PublisherKey,
    pub(super) quota: Arc<Quota>,
    pub(super) epoch: u64,
    pub(super) presence: Presence,
    /// The inbox only holds a connection's will and ends with that connection. It does not count as a session of the
    /// tenant, and cannot be resumed unless it has subscriptions.
    pub(super) keeps_only_a_will: bool,
    pub(super) subscriptions: Subscriptions,
    pub(super) queue: Queue,
    pub(super) activity: Sparse<Activity>,
    /// No client has connected since the record was loaded, so the record's dates are authoritative.
    pub(super) has_loaded_dates: bool,
    /// When its client was last known to be connected. [`Instant::NEVER`] while it is.
    pub(super) left_at: Instant,
    /// The deadline the table has set for this session.
    pub(super) deadline: Option<Instant>,
    /// The session's shared groups have it marked as disconnected.
    is_marked_away: bool,
}

// A node may hold millions.
const _: () = assert!(size_of::<Inbox>() <= 160);

/// What a session has only while messages are queued or exchanged.
#[derive(Debug, Default)]
pub(super) struct Activity {
    pub(super) received_qos2: Vec<u16>,
    /// For the client's QoS 2 publishes that are not recorded as received: the packet identifier, and the process that
    /// was about to deliver to a group member without an inbox.
    pub(super) given: Vec<(u16, Given)>,
    pub(super) in_flight: Vec<(NonZeroU16, bool, InboxSeq)>,
    /// The lookups of retained messages that were not finished at the last detach.
    pub(super) lookups: Vec<OpenLookup>,
    /// The places of the subscriptions that are [owed](super::owed) retained messages. Some may have ended.
    pub(super) owed: BTreeSet<u32>,
    /// The summary that the session has, or gets at the end of the turn.
    pub(super) summary: Option<Summary>,
    /// Set while the queue is full and drops messages.
    pub(super) overflow: Option<Box<Overflow>>,
    /// It was full for the last message with QoS 1 or 2, and has refused it.
    pub(super) is_refusing: bool,
    pub(super) absence: Absence,
    /// Bytes charged to the tenant's quota. Between calls, this equals the size of the queue.
    pub(super) charged: u64,
    pub(super) farewell: Farewell,
    pub(super) ahead: Sparse<Ahead>,
    /// This session's share of the totals.
    counted: Counted,
}

impl Empty for Activity {
    const EMPTY: &Self = &Self {
        received_qos2: Vec::new(),
        given: Vec::new(),
        in_flight: Vec::new(),
        lookups: Vec::new(),
        owed: BTreeSet::new(),
        summary: None,
        overflow: None,
        is_refusing: false,
        absence: Absence::NONE,
        charged: 0,
        farewell: Farewell::NONE,
        ahead: Sparse::new(),
        counted: Counted { messages: 0, bytes: 0, resident_bytes: 0, is_receiving: false },
    };

    fn is_empty(&self) -> bool {
        let Self {
            received_qos2,
            given,
            in_flight,
            lookups,
            owed,
            summary,
            overflow,
            is_refusing: _,
            absence,
            charged,
            farewell,
            ahead,
            counted,
        } = self;
        let has_exchanges = !received_qos2.is_empty() || !given.is_empty() || !in_flight.is_empty();
        let has_queue =
            ahead.is_allocated() || summary.is_some() || overflow.is_some() || *charged != 0 || counted.messages != 0;
        let has_departure = *farewell != Farewell::NONE || *absence != Absence::NONE;
        !has_exchanges && !has_queue && !has_departure && lookups.is_empty() && owed.is_empty()
    }
}

impl Inbox {
    pub(super) fn new(
        slot: Slot,
        tenant: TenantIdx,
        client: Client,
        publisher: PublisherKey,
        quota: Arc<Quota>,
        epoch: u64,
        presence: Presence,
    ) -> Self {
        Self {
            slot,
            tenant,
            client,
            is_apart: false,
            publisher,
            quota,
            epoch,
            presence,
            keeps_only_a_will: false,
            subscriptions: Subscriptions::default(),
            queue: Queue::default(),
            activity: Sparse::default(),
            has_loaded_dates: false,
            left_at: Instant::NEVER,
            deadline: None,
            is_marked_away: false,
        }
    }

    /// The session's key in the index.
    pub(super) fn id(&self) -> Cow<'_, str> {
        if self.is_apart { self.client.id_of_user().into() } else { Cow::Borrowed(&self.client.client_id) }
    }

    /// When the will, the end of the session or the removal of expired messages is due [MQTT5-3.1.3-9].
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match &self.presence {
            Presence::Attached(..) => None,
            Presence::Expected { until, .. } => *until,
            Presence::Detached { .. } if self.activity.farewell.is_sending || self.is_handing_back() => None,
            Presence::Detached { .. } if self.activity.farewell != Farewell::NONE => Some(Instant::default()),
            Presence::Detached { expires_at, will } => {
                let will_at = will.as_ref().map(|&(at, _)| at);
                expires_at.iter().chain(&will_at).chain(&self.purge_at()).min().copied()
            }
        }
    }

    /// When the expired messages of an absent session are removed, so that they stop using the tenant's space.
    pub(super) fn purge_at(&self) -> Option<Instant> {
        self.queue.purge_at().filter(|_| !self.has_ended())
    }

    /// The session's Session Expiry Interval is over [MQTT5-4.1.0-2].
    pub(super) fn is_expired(&self, now: Instant) -> bool {
        matches!(self.presence, Presence::Detached { expires_at: Some(at), .. } if at <= now)
    }

    /// The state that a resuming connection needs [MQTT-3.1.2-4] [MQTT5-3.1.2-5].
    pub(super) fn resumed(&self, range: RangeIdx, durable: bool) -> Box<Attached> {
        let in_flight = self.activity.in_flight.iter().filter_map(|&(packet_id, released, seq)| {
            let queued = self.queue.entry(seq)?;
            let message = queued.resident.message.clone();
            Some(InFlight { packet_id, released: released || queued.held, message })
        });
        Box::new(Attached {
            present: true,
            is_apart: self.is_apart,
            inbox: Some((range, self.slot)),
            epoch: self.epoch,
            durable,
            subscriptions: (self.subscriptions.iter())
                .map(|(_, subscription)| (Box::from(&*subscription.full), subscription.options))
                .collect(),
            received_qos2: self.activity.received_qos2.clone(),
            in_flight: in_flight.collect(),
            next: self.queue.first_waiting(),
            lookups: self.open_lookups(),
            will: None,
        })
    }

    /// Queues a message for this session alone, if the tenant's quota allows it. It stays in memory, because it may be
    /// in flight.
    pub(super) fn adopt(&mut self, now: Instant, message: InboxMessage, accounts: &mut Accounts) -> Option<InboxSeq> {
        let (resident, stored) = self.place_alone(message, accounts)?;
        Some(self.store(now, resident, stored, accounts))
    }

    /// Reserves the tenant's space for a message that only this session gets.
    pub(super) fn place_alone(&mut self, message: InboxMessage, accounts: &mut Accounts) -> Option<(Resident, Stored)> {
        self.reserve(queued_bytes(&message.message), accounts).then(|| {
            let stored = accounts.place_message(&message.message, is_kept(message.qos).into());
            (Resident { message, shared: SharedSources::new() }, stored)
        })
    }

    /// Appends a message to the queue, and pages it out unless it is needed soon.
    #[inline]
    pub(super) fn enqueue(&mut self, now: Instant, resident: Resident, stored: Stored, accounts: &mut Accounts) {
        let (InboxMessage { message, qos, .. }, seq) = (&resident.message, self.queue.end());
        let bytes = queued_bytes(message);
        if is_kept(*qos) && stored != Stored::Nowhere && (self.is_paging_out(bytes) || self.must_pace(now, message)) {
            self.queue.put_paged_out(seq, Some(now), bytes, message.expiry_at());
            accounts.put_paged_out(self.slot, seq, &resident, stored);
        } else {
            self.store(now, resident, stored, accounts);
        }
    }

    /// Appends a message that stays in memory, and writes its record if it must be durable.
    pub(super) fn store(
        &mut self,
        now: Instant,
        resident: Resident,
        stored: Stored,
        accounts: &mut Accounts,
    ) -> InboxSeq {
        let stored = if is_kept(resident.message.qos) { stored } else { Stored::Nowhere };
        let seq = self.queue.store(now, resident, stored);
        if let Some(queued) = (stored != Stored::Nowhere).then(|| self.queue.entry(seq)).flatten() {
            accounts.put_queued(self.slot, seq, queued);
        }
        seq
    }

    /// Removes a message from the queue and deletes its record.
    pub(super) fn remove(&mut self, seq: InboxSeq, accounts: &mut Accounts) {
        if let Some(queued) = self.queue.remove(seq) {
            accounts.delete_queued(self.slot, seq, &queued);
        }
    }

    /// PUBREC has arrived for a message.
    pub(super) fn hold(&mut self, seq: InboxSeq, accounts: &mut Accounts) {
        if self.queue.hold(seq) {
            accounts.put_held(self.slot, seq);
        }
    }

    /// Returns pushed, uncommitted messages to the waiting state, except those in flight to the client.
    pub(super) fn rewind(&mut self) {
        self.queue.rewind(self.activity.in_flight.iter().map(|&(_, _, seq)| seq));
    }

    /// Reconciles with a reattaching owner. Messages that it has received and does not list are deleted as complete.
    pub(super) fn reclaim(&mut self, in_hand: &InHand, accounts: &mut Accounts) {
        for (seq, queued) in self.queue.reclaim(in_hand) {
            accounts.delete_queued(self.slot, seq, &queued);
        }
        let held: HashSet<InboxSeq> = in_hand.seqs.iter().copied().collect();
        self.activity.to_mut().in_flight.retain(|(_, _, seq)| held.contains(seq));
    }

    /// The most messages that its owner can have.
    #[inline]
    pub(super) const fn window_max(&self) -> usize {
        match &self.presence {
            Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => {
                INBOX_PUSH_WINDOW + terms.widened_by as usize
            }
            Presence::Detached { .. } => INBOX_PUSH_WINDOW,
        }
    }

    /// The messages that its owner may have now. The connection holds copies, so a wider window needs spare memory.
    #[inline]
    pub(super) fn window(&self, allowance: Allowance) -> usize {
        let is_short =
            self.queue.outstanding() >= INBOX_PUSH_WINDOW && allowance.is_used_up_by(self.queue.resident_bytes());
        if is_short { INBOX_PUSH_WINDOW } else { self.window_max() }
    }

    /// Pushes as much as the window allows to the live owner.
    pub(super) fn push(&mut self, now: Instant, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        let Presence::Attached(conn, announcement, _) = self.presence else { return };
        let (mut messages, mut expired) = (Vec::new(), Vec::new());
        self.queue.push(now, self.window(accounts.allowance), &mut messages, &mut expired);
        self.drop_expired(&expired, accounts);
        if !messages.is_empty() {
            effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Push(messages)));
        }
        self.prefetch(accounts, effects);
    }

    /// Removes the expired messages in memory, and begins to sweep the others.
    pub(super) fn purge_expired(&mut self, now: Instant, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        let mut expired = Vec::new();
        self.queue.purge_expired(now, &mut expired);
        self.drop_expired(&expired, accounts);
        self.sweep(now, accounts, effects);
    }

    /// Counts expired messages that were removed from the queue, and deletes their records.
    fn drop_expired(&self, expired: &[(InboxSeq, Queued)], accounts: &mut Accounts) {
        accounts.totals.dropped_expired += expired.len() as u64;
        for (seq, queued) in expired {
            accounts.delete_queued(self.slot, *seq, queued);
        }
    }

    /// Reports how many messages were dropped, once an overflow is over or the session `ends`.
    pub(super) fn end_overflow(&mut self, ends: bool, effects: &mut Vec<InboxEffect>) {
        let left = if ends { 0 } else { self.queue.len() };
        if let Some(report) = self.activity.get_mut().and_then(|activity| Overflow::end(&mut activity.overflow, left)) {
            effects.push(InboxEffect::Event(Event::of(EventKind::Overflowed, Some(&self.client), report)));
        }
    }

    /// Reserves `bytes` of the tenant's space for a message about to be stored.
    pub(super) fn reserve(&mut self, bytes: u64, accounts: &Accounts) -> bool {
        let admitted = self.quota.acquire_queued(accounts.range, bytes);
        if admitted {
            self.activity.to_mut().charged += bytes;
        }
        admitted
    }

    /// As [`Self::reserve`], even beyond the limit.
    pub(super) fn overdraw(&mut self, bytes: u64) {
        self.quota.recount(Resource::TotalPersistentSessionSpaceBytes, 0, bytes);
        self.activity.to_mut().charged += bytes;
    }

    /// Charges the loaded queue to the quota, even beyond its limit.
    pub(super) fn recount(&mut self) {
        let bytes = self.queue.bytes();
        let before = core::mem::replace(&mut self.activity.to_mut().charged, bytes);
        self.quota.recount(Resource::TotalPersistentSessionSpaceBytes, before, bytes);
    }

    /// Releases reserved quota and memory that the queue does not use, and updates the totals and the summary. Call
    /// it after every change of the queue, and when the session has become absent.
    pub(super) fn update_accounts(&mut self, accounts: &mut Accounts) {
        if accounts.is_durable() {
            self.update_summary(&mut accounts.summaries);
        }
        let totals = &mut accounts.totals;
        let (bytes, is_receiving) = (self.queue.bytes(), self.is_receiving());
        assert!(self.activity.charged >= bytes, "nothing is stored that was not reserved");
        let Some(activity) = self.activity.get_mut() else { return };
        self.quota.release_queued(accounts.range, activity.charged - bytes);
        activity.charged = bytes;
        let (messages, resident_bytes) = (self.queue.len() as u64, self.queue.memory_bytes());
        let counted = Counted { messages, bytes, resident_bytes, is_receiving };
        let before = core::mem::replace(&mut activity.counted, counted);
        totals.messages = totals.messages - before.messages + counted.messages;
        totals.bytes = totals.bytes - before.bytes + counted.bytes;
        totals.resident_bytes = totals.resident_bytes - before.resident_bytes + counted.resident_bytes;
        totals.receiving = totals.receiving - u64::from(before.is_receiving) + u64::from(is_receiving);
        // A connected client's queue runs empty all the time.
        if !self.has_owner() {
            self.queue.trim();
            self.activity.trim();
        }
    }

    /// See [`Totals::receiving`](super::Totals::receiving).
    pub(super) fn is_receiving(&self) -> bool {
        self.queue.bytes() > INBOX_ALLOWANCE_BYTES_MIN && !matches!(self.presence, Presence::Detached { .. })
    }

    /// Acquires the tenant's quota for one subscription.
    pub(super) fn acquire_subscription(&self, shared: bool) -> bool {
        if !self.quota.acquire(Resource::TotalPersistentSubscriptions, 1) {
            return false;
        }
        if shared && !self.quota.acquire(Resource::TotalSharedSubscriptions, 1) {
            self.quota.release(Resource::TotalPersistentSubscriptions, 1);
            return false;
        }
        true
    }

    pub(super) fn release_subscription(&self, shared: bool) {
        self.quota.release(Resource::TotalPersistentSubscriptions, 1);
        if shared {
            self.quota.release(Resource::TotalSharedSubscriptions, 1);
        }
    }

    /// Releases the quota and route of a removed subscription. Pending subscribe requests get `refusal`, or else
    /// succeed.
    pub(super) fn drop_subscription(
        &self,
        receiver: Receiver,
        subscription: Subscription,
        refusal: Option<PortError>,
        effects: &mut Vec<InboxEffect>,
    ) {
        self.release_subscription(subscription.is_shared());
        effects.push(InboxEffect::RemoveRoute(Route { tenant: self.tenant, filter: subscription.target(), receiver }));
        if let RouteState::Pending(waiting) = subscription.route {
            for (to, answer) in *waiting {
                let result = refusal.map_or(Ok(answer), Err);
                effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(result)));
            }
        }
    }

    /// Notifies the session's shared groups if its client has connected or disconnected.
    pub(super) fn mark(&mut self, range: RangeIdx, effects: &mut Vec<InboxEffect>) {
        let is_away = matches!(self.presence, Presence::Detached { .. });
        if core::mem::replace(&mut self.is_marked_away, is_away) == is_away {
            return;
        }
        let (tenant, inbox) = (self.tenant, self.slot);
        let shared = self.subscriptions.iter().filter(|(_, entry)| entry.is_shared());
        effects.extend(shared.map(|(subscription, entry)| {
            let receiver = Receiver::Inbox { range, inbox, subscription };
            InboxEffect::Mark { route: Route { tenant, filter: entry.target(), receiver }, is_away }
        }));
    }

    /// Notifies the groups once more, because a session without a client has joined some.
    pub(super) fn mark_again(&mut self, range: RangeIdx, effects: &mut Vec<InboxEffect>) {
        self.is_marked_away = false;
        self.mark(range, effects);
    }
}
