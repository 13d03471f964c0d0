//! The end of a session, whichever side ends it: will, inbox, ownership, quotas, and exactly one `Close`.

use super::connect::ConnectPhase;
use super::flags::Flag;
use super::{Closed, Cx, Effect, Outbox, Session, Stage, Violation};
use crate::codec::{DecodeError, encode};
use crate::packet::{ConnAck, Disconnect, Packet};
use crate::property::{Properties, PropertyId, PropertyWriter};
use crate::reason::Reason;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ports::DetachState;
use bifro_core::settings::Resource;

/// How a session ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending {
    closed: Closed,
    publishes_will: bool,
}

/// An operator's decision to end or refuse a session.
#[derive(Clone, Copy, Debug)]
pub struct Expulsion<'a> {
    /// The code for DISCONNECT, or [`Reason::BANNED`] for a session that has no CONNACK yet.
    pub reason: Reason,
    /// The event for the log.
    pub kind: EventKind,
    /// Why. A connected client is told too.
    pub detail: &'a str,
    /// Where the client should go instead.
    pub server_reference: Option<&'a str>,
    /// Whether the will is published.
    pub publishes_will: bool,
}

impl Session {
    /// Ends the session because of `violation`: CONNACK before it is connected, DISCONNECT afterwards.
    pub(super) fn fail(&mut self, cx: &Cx<'_>, violation: Violation, out: &mut Outbox<'_>) {
        self.fail_because(cx, violation, "", out);
    }

    /// As [`Self::fail`]; `why` is only logged.
    pub(super) fn fail_because(&mut self, cx: &Cx<'_>, violation: Violation, why: &str, out: &mut Outbox<'_>) {
        let separator = if why.is_empty() { "" } else { ": " };
        let mut event = self.event_of(violation.event(), &format!("{}{separator}{why}", violation.detail()));
        event.setting = violation.setting(self.version);
        if let (Violation::WillDenied, Some(will)) = (violation, &self.will) {
            event = event.on(&will.topic);
        }
        self.fail_with(cx, violation.reason(), violation.detail(), event, violation.is_peers_fault(), out);
    }

    /// Disconnects the client at the driver's request, and sends the reason if the protocol allows it.
    pub fn put_out(&mut self, cx: &Cx<'_>, reason: Reason, event: Event, out: &mut Outbox<'_>) {
        let (detail, event) = (event.detail.clone(), self.attribute(event));
        self.fail_with(cx, reason, &detail, event, false, out);
    }

    /// As [`Session::fail`], but first acknowledges the earlier publishes. Otherwise the client would resend them and
    /// be disconnected again, and subscribers would receive them each time.
    pub(super) fn fail_once_answered(&mut self, cx: &Cx<'_>, violation: Violation, out: &mut Outbox<'_>) {
        if self.owes_acknowledgement() {
            self.deferred_violation = Some(violation);
        } else {
            self.fail(cx, violation, out);
        }
    }

    /// Closes without a reply. The first packet is not CONNECT, so the peer's protocol version is unknown.
    pub(super) fn fail_silently(&mut self, cx: &Cx<'_>, violation: Violation, out: &mut Outbox<'_>) {
        self.event(violation.event(), violation.detail(), out);
        self.end(cx, Ending { closed: Closed::Violation(violation.reason()), publishes_will: false }, out);
    }

    fn fail_with(
        &mut self,
        cx: &Cx<'_>,
        reason: Reason,
        detail: &str,
        event: Event,
        peers_fault: bool,
        out: &mut Outbox<'_>,
    ) {
        let closed = match self.stage {
            Stage::Closed => return,
            Stage::Fresh(_) | Stage::Connecting(_) => {
                self.send_refusal(reason, detail, None, out);
                Closed::Refused(reason)
            }
            Stage::Connected(_) => {
                self.send_disconnect(reason, detail, None, out);
                if peers_fault { Closed::Violation(reason) } else { Closed::Server(reason) }
            }
        };
        out.event(event);
        self.end(cx, Ending { closed, publishes_will: true }, out);
    }

