//! Decodes received bytes and passes the packets to the session.
//!
//! Packets are decoded in place, normally in the ring's buffer. The connection's `partial` buffer is used if a packet
//! spans several receives or the session is not accepting packets. It holds at most one incomplete packet, whose size
//! the decoder has checked, plus what the kernel received before reading was paused. Only the header of an oversized
//! PUBLISH is decoded; the rest is discarded as it arrives.

use crate::clients::conn::{Conn, PauseReasons};
use crate::connect::greeting;
use crate::{Broker, publish};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{PublisherKey, Slot, TenantIdx};
use bifro_core::settings::Resource;
use bifro_mqtt::codec::{DecodeError, PLAIN_ACK_BYTES, decode, decode_oversize, decode_publish, plain_pubacks};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Origin;
use bifro_transport::limiter::ConnRefusal;
use bifro_transport::stage::Introduction;

/// An incomplete packet up to this size never closes its connection, even when memory is short.
const PARTIAL_SPARED_BYTES: usize = 16 << 10;

/// The first byte of a PUBLISH with QoS 1 or 2, with any other flags.
const ACKNOWLEDGED_PUBLISHES: [u8; 8] = [0x32, 0x33, 0x34, 0x35, 0x3a, 0x3b, 0x3c, 0x3d];

impl Broker {
    /// Handles bytes from the network.
    pub fn receive(&mut self, slot: Slot, bytes: &[u8]) {
        self.metrics.received_bytes.add(bytes.len() as u64);
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        if conn.closing {
            return;
        }
        conn.traffic.bytes_received += bytes.len() as u64;
        if conn.admitted {
            self.clients.outboxes.traffic.of(conn.session.tenant()).bytes_received.add(bytes.len() as u64);
        }
        let has_stages = conn.staged.is_some();
        if let Some(shaper) = &mut conn.activity.to_mut().shaper
            && shaper.received(bytes.len(), self.now)
        {
            self.clients.pause(slot, PauseReasons::RATE);
            self.clients.schedule(slot);
        }
        if has_stages {
            self.receive_staged(slot, bytes);
        } else {
            self.feed(slot, bytes);
        }
    }

    fn receive_staged(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        let Some(staged) = &mut conn.staged else { return };
        let mut app = std::mem::take(&mut self.app);
        app.clear();
        let was_done = staged.pipeline.handshake_done();
        let result = staged.pipeline.receive(bytes, &mut app, &mut staged.net);
        let peer_closed = staged.pipeline.peer_closed();
        let mut admitted = true;
        if !was_done && staged.pipeline.handshake_done() {
            let peer = staged.pipeline.peer();
            if let Some(origin) = conn.session.origin_mut() {
                let Introduction { server_name, certificate } = staged.pipeline.introduce();
                let elsewhere = staged.pipeline.take_elsewhere();
                *origin = Origin { peer, elsewhere, server_name, certificate, ..*origin };
            }
            // Behind a proxy, the limit applies to the client's address.
            let identified = conn.permit.as_mut().zip(peer).map(|(permit, peer)| permit.identify(peer.ip()));
            admitted = identified.is_none_or(|identified| identified.is_ok());
        }
        if staged.pipeline.is_passthrough() && staged.net.is_empty() {
            conn.staged = None;
        }
        self.clients.mark_dirty(slot);
        if admitted {
            self.feed(slot, &app);
        } else {
            self.metrics.connections_refused.add(1);
        }
        self.app = app;
        if let Err(error) = result {
            self.stage_failed(slot, &error);
        } else if !admitted {
            let refusal = ConnRefusal::PerAddress;
            let event = Event::of(EventKind::ConnectionRefused, None, refusal.to_string());
            let event = event.because_of(refusal.setting());
            self.clients.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
            self.run_effects();
        } else if peer_closed {
            self.handle_peer_ended(slot);
        }
    }

    /// Handles MQTT bytes that have passed all stages.
    pub(crate) fn feed(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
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
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        let Some(bytes) = conn.activity.to_mut().partial.skip_refused(bytes) else {
            return conn.session.handle_part(self.now);
        };
        if conn.activity.partial.is_empty() {
            let consumed = self.decode_all(slot, bytes);
            let rest = &bytes[consumed..];
            if let Some(conn) = self.clients.conns.get_mut(slot).filter(|_| !rest.is_empty()) {
                conn.activity.to_mut().partial.put(rest.to_vec());
                self.clients.recount(slot);
            }
            return;
        }
        let mut partial = conn.activity.to_mut().partial.take();
        partial.extend_from_slice(bytes);
        let consumed = self.decode_all(slot, &partial);
        if consumed == partial.len() {
            partial = Vec::new();
        } else {
            partial.drain(..consumed);
        }
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        if !partial.is_empty() {
            conn.session.handle_part(self.now);
        }
        let (is_large, tenant) = (partial.len() > PARTIAL_SPARED_BYTES, conn.session.tenant());
        conn.activity.to_mut().partial.put(partial);
        self.clients.recount(slot);
        if is_large {
            self.bound_partial(slot, tenant);
        }
    }

