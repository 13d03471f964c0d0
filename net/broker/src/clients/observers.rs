//! Shows a shard's traffic to operators. While nobody watches, each hook costs one test of an `Option`.

use super::Clients;
use super::conn::Conn;
use crate::BrokerSettings;
use bifro_core::client::Client;
use bifro_core::event::Event;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::time::Instant;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::session::{Closed, Status};
use bifro_mqtt::wire::Wire;
use std::sync::Arc;

/// How a client is connected.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTerms {
    /// The index of its listener.
    pub listener: Option<usize>,
    /// When the connection was accepted.
    pub since: Instant,
    /// The Keep Alive in force.
    pub keep_alive_s: u16,
    /// The Session Expiry Interval in force.
    pub expiry_s: u32,
    /// Whether CONNECT had Clean Start.
    pub clean_start: bool,
}

impl ConnectionTerms {
    #[inline(never)]
    pub(super) fn of(conn: &Conn, settings: &BrokerSettings) -> Self {
        let Status { keep_alive_s, expiry_s, clean_start, .. } = conn.session.status();
        let mut listeners = settings.listeners.iter();
        let listener = conn.permit.as_ref().and_then(|permit| listeners.position(|one| permit.is_of(&one.limiter)));
        Self { listener, since: conn.traffic.since, keep_alive_s, expiry_s, clean_start }
    }
}

impl Clients {
    /// Why the listener of a connection no longer admits its login.
    pub(crate) fn objection_to_login(&self, slot: Slot) -> Option<&'static str> {
        let conn = self.conns.get(slot)?;
        let listener = ConnectionTerms::of(conn, &self.settings).listener?;
        self.authorizer.objection_to_login(conn.session.client()?, listener)
    }
}

/// Something that has happened on a shard.
#[derive(Clone, Copy, Debug)]
pub enum Observed<'a> {
    /// A client has got its CONNACK.
    Connected(&'a Client, Slot, &'a ConnectionTerms),
    /// Its session has ended. Exactly one follows each `Connected`.
    Disconnected(&'a Client, Slot, &'a ConnectionTerms, Closed),
    /// A packet has arrived. The client is unknown before authentication.
    Received(Option<&'a Client>, &'a Packet<'a>),
    /// Whole packets go to a client.
    Sent(&'a Client, &'a Wire),
    /// An event, as the log gets it.
    Event(&'a Event),
    /// A message is published in a tenant, by a client of this shard or in its name.
    Published(&'a str, Option<&'a Client>, &'a MessageView<'a>),
}

/// Watches a shard. It runs there, so it must neither block nor lock.
pub trait Observer: Send + Sync + std::fmt::Debug {
    /// Takes note.
    fn observe(&self, observed: Observed<'_>);
}

/// Who watches what.
#[derive(Clone, Debug, Default)]
pub struct Observers {
    /// Gets `Connected` and `Disconnected`.
    pub presence: Option<Arc<dyn Observer>>,
    /// Gets `Received`, `Sent` and `Event`.
    pub packets: Option<Arc<dyn Observer>>,
    /// Gets `Published`.
    pub messages: Option<Arc<dyn Observer>>,
}

impl Clients {
    pub(crate) fn observe_message(&self, tenant: TenantIdx, client: Option<&Client>, view: &MessageView<'_>) {
        if let Some(observer) = &self.observers.messages {
            observer.observe(Observed::Published(&self.tenants.ctx(tenant).name, client, view));
        }
    }

    /// Call it before [`Self::begin_closing`].
    pub(crate) fn observe_end(&self, slot: Slot, closed: Closed) {
        if let Some(observer) = &self.observers.presence
            && let Some(conn) = self.conns.get(slot).filter(|conn| conn.admitted)
            && let Some(client) = conn.session.client()
        {
            observer.observe(Observed::Disconnected(client, slot, &ConnectionTerms::of(conn, &self.settings), closed));
        }
    }

    /// Passes an event to the log, and to those who trace a client.
    pub(crate) fn emit(&self, event: &Event) {
        (self.events)(event);
        if let Some(observer) = &self.observers.packets {
            observer.observe(Observed::Event(event));
        }
    }
}
