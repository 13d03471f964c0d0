//! What an operator sees of persistent sessions, and does to them.

use super::accounts::{Kind, key, place_of_queued};
use super::effect::InboxEffect;
use super::load::read_queued;
use super::queue::{Queued, Stage};
use super::session::{Inbox, Presence};
use super::table::{InboxTable, OwnerRef};
use crate::key::ReplyTo;
use crate::limits::REMOVED_PER_STEP_MAX;
use crate::record::{Reader, RecordError};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::admin::{Scan, SessionKey, SessionOp, SessionOutcome, SessionReport, Slice, Subscription};
use bifro_core::client::Client;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::ports::{InboxMessage, PortError};
use bifro_core::settings::{Resource, SessionOwner};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;

/// Bytes of messages at which a peek stops.
const PEEKED_BYTES: usize = 1 << 20;

impl InboxTable {
    /// One slice of the sessions.
    pub fn scan(&self, scan: &Scan) -> Slice<SessionReport> {
        scan.run(self.inboxes.bound(), |at, work| {
            let inbox = self.inboxes.at(at).filter(|inbox| inbox.is_listed(scan.selection.has_kept_wills()))?;
            let subscriptions = inbox.subscriptions.iter().map(|(_, entry)| (&*entry.full, &entry.options));
            Some(inbox.report(scan.select(&inbox.client, subscriptions, work)?))
        })
    }

