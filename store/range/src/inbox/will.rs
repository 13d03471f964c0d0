//! What a session publishes after its connection: a presence event if the connection was lost, and then the will.
//!
//! ```text
//! due ──► recorded as begun ──► its receivers have it ──► deleted ──► the client's next connection may attach
//! ```
//! So the next leader or process publishes it if this one fails first, and it never follows a newer message of its
//! client. A table without storage hands a will out once, and keeps nobody waiting.

use super::effect::InboxEffect;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::ids::Slot;
use bifro_core::message::Message;
use bifro_core::ports::{ConnectionId, DuePublish, InboxAnswer, InternalKind, InternalState, PortError, StoredPublish};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{ENDING_WAIT_MAX, PRESENCE_WAIT_MAX};

/// How far a session is with that.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Farewell {
    /// The connection whose loss is not published yet.
    pub(super) lost: Option<Box<ConnectionId>>,
    /// Some receivers may have the will.
    pub(super) is_begun: bool,
    /// The loss or the will is on its way. The session does not expire meanwhile.
    pub(super) is_sending: bool,
}

impl Farewell {
    pub(super) const NONE: Self = Self { lost: None, is_begun: false, is_sending: false };
}

/// The requests that wait for the farewell of one session.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// The latest attach or discard, and when the first one came.
    arrival: Option<(ReplyTo, Instant)>,
    /// Without replication, a node that stops must not leave before the will has.
    pub(super) detach: Option<ReplyTo>,
}

/// A connection that wants the session of its client.
pub struct Arrival<'a> {
    /// Its request.
    pub to: ReplyTo,
    /// `None` for a discard.
    pub connection: Option<ConnectionId>,
    /// It begins a new session.
    pub is_clean: bool,
    /// Whether the process with this nonce may be alive.
    pub runs: &'a dyn Fn(u64) -> bool,
}

impl InboxTable {
    /// Returns false if a client must wait for the farewell of its last connection. [`InboxAnswer::AskAgain`] follows.
    pub fn admit(
        &mut self,
        now: Instant,
        tenant: &TenantCtx,
        client: &Client,
        arrival: &Arrival<'_>,
        effects: &mut Vec<InboxEffect>,
    ) -> bool {
        let found = self.find(tenant, client).0.filter(|_| self.accounts.is_durable());
        let Some(slot) = found else { return true };
        let inbox = &mut self.inboxes[slot];
        match &mut inbox.presence {
            Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => {
                // A request is repeated when the leader changes, and must not publish its own will.
                let is_repeated =
                    terms.connection.is_some() && terms.connection.as_deref() == arrival.connection.as_ref();
                if is_repeated || terms.will.is_none() && !terms.is_reported {
                    return true;
                }
                // Only the connection knows whether a DISCONNECT has come. It has a moment to say so.
                let may_detach = terms.connection.as_ref().is_none_or(|it| (arrival.runs)(it.nonce));
                let moment = if terms.is_reported { PRESENCE_WAIT_MAX + ENDING_WAIT_MAX } else { ENDING_WAIT_MAX };
                self.dismiss_owner(if may_detach { now + moment } else { now }, slot, effects);
            }
            Presence::Detached { will, .. } => {
                if let Some((at, _)) = will.as_mut().filter(|_| arrival.is_clean) {
                    *at = now.min(*at); // [MQTT5-3.1.3-9]
                }
                if !inbox.owes_farewell(now) {
                    return true;
                }
            }
        }
        let (to, _) = self.waiters.entry(slot).or_default().arrival.get_or_insert((arrival.to, now));
        let before = core::mem::replace(to, arrival.to);
        if before != arrival.to {
            effects.push(InboxEffect::Answer(before, InboxAnswer::Attached(Err(PortError::NotOwner))));
        }
        self.fire_and_write(now, slot, effects);
        false
    }

