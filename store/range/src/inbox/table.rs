//! All persistent sessions of one range.

use super::accounts::Accounts;
use super::delayed::Schedules;
use super::effect::InboxEffect;
use super::index::Index;
use super::load::PushHistory;
use super::numbers::reserve_from;
use super::partition::Partitions;
use super::session::{Inbox, Presence, Terms};
use super::subscriptions::{RouteState, Waiting};
use super::transfer::Transfer;
use super::will::Waiters;
use crate::deadlines::Deadlines;
use crate::dist::{Route, RouteFilter};
use crate::key::ReplyTo;
use crate::slots::SlotTable;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::Changes;
use bifro_core::client::{Client, ClientInfo};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ConnRef, InboxSeq, RangeIdx, Slot, TenantIdx, publisher_key};
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::pace::Pace;
use bifro_core::ports::{
    AttachTerms, Attached, ConnectionId, DetachState, InboxAnswer, OwnerRef, PortError, Receiver, SubOptions,
    Subscribed,
};
use bifro_core::settings::{Resource, SessionOwner, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use core::time::Duration;
use hashbrown::HashMap;

/// A connection that attaches.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    /// Where its messages go.
    pub conn: ConnRef,
    /// Its name for later leaders, if its process is known.
    pub id: Option<ConnectionId>,
    /// A queue wants a presence event if it is lost.
    pub is_reported: bool,
}

/// Sums over all inboxes of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Persistent sessions.
    pub inboxes: u64,
    /// Messages queued.
    pub messages: u64,
    /// Bytes of messages queued, see [`queued_bytes`](super::queued_bytes).
    pub bytes: u64,
    /// The memory that the queues need.
    pub resident_bytes: u64,
    /// Sessions that have or expect a client, and more messages than the smallest [allowance](super::Allowance) holds.
    pub receiving: u64,
    /// Messages dropped so far because a queue was full.
    pub dropped_full: u64,
    /// Messages dropped so far because they expired.
    pub dropped_expired: u64,
    /// Messages deleted so far with their sessions.
    pub dropped_ended: u64,
    /// Times so far that a full session has refused a message.
    pub refused: u64,
    /// Full sessions that have expired early so far.
    pub abandoned: u64,
}

/// The persistent sessions of one range.
#[derive(Debug, Default)]
pub struct InboxTable {
    range: RangeIdx,
    pub(super) seed: u64,
    pub(super) inboxes: SlotTable<Inbox>,
    pub(super) index: Index,
    pub(super) deadlines: Deadlines<Slot>,
    /// The remains of sessions that were in a shared group, and have ended under this leader.
    pub(super) ended_members: BTreeSet<Slot>,
    pub(super) last_epoch: u64,
    pub(super) accounts: Accounts,
    /// Sessions whose records must be rewritten after a clock change.
    pub(super) redated: Vec<Slot>,
    /// The calendar of the loaded deadlines, from a step forward until the next timeout.
    pub(super) dates_read_by: Option<Calendar>,
    /// The table was loaded by the leader of a replicated range.
    pub(super) is_replicated: bool,
    /// See [`StoredPublish::leadership`](bifro_core::ports::StoredPublish::leadership).
    pub(super) leadership: u64,
    pub(super) waiters: BTreeMap<Slot, Waiters>,
    /// Publishers that wait for slow clients.
    pub(super) pace: Pace<ReplyTo>,
    /// Sessions that may have reached half of a limit.
    pub(super) filling: BTreeSet<Slot>,
    pub(super) partitions: Partitions,
    pub(super) schedules: Schedules,
    pub(super) transfer: Option<Transfer>,
    /// The [batch](Changes::batch) that has the last [postponed](super::postponing) end of a connection with a will.
    pub(super) will_postponed_in: Option<u16>,
}

impl InboxTable {
    /// An empty in-memory table. `range` identifies it in routes, and `seed` is the process's seed for publisher keys.
    pub fn new(range: RangeIdx, seed: u64) -> Self {
        Self { range, seed, accounts: Accounts { range, ..Accounts::default() }, ..Self::default() }
    }