    /// The session that an operator names.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub fn locate(&self, key: &SessionKey) -> Result<Slot, SessionOutcome> {
        self.locate_among(key, false)
    }

    fn locate_among(&self, key: &SessionKey, with_kept_wills: bool) -> Result<Slot, SessionOutcome> {
        let SessionKey { tenant, client_id, user } = key;
        let Some(user) = user else {
            // The index cannot find other users' sessions by their client id. A range has a few thousand.
            let is_named = |inbox: &Inbox| inbox.tenant == tenant.idx && inbox.client.client_id == *client_id;
            let mut all = self.inboxes.iter().filter(|inbox| is_named(inbox) && inbox.is_listed(with_kept_wills));
            let first = all.next().ok_or(SessionOutcome::Missing)?;
            return all.next().map_or(Ok(first.slot), |_| Err(SessionOutcome::Ambiguous));
        };
        let named = |id: &str| {
            let found = self.index.find(&self.inboxes, tenant.idx, id);
            found.filter(|inbox| inbox.is_listed(with_kept_wills) && inbox.client.user == *user)
        };
        named(&[&**client_id, user].join("\0"))
            .or_else(|| named(client_id))
            .map(|inbox| inbox.slot)
            .ok_or(SessionOutcome::Missing)
    }

    /// Applies an operation. Its outcome holds once the changes are durable, and `to` has got an
    /// [`InboxEffect::Subscribed`] for each subscription.
    ///
    /// A peek sees only messages in memory here; see [`Self::peek`].
    pub fn administer(
        &mut self,
        now: Instant,
        to: ReplyTo,
        key: &SessionKey,
        op: SessionOp,
        effects: &mut Vec<InboxEffect>,
    ) -> SessionOutcome {
        let slot = self.locate_among(key, matches!(op, SessionOp::Erase));
        let inbox = slot.and_then(|slot| self.inboxes.occupant(slot).ok_or(SessionOutcome::Missing));
        let found = inbox.map(|inbox| (inbox, OwnerRef { inbox: inbox.slot, epoch: inbox.epoch }));
        match (op, found) {
            (SessionOp::Create(client, expires_at), _) => self.create(now, &key.tenant, &client, expires_at, effects),
            (_, Err(outcome)) => outcome,
            (SessionOp::Report, Ok((inbox, _))) => SessionOutcome::Report(Box::new(inbox.report(Vec::new()))),
            (SessionOp::Peek(from, limit), Ok((inbox, _))) => SessionOutcome::Queue(inbox.peek(from, limit, &[])),
            (SessionOp::End, Ok((_, owner))) if self.accounts.is_durable() => {
                self.expire_now(now, owner.inbox, effects);
                SessionOutcome::Changed(1)
            }
            (op @ (SessionOp::End | SessionOp::Erase), Ok((_, owner))) => {
                if matches!(op, SessionOp::Erase) {
                    self.take_will(owner.inbox);
                }
                self.evict(now, owner.inbox, effects);
                SessionOutcome::Changed(1)
            }
            (SessionOp::Clear(below), Ok((_, owner))) => self.clear(owner.inbox, below, effects),
            (SessionOp::Append(place, messages), Ok((_, owner))) => {
                self.append(now, owner.inbox, place, messages, effects)
            }
            (SessionOp::Subscribe(_) | SessionOp::Unsubscribe(_), Ok((inbox, _))) if inbox.is_connected() => {
                SessionOutcome::Connected
            }
            (SessionOp::Subscribe(all), Ok((_, owner))) => self.subscribe_all(to, owner, &key.tenant, &all, effects),
            (SessionOp::Unsubscribe(full), Ok((inbox, owner))) => {
                let existed = inbox.subscriptions.find(&full).is_some();
                self.unsubscribe(to, owner, &full, effects);
                SessionOutcome::Changed(existed.into())
            }
        }
    }

    /// The keys of the records that a peek needs, from the first to the exclusive end. `None` if it needs none.
    pub fn keys_to_peek(&self, slot: Slot, from: InboxSeq, limit: usize) -> Option<(Vec<u8>, Vec<u8>)> {
        let queue = &self.inboxes.occupant(slot)?.queue;
        let (first, _) = queue.iter_from(from).take(limit).find(|(_, queued)| queued.resident.is_none())?;
        let place = |seq: InboxSeq| key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()).to_vec();
        Some((place(first), place(queue.end())))
    }

    /// Reads a queue with the help of `records`. It stops at a paged-out message that is not among them.
    ///
    /// # Errors
    /// If a record cannot be decoded.
    pub fn peek<'a>(
        &self,
        slot: Slot,
        from: InboxSeq,
        limit: usize,
        records: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<SessionOutcome, RecordError> {
        let Some(inbox) = self.inboxes.occupant(slot) else { return Ok(SessionOutcome::Missing) };
        let mut read = Vec::new();
        for (key, value) in records {
            let seq = place_of_queued(slot, key)?;
            // A message that has left the queue meanwhile may have taken its shared payload along.
            if inbox.queue.is_paged_out(seq) {
                let mut value = Reader::dated(value, self.accounts.calendar)?;
                let (resident, _) = read_queued(&mut value, seq, |number| self.accounts.shared_message(number))?;
                read.push(InboxMessage { seq: Some(seq), ..resident.message });
            }
        }
        Ok(SessionOutcome::Queue(inbox.peek(from, limit, &read)))
    }

    /// Ends a session, and tells its owner.
    fn evict(&mut self, now: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        if let Some(Inbox { presence: Presence::Attached(conn, announcement, _), .. }) = self.inboxes.occupant(slot) {
            effects.push(InboxEffect::Lost { conn: *conn, announcement: *announcement });
        }
        self.end(now, slot, effects);
    }

    /// Messages in flight stay, because the client may have their packet identifiers.
    fn clear(&mut self, slot: Slot, below: InboxSeq, effects: &mut Vec<InboxEffect>) -> SessionOutcome {
        let Some(inbox) = self.inboxes.occupant_mut(slot) else { return SessionOutcome::Missing };
        let below = below.min(inbox.queue.end());
        let is_waiting = |(_, queued): &(InboxSeq, &Queued)| queued.stage == Stage::Waiting && !queued.held;
        let waiting = inbox.queue.iter().take_while(|(seq, _)| *seq < below).filter(is_waiting);
        let dropped: Vec<InboxSeq> = waiting.map(|(seq, _)| seq).take(REMOVED_PER_STEP_MAX).collect();
        dropped.iter().for_each(|&seq| inbox.remove(seq, &mut self.accounts));
        inbox.end_overflow(false, effects);
        inbox.update_accounts(&mut self.accounts);
        self.release_pace(slot, effects);
        SessionOutcome::Cleared(dropped.len(), (dropped.len() == REMOVED_PER_STEP_MAX).then_some(below))
    }

    fn subscribe_all(
        &mut self,
        to: ReplyTo,
        owner: OwnerRef,
        tenant: &TenantCtx,
        subscriptions: &[Subscription],
        effects: &mut Vec<InboxEffect>,
    ) -> SessionOutcome {
        let has = |table: &Self, full: &str| {
            table.inboxes.occupant(owner.inbox).is_some_and(|inbox| inbox.subscriptions.find(full).is_some())
        };
        let count = |table: &Self| table.inboxes.occupant(owner.inbox).map_or(0, |inbox| inbox.subscriptions.len());
        let before = count(self);
        let is_complete = subscriptions.iter().all(|(full, options)| {
            // What a restore brings was allowed when it was made.
            if before < tenant.settings.subscriptions_per_session_max as usize || has(self, full) {
                self.subscribe(to, owner, full, *options, effects);
            }
            has(self, full)
        });
        let range = self.range();
        if let Some(inbox) = self.inboxes.occupant_mut(owner.inbox) {
            inbox.mark_again(range, effects);
        }
        match is_complete {
            true => SessionOutcome::Changed(count(self) - before),
            false => SessionOutcome::Refused(PortError::QuotaExceeded),
        }
    }

    fn create(
        &mut self,
        now: Instant,
        tenant: &TenantCtx,
        client: &Client,
        expires_at: Option<Instant>,
        effects: &mut Vec<InboxEffect>,
    ) -> SessionOutcome {
        // A backup may have the sessions of two users with one client id, and neither replaces the other.
        let (found, is_apart) = self.find_by(SessionOwner::User, tenant, client);
        if let Some(slot) = found {
            self.evict(now, slot, effects);
        }
        if !tenant.quota.acquire(Resource::TotalPersistentSessions, 1) {
            return SessionOutcome::Refused(PortError::QuotaExceeded);
        }
        let slot = self.open(tenant, client, is_apart, false, Presence::Detached { expires_at, will: None });
        self.set_deadline(slot);
        self.put_detached(slot);
        SessionOutcome::Changed(1)
    }

    fn append(
        &mut self,
        now: Instant,
        slot: Slot,
        place: usize,
        messages: Vec<InboxMessage>,
        effects: &mut Vec<InboxEffect>,
    ) -> SessionOutcome {
        let Some(inbox) = self.inboxes.occupant_mut(slot) else { return SessionOutcome::Missing };
        // Earlier messages are missing: a client has taken them, or their command was lost.
        let Some(present) = inbox.queue.len().checked_sub(place) else { return SessionOutcome::Connected };
        inbox.write_unwritten(&mut self.accounts, effects);
        let mut new = messages.into_iter().skip(present);
        let count = new.len();
        let is_complete = new.all(|message| {
            inbox.adopt(now, message, &mut self.accounts).inspect(|&seq| inbox.page_out_last(seq)).is_some()
        });
        inbox.push(now, &mut self.accounts, effects);
        inbox.update_accounts(&mut self.accounts);
        if is_complete { SessionOutcome::Changed(count) } else { SessionOutcome::Refused(PortError::QuotaExceeded) }
    }
}

