//! What an operator sees of persistent sessions, and does to them.

use super::effect::InboxEffect;
use super::paging::Fetched;
use super::queue::{Queued, Stage};
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use crate::limits::REMOVED_PER_STEP_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::admin::{Scan, SessionKey, SessionOp, SessionOutcome, SessionReport, Slice, Subscription};
use bifro_core::changes::RecordError;
use bifro_core::client::Client;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::ports::{FutureWill, InboxAnswer, InboxMessage, OwnerRef, PortError};
use bifro_core::settings::{Resource, SessionOwner};
use bifro_core::span::Priority;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use core::ops::Range;
use core::time::Duration;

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
    /// [`InboxAnswer::Subscribed`] for each subscription.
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
        let inbox = slot.map(|slot| &self.inboxes[slot]);
        let found = inbox.map(|inbox| (inbox, OwnerRef { inbox: inbox.slot, epoch: inbox.epoch }));
        match (op, found) {
            (SessionOp::Create(client, expires_at), _) => self.create(now, &key.tenant, &client, expires_at, effects),
            (_, Err(outcome)) => outcome,
            (SessionOp::Report, Ok((inbox, _))) => SessionOutcome::Report(Box::new(inbox.report(Vec::new()))),
            (SessionOp::Peek(from, limit), Ok((inbox, _))) => {
                SessionOutcome::Queue(inbox.peek(from, limit, Vec::new(), from..from))
            }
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

    /// The paged-out messages that a peek needs, for [`queued_keys`](super::queued_keys). `None` if it needs none.
    pub fn needed_to_peek(&self, slot: Slot, from: InboxSeq, limit: usize) -> Option<Range<InboxSeq>> {
        let queue = &self.inboxes.occupant(slot)?.queue;
        let needed = from.max(queue.paged_out().first()?)..queue.paged_out().to;
        let mut in_front = queue.iter_from(from).take_while(|(seq, _)| *seq < needed.start);
        (!needed.is_empty() && in_front.nth(limit).is_none()).then_some(needed)
    }

    /// Reads a queue with the help of a page of the `needed` records. It stops at a paged-out message that is not among
    /// them.
    ///
    /// # Errors
    /// If a record cannot be decoded.
    pub fn peek(
        &self,
        slot: Slot,
        from: InboxSeq,
        limit: usize,
        (needed, page): (Range<InboxSeq>, Fetched<'_>),
    ) -> Result<SessionOutcome, RecordError> {
        let Some(inbox) = self.inboxes.occupant(slot) else { return Ok(SessionOutcome::Missing) };
        let (found, end) = inbox.decode(page, needed.end, self.accounts.calendar)?;
        let read = found.into_iter().map(|found| found.resident.message).collect();
        Ok(SessionOutcome::Queue(inbox.peek(from, limit, read, needed.start..end)))
    }

    /// Ends a session, and tells its owner.
    fn evict(&mut self, now: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        if let Presence::Attached(conn, announcement, _) = self.inboxes[slot].presence {
            effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Lost));
        }
        self.end(now, slot, effects);
    }

    /// Messages in flight stay, because the client may have their packet identifiers. Those on disk are paged in for
    /// the next step.
    fn clear(&mut self, slot: Slot, below: InboxSeq, effects: &mut Vec<InboxEffect>) -> SessionOutcome {
        let inbox = &mut self.inboxes[slot];
        let below = below.min(inbox.queue.end());
        let is_waiting = |(_, queued): &(InboxSeq, &Queued)| queued.stage == Stage::Waiting && !queued.held;
        let waiting = inbox.queue.iter().take_while(|(seq, _)| *seq < below).filter(is_waiting);
        let dropped: Vec<InboxSeq> = waiting.map(|(seq, _)| seq).take(REMOVED_PER_STEP_MAX).collect();
        dropped.iter().for_each(|&seq| inbox.remove(seq, &mut self.accounts));
        let is_on_disk = inbox.queue.paged_out().first().is_some_and(|first| first < below);
        if is_on_disk {
            inbox.fetch_page(Priority::Bulk, &mut self.accounts, effects);
        } else {
            inbox.page_out(&mut self.accounts);
        }
        inbox.end_overflow(false, effects);
        inbox.update_accounts(&mut self.accounts);
        self.set_deadline(slot);
        self.release_pace(slot, effects);
        SessionOutcome::Cleared(dropped.len(), (is_on_disk || dropped.len() == REMOVED_PER_STEP_MAX).then_some(below))
    }

    fn subscribe_all(
        &mut self,
        to: ReplyTo,
        owner: OwnerRef,
        tenant: &TenantCtx,
        subscriptions: &[Subscription],
        effects: &mut Vec<InboxEffect>,
    ) -> SessionOutcome {
        let has = |table: &Self, full: &str| table.inboxes[owner.inbox].subscriptions.find(full).is_some();
        let before = self.inboxes[owner.inbox].subscriptions.len();
        let is_complete = subscriptions.iter().all(|(full, options)| {
            // What a restore brings was allowed when it was made.
            if before < tenant.settings.subscriptions_per_session_max as usize || has(self, full) {
                self.subscribe(to, owner, full, *options, false, effects);
            }
            has(self, full)
        });
        let inbox = &mut self.inboxes[owner.inbox];
        inbox.mark_again(self.accounts.range, effects);
        match is_complete {
            true => SessionOutcome::Changed(inbox.subscriptions.len() - before),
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
        self.inboxes[slot].left_at = now;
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
        let inbox = &mut self.inboxes[slot];
        // Earlier messages are missing: a client has taken them, or their command was lost.
        let Some(present) = inbox.queue.len().checked_sub(place) else { return SessionOutcome::Connected };
        inbox.write_unwritten(&mut self.accounts, effects);
        let mut new = messages.into_iter().skip(present);
        let count = new.len();
        let is_complete = new.all(|message| {
            let placed = inbox.place_alone(message, &mut self.accounts);
            placed.map(|(resident, stored)| inbox.enqueue(now, resident, stored, &mut self.accounts)).is_some()
        });
        inbox.push(now, &mut self.accounts, effects);
        inbox.update_accounts(&mut self.accounts);
        self.set_deadline(slot);
        if is_complete { SessionOutcome::Changed(count) } else { SessionOutcome::Refused(PortError::QuotaExceeded) }
    }
}