    /// An empty table that records its changes for storage. `seed` must be the same in the next process.
    pub fn durable(range: RangeIdx, seed: u64) -> Self {
        let mut table = Self::new(range, seed);
        table.accounts.changes = Some(Changes::new());
        table
    }

    /// The pending record changes. `None` if the table is not durable.
    pub const fn changes(&mut self) -> Option<&mut Changes> {
        self.accounts.changes.as_mut()
    }

    /// Sums over all inboxes.
    pub const fn totals(&self) -> Totals {
        self.accounts.totals
    }

    /// Makes `conn` the owner of its client's session, which is resumed or created. Call [`Self::admit`] first.
    #[expect(clippy::too_many_arguments, reason = "the request's fields, each of another type")]
    pub fn attach(
        &mut self,
        now: Instant,
        to: ReplyTo,
        conn: Applicant,
        client: &Client,
        tenant: &TenantCtx,
        terms: AttachTerms,
        effects: &mut Vec<InboxEffect>,
    ) {
        let (found, is_apart) = self.find(tenant, client);
        let mut will = None;
        if let Some(slot) = found {
            self.withdraw_farewell(slot);
            let is_none = |inbox: &Inbox| inbox.keeps_only_a_will && inbox.subscriptions.iter().next().is_none();
            let is_over = |inbox: &Inbox| inbox.is_expired(now) || is_none(inbox);
            if !terms.clean_start && !is_over(&self.inboxes[slot]) {
                self.resume(now, to, conn, client, slot, (terms, &tenant.settings), effects);
                return;
            }
            // Clean Start discards the session, which thereby ends [MQTT-3.1.2-6] [MQTT5-3.1.2-4].
            will = self.take_will(slot);
            self.end(now, slot, effects);
        }
        let keeps_only_a_will = terms.clean_start && terms.expiry_s == 0 && (terms.will.is_some() || conn.is_reported);
        if !keeps_only_a_will && !tenant.quota.acquire(Resource::TotalPersistentSessions, 1) {
            let detail = "no more persistent sessions: the tenant's quota is used up";
            effects.push(InboxEffect::Event(Event::of(EventKind::OutOfTenantResource, Some(client), detail)));
            effects.extend(will.map(|(client, will)| InboxEffect::will(client, will, None)));
            effects.push(InboxEffect::Answer(to, InboxAnswer::Attached(Err(PortError::QuotaExceeded))));
            return;
        }
        let presence = attached_by(conn, to.announcement, (terms, &tenant.settings), InboxSeq(0));
        let slot = self.open(tenant, client, is_apart, keeps_only_a_will, presence);
        let epoch = self.last_epoch;
        self.put_session(slot);
        let durable = self.accounts.is_durable();
        let attached =
            Attached { inbox: Some((self.range, slot)), epoch, durable, is_apart, will, ..Attached::default() };
        effects.push(InboxEffect::Answer(to, InboxAnswer::Attached(Ok(Box::new(attached)))));
    }

    /// Adds an empty session with a new epoch. The caller has acquired its quota, and writes its record.
    pub(super) fn open(
        &mut self,
        tenant: &TenantCtx,
        client: &Client,
        is_apart: bool,
        keeps_only_a_will: bool,
        presence: Presence,
    ) -> Slot {
        let (epoch, quota) = (self.take_epoch(), tenant.quota.clone());
        let id = is_apart.then(|| client.id_of_user());
        let publisher = publisher_key(self.seed, &tenant.name, id.as_deref().unwrap_or(&client.client_id));
        let slot = self.inboxes.insert(|slot| {
            let mut inbox = Inbox::new(slot, tenant.idx, client.clone(), publisher, quota, epoch, presence);
            (inbox.keeps_only_a_will, inbox.is_apart) = (keeps_only_a_will, is_apart);
            self.index.insert(&inbox);
            self.accounts.totals.inboxes += u64::from(inbox.is_counted());
            inbox
        });
        self.accounts.put_counter(slot.generation);
        slot
    }