    /// Ends the session after a decoding error.
    pub(super) fn end_malformed(&mut self, cx: &Cx<'_>, error: DecodeError, out: &mut Outbox<'_>) {
        let reason = error.reason();
        let detail = format!("{error}");
        if !matches!(self.stage, Stage::Fresh(_)) {
            let event = self.event_of(EventKind::BadPacket, &detail);
            return self.fail_with(cx, reason, &detail, event, true, out);
        }
        let kind = match reason {
            Reason::UNSUPPORTED_PROTOCOL_VERSION => EventKind::UnacceptedProtocolVer,
            _ => EventKind::ProtocolError,
        };
        if let Some(version) = error.connack_version() {
            // [MQTT-3.1.2-2] [MQTT5-3.1.2-2]: the only reply to a peer with an unknown version.
            let properties = Properties::default();
            let connack = ConnAck { session_present: false, reason, properties };
            encode(&Packet::ConnAck(connack), version, &mut out.wire.bytes);
        }
        let setting = (error == DecodeError::PacketTooLarge).then_some(&Setting::Listener("pre_auth_packet_bytes_max"));
        out.event(Event { setting, ..self.event_of(kind, &detail) });
        self.end(cx, Ending { closed: Closed::Violation(reason), publishes_will: false }, out);
    }

    /// Closes without a reply, because the first bytes belong to another protocol. `detail` is logged.
    pub fn handle_foreign(&mut self, cx: &Cx<'_>, detail: &str, out: &mut Outbox<'_>) {
        self.event(EventKind::ProtocolError, detail, out);
        self.end(cx, Ending { closed: Closed::Violation(Reason::MALFORMED_PACKET), publishes_will: false }, out);
    }

    /// DISCONNECT from the client.
    pub(super) fn handle_disconnect(&mut self, cx: &Cx<'_>, disconnect: &Disconnect<'_>, out: &mut Outbox<'_>) {
        if matches!(self.stage, Stage::Connecting(_)) {
            self.event(EventKind::EnhancedAuthAbortByClient, "DISCONNECT during authentication", out);
            return self.end(cx, Ending { closed: Closed::ByClient, publishes_will: false }, out);
        }
        if let Some(expiry_s) = disconnect.properties.session_expiry_interval() {
            if expiry_s > 0 && !self.flags.has(Flag::AskedToPersist) {
                return self.fail(cx, Violation::ExpiryAfterZero, out); // [MQTT5-3.14.2.2.2]
            }
            self.expiry_s = super::handshake::clamp_expiry(&cx.tenant.settings, expiry_s);
        }
        self.event(EventKind::ByClient, "DISCONNECT", out);
        // [MQTT-3.14.4-3] [MQTT5-3.14.4-3]: reason 0x00 discards the will; 0x04 and every error publish it.
        let publishes_will = disconnect.reason != Reason::SUCCESS;
        self.end(cx, Ending { closed: Closed::ByClient, publishes_will }, out);
    }

    /// The client has closed the transport.
    pub fn handle_closed(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.hang_up(EventKind::ByClient, "closed without DISCONNECT", cx, out);
    }

    /// The transport has failed.
    pub fn handle_broken(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.hang_up(EventKind::ClientChannelError, "the connection broke", cx, out);
    }

    fn hang_up(&mut self, connected: EventKind, detail: &str, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let kind = match self.stage {
            Stage::Fresh(_) => EventKind::Probed,
            Stage::Connecting(_) => EventKind::ChannelError,
            Stage::Connected(_) | Stage::Closed => connected,
        };
        self.abandon(cx, Event::of(kind, None, detail), out);
    }

    /// Drops the connection without notifying the client. `event` is the only report of the cause.
    pub fn abandon(&mut self, cx: &Cx<'_>, event: Event, out: &mut Outbox<'_>) {
        if self.is_closed() {
            return;
        }
        if !self.is_ending() {
            out.event(self.attribute(event));
        }
        self.end(cx, Ending { closed: Closed::Transport, publishes_will: true }, out);
    }

