//! Messages to the client. [`Session::deliver`] is the hot path: a QoS 0 message costs a few branches and the copy of
//! its encoding.
//!
//! While the queue is not empty, new messages are queued too, so that no message overtakes another of its topic and QoS
//! [MQTT-4.6.0-6] [MQTT5-4.6.0-6]. QoS 0 has a lane of its own: see [`super::queue`].

use super::alias::AliasUse;
use super::exchange::{Delivered, Delivery};
use super::flags::Flag;
use super::in_flight::{Awaits, InFlight, Kept, Outbound, ResendRule};
use super::queue::Queued;
use super::{Cx, Effect, Outbox, Session};
use crate::codec::{Burst, Fanout, PublishSpec};
use crate::packet::PacketId;
use crate::reason::Reason;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::event::{DropReason, Event, EventKind, Setting};
use bifro_core::ids::InboxSeq;
use bifro_core::jobs::{Failure, Fate};
use bifro_core::limits::CONGESTED_QOS0_BYTES_MAX;
use bifro_core::message::QoS;
use bifro_core::overflow::QueueLimit;
use bifro_core::pace::Window;
use bifro_core::ports::InboxMessage;
use bifro_core::settings::{TenantSettings, WhenFull};
use bifro_core::time::Instant;
use core::time::Duration;

impl Session {
    /// Delivers a message that matched a subscription of this session.
    #[inline]
    pub fn deliver(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        if !self.is_connected() {
            return Delivered::Dropped(DropReason::SessionClosed);
        }
        if self.is_holding() {
            return self.hold_behind_retained(cx, message, delivery, out);
        }
        if self.must_queue(delivery.qos, delivery.seq) || out.congested || message.awaits_blob() {
            return self.hold(cx, message, delivery, out);
        }
        self.transmit(cx, message, delivery, None, out)
    }

    /// Whether a new message must wait for the send window, or behind queued ones.
    #[inline]
    pub(super) fn must_queue(&self, qos: QoS, seq: Option<InboxSeq>) -> bool {
        match self.outbound.as_deref() {
            None => false,
            Some(outbound) if qos == QoS::AtMostOnce => {
                outbound.queue.holds_qos0(seq.is_some() || outbound.has_room(self.send_window))
            }
            Some(outbound) => !outbound.is_clear() || !outbound.has_room(self.send_window),
        }
    }

    /// Delivers all messages of `burst` at once, for a subscription without identifier and checks. Returns false,
    /// and does nothing, if [`Session::deliver`] might treat one of them differently.
    #[inline]
    pub fn deliver_burst(
        &mut self,
        settings: &TenantSettings,
        now: Instant,
        burst: &mut Burst,
        out: &mut Outbox<'_>,
    ) -> bool {
        let is_clear =
            self.is_connected() && !out.congested && !self.must_queue(QoS::AtMostOnce, None) && !self.is_holding();
        let fits = self.client_packet_bytes_max == 0 || burst.bytes() <= self.client_packet_bytes_max as usize;
        if !is_clear || !fits || self.flags.has(Flag::ChecksAll) || settings.debug_mode || self.aliases_out().is_some()
        {
            return false;
        }
        burst.append(self.version, now, out.wire);
        let count = u32::try_from(burst.messages().len()).expect("a burst is small");
        out.tally.publishes_sent = out.tally.publishes_sent.wrapping_add(count);
        self.publishes_sent += u64::from(count);
        true
    }

    /// Messages from the session's inbox.
    pub fn handle_inbox(&mut self, cx: &Cx<'_>, messages: Vec<InboxMessage>, out: &mut Outbox<'_>) {
        let last = messages.iter().rev().find_map(|message| message.seq);
        if let (Some(inbox), Some(last)) = (self.inbox.as_deref_mut(), last) {
            inbox.next = InboxSeq(last.0 + 1);
        }
        for InboxMessage { seq, message, qos, retain, subscription_ids, check_delivery } in &messages {
            let mut fanout = Fanout::of(message, cx.now);
            let (subscription_ids, check) = (subscription_ids.as_slice(), *check_delivery);
            let (qos, retain, seq) = (*qos, *retain, *seq);
            self.deliver(cx, &mut fanout, &Delivery { qos, retain, subscription_ids, check, seq, shared: None }, out);
        }
        if self.requests.is_some() {
            self.continue_retained(cx, out);
        }
    }