    /// Finds a client's session. Also returns whether its key is the per-user id, because another user has the client
    /// id.
    pub(super) fn find(&self, tenant: &TenantCtx, client: &ClientInfo) -> (Option<Slot>, bool) {
        self.find_by(tenant.settings.session_owner, tenant, client)
    }

    /// As [`Self::find`], whatever the tenant's setting is.
    pub(super) fn find_by(&self, owner: SessionOwner, tenant: &TenantCtx, client: &ClientInfo) -> (Option<Slot>, bool) {
        let entered = |id: &str| self.index.find(&self.inboxes, tenant.idx, id).map(|inbox| inbox.slot);
        // Whatever the setting is now: else a user could take a second session under the same name.
        if let Some(own) = entered(&client.id_of_user()) {
            return (Some(own), true);
        }
        let first = entered(&client.client_id);
        let has_other_user = |slot| self.inboxes[slot].client.user != client.user;
        let is_taken = owner == SessionOwner::User && first.is_some_and(has_other_user);
        if is_taken { (None, true) } else { (first, false) }
    }

    /// Resumes a session [MQTT-3.1.2-4] [MQTT5-3.1.2-5]. Its will is not published: a new connection was made in time
    /// [MQTT5-3.1.3-9].
    #[expect(clippy::too_many_arguments, reason = "the request's fields, each of another type")]
    fn resume(
        &mut self,
        now: Instant,
        to: ReplyTo,
        applicant: Applicant,
        client: &Client,
        slot: Slot,
        terms: (AttachTerms, &TenantSettings),
        effects: &mut Vec<InboxEffect>,
    ) {
        let (range, durable, conn) = (self.range, self.accounts.is_durable(), applicant.conn);
        self.wake(slot, effects);
        let epoch = self.take_epoch();
        let inbox = &mut self.inboxes[slot];
        inbox.give_up_waiting(&mut self.accounts, effects);
        inbox.epoch = epoch;
        inbox.client = client.clone();
        inbox.has_loaded_dates = false;
        inbox.left_at = Instant::NEVER;
        inbox.end_absence(&mut self.accounts);
        let presence = attached_by(applicant, to.announcement, terms, inbox.queue.end());
        let before = core::mem::replace(&mut inbox.presence, presence);
        if let Presence::Attached(owner, announcement, _) = before
            && owner != conn
        {
            // The old owner has not detached, or this request is so late that the client has reconnected. In that case
            // it must reconnect again.
            effects.push(InboxEffect::Tell(owner, announcement, InboxAnswer::Lost));
        }
        if durable && matches!(before, Presence::Attached(..)) {
            // The old owner has not reported its messages in flight. A message must not be resent after its PUBREC.
            inbox.restore_in_flight(PushHistory::Table);
        }
        // The page may wait for room on the link to another node.
        if inbox.is_paging_in() && !matches!(before, Presence::Attached(owner, ..) if owner.node == conn.node) {
            inbox.cancel_fetch(&mut self.accounts);
        }
        inbox.rewind();
        inbox.queue.restart_silence(now);
        let attached = inbox.resumed(range, durable);
        // The last owner may have left before all ranges had deleted the origins of these publishes.
        effects.push(if durable && !inbox.activity.received_qos2.is_empty() {
            InboxEffect::Resume { to, conn, attached }
        } else {
            InboxEffect::Answer(to, InboxAnswer::Attached(Ok(attached)))
        });
        inbox.push(now, &mut self.accounts, effects);
        inbox.mark(range, effects);
        inbox.update_accounts(&mut self.accounts);
        self.release_pace(slot, effects);
        self.set_deadline(slot);
        self.put_session(slot);
    }

    /// Ends the client's session, if any, because a transient one begins. An unknown tenant has no sessions.
    pub fn discard(
        &mut self,
        now: Instant,
        to: ReplyTo,
        tenant: Option<&TenantCtx>,
        client: &Client,
        effects: &mut Vec<InboxEffect>,
    ) {
        let mut will = None;
        self.hasten_wills();
        if let Some(slot) = tenant.and_then(|tenant| self.find(tenant, client).0) {
            self.withdraw_farewell(slot);
            will = self.take_will(slot);
            self.end(now, slot, effects);
        }
        effects.push(match will {
            None => InboxEffect::Answer(to, InboxAnswer::Detached),
            will => {
                InboxEffect::Answer(to, InboxAnswer::Attached(Ok(Box::new(Attached { will, ..Attached::default() }))))
            }
        });
    }

