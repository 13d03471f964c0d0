//! From bytes to packets to the session.
//!
//! Packets are decoded where the bytes lie: in the ring's buffer, or in the connection's `partial` buffer if a packet is
//! split over receives or the session does not want packets at present. `partial` never holds more than one incomplete packet,
//! whose size the decoder has already admitted, plus what the kernel had received before reading was paused. Of a PUBLISH that
//! is too large only the beginning is looked at; the rest is passed over as it comes.
//!
//! Reading is paused for the reasons of [`PauseReasons`], each of which has one place that takes it back: `SESSION` in
//! [`Broker::resume_sessions`], `TURN` where the bulk queue is served, `BUDGET` in [`Broker::relieve`], `RATE` in the shaper's timer.

use super::conn::{Conn, PauseReasons, RingOp};
use super::{Broker, greeting};
use crate::limiter::ConnRefusal;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::message::MessageView;
use bifro_core::ports::Services;
use bifro_core::settings::Resource;
use bifro_mqtt::codec::{DecodeError, decode, decode_oversize};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Cx, Outbox};
use std::time::Duration;

/// Bytes of an incomplete packet that no connection is closed for, however little memory there is.
const PARTIAL_SPARED_BYTES: usize = 16 << 10;

/// How long a client whose reading was paused has for what it sent meanwhile to arrive, before its Keep Alive is looked at.
const PATIENCE: Duration = Duration::from_secs(1);

impl<S: Services> Broker<S> {
    /// Bytes from the network.
    pub(super) fn receive(&mut self, slot: Slot, bytes: &[u8]) {
        self.metrics.received_bytes.add(bytes.len() as u64);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.closing {
            return;
        }
        let has_stages = conn.staged.is_some();
        if let Some(shaper) = &mut conn.shaper
            && shaper.received(bytes.len(), self.now)
        {
            self.pause(slot, PauseReasons::RATE);
            self.schedule(slot);
        }
        if has_stages {
            self.receive_staged(slot, bytes);
        } else {
            self.feed(slot, bytes);
        }
    }

