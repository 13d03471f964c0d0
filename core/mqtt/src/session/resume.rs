//! Session state across connections. At CONNACK the stored state is restored, and messages in flight are resent in
//! order [MQTT-4.4.0-1] [MQTT5-4.4.0-1]. At close the state is handed back to the inbox.

use super::connect::Connecting;
use super::flags::Flag;
use super::in_flight::{Awaits, InFlight, Kept, pubrel};
use super::queue::Queued;
use super::{Cx, Effect, Outbox, PublishToken, Session, Violation};
use crate::packet::PacketId;
use crate::reason::Reason;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::event::EventKind;
use bifro_core::message::QoS;
use bifro_core::ports::{self, Attached, DetachState, InHand, InboxMessage, Left};

impl Session {
    /// Completes the connect after the inbox, if any, is attached. Detaches immediately if the session has ended
    /// meanwhile.
    pub(super) fn complete_connect(
        &mut self,
        cx: &Cx<'_>,
        attached: Attached,
        connecting: Box<Connecting>,
        out: &mut Outbox<'_>,
    ) {
        let Attached { present, subscriptions, received_qos2, in_flight, lookups, .. } = attached;
        self.resume_lookups(lookups);
        if present {
            self.restore_in_flight(in_flight, connecting.first_packet_id, out);
        }
        if self.has_durable_inbox() {
            self.outbound.get_or_insert_default().reserve_ids();
        }
        if !received_qos2.is_empty() {
            self.inbound.get_or_insert_default().resume(received_qos2);
        }
        if let Some(ending) = connecting.ending {
            self.will = None; // there was no CONNACK, so there is no will
            return self.finish(cx, ending, out);
        }
        if let Some(outbound) =
            super::alias::OutboundAliases::new(connecting.alias_maximum, cx.tenant.settings.topic_alias_max)
        {
            self.aliases.get_or_insert_default().outbound = Some(outbound);
        }
        // [MQTT-3.2.2-1] [MQTT-3.2.2-2] [MQTT-3.2.2-3] [MQTT5-3.2.2-2]
        let is_sent = self.send_connack(cx, &connecting, present, out);
        if !is_sent {
            self.will = None; // as above
            return self.fail(cx, Violation::ConnAckTooLarge, out);
        }
        self.flags.set(Flag::Started, true);
        out.effects.push(Effect::Connected);
        self.event(EventKind::ClientConnected, if present { "session present" } else { "" }, out);
        if !present {
            self.event(EventKind::MqttSessionStart, "", out);
        }
        self.keep_for_re_authentication(*connecting);
        for (filter, options) in subscriptions {
            out.note_subscription(&filter);
            self.subscriptions.get_or_insert_default().set(&filter, options, None);
        }
        // Permissions may have changed while the client was away.
        self.flags.set(Flag::ChecksAll, present);
        if let Some(outbound) = self.outbound.as_deref_mut()
            && !outbound.in_flight.is_empty()
            && self.version != Version::V5
        {
            // Only QoS 2 messages are in flight at this point.
            outbound.window_max = cx.tenant.settings.mqtt_3_qos2_send_maximum;
        }
        self.resend_released(out);
        self.recheck_subscriptions(cx, out);
        self.drain(cx, out);
        self.auto_subscribe(cx, out);
    }

    /// PUBLISHes wait in the queue with their identifiers, since the client's Receive Maximum may be smaller now;
    /// PUBRELs are in flight at once.
    fn restore_in_flight(&mut self, in_flight: Vec<ports::InFlight>, first_packet_id: u16, out: &mut Outbox<'_>) {
        let outbound = self.outbound.get_or_insert_default();
        outbound.start_ids_at(first_packet_id);
        for ports::InFlight { packet_id, released, message } in in_flight {
            let InboxMessage { seq, message, qos, retain, subscription_ids, check_delivery } = message;
            // The last connection has got it, and has ended without a report. QoS 0 is never repeated.
            if qos == QoS::AtMostOnce {
                out.commit(seq);
                continue;
            }
            if released {
                outbound.in_flight.push_back(InFlight { packet_id, awaits: Awaits::Completion, seq, kept: None });
                continue;
            }
            outbound.queue.push(Queued {
                message,
                subscription_ids,
                seq,
                shared: None,
                resumes: Some(packet_id),
                qos,
                retain,
                check: check_delivery,
                exempt: true,
            });
        }
    }

