//! An operator lists clients, disconnects them, and changes their subscriptions.

use crate::clients::Clients;
use crate::clients::conn::Traffic;
use bifro_core::admin::{Reply, Scan, Slice, Subscription};
use bifro_core::client::Client;
use bifro_core::event::EventKind;
use bifro_core::ids::Slot;
use bifro_core::message::QoS;
use bifro_mqtt::packet::SubscribeFilter;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Expulsion, Status};
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// A connected client.
#[derive(Debug)]
pub struct ClientReport {
    /// Its connection.
    pub slot: Slot,
    /// Who it is.
    pub client: Client,
    /// Its session.
    pub status: Status,
    /// Its traffic.
    pub traffic: Traffic,
    /// Bytes that wait for it to read them.
    pub unsent_bytes: usize,
    /// See [`Scan::lists_subscriptions`].
    pub subscriptions: Vec<Subscription>,
}

/// What to do to each selected client.
#[derive(Clone, Debug)]
pub enum ClientAction {
    /// Nothing.
    Report,
    /// Close its connection. This includes clients that are authenticated and still wait for CONNACK.
    Disconnect(Arc<Disconnection>),
    /// Apply the settings of its tenant, which have changed.
    Recheck,
}

/// How to disconnect a client.
#[derive(Debug)]
pub struct Disconnection {
    /// The code for MQTT 5 clients.
    pub reason: Reason,
    /// The text for them, and for the log.
    pub detail: Box<str>,
    /// Where they should go instead.
    pub server_reference: Option<Box<str>>,
    /// Whether the will is published.
    pub publishes_will: bool,
}

/// A change that an operator makes for a client.
#[derive(Clone, Debug)]
pub enum SubscriptionChange {
    /// Subscribe to a filter.
    Add(Box<str>, QoS),
    /// Unsubscribe from it.
    Remove(Box<str>),
}

/// Reports one slice of the clients, and does something to each.
pub(crate) fn scan(clients: &mut Clients, scan: &Scan, action: &ClientAction) -> Slice<ClientReport> {
    let conns = &clients.conns;
    let wants_connecting = !matches!(action, ClientAction::Report) && scan.selection.has_connecting();
    let slice = scan.run(conns.bound(), |at, work| {
        let conn = conns.get(conns.at(at)?)?;
        let session = &conn.session;
        let client = session.client().filter(|_| session.is_connected() || wants_connecting && !session.is_closed())?;
        let subscriptions = scan.select(client, session.subscriptions(), work)?;
        let (client, status, unsent_bytes) = (client.clone(), session.status(), conn.outgoing_bytes());
        Some(ClientReport { slot: conn.slot, client, status, traffic: conn.traffic, unsent_bytes, subscriptions })
    });
    for &ClientReport { slot, .. } in &slice.items {
        match action {
            ClientAction::Report => break,
            ClientAction::Disconnect(how) => {
                let Disconnection { reason, ref detail, ref server_reference, publishes_will } = **how;
                let (kind, server_reference) = (EventKind::ByServer, server_reference.as_deref());
                let expulsion = Expulsion { reason, kind, detail, server_reference, publishes_will };
                clients.with_session(slot, |session, cx, out| session.expel(cx, &expulsion, out))
            }
            ClientAction::Recheck => clients.with_session(slot, |session, cx, out| session.handle_reloaded(cx, out)),
        };
    }
    slice
}

/// The operators that wait for changes of subscriptions. A session answers them in order.
#[derive(Default)]
pub(crate) struct SubscriptionChanges(HashMap<Slot, VecDeque<Reply<Reason>>>);

impl SubscriptionChanges {
    pub(crate) fn begin(
        &mut self,
        clients: &mut Clients,
        slot: Slot,
        change: &SubscriptionChange,
        reply: Reply<Reason>,
    ) {
        if !clients.conns.get(slot).is_some_and(|conn| conn.session.is_connected()) {
            return;
        }
        self.0.entry(slot).or_default().push_back(reply);
        clients.with_session(slot, |session, cx, out| match change {
            SubscriptionChange::Add(filter, qos) => {
                let filter = SubscribeFilter {
                    filter,
                    qos: *qos,
                    no_local: false,
                    retain_as_published: false,
                    retain_handling: 0,
                };
                session.subscribe_for_operator(cx, &filter, out);
            }
            SubscriptionChange::Remove(filter) => session.unsubscribe_for_operator(cx, filter, out),
        });
    }

    pub(crate) fn answer(&mut self, slot: Slot, code: Reason) {
        if let Some(reply) = self.0.get_mut(&slot).and_then(|changes| changes.pop_front()) {
            reply.send(code);
        }
    }

    /// Drops the replies that wait for a session which has ended.
    pub(crate) fn abandon(&mut self, slot: Slot) {
        if !self.0.is_empty() {
            self.0.remove(&slot);
        }
    }
}