    fn receive_staged(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(staged) = &mut conn.staged else { return };
        let mut app = std::mem::take(&mut self.app);
        app.clear();
        let was_done = staged.pipeline.handshake_done();
        let result = staged.pipeline.receive(bytes, &mut app, &mut staged.net);
        let peer_closed = staged.pipeline.peer_closed();
        let mut admitted = true;
        if !was_done && staged.pipeline.handshake_done() {
            let peer = staged.pipeline.peer();
            let elsewhere = staged.pipeline.take_elsewhere();
            conn.session.set_peer(peer, elsewhere, staged.pipeline.client_certificate());
            // Behind a proxy it is the client's address that counts.
            let identified = conn.permit.as_mut().zip(peer).map(|(permit, peer)| permit.identify(peer.ip()));
            admitted = identified.is_none_or(|identified| identified.is_ok());
        }
        if staged.pipeline.is_passthrough() && staged.net.is_empty() {
            conn.staged = None;
        }
        self.mark_dirty(slot);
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
            self.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
            self.settle();
        } else if peer_closed {
            self.handle_peer_ended(slot);
        }
    }

    /// MQTT bytes, after all stages.
    pub(super) fn feed(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(bytes) = conn.partial.pass_over(bytes) else { return conn.session.handle_part(self.now) };
        if conn.partial.is_empty() {
            let consumed = self.decode_all(slot, bytes);
            let rest = &bytes[consumed..];
            if let Some(conn) = self.conns.get_mut(slot).filter(|_| !rest.is_empty()) {
                conn.partial.put(rest.to_vec());
                self.recount(slot);
            }
            return;
        }
        let mut partial = conn.partial.take();
        partial.extend_from_slice(bytes);
        let consumed = self.decode_all(slot, &partial);
        if consumed == partial.len() {
            partial = Vec::new();
        } else {
            partial.drain(..consumed);
        }
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if !partial.is_empty() {
            conn.session.handle_part(self.now);
        }
        let is_large = partial.len() > PARTIAL_SPARED_BYTES;
        conn.partial.put(partial);
        self.recount(slot);
        if is_large && self.budget.is_overrun() {
            self.with_session(slot, |session, cx, out| session.close(cx, Reason::SERVER_BUSY, None, out));
            self.settle();
            self.recount(slot);
        }
    }

    /// Decodes and handles packets until one is incomplete, the session has enough, or it is over. Returns what was consumed.
    ///
    /// A session that has enough pauses the reading only once there is more for it: most clients wait for an answer, and are
    /// spared a cancelled receive.
    fn decode_all(&mut self, slot: Slot, bytes: &[u8]) -> usize {
        let mut at = 0;
        loop {
            let Some(conn) = self.conns.get_mut(slot) else { return bytes.len() };
            if conn.closing || at == bytes.len() {
                return bytes.len();
            }
            if !conn.session.wants_packets() {
                self.pause(slot, PauseReasons::SESSION);
                return at;
            }
            match decode(&bytes[at..], &conn.session.decode_options()) {
                Ok(Some((packet, length))) => {
                    at += length;
                    self.metrics.packets_received.add(1);
                    self.handle_packet(slot, packet);
                }
                Ok(None) => return at,
                Err(DecodeError::PacketTooLarge) if conn.session.passes_over_excess() => {
                    match self.refuse_oversize(slot, &bytes[at..]) {
                        Some(passed) => at += passed,
                        None => return at,
                    }
                }
                Err(error) => {
                    let is_first = at == 0 && conn.session.decode_options().version.is_none();
                    match greeting::recognise(bytes).filter(|_| is_first) {
                        Some(told) => self.with_session(slot, |session, cx, out| session.handle_foreign(cx, told, out)),
                        None => self.with_session(slot, |session, cx, out| session.handle_malformed(cx, error, out)),
                    };
                    self.settle();
                    return bytes.len();
                }
            }
        }
    }

    /// Answers a PUBLISH that is too large. Returns how much of `bytes` belongs to it; none if its beginning is not complete.
    fn refuse_oversize(&mut self, slot: Slot, bytes: &[u8]) -> Option<usize> {
        let conn = self.conns.get_mut(slot)?;
        let publish = match decode_oversize(bytes, &conn.session.decode_options()) {
            Ok(publish) => publish?,
            Err(error) => {
                self.with_session(slot, |session, cx, out| session.handle_malformed(cx, error, out));
                self.settle();
                return Some(bytes.len());
            }
        };
        let passed = publish.packet_bytes.min(bytes.len());
        conn.partial.refuse(publish.packet_bytes - passed);
        self.metrics.packets_received.add(1);
        self.metrics.publishes_received.add(1);
        self.with_session(slot, |session, cx, out| session.handle_oversize(cx, &publish, out));
        self.settle();
        Some(passed)
    }

    fn handle_packet(&mut self, slot: Slot, packet: Packet<'_>) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let publishes = matches!(packet, Packet::Publish(_));
        // Only the clients of stored sessions can free what those hold.
        let may_resume =
            || matches!(&packet, Packet::Connect(connect) if !connect.clean_start) && self.budget.admits_returning();
        let cx = Cx {
            now: self.now,
            tenant: self.tenants.ctx(conn.session.tenant()),
            authorizer: &*self.authorizer,
            over_budget: self.budget.is_exhausted() && !may_resume(),
        };
        self.wires.supply(&mut conn.wire);
        let mut out = Outbox {
            wire: &mut conn.wire,
            effects: &mut self.effect_scratch,
            tally: &mut self.tally,
            congested: conn.congested,
            share: self.settings.turn_bytes_per_conn,
        };
        let request = conn.session.handle_packet(&cx, packet, &mut out);
        if !conn.dirty {
            conn.dirty = true;
            self.dirty.push(slot);
        }
        let (tenant, key) = (conn.session.tenant(), conn.session.publisher_key());
        if !self.effect_scratch.is_empty() {
            self.queue_effects(slot);
        }
        if publishes {
            self.metrics.publishes_received.add(1);
            if self.budget.is_starved() {
                self.starve(slot);
            }
        }
        if let Some(request) = request {
            let client = if request.retain { self.identity(slot).map(|identity| identity.0) } else { None };
            let view: MessageView<'_> = request.view(key);
            self.route(tenant, view, client, request.token.map(|token| (slot, token)));
        }
        self.settle();
    }

    /// Goes on with connections whose session takes packets again.
    pub(super) fn resume_sessions(&mut self) {
        while let Some(slot) = self.resumable.pop() {
            if self.conns.get(slot).is_none_or(|conn| !conn.paused.has(PauseReasons::SESSION) || conn.closing) {
                continue;
            }
            self.unpause(slot, PauseReasons::SESSION);
            self.feed(slot, &[]);
            self.end_if_drained(slot);
        }
    }

    /// Pauses a publisher until the shard has memory again.
    fn starve(&mut self, slot: Slot) {
        // It may have sent thousands before the pause holds: it is listed once. What it acknowledges frees memory, so that is heard.
        let may_pause = |conn: &Conn| !conn.paused.has(PauseReasons::BUDGET) && !conn.session.awaits_acknowledgement();
        if self.conns.get(slot).is_some_and(may_pause) {
            self.pause(slot, PauseReasons::BUDGET);
            self.starved.push(slot);
        }
    }

    /// Lets publishers go on that were paused for the budget's sake.
    pub(super) fn relieve(&mut self) {
        if self.starved.is_empty() {
            return;
        }
        let (conns, is_relieved) = (&self.conns, self.budget.is_relieved());
        let may_go_on =
            |slot: &mut Slot| is_relieved || conns.get(*slot).is_none_or(|conn| conn.session.awaits_acknowledgement());
        for slot in self.starved.extract_if(.., may_go_on).collect::<Vec<_>>() {
            self.unpause(slot, PauseReasons::BUDGET);
        }
    }

    pub(super) fn pause(&mut self, slot: Slot, reason: u8) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.paused.add(reason);
        if !conn.recv_paused && !conn.closing {
            conn.recv_paused = true;
            self.ring_ops.push_back(RingOp::Pause(slot));
            self.metrics.receive_paused.add(1);
        }
    }

    pub(super) fn unpause(&mut self, slot: Slot, reason: u8) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.paused.remove(reason);
        if conn.recv_paused && !conn.paused.any() {
            conn.recv_paused = false;
            self.metrics.receive_paused.sub(1);
            if !conn.closing && !conn.ended && !conn.broken {
                self.ring_ops.push_back(RingOp::Resume(slot));
            }
            conn.patience_until = self.now + PATIENCE;
            self.schedule(slot);
        }
    }

    /// Counts anew what the connection holds, against the shard's budget and, if that is limited, the tenant's quota.
    pub(super) fn recount(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let held = conn.held_bytes();
        self.budget.recount(&mut conn.accounted_bytes, held);
        let quota = &self.tenants.ctx(conn.session.tenant()).quota;
        if conn.session.is_connected() && quota.limit(Resource::TotalSessionMemoryBytes) != 0 {
            let bytes = (conn.session.memory_bytes() + conn.session.queued_bytes()) as u64;
            quota.recount(Resource::TotalSessionMemoryBytes, conn.quota_bytes, bytes);
            conn.quota_bytes = bytes;
        }
    }

    /// Puts the connection on the list of those whose bytes are handed to the ring at the end of the turn.
    pub(super) fn mark_dirty(&mut self, slot: Slot) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| !conn.dirty) {
            conn.dirty = true;
            self.dirty.push(slot);
        }
    }
}