    /// Resends PUBREL for released messages [MQTT-4.4.0-1] [MQTT5-4.4.0-1].
    fn resend_released(&self, out: &mut Outbox<'_>) {
        let Some(outbound) = self.outbound.as_deref() else { return };
        for message in &outbound.in_flight {
            self.send(&pubrel(message.packet_id, Reason::SUCCESS), out);
        }
    }

    /// The inbox has a new leader.
    pub fn handle_inbox_moved(&self, out: &mut Outbox<'_>) {
        if self.is_connected() && self.inbox.is_some() {
            out.effects.push(Effect::Reattach(self.in_hand()));
        }
    }

    fn in_hand(&self) -> InHand {
        let next = self.inbox.as_deref().map_or_default(|inbox| inbox.next);
        let Some(outbound) = self.outbound.as_deref() else { return InHand { seqs: Vec::new(), next } };
        let in_flight = outbound.in_flight.iter().filter_map(|message| message.seq);
        let waiting = outbound.queue.iter().filter_map(|queued| queued.seq);
        let held = self.requests.iter().flat_map(|requests| requests.lookups.held_seqs());
        InHand { seqs: in_flight.chain(waiting).chain(held).filter(|seq| !seq.is_ticket()).collect(), next }
    }

    /// Fills `state` for the session's next connection. Returns the QoS 2 publishes that are still being routed.
    pub(super) fn leave_in_flight(&mut self, state: &mut DetachState) -> Vec<(PublishToken, PacketId)> {
        state.in_hand = self.in_hand();
        let inbound = self.inbound.take();
        state.received_qos2 = inbound.as_ref().map_or_default(|inbound| inbound.received_qos2());
        let undecided = inbound.map_or_default(|inbound| inbound.undecided_qos2());
        let Some(outbound) = self.outbound.take() else { return undecided };
        for message in outbound.in_flight {
            let released = message.awaits == Awaits::Completion;
            let left = match (message.seq, message.kept) {
                (Some(seq), _) if seq.is_ticket() => continue,
                (Some(seq), _) => Left::Stored(seq),
                (None, Some(kept)) => Left::Unstored(Box::new(unstored(*kept, message.awaits))),
                (None, None) => continue,
            };
            state.in_flight.push((message.packet_id, released, left));
        }
        // Retained messages join the end of the inbox, where they must not follow a newer value of their topic.
        let mut newer = BTreeSet::<(bool, Box<str>)>::new();
        let key = |queued: &Queued| (queued.qos == QoS::AtMostOnce, queued.message.topic().into());
        let has_unstored = outbound.queue.iter().any(|queued| queued.seq.is_none());
        let mut resent = Vec::new();
        for queued in outbound.queue.into_items().rev() {
            match (queued.resumes, queued.seq) {
                (Some(packet_id), Some(seq)) => resent.push((packet_id, false, Left::Stored(seq))),
                (None, Some(seq)) if has_unstored && !seq.is_ticket() && queued.message.retain() => {
                    newer.insert(key(&queued));
                }
                (None, None) if (queued.qos != QoS::AtMostOnce || queued.exempt) && !newer.contains(&key(&queued)) => {
                    state.waiting.push(queued.into_inbox_message())
                }
                _ => {}
            }
        }
        state.waiting.reverse();
        state.in_flight.extend(resent.into_iter().rev());
        undecided
    }
}

/// Converts an in-flight message that is not in the inbox, so that the inbox can store it.
fn unstored(kept: Kept, awaits: Awaits) -> InboxMessage {
    let qos = if awaits == Awaits::Acknowledgement { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
    let Kept { message, retain, subscription_ids, .. } = kept;
    InboxMessage { seq: None, message, qos, retain, subscription_ids, check_delivery: false }
}