    /// The connection is writable again, or a blob is no longer pending: sends queued messages.
    pub fn handle_writable(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.drain(cx, out);
    }

    /// Whether a queued message is waiting only for room on the wire. The driver calls [`Session::handle_writable`]
    /// when the wire has drained.
    #[inline]
    pub fn wants_writable(&self) -> bool {
        let has_next = |outbound: &Outbound| outbound.queue.can_send(outbound.has_room(self.send_window));
        self.is_connected() && self.outbound.as_deref().is_some_and(has_next)
    }

    /// Puts a PUBLISH on the wire, or drops it.
    pub(super) fn transmit(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        resumes: Option<PacketId>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        // A resent message is not checked again, because its identifier is already in use [MQTT5-4.4.0-1].
        if resumes.is_none() {
            // A worker has the permission for its queue instead.
            let is_checked = (delivery.check || self.flags.has(Flag::ChecksAll)) && !is_ticket(delivery.seq);
            if is_checked && !self.may_receive(cx, message.view.topic, delivery) {
                return self.withhold(cx, message, delivery, out);
            }
            if message.is_expired() {
                return self.discard(cx, DropReason::Expired, message.view.topic, delivery, out); // [MQTT5-3.3.2-5]
            }
        }
        if message.view.blob.is_some() && message.view.payload.is_empty() {
            debug_assert!(!message.awaits_blob(), "such a message is queued");
            return self.discard(cx, DropReason::PayloadLost, message.view.topic, delivery, out);
        }
        let packet_id = match (delivery.qos, resumes) {
            (QoS::AtMostOnce, _) => None, // [MQTT-2.3.1-5]
            (_, Some(packet_id)) => Some(packet_id),
            (_, None) => Some(self.new_packet_id(delivery.seq)),
        };
        let alias = self.aliases_out().and_then(|aliases| aliases.choose(message.view.topic));
        let spec = PublishSpec {
            version: self.version,
            dup: resumes.is_some(), // [MQTT-3.3.1-1] [MQTT-3.3.1-3]
            qos: delivery.qos,
            retain: delivery.retain,
            packet_id,
            alias: alias.map(|AliasUse { alias, sets }| (alias, sets)),
            subscription_ids: delivery.subscription_ids,
            packet_bytes_max: self.client_packet_bytes_max,
        };
        if !message.append(&spec, out.wire) {
            let detail = "a message is dropped: it is larger than the Maximum Packet Size that the client has set";
            out.event(self.event_of(EventKind::OversizePacketDropped, detail).on(message.view.topic));
            return self.discard(cx, DropReason::Oversize, message.view.topic, delivery, out); // [MQTT5-3.1.2-25]
        }
        out.tally.publishes_sent = out.tally.publishes_sent.wrapping_add(1);
        self.publishes_sent += 1;
        if let (Some(alias), Some(aliases)) = (alias, self.aliases_out()) {
            aliases.confirm(alias, message.view.topic);
        }
        match packet_id {
            Some(packet_id) => self.track_in_flight(cx, message, delivery, packet_id, resumes.is_none()),
            None => out.commit(delivery.seq),
        }
        if cx.tenant.settings.debug_mode {
            out.event(self.event_of(EventKind::Pushed, "").on(message.view.topic));
        }
        Delivered::Sent
    }