    /// Ends the session from the server's side: takeover, shutdown, operator, redirection.
    pub fn close(&mut self, cx: &Cx<'_>, reason: Reason, server_reference: Option<&str>, out: &mut Outbox<'_>) {
        let mut detail = format!("{reason}");
        match self.stage {
            Stage::Closed => return,
            Stage::Fresh(_) => {}
            Stage::Connecting(_) if self.is_ending() => {}
            Stage::Connecting(_) => {
                let (code, why) = in_connack(reason);
                if !why.is_empty() {
                    detail = format!("{detail}: {why}");
                }
                self.send_refusal(code, why, server_reference, out);
            }
            Stage::Connected(_) => self.send_disconnect(reason, "", server_reference, out),
        }
        let kind = match reason {
            Reason::SESSION_TAKEN_OVER => {
                detail += ": another connection has this client id; if that repeats, give each client an id of its own";
                EventKind::Kicked
            }
            Reason::USE_ANOTHER_SERVER | Reason::SERVER_MOVED => EventKind::ServerRedirected,
            Reason::SERVER_BUSY => EventKind::ServerBusy,
            _ => EventKind::ByServer,
        };
        self.event(kind, &detail, out);
        let settings = &cx.tenant.settings;
        let publishes_will = match reason {
            Reason::SERVER_SHUTTING_DOWN => !settings.no_will_at_shutdown,
            // The client moves to another node of this cluster. A tenant's `redirect_to` does not count.
            Reason::USE_ANOTHER_SERVER
                if server_reference.is_none_or(|reference| reference != settings.redirect_to) =>
            {
                !settings.no_will_at_drain
            }
            _ => true,
        };
        self.end(cx, Ending { closed: Closed::Server(reason), publishes_will }, out);
    }

    /// Ends the session for an operator.
    pub fn expel(&mut self, cx: &Cx<'_>, expulsion: &Expulsion<'_>, out: &mut Outbox<'_>) {
        let Expulsion { reason, kind, detail, server_reference, publishes_will } = *expulsion;
        let closed = match self.stage {
            Stage::Fresh(_) | Stage::Closed => return,
            Stage::Connecting(_) if self.is_ending() => return,
            Stage::Connecting(_) => {
                self.send_refusal(in_connack(reason).0, "", server_reference, out);
                Closed::Refused(reason)
            }
            Stage::Connected(_) => {
                // DISCONNECT has no code for a ban, which a re-authentication can meet.
                let reason = if reason == Reason::BANNED { Reason::ADMINISTRATIVE_ACTION } else { reason };
                self.send_disconnect(reason, detail, server_reference, out);
                Closed::Server(reason)
            }
        };
        self.event(kind, detail, out);
        self.end(cx, Ending { closed, publishes_will }, out);
    }

    /// CONNACK with an error: Session Present is 0 [MQTT-3.2.2-4] [MQTT5-3.2.2-6], and the connection is closed
    /// [MQTT-3.2.2-5] [MQTT5-3.2.2-7].
    fn send_refusal(&self, reason: Reason, detail: &str, reference: Option<&str>, out: &mut Outbox<'_>) {
        self.send_explained(refusal, reason, detail, reference, out);
    }

    /// DISCONNECT, which only MQTT 5 has in this direction; the reason is an error [MQTT5-3.14.0-1].
    fn send_disconnect(&self, reason: Reason, detail: &str, reference: Option<&str>, out: &mut Outbox<'_>) {
        if self.version == Version::V5 {
            self.send_explained(disconnect_packet, reason, detail, reference, out);
        }
    }

