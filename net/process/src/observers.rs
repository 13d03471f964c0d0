//! What operators can watch of a shard's traffic.

use bifro_core::client::Client;
use bifro_core::event::Event;
use bifro_core::ids::Slot;
use bifro_core::message::MessageView;
use bifro_core::time::Instant;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::session::Closed;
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
