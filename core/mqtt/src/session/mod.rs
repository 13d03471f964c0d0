//! One connection's MQTT session machine: packets and completions in, bytes and effects out.
//!
//! # Contract
//! The driver owns the socket, the timers and the ports. It calls one `handle_*` or command at a time with a monotonic
//! `now`, then carries out [`Outbox::effects`] in order and sends [`Outbox::wire`]. After [`Effect::Close`] the machine
//! is dead: it ignores everything, and the driver closes the socket once the wire is flushed.
//!
//! - Packets are fed only while [`Session::wants_packets`] is true. Meanwhile the driver buffers them.
//! - [`Session::handle_closed`] and [`Session::close`] end a session at once, unless its inbox is just being attached:
//!   then `Close` follows the answer, so that the inbox can be detached cleanly.
//! - While [`Session::wants_writable`] is true, the driver calls [`Session::handle_writable`] when the wire has
//!   drained.
//!
//! # States
//! ```text
//! Fresh ──CONNECT──► Connecting ──CONNACK──► Connected
//!   └────────────────────┴───────────────────────┴── refusal, DISCONNECT, close ──► Closed
//!
//! Connecting: Authenticating ⇄ AwaitingAuth ─► Identifying ─► Registering ─► Attaching
//! ```
//!
//! # Invariants
//! [`Session::validate`] asserts them: QoS 1 and 2 in flight never exceed the client's Receive Maximum;
//! acknowledgements are sent in the order of receipt; nothing waits in the queue that could be sent; rare state is
//! boxed, so that an idle session is small.

mod ack_order;
mod admin;
mod alias;
mod auth;
mod auto_subscribe;
mod close;
mod connack;
mod connect;
mod decisions;
mod deliver;
mod effect;
mod exchange;
mod flags;
mod handshake;
mod held;
mod in_flight;
mod inbound;
mod lookups;
mod outbound_acks;
mod permission;
mod questions;
mod queue;
mod reload;
mod requests;
mod resume;
mod retained;
mod subscribe;
mod subscriptions;
mod timeouts;
mod unsubscribe;
mod validate;
mod violation;
mod will;
mod worker;

#[cfg(test)]
mod tests;

pub use admin::Status;
pub use close::Expulsion;
pub use decisions::Question;
pub use effect::{Closed, Cx, Effect, Origin, Outbox, Tally, Token};
pub use exchange::{Delivered, Delivery, PublishRequest, PublishToken, Published};
pub use subscriptions::split_filter;

use crate::codec::{DecodeError, DecodeOptions, encode};
use crate::packet::Packet;
use ack_order::Inbound;
use alias::Aliases;
use alloc::boxed::Box;
use auth::ReAuth;
use bifro_core::client::{Client, Version};
use bifro_core::event::{Event, EventKind, Setting, Unauthenticated};
use bifro_core::ids::{InboxSeq, PublisherKey, RangeIdx, Slot, TenantIdx};
use bifro_core::pace::Backlog;
use bifro_core::time::Instant;
use connect::Connecting;
use flags::Flags;
use in_flight::Outbound;
use permission::PermissionCache;
use requests::Requests;
use subscriptions::Subscriptions;
use violation::Violation;
use will::Will;

/// The session state machine of one connection.
#[derive(Debug)]
pub struct Session {
    stage: Stage,
    client: Option<Client>,
    inbox: Option<Box<InboxHandle>>,
    will: Option<Box<Will>>,
    inbound: Option<Box<Inbound>>,
    outbound: Option<Box<Outbound>>,
    subscriptions: Option<Box<Subscriptions>>,
    requests: Option<Box<Requests>>,
    aliases: Option<Box<Aliases>>,
    permissions: Option<Box<PermissionCache>>,
    publisher: PublisherKey,
    last_packet_at: Instant,
    publishes_sent: u64,
    tenant: TenantIdx,
    /// Session Expiry Interval in force, in seconds.
    expiry_s: u32,
    next_token: u32,
    /// Largest packet accepted, as announced.
    packet_bytes_max: u32,
    /// Largest packet the client accepts; 0 = no limit.
    client_packet_bytes_max: u32,
    /// QoS 1 and 2 messages in flight to the client at most; never above its Receive Maximum.
    send_window: u16,
    /// Receive Maximum announced to the client.
    receive_maximum: u16,
    /// Topic Alias Maximum announced to the client.
    alias_max: u16,
    keep_alive_s: u16,
    version: Version,
    flags: Flags,
    /// A deferred violation. Reading has stopped, and the session fails once the earlier publishes are answered.
    deferred_violation: Option<Violation>,
}

