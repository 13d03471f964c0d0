//! PUBACK, PUBREC and PUBCOMP: the client's side of deliveries with QoS 1 and 2.

use super::deliver::resend_rule;
use super::in_flight::{Awaits, InFlight, pubrel};
use super::{Cx, Effect, Outbox, Session, Violation};
use crate::packet::{Ack, PacketId};
use crate::reason::Reason;
use bifro_core::client::Version;
use bifro_core::event::EventKind;
use bifro_core::jobs::{Failure, Fate};

impl Session {
    /// PUBACK: a QoS 1 message is complete [MQTT-4.3.2-1] [MQTT5-4.3.2-3], whatever its reason [MQTT5-4.4.0-2].
    pub(super) fn handle_puback(&mut self, cx: &Cx<'_>, ack: &Ack<'_>, out: &mut Outbox<'_>) {
        match self.awaited(ack.packet_id) {
            Some((at, Awaits::Acknowledgement)) => self.finish_delivery(cx, at, ack.reason, out),
            Some(_) => self.handle_wrong_acknowledgement(cx, out),
            None => {}
        }
    }

    /// Handles PUBACKs for as long as each answers the oldest message in flight, as nearly all do. Returns how many.
    /// Any other is for [`Session::handle_packet`].
    pub fn handle_pubacks(&mut self, cx: &Cx<'_>, ids: impl Iterator<Item = PacketId>, out: &mut Outbox<'_>) -> usize {
        let is_plain = self.is_connected() && !cx.tenant.settings.debug_mode;
        let Some(outbound) = self.outbound.as_deref_mut().filter(|_| is_plain) else { return 0 };
        let mut handled = 0;
        for id in ids {
            let is_answered =
                |oldest: &mut InFlight| oldest.packet_id == id && oldest.awaits == Awaits::Acknowledgement;
            let Some(message) = outbound.in_flight.pop_front_if(is_answered) else { break };
            out.commit(message.seq);
            handled += 1;
        }
        if handled > 0 {
            self.last_packet_at = cx.now;
            outbound.silent_since = Some(cx.now);
            self.drain(cx, out); // [MQTT5-4.9.0-2]
        }
        handled
    }

    /// PUBREC: releases a QoS 2 message, or ends its delivery if the client refuses it.
    pub(super) fn handle_pubrec(&mut self, cx: &Cx<'_>, ack: &Ack<'_>, out: &mut Outbox<'_>) {
        match self.awaited(ack.packet_id) {
            // [MQTT5-4.4.0-2]
            Some((at, Awaits::Receipt)) if ack.reason.is_error() => self.finish_delivery(cx, at, ack.reason, out),
            Some((at, Awaits::Receipt)) if self.is_held_first(at) => self.hold_delivery(at, out),
            Some((_, Awaits::Nothing)) => {}
            Some((at, Awaits::Receipt | Awaits::Completion)) => self.release_delivery(cx, at, ack.packet_id, out),
            Some((_, Awaits::Acknowledgement)) => self.handle_wrong_acknowledgement(cx, out),
            // An unknown identifier is released unless the client refused it. MQTT 5 clients also get an error code.
            None if ack.reason.is_error() => {}
            None => {
                let is_v5 = self.version == Version::V5;
                let reason = if is_v5 { Reason::PACKET_IDENTIFIER_NOT_FOUND } else { Reason::SUCCESS };
                self.send(&pubrel(ack.packet_id, reason), out);
            }
        }
    }

    /// Whether the inbox must store a PUBREC before PUBREL is sent. Otherwise the message would be delivered again
    /// after a crash [MQTT-4.3.3-1] [MQTT5-4.3.3-4].
    fn is_held_first(&self, at: usize) -> bool {
        let seq = self.outbound.as_deref().and_then(|outbound| outbound.in_flight.get(at)?.seq);
        self.has_durable_inbox() && seq.is_some()
    }

    fn hold_delivery(&mut self, at: usize, out: &mut Outbox<'_>) {
        let in_flight = self.outbound.as_deref_mut().and_then(|outbound| outbound.in_flight.get_mut(at));
        if let Some(InFlight { packet_id, awaits, seq: Some(seq), .. }) = in_flight {
            *awaits = Awaits::Nothing;
            out.effects.push(Effect::Hold { seq: *seq, packet_id: *packet_id });
        }
    }

    /// Answer to [`Effect::Hold`]: the inbox has stored that the client has the message.
    pub fn handle_held(&mut self, cx: &Cx<'_>, packet_id: PacketId, out: &mut Outbox<'_>) {
        if self.is_connected()
            && let Some((at, Awaits::Nothing)) = self.awaited(packet_id)
        {
            self.release_delivery(cx, at, packet_id, out);
        }
    }

    /// The client has the message: PUBREL.
    fn release_delivery(&mut self, cx: &Cx<'_>, at: usize, packet_id: PacketId, out: &mut Outbox<'_>) {
        let resends = resend_rule(self.version, &cx.tenant.settings).is_some();
        let persistent = self.inbox.is_some();
        if let Some(outbound) = self.outbound.as_deref_mut() {
            outbound.await_pubcomp(at, cx.now, resends, persistent);
        }
        self.send(&pubrel(packet_id, Reason::SUCCESS), out); // [MQTT-4.3.3-1] [MQTT5-4.3.3-4]
    }

    /// PUBCOMP: a QoS 2 message is complete [MQTT-4.3.3-1] [MQTT5-4.3.3-5].
    pub(super) fn handle_pubcomp(&mut self, cx: &Cx<'_>, ack: &Ack<'_>, out: &mut Outbox<'_>) {
        match self.awaited(ack.packet_id) {
            Some((at, Awaits::Completion)) => self.finish_delivery(cx, at, ack.reason, out),
            Some(_) => self.handle_wrong_acknowledgement(cx, out),
            None => {}
        }
    }

    fn awaited(&self, packet_id: PacketId) -> Option<(usize, Awaits)> {
        let outbound = self.outbound.as_deref()?;
        let at = outbound.find(packet_id)?;
        outbound.in_flight.get(at).map(|message| (at, message.awaits))
    }

    fn finish_delivery(&mut self, cx: &Cx<'_>, at: usize, reason: Reason, out: &mut Outbox<'_>) {
        let Some(outbound) = self.outbound.as_deref_mut() else { return };
        let Some(message) = outbound.in_flight.remove(at) else { return };
        outbound.silent_since = Some(cx.now);
        match message.seq {
            // The delivery is over, but the queue must keep the message.
            Some(seq) if reason.is_error() && seq.is_ticket() => {
                out.effects.push(Effect::JobEnded(seq, Fate::Failed(Failure::Refused(reason.0))));
            }
            seq => out.commit(seq),
        }
        if cx.tenant.settings.debug_mode {
            self.event(EventKind::Confirmed, "", out);
        }
        self.drain(cx, out); // [MQTT5-4.9.0-2]: a place in the window is free again
    }

    /// A protocol error in MQTT 5. Ignored for older clients, which sometimes confuse identifiers.
    fn handle_wrong_acknowledgement(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        if self.version == Version::V5 {
            self.fail(cx, Violation::WrongAcknowledgement, out);
        }
    }
}