impl Inbox {
    const fn is_connected(&self) -> bool {
        !matches!(self.presence, Presence::Detached { .. })
    }

    fn report(&self, subscriptions: Vec<Subscription>) -> SessionReport {
        SessionReport {
            slot: self.slot,
            client: self.client.clone(),
            is_connected: self.is_connected(),
            expires_at: if let Presence::Detached { expires_at, .. } = self.presence { expires_at } else { None },
            queued: self.queue.len(),
            queued_bytes: self.queue.bytes(),
            oldest_at: self.queue.iter().next().and_then(|(_, queued)| queued.queued_at()),
            subscription_count: self.subscriptions.len(),
            subscriptions,
        }
    }

    /// `read` has paged-out messages, in order. Messages for which the client has sent PUBREC are left out.
    fn peek(&self, from: InboxSeq, limit: usize, read: &[InboxMessage]) -> Slice<InboxMessage, InboxSeq> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for (seq, queued) in self.queue.iter_from(from).filter(|(_, queued)| !queued.held) {
            let paged_in = || read.binary_search_by_key(&Some(seq), |message| message.seq).ok().map(|at| &read[at]);
            let message = queued.resident.as_ref().map(|resident| &resident.message).or_else(paged_in);
            let Some(message) = message.filter(|_| items.len() < limit && bytes < PEEKED_BYTES) else {
                return Slice { items, next: Some(seq) };
            };
            bytes += message.message.footprint_bytes();
            items.push(message.clone());
        }
        Slice { items, next: None }
    }
}