    /// The packet identifier for a message that is not known to have been sent before.
    fn new_packet_id(&mut self, seq: Option<InboxSeq>) -> PacketId {
        match seq {
            Some(seq) if self.has_durable_inbox() && !seq.is_ticket() => seq.packet_id(),
            _ => self.outbound.get_or_insert_default().peek_id(),
        }
    }

    /// Records a sent message as in flight.
    #[inline(never)]
    fn track_in_flight(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        packet_id: PacketId,
        is_new_id: bool,
    ) {
        let rule = resend_rule(self.version, &cx.tenant.settings);
        let is_given = self.has_durable_inbox() && delivery.seq.is_some_and(|seq| !seq.is_ticket());
        let may_be_given_back = self.inbox.is_none() && delivery.shared.is_some();
        let outbound = self.outbound.get_or_insert_default();
        if is_new_id && !is_given {
            outbound.use_id();
        }
        // Retained messages are not in the inbox. They are handed to it if the connection closes before they are
        // acknowledged.
        let may_be_left = self.inbox.is_some() && delivery.seq.is_none();
        let kept = (rule.is_some() || may_be_given_back || may_be_left).then(|| {
            let shared = outbound.shared_name(delivery).filter(|_| may_be_given_back);
            Box::new(Kept::new(message.message().clone(), delivery, shared, cx.now))
        });
        if let Some(rule) = rule {
            outbound.resend_at.get_or_insert(cx.now + rule.after);
        }
        if delivery.qos == QoS::ExactlyOnce && self.version != Version::V5 {
            outbound.window_max = cx.tenant.settings.mqtt_3_qos2_send_maximum;
        }
        let awaits = if delivery.qos == QoS::ExactlyOnce { Awaits::Receipt } else { Awaits::Acknowledgement };
        if outbound.in_flight.is_empty() {
            outbound.silent_since = Some(cx.now);
        }
        outbound.in_flight.push_back(InFlight { packet_id, awaits, seq: delivery.seq, kept });
    }

    /// Queues a message that cannot be sent now. A congested connection loses QoS 0 instead, once some are queued.
    fn hold(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        let outbound = self.outbound.get_or_insert_default();
        if outbound.queue.is_empty() {
            outbound.blob_bytes_ahead = out.wire.blob_bytes() as u32;
        }
        // A message stored in an inbox is always queued, whatever its QoS.
        if out.congested && delivery.qos == QoS::AtMostOnce && delivery.seq.is_none() && !self.has_spare_room(cx) {
            if !core::mem::replace(&mut self.outbound.get_or_insert_default().has_dropped_qos0, true) {
                let detail = "it reads too slowly: messages of QoS 0 are dropped; this is logged once per connection";
                self.limit_event(EventKind::Overflowed, detail, &Setting::Node("limits.write_high_water_bytes"), out);
            }
            return self.discard(cx, DropReason::ChannelError, message.view.topic, delivery, out);
        }
        let delivered = self.enqueue(cx, message, delivery, out);
        self.end_if_overrun(cx, out);
        delivered
    }

    /// Disconnects the client if its queue has taken a message beyond a limit. A client that stayed connected could not
    /// know that it misses messages. Call it when the session is not in the middle of other work.
    #[inline]
    pub(super) fn end_if_overrun(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        if let Some(limit) = self.outbound.as_deref().and_then(|outbound| outbound.overrun.as_deref().copied()) {
            core::hint::cold_path();
            let detail = format!("it reads too slowly, and its queue is full: {limit}; use a persistent session");
            let event = Event::of(EventKind::Overflowed, None, detail).because_of(limit.setting());
            self.put_out(cx, Reason::QUOTA_EXCEEDED, event, out);
        }
    }

    /// Whether a congested connection may still queue QoS 0. It must not come to slow its publishers down by that.
    ///
    /// What was published while a blob travelled arrives together with it, other blobs too. So each blob that the
    /// connection holds adds as much room as it takes.
    fn has_spare_room(&self, cx: &Cx<'_>) -> bool {
        let window = Window::of(&cx.tenant.settings);
        self.outbound.as_deref().is_none_or(|Outbound { queue, blob_bytes_ahead, .. }| {
            let bytes = (*blob_bytes_ahead as usize + 2 * queue.blob_bytes()).min(window.bytes as usize);
            queue.bytes() < bytes.max(CONGESTED_QOS0_BYTES_MAX) && queue.len() < window.messages
        })
    }