/// The session's lifecycle stage.
#[derive(Debug)]
enum Stage {
    /// Nothing has arrived yet.
    Fresh(Box<Origin>),
    /// CONNECT has arrived, CONNACK has not been sent.
    Connecting(Box<Connecting>),
    /// CONNACK was sent. Holds the re-authentication state, if the client chose a method.
    Connected(Option<Box<ReAuth>>),
    /// `Close` was emitted.
    Closed,
}

/// The inbox of a persistent session.
#[derive(Clone, Copy, Debug)]
struct InboxHandle {
    place: (RangeIdx, Slot),
    epoch: u64,
    durable: bool,
    /// An earlier session was resumed.
    present: bool,
    /// One past the last pushed message. Initially the first sequence number that the inbox may push.
    next: InboxSeq,
}

impl Session {
    /// A connection that has not sent anything yet.
    pub fn new(origin: Origin, now: Instant) -> Self {
        Self {
            packet_bytes_max: origin.pre_auth_packet_bytes_max,
            stage: Stage::Fresh(Box::new(origin)),
            client: None,
            inbox: None,
            will: None,
            inbound: None,
            outbound: None,
            subscriptions: None,
            requests: None,
            aliases: None,
            permissions: None,
            publisher: PublisherKey(0),
            last_packet_at: now,
            publishes_sent: 0,
            tenant: TenantIdx(0),
            expiry_s: 0,
            next_token: 0,
            client_packet_bytes_max: 0,
            send_window: 1,
            receive_maximum: 1,
            alias_max: 0,
            keep_alive_s: 0,
            version: Version::V311,
            flags: Flags::default(),
            deferred_violation: None,
        }
    }