    /// Closes a connection in the middle of a large packet, if its tenant may use no more memory.
    fn bound_partial(&mut self, slot: Slot, tenant: TenantIdx) {
        let tenant = self.clients.tenants.ctx(tenant);
        if tenant.quota.is_memory_at(100, 0) {
            let event = Event::of(EventKind::OutOfTenantResource, None, "no memory is left for an unfinished packet");
            let event = event.because_of(Resource::TotalSessionMemoryBytes.setting());
            self.clients.with_session(slot, |session, cx, out| session.put_out(cx, Reason::QUOTA_EXCEEDED, event, out));
        } else if self.clients.budget.is_overrun(tenant) {
            self.clients.close(slot, Reason::SERVER_BUSY);
        }
        self.run_effects();
        self.clients.recount(slot);
    }

    /// Decodes and handles packets until one is incomplete or the session blocks or ends. Returns the bytes consumed.
    ///
    /// A blocked session pauses reading only if more input arrives. Most clients wait for a response, so this usually
    /// avoids cancelling the receive.
    fn decode_all(&mut self, slot: Slot, bytes: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let Some(conn) = self.clients.conns.get_mut(slot) else { return bytes.len() };
            if conn.closing || at == bytes.len() {
                return bytes.len();
            }
            if !conn.session.wants_packets() {
                let reads_on = conn.session.is_asking() && bytes.len() - at < PARTIAL_SPARED_BYTES;
                self.clients.pause(slot, if reads_on { PauseReasons::DECISION } else { PauseReasons::SESSION });
                return at;
            }
            let (options, tenant, key) =
                (conn.session.decode_options(), conn.session.tenant(), conn.session.publisher_key());
            let may_wait = conn.session.is_subscribing();
            if self.clients.tenants.ctx(tenant).quota.slows_clients() && self.clients.throttle(slot, bytes[at]) {
                return at;
            }
            if self.router.is_crowded() && self.defer_publish(slot, bytes[at]) {
                return at;
            }
            let handled = match decode_publish(&bytes[at..], &options) {
                Some((publish, length)) => {
                    let packet = &Packet::Publish(publish);
                    (!(may_wait && self.must_wait(slot, packet)) && self.offer_packet(slot, tenant, key, packet))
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

    /// Returns whether the packet that begins with `first` is a publish that must wait for the answer to an earlier
    /// one. That answer resumes the connection.
    #[inline(never)]
    fn defer_publish(&mut self, slot: Slot, first: u8) -> bool {
        let may_wait = |conn: &Conn| {
            let ending = &conn.activity.ending;
            conn.session.owes_acknowledgement() && !ending.is_taken_over && !ending.is_overdue
        };
        // A range without a leader fills the window, but that is no overload.
        let waits = ACKNOWLEDGED_PUBLISHES.contains(&first)
            && self.clients.conns.get(slot).is_some_and(may_wait)
            && self.services().cluster().are_ranges_led;
        if waits {
            self.metrics.publishes_deferred.add(1);
            self.clients.pause(slot, PauseReasons::SESSION);
            // It may wait for an acknowledgement that is held back for a slow subscriber.
            self.clients.mark_dirty(slot);
        }
        waits
    }

    /// Stops reading if many bytes wait behind an earlier packet.
    #[inline(never)]
    fn bound_waiting(&mut self, slot: Slot, bytes: usize) {
        if bytes >= PARTIAL_SPARED_BYTES
            && self.clients.conns.get(slot).is_some_and(|conn| conn.paused.has(PauseReasons::ORDER))
        {
            self.clients.pause(slot, PauseReasons::SESSION);
        }
    }

    /// Handles the first packet of `bytes`, or the error in it. Returns the bytes consumed, or `None` if it must wait.
    #[inline(never)]
    fn decode_other(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        let session = &self.clients.conns.get(slot)?.session;
        let (options, tenant, key) = (session.decode_options(), session.tenant(), session.publisher_key());
        match decode(bytes, &options) {
            // A packet is large, so it is passed on by reference.
            Ok(Some((ref packet, length))) => {
                (!self.must_wait(slot, packet) && self.offer_packet(slot, tenant, key, packet)).then_some(length)
            }
            Ok(None) => None,
            Err(DecodeError::PacketTooLarge) if session.passes_over_excess() => self.refuse_oversize(slot, bytes),
            Err(error) => {
                let advice = greeting::recognise(bytes).filter(|_| options.version.is_none());
                self.clients.with_session(slot, |session, cx, out| match advice {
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
        plain_pubacks(bytes).next().filter(|_| self.clients.observers.packets.is_none())?;
        let ids = plain_pubacks(bytes);
        let handled = self.clients.with_session(slot, |session, cx, out| session.handle_pubacks(cx, ids, out))?;
        self.metrics.packets_received.add(handled as u64);
        self.run_effects();
        (handled > 0).then_some(handled * PLAIN_ACK_BYTES)
    }

    /// Refuses an oversized PUBLISH. Returns how many of `bytes` belong to it, or `None` if its header is incomplete.
    fn refuse_oversize(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        let conn = self.clients.conns.get_mut(slot)?;
        let publish = match decode_oversize(bytes, &conn.session.decode_options()) {
            Ok(publish) => publish?,
            Err(error) => {
                self.clients.with_session(slot, |session, cx, out| session.handle_malformed(cx, error, out));
                self.run_effects();
                return Some(bytes.len());
            }
        };
        let passed = publish.packet_bytes.min(bytes.len());
        conn.activity.to_mut().partial.refuse(publish.packet_bytes - passed);
        self.metrics.packets_received.add(1);
        self.metrics.publishes_received.add(1);
        self.clients.with_session(slot, |session, cx, out| {
            cx.tenant.quota.charge(Resource::TotalInboundBytesPerSecond, publish.packet_bytes as u64, cx.now);
            session.handle_oversize(cx, &publish, out);
        });
        self.run_effects();
        Some(passed)
    }

    /// Handles a packet. Returns false if it must wait for a decision.
    #[inline(always)]
    fn offer_packet(&mut self, slot: Slot, tenant: TenantIdx, key: PublisherKey, packet: &Packet<'_>) -> bool {
        if self.stale.is_in_doubt() {
            let is_retained = matches!(packet, Packet::Publish(publish) if publish.retain);
            let is_qos0 = matches!(packet, Packet::Publish(publish) if publish.packet_id.is_none());
            if (is_retained || is_qos0 || matches!(packet, Packet::Connect(_)))
                && self.stale.hold(&mut self.clients, slot)
            {
                return false;
            }
            if is_retained && self.stale.close_if_stale(&mut self.clients, slot, !is_qos0) {
                self.run_effects();
                return true;
            }
        }
        if self.admin.topic_service.is_some() && self.admin.ask_about_packet(&mut self.clients, slot, packet) {
            return false;
        }
        self.metrics.packets_received.add(1);
        let is_publish = matches!(packet, Packet::Publish(_));
        let request = self.clients.handle_packet(slot, packet);
        self.clients.queue_effects(slot);
        if is_publish {
            self.metrics.publishes_received.add(1);
            if self.clients.budget.is_starved(self.clients.tenants.ctx(tenant)) {
                self.clients.pause_for_budget(slot);
            }
        }
        if let Some(request) = &request {
            let client = if request.retain { self.clients.identity(slot).map(|identity| identity.0) } else { None };
            let (view, waiter) = (&request.view(key), request.token.map(|token| (slot, token)));
            // Other messages count when they are acknowledged.
            if waiter.is_none() {
                self.clients.outboxes.traffic.of(tenant).messages_received.add(1);
            }
            if self.clients.observers.messages.is_some() {
                let publisher = self.clients.conns.get(slot).and_then(|conn| conn.session.client());
                self.clients.observe_message(tenant, publisher, view);
            }
            if self.may_need_sender(tenant, view.topic) {
                self.publish_with_sender(slot, view, request.token);
            } else {
                self.route(publish::Event::Publish { tenant, view, retain_for: client.as_ref(), waiter });
            }
        }
        self.run_effects();
        true
    }

    /// Resumes connections whose session accepts packets again.
    pub(crate) fn resume_sessions(&mut self) {
        while let Some(slot) = self.clients.resumable.pop() {
            self.resume_session(slot);
        }
    }

    pub(crate) fn resume_session(&mut self, slot: Slot) {
        if self.clients.conns.get(slot).is_some_and(|conn| conn.paused.has(PauseReasons::BLOCKED) && !conn.closing) {
            self.clients.unpause(slot, PauseReasons::BLOCKED);
            self.feed(slot, &[]);
            self.end_if_drained(slot);
        }
    }
}