    /// Puts a message into the queue, or drops it at a limit. Call [`Self::end_if_overrun`] later.
    #[inline]
    pub(super) fn enqueue(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        let view = &message.view;
        let bytes = view.topic.len() + view.properties.len() + view.payload_bytes();
        if delivery.seq.is_none() && !self.make_room(cx, bytes, delivery.qos, out) {
            return self.discard(cx, DropReason::Overflow, message.view.topic, delivery, out);
        }
        let queued = self.queued(message, delivery);
        let outbound = self.outbound.get_or_insert_default();
        if outbound.in_flight.is_empty() && outbound.is_clear() {
            outbound.silent_since = Some(cx.now);
        }
        outbound.queue.push(queued);
        Delivered::Queued
    }

    /// A delivery in the form in which it waits.
    #[inline]
    pub(super) fn queued(&mut self, message: &mut Fanout<'_>, delivery: &Delivery<'_>) -> Queued {
        Queued {
            message: message.message().clone(),
            subscription_ids: delivery.subscription_ids.into(),
            seq: delivery.seq,
            shared: self.outbound.get_or_insert_default().shared_name(delivery),
            resumes: None,
            qos: delivery.qos,
            retain: delivery.retain,
            check: delivery.check,
            exempt: delivery.seq.is_some(),
        }
    }

    /// Makes room for a message, by dropping old QoS 0 messages. Returns false if the new message is dropped instead.
    fn make_room(&mut self, cx: &Cx<'_>, bytes: usize, qos: QoS, out: &mut Outbox<'_>) -> bool {
        let settings = &cx.tenant.settings;
        loop {
            let Outbound { queue, overrun, .. } = &mut **self.outbound.get_or_insert_default();
            let is_own_limit = || cx.tenant.quota.is_memory_at(100, 0);
            let memory =
                cx.over_budget.then(|| if is_own_limit() { QueueLimit::TenantMemory } else { QueueLimit::Memory });
            let Some(limit) = memory.or_else(|| queue.limit(settings, bytes)) else { return true };
            let oldest = if settings.qos0_drop_oldest { queue.take_oldest_qos0() } else { None };
            if oldest.is_none() && qos != QoS::AtMostOnce && settings.inbox_when_full == WhenFull::Refuse {
                // It is queued all the same, so that a shared group gets it back.
                *overrun = Some(Box::new(limit));
                return true;
            }
            if let Some(detail) = queue.overflow(limit) {
                self.limit_event(EventKind::Overflowed, &detail, limit.setting(), out);
            }
            let Some(oldest) = oldest else { return false };
            self.discard(cx, DropReason::Overflow, oldest.message.topic(), &oldest.delivery(), out);
        }
    }

    /// Drops a message that the client may not read. If a group gave it before that was known, the group gets it back.
    /// Otherwise this member was the last resort, and the message would only return.
    #[cold]
    fn withhold(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        let mut seq = delivery.seq;
        if !delivery.check && delivery.qos != QoS::AtMostOnce {
            match (seq.take(), delivery.shared, out.effects.last_mut()) {
                (Some(seq), _, Some(Effect::HandBack(seqs))) => seqs.push(seq),
                (Some(seq), ..) => out.effects.push(Effect::HandBack([seq].into())),
                (None, Some((filter, group)), _) => {
                    let (filter, group, message) = (filter.into(), group.clone(), message.message().clone());
                    out.effects.push(Effect::Redeliver { filter, group, message });
                }
                (None, None, _) => {}
            }
        }
        self.discard(cx, DropReason::NoSubPermission, message.view.topic, &Delivery { seq, ..*delivery }, out)
    }