    /// Detaches the owner and stores its `state`. The session stays for its expiry interval [MQTT5-3.1.2-23]
    /// [MQTT-3.1.2-5].
    pub fn detach(
        &mut self,
        now: Instant,
        to: ReplyTo,
        owner: OwnerRef,
        client: &Client,
        state: DetachState,
        effects: &mut Vec<InboxEffect>,
    ) {
        match self.inboxes.occupant_mut(owner.inbox).filter(|inbox| !inbox.has_ended()) {
            // The owner is already considered lost, or this is a retry after a leader change.
            Some(inbox) if matches!(inbox.presence, Presence::Detached { .. }) => {}
            Some(inbox) if inbox.epoch == owner.epoch => {
                inbox.give_up_waiting(&mut self.accounts, effects);
                // Commits may have been lost with the owner's former link.
                if matches!(inbox.presence, Presence::Expected { .. }) || inbox.presence.is_stale(to.announcement) {
                    inbox.reclaim(&state.in_hand, &mut self.accounts);
                }
                // A durable inbox has recorded each of them on receipt.
                if !self.accounts.is_durable() {
                    inbox.activity.to_mut().received_qos2 = state.received_qos2;
                }
                let dropped =
                    inbox.keep_messages(now, state.in_flight, state.waiting, state.in_hand.next, &mut self.accounts);
                inbox.keep_lookups(state.lookups, &dropped, &mut self.accounts);
                inbox.rewind();
                let expires_at =
                    (state.expiry_s != u32::MAX).then(|| now + Duration::from_secs(u64::from(state.expiry_s)));
                let will = state.will.map(|(delay, will)| (now + delay, will));
                inbox.presence = Presence::Detached { expires_at, will };
                inbox.left_at = now;
                inbox.update_accounts(&mut self.accounts);
                self.fire_and_write(now, owner.inbox, effects);
            }
            // Another connection has resumed the session: the will is not due [MQTT5-3.1.3-9].
            Some(_) => {}
            // The session was discarded under this connection, and has thereby ended: the will is due [MQTT5-3.1.2-8].
            // But a durable table has counted the owner as lost, and has published it then.
            None => {
                let will = state.will.filter(|_| !self.accounts.is_durable());
                effects.extend(will.map(|(_, will)| InboxEffect::will(client.clone(), will, None)));
            }
        }
        self.advance_pace(owner.inbox, effects);
        let is_sending = self.inboxes.occupant(owner.inbox).is_some_and(|inbox| inbox.activity.farewell.is_sending);
        let answered = if is_sending && !self.is_replicated {
            self.waiters.entry(owner.inbox).or_default().detach.replace(to)
        } else {
            Some(to)
        };
        effects.extend(answered.map(|to| InboxEffect::Answer(to, InboxAnswer::Detached)));
    }