impl Inbox {
    const fn is_connected(&self) -> bool {
        !matches!(self.presence, Presence::Detached { .. })
    }

    fn report(&self, subscriptions: Vec<Subscription>) -> SessionReport {
        let (will, reported) = match &self.presence {
            Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => {
                let reported = terms.connection.as_deref().filter(|_| terms.is_reported);
                (terms.will.clone(), reported)
            }
            Presence::Detached { will, .. } => {
                let due = |message| FutureWill { delay: Duration::ZERO, expiry: None, message };
                (will.as_ref().map(|(_, will)| due(will.clone())), self.activity.farewell.lost.as_deref())
            }
        };
        SessionReport {
            will,
            reported: reported.copied(),
            slot: self.slot,
            client: self.client.clone(),
            is_connected: self.is_connected(),
            waiting_will: match &self.presence {
                Presence::Attached(..) => None,
                Presence::Expected { terms, .. } => terms.will.as_ref().map(|will| will.message.topic().into()),
                Presence::Detached { will, .. } => will.as_ref().map(|(_, will)| will.topic().into()),
            },
            expires_at: if let Presence::Detached { expires_at, .. } = self.presence { expires_at } else { None },
            queued: self.queue.len(),
            queued_bytes: self.queue.bytes(),
            oldest_at: self.queue.oldest_at(),
            subscription_count: self.subscriptions.len(),
            subscriptions,
        }
    }

    /// `items` are the paged-out messages among `covered`. Messages for which the client has sent PUBREC are left out.
    fn peek(
        &self,
        from: InboxSeq,
        limit: usize,
        mut items: Vec<InboxMessage>,
        covered: Range<InboxSeq>,
    ) -> Slice<InboxMessage, InboxSeq> {
        let paged_out = self.queue.paged_out();
        let first =
            Some(from.max(paged_out.from)).map(|first| if covered.contains(&first) { covered.end } else { first });
        let unread = first.filter(|first| *first < paged_out.to);
        let in_memory = self.queue.iter_from(from).filter(|(_, queued)| !queued.held).take(limit + 1);
        items.extend(in_memory.map(|(_, queued)| queued.resident.message.clone()));
        items.retain(|message| unread.is_none() || message.seq < unread);
        bifro_core::sort::by_key(&mut items, |message| message.seq);
        let mut bytes = 0;
        let fits = |message: &&InboxMessage| {
            let before = bytes;
            bytes += message.message.footprint_bytes();
            before < PEEKED_BYTES
        };
        let shown = items.iter().take(limit).take_while(fits).count();
        let next = items.drain(shown..).next().map_or(unread, |message| message.seq);
        Slice { items, next }
    }
}