    /// Tells the owner of a session to close. It counts as lost unless it has detached by `deadline`.
    pub(super) fn dismiss_owner(&mut self, deadline: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        let inbox = &mut self.inboxes[slot];
        match &mut inbox.presence {
            &mut Presence::Attached(conn, announcement, _) => {
                effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Lost));
                inbox.lose_owner(deadline, &mut self.accounts, effects);
                inbox.update_accounts(&mut self.accounts);
                self.release_pace(slot, effects);
            }
            Presence::Expected { until, .. } => *until = earlier(*until, Some(deadline)),
            Presence::Detached { .. } => {}
        }
    }

    /// Answers the requests that wait for a session.
    pub(super) fn wake(&mut self, slot: Slot, effects: &mut Vec<InboxEffect>) {
        let Some(Waiters { arrival, detach }) = self.waiters.remove(&slot) else { return };
        effects.extend(detach.map(|to| InboxEffect::Answer(to, InboxAnswer::Detached)));
        effects.extend(arrival.map(|(to, _)| InboxEffect::Answer(to, InboxAnswer::AskAgain)));
    }

    /// Takes the connections that wait for a farewell, so that they can ask the next leader.
    pub fn take_arrivals(&mut self) -> Vec<ReplyTo> {
        core::mem::take(&mut self.waiters).into_values().filter_map(|waiters| Some(waiters.arrival?.0)).collect()
    }

    /// Names the internal publishes of a session.
    pub(super) fn internals_of(&self, slot: Slot) -> impl Fn(InternalKind, bool) -> StoredPublish + use<> {
        let (inbox, leadership, is_durable) = ((self.range(), slot), self.leadership, self.accounts.is_durable());
        move |kind, is_repeated| StoredPublish { inbox, kind, leadership, is_durable, is_repeated, lost_at: None }
    }

    /// See `RangeServices::internal_state`.
    pub fn internal_state(&self, internal: StoredPublish) -> InternalState {
        let slot = internal.inbox.1;
        let has_it = |inbox: &Inbox| match internal.kind {
            InternalKind::HandBack(seq) => inbox.has_ended() && inbox.queue.entry(seq).is_some(),
            kind => inbox.activity.farewell.is_sending && kind == inbox.next_internal(),
        };
        let (is_kept, waiters) = match internal.kind {
            InternalKind::Delayed(id) => (self.schedules.is_open(slot.index, id), None),
            _ => (self.inboxes.occupant(slot).is_some_and(has_it), self.waiters.get(&slot)),
        };
        match waiters.and_then(|waiters| waiters.arrival) {
            _ if internal.leadership != self.leadership || !is_kept => InternalState::Gone,
            Some((_, since)) => InternalState::Awaited(since),
            None if matches!(internal.kind, InternalKind::HandBack(seq) if self.is_paused(slot, seq)) => {
                InternalState::Paused
            }
            None if self.transfer.is_some() => InternalState::Urgent,
            None => InternalState::Open,
        }
    }

    /// Deletes an internal publish that is published or given up. Returns false if the table does not have it.
    pub fn finish_internal(&mut self, now: Instant, internal: StoredPublish, effects: &mut Vec<InboxEffect>) -> bool {
        let (slot, is_open) = (internal.inbox.1, self.internal_state(internal) != InternalState::Gone);
        if let InternalKind::Delayed(id) = internal.kind {
            return is_open && self.finish_delayed(slot.index, id);
        }
        if !is_open {
            return false;
        }
        let inbox = &mut self.inboxes[slot];
        if let InternalKind::HandBack(seq) = internal.kind {
            inbox.remove(seq, &mut self.accounts);
            inbox.update_accounts(&mut self.accounts);
            self.set_deadline(slot);
        } else {
            self.withdraw_farewell(slot);
            self.fire_and_write(now, slot, effects);
        }
        true
    }

    /// Forgets a session's lost connection, and its will if that is on its way. The caller sets the deadline and writes
    /// the record.
    pub(super) fn withdraw_farewell(&mut self, slot: Slot) {
        let inbox = &mut self.inboxes[slot];
        let Some(farewell) = inbox.activity.get_mut().map(|it| core::mem::take(&mut it.farewell)) else { return };
        if let (Presence::Detached { will, .. }, true) = (&mut inbox.presence, farewell.is_begun) {
            *will = None;
        }
        inbox.update_accounts(&mut self.accounts);
    }

    /// Takes the delayed will out of a session that a new connection ends. It is due then [MQTT5-3.1.3-9].
    pub(super) fn take_will(&mut self, slot: Slot) -> Option<(Client, Arc<Message>)> {
        let inbox = &mut self.inboxes[slot];
        let Presence::Detached { will, .. } = &mut inbox.presence else { return None };
        Some((inbox.client.clone(), will.take()?.1))
    }
}

impl Inbox {
    /// Whether a loss or a will is due. A will is when its delay is over or the session has expired [MQTT5-3.1.3-9].
    pub(super) fn owes_farewell(&self, now: Instant) -> bool {
        let Presence::Detached { will, .. } = &self.presence else { return false };
        self.activity.farewell != Farewell::NONE
            || will.as_ref().is_some_and(|(at, _)| *at <= now || self.is_expired(now))
    }

    fn next_internal(&self) -> InternalKind {
        if self.activity.farewell.lost.is_some() {
            InternalKind::Loss(self.epoch)
        } else {
            InternalKind::Will(self.epoch)
        }
    }

    /// Has the next part of the farewell published, if one is due. The caller writes the record.
    pub(super) fn send_farewell(
        &mut self,
        now: Instant,
        internal: impl Fn(InternalKind, bool) -> StoredPublish,
        effects: &mut Vec<InboxEffect>,
    ) {
        if self.activity.farewell.is_sending || !self.owes_farewell(now) {
            return;
        }
        let (client, stored) = (self.client.clone(), internal(self.next_internal(), self.activity.farewell.is_begun));
        let Presence::Detached { will, .. } = &mut self.presence else { unreachable!("it owes a farewell") };
        if !stored.is_durable {
            return effects.extend(will.take().map(|(_, will)| InboxEffect::will(client, will, None)));
        }
        let lost_at = self.activity.absence.is_lost.then_some(self.left_at);
        let farewell = &mut self.activity.to_mut().farewell;
        (farewell.is_sending, farewell.is_begun) = (true, farewell.lost.is_none());
        match (farewell.lost.as_deref(), will) {
            (Some(&connection), _) => {
                effects.push(InboxEffect::Publish(DuePublish::Loss { client, connection, stored }))
            }
            (None, Some((_, will))) => {
                let stored = StoredPublish { lost_at, ..stored };
                effects.push(InboxEffect::will(client, will.clone(), Some(stored)));
            }
            (None, None) => *farewell = Farewell::NONE,
        }
    }
}