    /// Handles a packet. Returns a routing request if it is an accepted PUBLISH.
    #[inline(always)]
    pub fn handle_packet<'p>(
        &mut self,
        cx: &Cx<'_>,
        packet: &Packet<'p>,
        out: &mut Outbox<'_>,
    ) -> Option<PublishRequest<'p>> {
        self.last_packet_at = cx.now;
        match self.stage {
            Stage::Connected(_) => return self.handle_connected_packet(cx, packet, out),
            Stage::Fresh(_) => match packet {
                Packet::Connect(connect) => self.handle_connect(cx, connect, out),
                _ => self.fail_silently(cx, Violation::FirstNotConnect, out), // [MQTT-3.1.0-1] [MQTT5-3.1.0-1]
            },
            Stage::Connecting(_) => match packet {
                Packet::Auth(auth) => self.handle_auth_packet(cx, auth, out),
                Packet::Disconnect(disconnect) => self.handle_disconnect(cx, disconnect, out),
                Packet::Connect(_) => self.fail(cx, Violation::SecondConnect, out), // [MQTT-3.1.0-2] [MQTT5-3.1.0-2]
                _ => self.fail(cx, Violation::BeforeConnAck, out),                  // [MQTT5-3.1.2-30]
            },
            Stage::Closed => {}
        }
        None
    }

    #[inline(always)]
    fn handle_connected_packet<'p>(
        &mut self,
        cx: &Cx<'_>,
        packet: &Packet<'p>,
        out: &mut Outbox<'_>,
    ) -> Option<PublishRequest<'p>> {
        match packet {
            Packet::Publish(publish) => return self.handle_publish(cx, publish, out),
            Packet::PubAck(ack) => self.handle_puback(cx, ack, out),
            Packet::PubRec(ack) => self.handle_pubrec(cx, ack, out),
            Packet::PubRel(ack) => self.handle_pubrel(ack, out),
            Packet::PubComp(ack) => self.handle_pubcomp(cx, ack, out),
            Packet::Subscribe(subscribe) => self.handle_subscribe(cx, subscribe, out),
            Packet::Unsubscribe(unsubscribe) => self.handle_unsubscribe(cx, unsubscribe, out),
            Packet::PingReq => self.handle_pingreq(cx, out),
            Packet::Disconnect(disconnect) => self.handle_disconnect(cx, disconnect, out),
            Packet::Auth(auth) => self.handle_auth_packet(cx, auth, out),
            Packet::Connect(_) => self.fail(cx, Violation::SecondConnect, out), // [MQTT-3.1.0-2] [MQTT5-3.1.0-2]
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                self.fail(cx, Violation::ServerPacket, out);
            }
        }
        None
    }

    /// Handles a malformed [MQTT-4.8.0-1] [MQTT5-4.13.1-1] or oversize packet.
    pub fn handle_malformed(&mut self, cx: &Cx<'_>, error: DecodeError, out: &mut Outbox<'_>) {
        if error == DecodeError::PacketTooLarge && self.is_connected() {
            self.fail_once_answered(cx, Violation::PacketTooLarge, out);
        } else {
            self.end_malformed(cx, error, out);
        }
    }

    /// Part of a packet has arrived. This resets Keep Alive, so a slow transfer does not time out.
    pub fn handle_part(&mut self, now: Instant) {
        if self.is_connected() {
            self.last_packet_at = now;
        }
    }

    /// How the next packet is to be decoded.
    pub const fn decode_options(&self) -> DecodeOptions {
        let version = match self.stage {
            Stage::Fresh(_) => None,
            _ => Some(self.version),
        };
        DecodeOptions { version, packet_bytes_max: self.packet_bytes_max }
    }

    /// Whether the driver should keep reading packets. False while CONNECT is in progress, so that packets sent ahead
    /// of CONNACK wait and a refused client is not served [MQTT5-3.1.4-6]. Also false while too many requests are
    /// unanswered, or a [`Question`] is.
    #[inline]
    pub fn wants_packets(&self) -> bool {
        match &self.stage {
            Stage::Fresh(_) => true,
            Stage::Connecting(connecting) => connecting.awaits_client(),
            Stage::Connected(_) => {
                self.deferred_violation.is_none()
                    && !self.is_asking()
                    && !self.requests.as_ref().is_some_and(|requests| requests.is_full())
                    && !self.inbound.as_ref().is_some_and(|inbound| inbound.is_full(self.pending_publishes_max()))
            }
            Stage::Closed => false,
        }
    }

    /// The client, once it is authenticated.
    pub const fn client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// Tenant of the session; the default tenant before it is known.
    pub const fn tenant(&self) -> TenantIdx {
        self.tenant
    }

    /// The key that identifies this publisher; valid once identified.
    pub const fn publisher_key(&self) -> PublisherKey {
        self.publisher
    }

    /// Overrides the publisher key.
    pub const fn set_publisher_key(&mut self, key: PublisherKey) {
        self.publisher = key;
    }

    /// Protocol version; valid once CONNECT has arrived.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// CONNACK was sent, and the session has not ended.
    pub const fn is_connected(&self) -> bool {
        matches!(self.stage, Stage::Connected(_))
    }

    /// `Close` has been emitted.
    pub const fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Closed)
    }

    /// The session has an inbox.
    pub const fn is_persistent(&self) -> bool {
        self.inbox.is_some()
    }

    /// Location and epoch of the session's inbox, if it has one.
    pub fn inbox(&self) -> Option<((RangeIdx, Slot), u64)> {
        self.inbox.as_deref().map(|inbox| (inbox.place, inbox.epoch))
    }

    /// Whether the inbox outlives the process. It then stores each QoS 2 step before the client sees it.
    pub fn has_durable_inbox(&self) -> bool {
        self.inbox.as_deref().is_some_and(|inbox| inbox.durable)
    }

    /// Whether a new message would be sent without queueing. Used to choose a member of a shared group.
    pub fn has_credit(&self) -> bool {
        self.is_connected()
            && self
                .outbound
                .as_deref()
                .is_none_or(|outbound| outbound.has_room(self.send_window) && outbound.is_clear())
    }

    /// The queued messages that count against a transient session's limits.
    pub fn backlog(&self) -> Backlog {
        let of = |outbound: &Outbound| Backlog { silent_since: outbound.silent_since, ..outbound.queue.backlog() };
        self.outbound.as_deref().map_or_default(of)
    }

    /// Whether messages are in flight, so that the client's acknowledgements must be read.
    pub fn awaits_acknowledgement(&self) -> bool {
        self.outbound.as_deref().is_some_and(|outbound| !outbound.in_flight.is_empty())
    }

    /// Whether the answer to this PUBLISH would be sent at once, because no earlier one is open.
    pub fn answers_next(&self, token: PublishToken) -> bool {
        self.inbound.as_deref().is_some_and(|inbound| inbound.is_next(token))
    }

    /// Whether a PUBLISH of the client has not been acknowledged.
    pub fn owes_acknowledgement(&self) -> bool {
        self.inbound.as_deref().is_some_and(Inbound::has_pending)
    }

    /// Where the PROXY, TLS and WebSocket handshakes note what they have learnt. `None` once CONNECT has arrived.
    pub fn origin_mut(&mut self) -> Option<&mut Origin> {
        if let Stage::Fresh(origin) = &mut self.stage { Some(origin) } else { None }
    }

    /// Bytes of queued messages.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        let held = self.requests.as_deref().map_or(0, |requests| requests.lookups.bytes());
        self.outbound.as_deref().map_or(0, |outbound| outbound.queue.bytes()) + held
    }

    /// The part of [`Self::queued_bytes`] that is blobs, which other sessions may hold too.
    #[inline]
    pub fn queued_blob_bytes(&self) -> usize {
        self.outbound.as_deref().map_or(0, |outbound| outbound.queue.blob_bytes())
    }

    /// Bytes this session takes, roughly, excluding queued messages.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.inbox.as_ref().map_or(0, |_| size_of::<InboxHandle>())
            + self.will.as_deref().map_or(0, Will::memory_bytes)
            + self.inbound.as_deref().map_or(0, Inbound::memory_bytes)
            + self.outbound.as_deref().map_or(0, Outbound::memory_bytes)
            + self.subscriptions.as_deref().map_or(0, Subscriptions::memory_bytes)
            + self.requests.as_deref().map_or(0, Requests::memory_bytes)
            + self.aliases.as_deref().map_or(0, Aliases::memory_bytes)
            + self.permissions.as_deref().map_or(0, PermissionCache::memory_bytes)
    }

    /// The next token. Tokens wrap after 2^32.
    const fn take_token(&mut self) -> Token {
        let token = Token(self.next_token);
        self.next_token = self.next_token.wrapping_add(1);
        token
    }

    /// Puts `packet` on the wire, unless it is larger than the client accepts [MQTT5-3.1.2-24].
    fn send(&self, packet: &Packet<'_>, out: &mut Outbox<'_>) -> bool {
        let start = out.wire.bytes.len();
        encode(packet, self.version, &mut out.wire.bytes);
        let limit = self.client_packet_bytes_max as usize;
        let fits = limit == 0 || out.wire.bytes.len() - start <= limit;
        if !fits {
            out.wire.bytes.truncate(start); // [MQTT5-3.1.2-25]
        }
        fits
    }

    /// Emits an event about this session.
    fn event(&self, kind: EventKind, detail: &str, out: &mut Outbox<'_>) {
        out.event(self.event_of(kind, detail));
    }

    /// An event that a key of the configuration has caused.
    fn limit_event(&self, kind: EventKind, detail: &str, setting: &'static Setting, out: &mut Outbox<'_>) {
        out.event(self.event_of(kind, detail).because_of(setting));
    }

    fn event_of(&self, kind: EventKind, detail: &str) -> Event {
        self.attribute(Event::of(kind, None, detail))
    }

    /// Adds the client or connection to `event`.
    fn attribute(&self, event: Event) -> Event {
        let unauthenticated = match &self.stage {
            _ if self.client.is_some() => return Event { client: self.client.clone(), ..event },
            Stage::Fresh(origin) => {
                Unauthenticated { peer: origin.peer, listener: origin.listener, ..Unauthenticated::default() }
            }
            Stage::Connecting(connecting) => connecting.unauthenticated(),
            Stage::Connected(_) | Stage::Closed => return event,
        };
        event.by(unauthenticated)
    }
}