    /// Drops a message, counts it and commits it.
    #[cold]
    fn discard(
        &mut self,
        cx: &Cx<'_>,
        reason: DropReason,
        topic: &str,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        out.tally.dropped(reason);
        match (delivery.seq.filter(|seq| seq.is_ticket()), reason) {
            (Some(job), DropReason::Oversize) => {
                out.effects.push(Effect::JobEnded(job, Fate::Failed(Failure::TooLarge)))
            }
            (Some(job), DropReason::Expired) => out.effects.push(Effect::JobEnded(job, Fate::Expired)),
            _ => out.commit(delivery.seq),
        }
        if let Some(requests) = self.requests.as_deref_mut() {
            requests.lookups.held.note_dropped(topic);
        }
        if cx.tenant.settings.debug_mode {
            let mut event = self.event_of(EventKind::Dropped, "").on(topic);
            event.qos = Some(delivery.qos);
            event.dropped = Some(reason);
            out.event(event);
        }
        Delivered::Dropped(reason)
    }

    /// Sends queued messages while the window and the wire allow it, up to the connection's share of a turn.
    #[inline(always)]
    pub(super) fn send_queued(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let start = out.wire.len();
        while !out.congested && out.wire.len() - start < out.share && self.wants_writable() {
            let Some(outbound) = self.outbound.as_deref_mut() else { break };
            let has_room = outbound.has_room(self.send_window);
            let Some(queued) = outbound.queue.pop(has_room) else { break };
            let mut fanout = Fanout::of(&queued.message, cx.now);
            self.transmit(cx, &mut fanout, &queued.delivery(), queued.resumes, out);
        }
    }

    /// Sends queued messages, and goes on with what has waited for them.
    pub(super) fn drain(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.send_queued(cx, out);
        self.end_overflow(false, out);
        if self.requests.is_some() {
            self.continue_retained(cx, out);
        }
    }

    /// Logs the number of dropped messages if the queue has recovered from an overflow, or the session `ends`.
    pub(super) fn end_overflow(&mut self, ends: bool, out: &mut Outbox<'_>) {
        if let Some(detail) = self.outbound.as_deref_mut().and_then(|outbound| outbound.queue.end_overflow(ends)) {
            self.event(EventKind::Overflowed, &detail, out);
        }
    }

    /// Gives the shared messages of a transient session to other members of their groups: those not acknowledged with
    /// QoS 1 and those never sent, but not those sent with QoS 2 [MQTT5-4.8.2-4] [MQTT5-4.8.2-5].
    pub(super) fn give_back_shared(&mut self, out: &mut Outbox<'_>) {
        let Some(mut outbound) = self.outbound.take() else { return };
        let sent = outbound.in_flight.drain(..).filter(|message| message.awaits == Awaits::Acknowledgement);
        let sent = sent.filter_map(|message| {
            let Kept { message, shared, .. } = *message.kept?;
            Some((message, shared?))
        });
        let unsent = outbound.queue.into_items().filter(|queued| queued.qos != QoS::AtMostOnce);
        for (message, shared) in sent.chain(unsent.filter_map(|queued| Some((queued.message, queued.shared?)))) {
            out.effects.push(Effect::Redeliver { filter: shared.filter.clone(), group: shared.group.clone(), message });
        }
    }
}

fn is_ticket(seq: Option<InboxSeq>) -> bool {
    seq.is_some_and(InboxSeq::is_ticket)
}

/// How to resend on a live connection: never for MQTT 5 [MQTT5-4.4.0-1].
pub(super) fn resend_rule(version: Version, settings: &TenantSettings) -> Option<ResendRule> {
    let resends = version != Version::V5 && settings.resend_timeout_s > 0;
    resends.then(|| ResendRule {
        after: Duration::from_secs(settings.resend_timeout_s.into()),
        times_max: settings.resend_times_max,
    })
}
