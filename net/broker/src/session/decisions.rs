//! Asks a service outside the broker about topics, while their connections wait.

use crate::clients::Clients;
use crate::clients::conn::PauseReasons;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ShardId, Slot};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Cx, Question};
use std::time::Duration;

/// Decides which topics clients may use.
pub trait TopicService: Send + Sync + std::fmt::Debug {
    /// Runs on a shard, and must not block. Exactly one `AdminCommand::Decisions` must follow.
    fn ask(&self, shard: ShardId, slot: Slot, client: Client, question: Question);
}

/// The answer of a [`TopicService`].
#[derive(Clone, Debug)]
pub struct Decisions {
    /// The connection.
    pub slot: Slot,
    /// What was asked.
    pub question: Question,
    /// For each topic whether it is allowed, or why there is no answer.
    pub allowed: Result<Vec<bool>, Box<str>>,
    /// How long that holds.
    pub valid_for: Duration,
}

/// Returns whether the packet must wait for an answer.
#[inline(never)]
pub(crate) fn ask_about_packet(
    service: &dyn TopicService,
    clients: &mut Clients,
    slot: Slot,
    packet: &Packet<'_>,
) -> bool {
    let Some(conn) = clients.conns.get_mut(slot) else { return false };
    let (tenant, authorizer) = (clients.tenants.ctx(conn.session.tenant()), &*clients.authorizer);
    let cx = Cx { now: clients.now, tenant, authorizer, over_budget: false, delays: clients.delays.as_ref() };
    let Some((question, client)) = conn.session.question(&cx, packet).zip(conn.session.client()) else { return false };
    service.ask(clients.shard, slot, client.clone(), question);
    clients.pause(slot, PauseReasons::DECISION);
    true
}

/// Returns whether the CONNECT must wait for an answer.
pub(crate) fn ask_about_will(service: &dyn TopicService, clients: &Clients, slot: Slot, client: &Client) -> bool {
    let Some(question) = clients.conns.get(slot).and_then(|conn| conn.session.will_question()) else { return false };
    service.ask(clients.shard, slot, client.clone(), question);
    true
}

/// Passes an answer to its session. Returns the client if its CONNECT has waited for it, and may go on.
pub(crate) fn take(clients: &mut Clients, answer: Decisions) -> Option<Client> {
    let Decisions { slot, question, allowed, valid_for } = answer;
    let session = &clients.conns.get(slot).filter(|conn| !conn.session.is_closed())?.session;
    let (client, is_connecting) = (session.client().cloned(), session.will_question().is_some());
    match allowed {
        Ok(allowed) => {
            let until = clients.now + valid_for;
            clients.with_session(slot, |session, _, _| session.handle_decisions(question, &allowed, until));
            client.filter(|_| is_connecting)
        }
        // A denial would drop the message. After this the client comes again, and repeats it.
        Err(cause) => {
            clients.report(&Event::of(EventKind::AuthError, client.as_ref(), &*cause));
            clients.expel(slot, Reason::SERVER_BUSY, EventKind::ByServer, "permissions cannot be checked now", true);
            None
        }
    }
}
