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

use crate::announce::presence::Presence;
use crate::announce::wills;
use crate::clients::Clients;
use crate::hub::Hub;
use crate::hub::port::{Awaited, Port};
use crate::publish::{Departure, Principal};
use bifro_core::ids::{RangeIdx, ReqId, Slot};
use bifro_core::message::Message;
use bifro_core::ports::{AttachTerms, Attached, DetachState, InHand, InboxRequest, OwnerRef};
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
    /// Requests an inbox for a transient session's will. Returns false if it needs none, or none is durable.
    pub(crate) fn request_inbox(
        &self,
        clients: &mut Clients,
        services: &mut Port,
        presence: &Presence,
        slot: Slot,
    ) -> bool {
        let will = clients.conns.get(slot).and_then(|conn| conn.session.future_will());
        if self.is_volatile || will.is_none() && !presence.is_wanted(&clients.identified(slot).0.tenant) {
            return false;
        }
        services.attach(clients, slot, Awaited::KeepWill(slot), AttachTerms { clean_start: true, expiry_s: 0, will });
        true
    }

    /// Takes the answer to [`Self::request_inbox`]. Returns whether the will is stored.
    pub(crate) fn handle_attached(&mut self, slot: Slot, attached: &Attached) -> bool {
        self.is_volatile |= !attached.durable;
        let Some(place) = attached.inbox.filter(|_| attached.durable) else { return false };
        self.places.insert(slot, (place, attached.epoch));
        true
    }

    /// Reattaches to the inbox of a connection's will, if it has one, after a change of leader.
    pub(crate) fn reattach(&self, clients: &Clients, services: &mut Port, slot: Slot) {
        let Some(&((range, inbox), epoch)) = self.places.get(&slot) else { return };
        let (conn, owner) = (clients.conn_ref(slot), OwnerRef { inbox, epoch });
        let request = InboxRequest::Reattach { conn, owner, in_hand: InHand::default() };
        services.ask().ask_inbox(clients.now, ReqId::NONE, range, request);
    }

    /// Publishes the will of a closing connection, or leaves that to the leader of its inbox.
    pub(crate) fn release(&mut self, hub: &mut Hub, slot: Slot, will: Arc<Message>) {
        if self.is_left_to_leader(&hub.clients, slot) {
            if hub.router.has_unsent(will.publisher()) {
                hub.last_words.await_unsent(slot, hub.clients.now, will.publisher());
            }
            self.for_leaders.insert(slot, will);
        } else {
            let (client, tenant) = hub.clients.identified(slot);
            hub.last_words.await_word(slot, hub.clients.now, Duration::ZERO);
            wills::publish(hub, tenant, &client, &will, Principal::Connection(slot));
        }
    }

    fn is_left_to_leader(&self, clients: &Clients, slot: Slot) -> bool {
        let session = clients.conns.get(slot).map(|conn| &conn.session);
        session.is_some_and(|session| session.has_durable_inbox() && session.inbox().is_some())
            || self.places.contains_key(&slot)
    }

    /// The will that a closing connection leaves to its leader, with its delay.
    pub(super) fn take_for_leader(&mut self, slot: Slot) -> Option<(Duration, Arc<Message>)> {
        self.for_leaders.remove(&slot).map(|will| (Duration::ZERO, will))
    }

    /// Forgets the inbox of a closed connection's will, if it has one. Returns the departure that ends that inbox.
    pub(super) fn take_departure(&mut self, clients: &Clients, slot: Slot) -> Option<Box<Departure>> {
        let (inbox, epoch) = self.places.remove(&slot)?;
        let ((client, tenant), conn) = (clients.identified(slot), clients.conn_ref(slot));
        let state = DetachState { will: self.take_for_leader(slot), ..DetachState::default() };
        Some(Box::new(Departure { conn, client, tenant, inbox, epoch, state, undecided: Vec::new() }))
    }
}
