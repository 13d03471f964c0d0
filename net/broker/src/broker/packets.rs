//! Decodes received bytes and passes the packets to the session.
//!
//! Packets are decoded in place, normally in the ring's buffer. The connection's `partial` buffer is used if a packet
//! spans several receives or the session is not accepting packets. It holds at most one incomplete packet, whose size
//! the decoder has checked, plus what the kernel received before reading was paused. Only the header of an oversized
//! PUBLISH is decoded; the rest is discarded as it arrives.

use super::Broker;
use crate::clients::conn::PauseReasons;
use crate::connect::greeting;
use crate::hub::Source;
use crate::publish;
use crate::session::{decisions, order};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{PublisherKey, Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::settings::Resource;
use bifro_mqtt::codec::{DecodeError, PLAIN_ACK_BYTES, decode, decode_oversize, decode_publish, plain_pubacks};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{PublishRequest, PublishToken};

/// An incomplete packet up to this size never closes its connection, even when memory is short.
const PARTIAL_SPARED_BYTES: usize = 16 << 10;

impl Broker {
    /// Handles MQTT bytes that have passed all stages.
    pub(super) fn feed(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        // Only the end of a split packet is copied. The packets behind it are decoded in place.
        if let Some((end, rest)) =
            conn.activity.partial.missing_bytes().and_then(|missing| bytes.split_at_checked(missing))
            && !rest.is_empty()
        {
            self.feed_whole(slot, end);
            return self.feed_whole(slot, rest);
        }
        self.feed_whole(slot, bytes);
    }

    fn feed_whole(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        let Some(bytes) = conn.activity.to_mut().partial.skip_refused(bytes) else {
            return conn.session.handle_part(self.hub.clients.now);
        };
        if conn.activity.partial.is_empty() {
            let consumed = self.decode_all(slot, bytes);
            let rest = &bytes[consumed..];
            if let Some(conn) = self.hub.clients.conns.get_mut(slot).filter(|_| !rest.is_empty()) {
                conn.activity.to_mut().partial.put(rest.to_vec());
                self.hub.clients.recount(slot);
            }
            return;
        }
        let mut partial = conn.activity.to_mut().partial.take_with(bytes);
        let consumed = self.decode_all(slot, &partial);
        if consumed == partial.len() {
            partial = Vec::new();
        } else {
            partial.drain(..consumed);
        }
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        if !partial.is_empty() {
            conn.session.handle_part(self.hub.clients.now);
        }
        let (is_large, tenant) = (partial.len() > PARTIAL_SPARED_BYTES, conn.session.tenant());
        conn.activity.to_mut().partial.put(partial);
        self.hub.clients.recount(slot);
        if is_large {
            self.bound_partial(slot, tenant);
        }
    }

    /// Closes a connection in the middle of a large packet, if its tenant may use no more memory.
    fn bound_partial(&mut self, slot: Slot, tenant: TenantIdx) {
        let tenant = self.hub.clients.tenants.ctx(tenant);
        if tenant.quota.is_memory_at(100, 0) {
            let event = Event::of(EventKind::OutOfTenantResource, None, "no memory is left for an unfinished packet");
            let event = event.because_of(Resource::TotalSessionMemoryBytes.setting());
            self.hub.clients.put_out(slot, Reason::QUOTA_EXCEEDED, event);
        } else if self.hub.clients.budget.is_overrun(tenant) {
            self.hub.clients.close(slot, Reason::SERVER_BUSY);
        }
        self.run_effects();
        self.hub.clients.recount(slot);
    }

    /// Decodes and handles packets until one is incomplete or the session blocks or ends. Returns the bytes consumed.
    ///
    /// A blocked session pauses reading only if more input arrives. Most clients wait for a response, so this usually
    /// avoids cancelling the receive.
    fn decode_all(&mut self, slot: Slot, bytes: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return bytes.len() };
            if conn.closing || at == bytes.len() {
                return bytes.len();
            }
            if !conn.session.wants_packets() {
                let reads_on = conn.session.is_asking() && bytes.len() - at < PARTIAL_SPARED_BYTES;
                self.hub.clients.pause(slot, if reads_on { PauseReasons::DECISION } else { PauseReasons::SESSION });
                return at;
            }
            let (options, tenant, key) =
                (conn.session.decode_options(), conn.session.tenant(), conn.session.publisher_key());
            let may_wait = conn.session.is_subscribing();
            if self.hub.clients.tenants.ctx(tenant).quota.slows_clients() && self.hub.clients.throttle(slot, bytes[at])
            {
                return at;
            }
            if self.hub.router.is_crowded()
                && order::defer_publish(&mut self.hub.clients, self.hub.services.peek(), slot, bytes[at])
            {
                return at;
            }
            let handled = match decode_publish(&bytes[at..], &options) {
                Some((publish, length)) => {
                    let packet = &Packet::Publish(publish);
                    (!(may_wait && order::must_wait(&mut self.hub, slot, packet))
                        && self.offer_packet(slot, tenant, key, packet))
                    .then_some(length)
                }
                None => self.handle_pubacks(slot, &bytes[at..]).or_else(|| self.decode_other(slot, &bytes[at..])),
            };
            let Some(length) = handled else {
                self.bound_waiting(slot, bytes.len() - at);
                return at;
            };
            at += length;
        }
    }

    /// Stops reading if many bytes wait behind an earlier packet.
    #[inline(never)]
    fn bound_waiting(&mut self, slot: Slot, bytes: usize) {
        if bytes >= PARTIAL_SPARED_BYTES
            && self.hub.clients.conns.get(slot).is_some_and(|conn| conn.paused.has(PauseReasons::ORDER))
        {
            self.hub.clients.pause(slot, PauseReasons::SESSION);
        }
    }

    /// Handles the first packet of `bytes`, or the error in it. Returns the bytes consumed, or `None` if it must wait.
    #[inline(never)]
    fn decode_other(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        let session = &self.hub.clients.conns.get(slot)?.session;
        let (options, tenant, key) = (session.decode_options(), session.tenant(), session.publisher_key());
        match decode(bytes, &options) {
            // A packet is large, so it is passed on by reference.
            Ok(Some((ref packet, length))) => (!order::must_wait(&mut self.hub, slot, packet)
                && self.offer_packet(slot, tenant, key, packet))
            .then_some(length),
            Ok(None) => None,
            Err(DecodeError::PacketTooLarge) if session.passes_over_excess() => self.refuse_oversize(slot, bytes),
            Err(error) => {
                let advice = greeting::recognise(bytes).filter(|_| options.version.is_none());
                self.hub.clients.with_session(slot, |session, cx, out| match advice {
                    Some(advice) => session.handle_foreign(cx, advice, out),
                    None => session.handle_malformed(cx, error, out),
                });
                self.run_effects();
                Some(bytes.len())
            }
        }
    }

    /// Passes the PUBACKs at the start of `bytes` to their session in one call. Returns the bytes consumed, if any.
    #[inline(never)]
    fn handle_pubacks(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        // Whoever traces packets sees them one by one.
        plain_pubacks(bytes).next().filter(|_| self.hub.clients.observers.packets.is_none())?;
        let ids = plain_pubacks(bytes);
        let handled = self.hub.clients.with_session(slot, |session, cx, out| session.handle_pubacks(cx, ids, out))?;
        self.hub.clients.metrics.packets_received.add(handled as u64);
        self.run_effects();
        (handled > 0).then_some(handled * PLAIN_ACK_BYTES)
    }

    /// Refuses an oversized PUBLISH. Returns how many of `bytes` belong to it, or `None` if its header is incomplete.
    fn refuse_oversize(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        let conn = self.hub.clients.conns.get_mut(slot)?;
        let publish = match decode_oversize(bytes, &conn.session.decode_options()) {
            Ok(publish) => publish?,
            Err(error) => {
                self.hub.clients.with_session(slot, |session, cx, out| session.handle_malformed(cx, error, out));
                self.run_effects();
                return Some(bytes.len());
            }
        };
        let passed = publish.packet_bytes.min(bytes.len());
        conn.activity.to_mut().partial.refuse(publish.packet_bytes - passed);
        self.hub.clients.metrics.packets_received.add(1);
        self.hub.clients.metrics.publishes_received.add(1);
        self.hub.clients.with_session(slot, |session, cx, out| {
            cx.tenant.quota.charge(Resource::TotalInboundBytesPerSecond, publish.packet_bytes as u64, cx.now);
            session.handle_oversize(cx, &publish, out);
        });
        self.run_effects();
        Some(passed)
    }

    /// Handles a packet. Returns false if it must wait for a decision.
    #[inline(always)]
    fn offer_packet(&mut self, slot: Slot, tenant: TenantIdx, key: PublisherKey, packet: &Packet<'_>) -> bool {
        if self.cluster.stale.is_in_doubt() {
            let is_retained = matches!(packet, Packet::Publish(publish) if publish.retain);
            let is_qos0 = matches!(packet, Packet::Publish(publish) if publish.packet_id.is_none());
            if (is_retained || is_qos0 || matches!(packet, Packet::Connect(_)))
                && self.cluster.stale.hold(&mut self.hub.clients, slot)
            {
                return false;
            }
            if is_retained && self.cluster.stale.close_if_stale(&mut self.hub.clients, slot, !is_qos0) {
                self.run_effects();
                return true;
            }
        }
        if let Some(service) = &self.topic_service
            && decisions::ask_about_packet(&**service, &mut self.hub.clients, slot, packet)
        {
            return false;
        }
        self.hub.clients.metrics.packets_received.add(1);
        let is_publish = matches!(packet, Packet::Publish(_));
        let request = self.hub.clients.handle_packet(slot, packet);
        self.hub.clients.queue_effects(slot);
        if is_publish {
            self.hub.clients.metrics.publishes_received.add(1);
            if self.hub.clients.budget.is_starved(self.hub.clients.tenants.ctx(tenant)) {
                self.hub.clients.pause_for_budget(slot);
            }
        }
        if let Some(request) = &request {
            self.publish(slot, tenant, key, request);
        }
        self.run_effects();
        true
    }

    /// Passes the message of a PUBLISH to the router.
    #[inline(always)]
    fn publish(&mut self, slot: Slot, tenant: TenantIdx, key: PublisherKey, request: &PublishRequest<'_>) {
        let hub = &mut self.hub;
        let client = if request.retain { hub.clients.identity(slot).map(|identity| identity.0) } else { None };
        let (view, waiter) = (&request.view(key), request.token.map(|token| (slot, token)));
        // Other messages count when they are acknowledged.
        if waiter.is_none() {
            hub.clients.outboxes.traffic.of(tenant).messages_received.add(1);
        }
        if hub.clients.observers.messages.is_some() {
            let publisher = hub.clients.conns.get(slot).and_then(|conn| conn.session.client());
            hub.clients.observe_message(tenant, publisher, view);
        }
        if hub.may_need_sender(tenant, view.topic) {
            self.publish_with_sender(slot, view, request.token);
        } else {
            hub.route(publish::Event::Publish { tenant, view, retain_for: client.as_ref(), waiter });
        }
    }

    #[inline(never)]
    fn publish_with_sender(&mut self, slot: Slot, view: &MessageView<'_>, token: Option<PublishToken>) {
        let (client, tenant) = self.hub.clients.identified(slot);
        // The session has checked the delay.
        self.hub.publish(Source::Client(token.map(|token| (slot, token))), tenant, &client, view);
    }

    /// Resumes connections whose session accepts packets again.
    pub(super) fn resume_sessions(&mut self) {
        while let Some(slot) = self.hub.clients.resumable.pop() {
            self.resume_session(slot);
        }
    }

    pub(super) fn resume_session(&mut self, slot: Slot) {
        if self.hub.clients.conns.get(slot).is_some_and(|conn| conn.paused.has(PauseReasons::BLOCKED) && !conn.closing)
        {
            self.hub.clients.unpause(slot, PauseReasons::BLOCKED);
            self.feed(slot, &[]);
            self.end_if_drained(slot);
        }
    }
}
