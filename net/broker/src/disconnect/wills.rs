//! Stores the wills of transient sessions so that they outlive this process.
//!
//! A will is also due when its connection ends because the process or node fails, so it must be stored durably. A
//! persistent session has its inbox for that. A transient session with a will gets an inbox that holds only the will
//! and lasts as long as the connection. The session is unaware of it. This is skipped if inboxes are not durable.
//!
//! ```text
//! Discard ── has a will ──► Attach (Clean Start, expires at once) ──► kept ── closed ──► Detach ──► id released
//!    └── has none, or the inbox is refused ──► Discard
//! ```
//!
//! The same inbox lets the range report the end of a connection, if a queue wants presence events.
//!
//! A stored will is published by the leader of its range, and by nobody else: the connection passes it on with its
//! detach. Only without a durable inbox does a connection publish its own will.

use crate::Broker;
use crate::announce::rights::Undecided;
use crate::broker::completions::{Awaited, Port};
use crate::clients::Clients;
use crate::publish::{Departure, Event, Principal};
use bifro_core::client::Client;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{ConnRef, RangeIdx, Slot};
use bifro_core::message::{Message, MessageView};
use bifro_core::plugin::Remnant;
use bifro_core::ports::{AttachTerms, Attached, DetachState, InHand, InboxOwner, PortError, StoredPublish};
use hashbrown::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The inboxes that hold the wills of transient sessions.
#[derive(Debug, Default)]
pub(crate) struct KeptWills {
    /// Places and epochs of the inboxes, by connection.
    places: HashMap<Slot, ((RangeIdx, Slot), u64)>,
    /// Inboxes do not outlive this process.
    is_volatile: bool,
    /// Wills of closing connections that go to the leader with their detach.
    for_leaders: HashMap<Slot, Arc<Message>>,
}

impl KeptWills {
    /// The will that a closing connection leaves to its leader, with its delay.
    pub(crate) fn take_for_leader(&mut self, slot: Slot) -> Option<(Duration, Arc<Message>)> {
        self.for_leaders.remove(&slot).map(|will| (Duration::ZERO, will))
    }

    /// Reattaches to the inbox of a connection's will, if it has one, after a change of leader.
    pub(crate) fn reattach(&self, clients: &Clients, services: &mut Port, conn: ConnRef) {
        let Some(&(inbox, epoch)) = self.places.get(&conn.slot) else { return };
        let Some((client, tenant)) = clients.identity(conn.slot) else { return };
        let owner = InboxOwner { conn: clients.conn_ref(conn.slot), client: &client, tenant, inbox, epoch };
        services.ask().reattach(clients.now, owner, InHand::default());
    }

    fn is_left_to_leader(&self, clients: &Clients, slot: Slot) -> bool {
        let session = clients.conns.get(slot).map(|conn| &conn.session);
        session.is_some_and(|session| session.has_durable_inbox() && session.inbox().is_some())
            || self.places.contains_key(&slot)
    }
}

impl Broker {
    /// Requests an inbox for a transient session's will. Returns false if it needs none, or none is durable.
    pub(crate) fn keep_will(&mut self, slot: Slot) -> bool {
        let will = self.clients.conns.get(slot).and_then(|conn| conn.session.future_will());
        let (Some((client, _)), false) = (self.clients.identity(slot), self.wills.is_volatile) else {
            return false;
        };
        if will.is_none() && !self.queues.wants_presence(&client.tenant) {
            return false;
        }
        self.requests().attach(slot, Awaited::KeepWill(slot), AttachTerms { clean_start: true, expiry_s: 0, will });
        true
    }

    /// Handles the result of [`Self::keep_will`]. The session continues as after a discard.
    pub(crate) fn will_kept(&mut self, slot: Slot, result: Result<Box<Attached>, PortError>) {
        self.clients.handshake_answered(slot);
        if let Ok(attached) = &result {
            self.publish_inherited_will(slot, attached);
        }
        match result.map(|attached| (attached.inbox, attached.epoch, attached.durable)) {
            Ok((Some(place), epoch, true)) => {
                self.wills.places.insert(slot, (place, epoch));
                let empty = Ok(Box::<Attached>::default());
                self.clients.with_session(slot, |session, cx, out| session.handle_attached(cx, empty, out));
            }
            Ok((_, _, is_durable)) => {
                self.wills.is_volatile |= !is_durable;
                self.requests().discard(slot);
            }
            Err(_) => self.requests().discard(slot),
        }
    }

    /// Publishes the will of a closing connection, or leaves that to the leader of its inbox.
    pub(crate) fn release_will(&mut self, slot: Slot, will: Arc<Message>) {
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        if self.wills.is_left_to_leader(&self.clients, slot) {
            if self.router.has_unsent(will.publisher()) {
                self.endings.await_word(slot, self.now, Duration::ZERO);
                self.endings.unsent.push((slot, will.publisher()));
            }
            self.wills.for_leaders.insert(slot, will);
        } else {
            self.endings.await_word(slot, self.now, Duration::ZERO);
            self.publish_will(tenant, &client, &will, Principal::Connection(slot));
        }
    }

    /// Takes a will that a session has kept. Only a stored one can wait: its range holds the next connection back.
    pub(crate) fn will_due(&mut self, client: Client, will: Arc<Message>, stored: Option<StoredPublish>) {
        match stored {
            Some(stored) => self.decide_or_hold(Undecided::Will(client, will, stored)),
            None => self.decide_will(&client, &will, None),
        }
    }

    /// Publishes a will that is due, or drops it.
    pub(crate) fn decide_will(&mut self, client: &Client, will: &Message, stored: Option<StoredPublish>) {
        let cluster = self.services.peek().cluster();
        // Nothing holds the client's next connection back for a will that is not stored.
        let would_be_late = stored.is_none() && (cluster.has_lost_leader() || !cluster.are_receivers_known());
        let why = match self.right_to_publish(client, will, Remnant::Will) {
            Err(why) => why,
            Ok(_) if would_be_late => "a will is dropped: its session has ended while a range has no leader",
            Ok(tenant) => {
                return self.publish_will(tenant, client, will, stored.map_or(Principal::Nobody, Principal::Range));
            }
        };
        self.metrics.dropped_wills.add(1);
        self.clients.report(Report::of(EventKind::WillDistError, Some(client), why).on(will.topic()));
        stored.into_iter().for_each(|stored| self.services.skip_internal(self.now, stored));
    }

    /// Publishes the will of the session that a new connection has ended, ahead of that connection's messages.
    pub(crate) fn publish_inherited_will(&mut self, slot: Slot, attached: &Attached) {
        let Some((client, will)) = &attached.will else { return };
        let view = will.view();
        let publisher = self.clients.conns.get(slot).map_or(view.publisher, |conn| conn.session.publisher_key());
        self.decide_will(client, &MessageView { publisher, ..view }.to_message(), None);
    }

    /// Ends the inbox of a closed connection's will. The client id is released afterwards. Returns false if no will
    /// was stored.
    pub(crate) fn forget_will(&mut self, slot: Slot) -> bool {
        let Some((client, tenant)) = self.clients.identity(slot) else { return false };
        let Some((inbox, epoch)) = self.wills.places.remove(&slot) else { return false };
        let state = DetachState { will: self.wills.take_for_leader(slot), ..DetachState::default() };
        let departure =
            Departure { conn: self.clients.conn_ref(slot), client, tenant, inbox, epoch, state, undecided: Vec::new() };
        self.route(Event::Departing(Box::new(departure)));
        true
    }
}