    /// Sends a packet with reason string and server reference, or without if it would not fit [MQTT5-3.2.2-19]
    /// [MQTT5-3.14.2-3].
    fn send_explained(
        &self,
        packet: for<'b> fn(Reason, Properties<'b>) -> Packet<'b>,
        reason: Reason,
        detail: &str,
        reference: Option<&str>,
        out: &mut Outbox<'_>,
    ) {
        let mut block = Vec::new();
        if self.version == Version::V5 {
            let mut properties = PropertyWriter::new(&mut block);
            if let Some(reference) = reference {
                properties.str(PropertyId::ServerReference, reference);
            }
            if !detail.is_empty() && !self.flags.has(Flag::NoProblemInformation) {
                properties.str(PropertyId::ReasonString, detail);
            }
        }
        if !self.send(&packet(reason, Properties::new(&block)), out) {
            self.send(&packet(reason, Properties::default()), out);
        }
    }

    /// A `Close` is waiting for the inbox.
    fn is_ending(&self) -> bool {
        matches!(&self.stage, Stage::Connecting(connecting) if connecting.ending.is_some())
    }

    /// Every stage ends through this function.
    fn end(&mut self, cx: &Cx<'_>, ending: Ending, out: &mut Outbox<'_>) {
        match &mut self.stage {
            Stage::Closed => {}
            Stage::Connecting(connecting) if connecting.step == ConnectPhase::Attaching => {
                // An attach is in flight. `complete_connect` detaches cleanly when it completes.
                connecting.ending.get_or_insert(ending);
            }
            Stage::Fresh(_) | Stage::Connecting(_) => {
                self.will = None; // [MQTT-3.1.2-8]: a will is stored when CONNECT is accepted, so there is none yet.
                self.finish(cx, ending, out);
            }
            Stage::Connected(_) => self.finish(cx, ending, out),
        }
    }

    /// Releases the will, inbox, quotas and client id, and emits `Close`.
    pub(super) fn finish(&mut self, cx: &Cx<'_>, ending: Ending, out: &mut Outbox<'_>) {
        let outlives_s = if self.inbox.is_some() { self.expiry_s } else { 0 };
        if !ending.publishes_will {
            self.will = None; // [MQTT-3.1.2-10] [MQTT5-3.14.4-3]
        }
        let will = self.release_will(cx, outlives_s, out);
        let lookups = self.end_retained();
        self.end_overflow(true, out);
        if self.inbox.is_some() {
            if outlives_s > 0 {
                self.rejoin_groups(cx, out);
            }
            let mut state = DetachState { will, lookups, expiry_s: outlives_s, ..DetachState::default() };
            let undecided = self.leave_in_flight(&mut state);
            out.effects.push(Effect::Detach { state: Box::new(state), undecided });
        } else {
            self.give_back_shared(out); // [MQTT5-4.8.2-5]
        }
        self.release_quotas(cx);
        if self.flags.has(Flag::Registered) {
            self.flags.set(Flag::Registered, false);
            out.effects.push(Effect::Unregister);
        }
        if self.flags.has(Flag::Started) && outlives_s == 0 {
            self.event(EventKind::MqttSessionStop, "", out);
        }
        self.stage = Stage::Closed;
        out.effects.push(Effect::Close(ending.closed));
    }

    fn release_quotas(&mut self, cx: &Cx<'_>) {
        if self.flags.has(Flag::HoldsConnection) {
            self.flags.set(Flag::HoldsConnection, false);
            cx.tenant.quota.release(Resource::TotalConnections, 1);
        }
        self.subscriptions().for_each(|(full, _)| self.release_subscription(cx, full));
    }
}

const fn refusal(reason: Reason, properties: Properties<'_>) -> Packet<'_> {
    Packet::ConnAck(ConnAck { session_present: false, reason, properties })
}

const fn disconnect_packet(reason: Reason, properties: Properties<'_>) -> Packet<'_> {
    Packet::Disconnect(Disconnect { reason, properties })
}

/// The closest CONNACK code for a DISCONNECT code, and a reason string for the lost detail.
const fn in_connack(reason: Reason) -> (Reason, &'static str) {
    match reason {
        Reason::USE_ANOTHER_SERVER
        | Reason::SERVER_MOVED
        | Reason::SERVER_BUSY
        | Reason::QUOTA_EXCEEDED
        | Reason::NOT_AUTHORIZED
        | Reason::BANNED
        | Reason::CONNECTION_RATE_EXCEEDED => (reason, ""),
        Reason::SESSION_TAKEN_OVER => {
            (Reason::SERVER_UNAVAILABLE, "another connection with this client id arrived at the same moment")
        }
        Reason::SERVER_SHUTTING_DOWN => (Reason::SERVER_UNAVAILABLE, "this node is shutting down"),
        _ => (Reason::SERVER_UNAVAILABLE, ""),
    }
}