    /// Adds a subscription, or replaces the options of an existing one. Answered once the route is in place.
    /// If the subscription `wants_retained` messages, its record says that they are owed.
    pub fn subscribe(
        &mut self,
        to: ReplyTo,
        owner: OwnerRef,
        full: &str,
        options: SubOptions,
        wants_retained: bool,
        effects: &mut Vec<InboxEffect>,
    ) {
        let (range, is_partition) = (self.range, self.partitions.all.contains_key(&owner.inbox));
        let Some(inbox) = self.owned(owner) else {
            effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(Err(PortError::NotOwner))));
            return;
        };
        // A request that is repeated for a new leader or link comes before the owner says which messages it has.
        let in_doubt = matches!(inbox.presence, Presence::Expected { .. }) || inbox.presence.is_stale(to.announcement);
        let cut = Some(if in_doubt { inbox.queue.cut_in_doubt() } else { inbox.queue.cut() });
        if let Some(subscription) = inbox.subscriptions.find_mut(full) {
            // In place, so that no message is missed [MQTT-3.8.4-3] [MQTT5-3.8.4-3] [MQTT5-3.8.4-4].
            let has_changed = core::mem::replace(&mut subscription.options, options) != options;
            let subscribed = Subscribed { existed: true, cut };
            match &mut subscription.route {
                RouteState::Added => effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(Ok(subscribed)))),
                RouteState::Pending(waiting) => waiting.push((to, subscribed)),
            }
            if has_changed || wants_retained {
                self.put_subscription(owner.inbox, full, wants_retained);
            }
            return;
        }
        let filter = Arc::new(RouteFilter::parse(full));
        let shared = filter.group.is_some();
        if is_partition && !shared {
            // A queue is admitted as a whole. A partition without its filter would miss acknowledged messages.
            inbox.quota.recount(Resource::TotalPersistentSubscriptions, 0, 1);
        } else if !inbox.acquire_subscription(shared) {
            let detail = "no more persistent subscriptions: the tenant's quota is used up";
            let event = Event::of(EventKind::OutOfTenantResource, Some(&inbox.client), detail).on(full);
            effects.push(InboxEffect::Event(event));
            effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(Err(PortError::QuotaExceeded))));
            return;
        }
        match inbox.subscriptions.add(full, filter.clone(), options, (to, Subscribed { existed: false, cut })) {
            Ok(subscription) => {
                let receiver = Receiver::Inbox { range, inbox: owner.inbox, subscription };
                effects.push(InboxEffect::AddRoute(Route { tenant: inbox.tenant, filter, receiver }));
                self.put_subscription(owner.inbox, full, wants_retained);
            }
            Err(refusal) => {
                inbox.release_subscription(shared);
                effects.push(InboxEffect::Answer(to, InboxAnswer::Subscribed(Err(refusal))));
            }
        }
    }

    /// The tenant of a session, if it has this subscription and the route is in place.
    pub fn tenant_if_routed(&self, owner: OwnerRef, full: &str) -> Option<TenantIdx> {
        let inbox = self.inboxes.occupant(owner.inbox)?;
        matches!(inbox.subscriptions.find(full)?.1.route, RouteState::Added).then_some(inbox.tenant)
    }

    /// The answer to [`InboxEffect::AddRoute`]. A refusal ends the subscription.
    pub fn route_added(
        &mut self,
        inbox: Slot,
        subscription: u32,
        result: Result<(), PortError>,
        effects: &mut Vec<InboxEffect>,
    ) {
        let receiver = Receiver::Inbox { range: self.range, inbox, subscription };
        // The session or the subscription may have ended meanwhile, which has answered all who waited.
        let Some(inbox) = self.inboxes.occupant_mut(inbox) else { return };
        let Some(entry) = inbox.subscriptions.at_mut(subscription) else { return };
        match result {
            Ok(()) => {
                if let RouteState::Pending(waiting) = core::mem::replace(&mut entry.route, RouteState::Added) {
                    answer(*waiting, effects);
                }
            }
            Err(refusal) => {
                let full = entry.full.clone();
                let (_, entry) = inbox.subscriptions.remove(&full).expect("it was just found");
                self.accounts.delete_subscription(inbox.slot, subscription);
                inbox.drop_subscription(receiver, entry, Some(refusal), effects);
            }
        }
    }

    /// Removes a subscription. What is queued stays [MQTT-3.10.4-3] [MQTT5-3.10.4-3].
    pub fn unsubscribe(&mut self, to: ReplyTo, owner: OwnerRef, full: &str, effects: &mut Vec<InboxEffect>) {
        let range = self.range;
        let removed = self.owned(owner).and_then(|inbox| {
            let (subscription, entry) = inbox.subscriptions.remove(full)?;
            let receiver = Receiver::Inbox { range, inbox: owner.inbox, subscription };
            inbox.drop_subscription(receiver, entry, None, effects);
            Some(subscription)
        });
        if let Some(subscription) = removed {
            self.accounts.delete_subscription(owner.inbox, subscription);
        }
        effects.push(InboxEffect::Answer(to, InboxAnswer::Unsubscribed { existed: removed.is_some() }));
    }

    /// Whether `owner` is from the session's latest attach.
    pub fn is_owned(&self, owner: OwnerRef) -> bool {
        self.inboxes.occupant(owner.inbox).is_some_and(|inbox| inbox.epoch == owner.epoch)
    }

    /// The slots of all sessions, in order.
    pub(super) fn slots(&self) -> Vec<Slot> {
        self.inboxes.iter().map(|inbox| inbox.slot).collect()
    }

    /// The range whose sessions the table has.
    pub const fn range(&self) -> RangeIdx {
        self.range
    }

    /// Writes the record of a session.
    pub(super) fn put_session(&mut self, slot: Slot) {
        self.accounts.put_session(&self.inboxes[slot]);
    }

    /// As [`Self::put_session`], unless the session has or expects an owner.
    pub(super) fn put_detached(&mut self, slot: Slot) {
        if self.inboxes.occupant(slot).is_some_and(|inbox| matches!(inbox.presence, Presence::Detached { .. })) {
            self.put_session(slot);
        }
    }

    fn owned(&mut self, owner: OwnerRef) -> Option<&mut Inbox> {
        self.inboxes.occupant_mut(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch)
    }

    pub(super) const fn take_epoch(&mut self) -> u64 {
        self.last_epoch += 1;
        self.last_epoch
    }

    /// Checks the invariants, in time proportional to everything held.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        assert_eq!(self.index.len(), self.inboxes.len());
        self.schedules.validate();
        let (mut sessions, mut messages, mut bytes, mut resident_bytes) = (0, 0, 0, 0);
        for inbox in self.inboxes.iter() {
            let found = self.index.find(&self.inboxes, inbox.tenant, &inbox.id());
            assert_eq!(found.map(|found| found.slot), Some(inbox.slot));
            assert_eq!(inbox.deadline, inbox.next_deadline(), "a session's deadline is the one that was set");
            inbox.queue.validate();
            if self.accounts.is_durable() {
                inbox.validate_ahead();
                assert_eq!(inbox.activity.summary, inbox.needed_summary(), "a session has the summary that it needs");
            }
            sessions += u64::from(inbox.is_counted());
            messages += inbox.queue.len() as u64;
            bytes += inbox.queue.bytes();
            resident_bytes += inbox.queue.memory_bytes();
        }
        let mut readers = HashMap::new();
        let queued = self.inboxes.iter().flat_map(|inbox| inbox.queue.iter());
        queued
            .filter_map(|(_, it)| it.stored.shared_number())
            .for_each(|number| *readers.entry(number).or_default() += 1);
        assert_eq!(readers, self.accounts.shared.in_memory().collect());
        let summaries = self.inboxes.iter().filter(|inbox| inbox.activity.summary.is_some());
        assert_eq!(summaries.count(), self.accounts.summaries.count);
        let receiving = self.inboxes.iter().filter(|inbox| inbox.is_receiving()).count() as u64;
        let found = Totals { inboxes: sessions, messages, bytes, resident_bytes, receiving, ..self.accounts.totals };
        assert_eq!(self.accounts.totals, found);
    }
}

fn answer(waiting: Waiting, effects: &mut Vec<InboxEffect>) {
    effects
        .extend(waiting.into_iter().map(|(to, answer)| InboxEffect::Answer(to, InboxAnswer::Subscribed(Ok(answer)))));
}

fn attached_by(
    Applicant { conn, id, is_reported }: Applicant,
    announcement: u32,
    (AttachTerms { expiry_s, will, .. }, settings): (AttachTerms, &TenantSettings),
    next: InboxSeq,
) -> Presence {
    let widened_by = (settings.push_window() - INBOX_PUSH_WINDOW) as u16;
    let connection = id.filter(|_| is_reported || will.is_some()).map(Box::new);
    let terms = Terms { expiry_s, will, connection, is_reported, reserved_to: reserve_from(next), widened_by };
    Presence::Attached(conn, announcement, Box::new(terms))
}
