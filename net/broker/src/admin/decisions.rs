//! Asks a service outside the broker about topics, while their connections wait.

use super::Admin;
use crate::Broker;
use crate::clients::Clients;
use crate::clients::conn::PauseReasons;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ShardId, Slot};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Cx, Effect, Expulsion, Identity, Question};
use std::time::Duration;

/// Decides which topics clients may use.
pub trait TopicService: Send + Sync + std::fmt::Debug {
    /// Runs on a shard, and must not block. Exactly one [`AdminCommand::Decisions`](super::AdminCommand::Decisions)
    /// must follow.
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

impl Admin {
    /// Returns whether the packet must wait for an answer.
    #[inline(never)]
    pub(crate) fn ask_about_packet(&self, clients: &mut Clients, slot: Slot, packet: &Packet<'_>) -> bool {
        let (Some(service), Some(conn)) = (&self.topic_service, clients.conns.get_mut(slot)) else {
            return false;
        };
        let (tenant, authorizer) = (clients.tenants.ctx(conn.session.tenant()), &*clients.authorizer);
        let cx = Cx { now: clients.now, tenant, authorizer, over_budget: false, delays: clients.delays.as_ref() };
        let Some((question, client)) = conn.session.question(&cx, packet).zip(conn.session.client()) else {
            return false;
        };
        service.ask(clients.shard, slot, client.clone(), question);
        clients.pause(slot, PauseReasons::DECISION);
        true
    }

    /// Returns whether the CONNECT must wait for an answer.
    pub(crate) fn ask_about_will(&self, clients: &Clients, slot: Slot, client: &Client) -> bool {
        let Some(service) = &self.topic_service else { return false };
        let question = clients.conns.get(slot).and_then(|conn| conn.session.will_question());
        question.map(|question| service.ask(clients.shard, slot, client.clone(), question)).is_some()
    }
}

impl Broker {
    pub(super) fn take_decisions(&mut self, Decisions { slot, question, allowed, valid_for }: Decisions) {
        let until = self.now + valid_for;
        let connecting = self.clients.with_session(slot, |session, cx, out| {
            let is_connecting = session.will_question().is_some();
            match &allowed {
                _ if session.is_closed() => return None,
                Ok(allowed) => session.handle_decisions(question, allowed, until),
                // A denial would drop the message. After this the client comes again, and repeats it.
                Err(cause) => {
                    out.effects.push(Effect::Event(Event::of(EventKind::AuthError, session.client(), &**cause)));
                    let (reason, kind, detail) =
                        (Reason::SERVER_BUSY, EventKind::ByServer, "permissions cannot be checked now");
                    session.expel(
                        cx,
                        &Expulsion { reason, kind, detail, server_reference: None, publishes_will: true },
                        out,
                    );
                }
            }
            session.client().cloned().filter(|_| is_connecting && allowed.is_ok())
        });
        if let Some(client) = connecting.flatten() {
            self.identify(slot, &Identity { client });
        }
    }
}
