//! What happens to a socket: it opens, receives, sends, times out and ends.

use super::Broker;
use crate::clients::conn::PauseReasons;
use crate::clients::stages::Unwrapped;
use crate::disconnect::ending;
use crate::publish::Event;
use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use bifro_transport::limiter::ConnPermit;
use bifro_transport::ring::Outflow;
use std::io;
use std::net::SocketAddr;

impl Broker {
    /// A connection was accepted and admitted.
    pub fn open(&mut self, slot: Slot, listener: u16, peer: Option<SocketAddr>, permit: ConnPermit) {
        self.hub.clients.open(slot, listener, peer, permit);
    }

    /// Handles bytes from the network.
    pub fn receive(&mut self, slot: Slot, bytes: &[u8]) {
        let clients = &mut self.hub.clients;
        clients.metrics.received_bytes.add(bytes.len() as u64);
        let Some(conn) = clients.conns.get_mut(slot).filter(|conn| !conn.closing) else { return };
        conn.traffic.bytes_received += bytes.len() as u64;
        if conn.admitted {
            clients.outboxes.traffic.of(conn.session.tenant()).bytes_received.add(bytes.len() as u64);
        }
        let has_stages = conn.staged.is_some();
        if let Some(shaper) = &mut conn.activity.to_mut().shaper
            && shaper.received(bytes.len(), clients.now)
        {
            clients.pause(slot, PauseReasons::RATE);
            clients.schedule(slot);
        }
        if has_stages {
            self.receive_staged(slot, bytes);
        } else {
            self.feed(slot, bytes);
        }
    }

    fn receive_staged(&mut self, slot: Slot, bytes: &[u8]) {
        let mut app = std::mem::take(&mut self.app);
        app.clear();
        let Unwrapped { is_admitted, error, has_peer_closed } = self.hub.clients.unwrap_stages(slot, bytes, &mut app);
        if is_admitted {
            self.feed(slot, &app);
        }
        self.app = app;
        if let Some(error) = error {
            self.hub.clients.stage_failed(slot, &error);
            self.run_effects();
        } else if !is_admitted {
            self.hub.clients.refuse_address(slot);
            self.run_effects();
        } else if has_peer_closed {
            self.handle_peer_ended(slot);
        }
    }

    /// A send has completed or failed.
    pub fn handle_sent(&mut self, slot: Slot, wire: Wire, error: Option<&io::Error>) {
        self.hub.clients.handle_sent(slot, wire, error);
        if error.is_some() {
            // A client that has sent DISCONNECT and gone resets the connection at our next packet, so the socket may
            // still hold input.
            if self.hub.clients.conns.get(slot).is_some_and(|conn| conn.admitted) {
                self.endings.await_unread(&mut self.hub, slot, None);
            } else {
                self.handle_broken(slot);
            }
        }
        self.run_effects();
    }

    /// Whether the success of this send needs no turn. [`Self::finish_last_send`] can take it then.
    #[inline]
    pub fn is_last_send(&self, slot: Slot, wire: &Wire) -> bool {
        self.hub.clients.is_last_send(slot, wire)
    }

    /// As [`Self::handle_sent`], after [`Self::flush_ahead`] or between two turns.
    pub fn finish_last_send(&mut self, slot: Slot, wire: Wire) {
        self.hub.clients.finish_last_send(slot, wire);
    }

    /// The answer to [`RingOp::Measure`](crate::RingOp::Measure). It may follow the end of a turn.
    pub fn handle_outflow(&mut self, slot: Slot, outflow: Outflow) {
        self.hub.clients.handle_outflow(slot, outflow);
    }

    /// Goes on with the connections that end once their socket is read empty. `has_unread` says whether a
    /// connection has input that was not passed to [`Self::receive`] yet.
    pub fn end_read_empty(&mut self, has_unread: impl Fn(Slot) -> bool) {
        for slot in self.endings.take_read_empty(&self.hub.clients.conns, has_unread) {
            self.handle_peer_ended(slot);
        }
    }

    /// Keeps the connections whose Keep Alive has run out only because the shard is behind with their input.
    /// `has_unread` is as for [`Self::end_read_empty`].
    #[inline]
    pub fn hear_unread(&mut self, has_unread: impl Fn(Slot) -> bool) {
        let clients = &mut self.hub.clients;
        clients.wheel.advance(clients.now, &mut self.due);
        for &slot in &self.due {
            if let Some(conn) = clients.conns.get_mut(slot)
                && conn.session.keep_alive_deadline().is_some_and(|at| at <= clients.now)
                && (conn.activity.postponed > 0 || has_unread(slot))
            {
                conn.session.handle_part(clients.now);
            }
        }
    }

    /// The connection is broken: nothing can be received or sent any more.
    pub fn handle_broken(&mut self, slot: Slot) {
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        conn.activity.to_mut().ending.broken = true;
        if conn.admitted {
            self.handle_peer_ended(slot);
        } else {
            self.end_now(slot);
        }
        self.hub.clients.mark_dirty(slot);
    }

    /// The peer has shut down its sending side. Input already received is still handled, and the peer may still read.
    pub fn handle_peer_ended(&mut self, slot: Slot) {
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        conn.activity.to_mut().ending.ended = true;
        self.end_if_drained(slot);
        self.endings.await_drained(&mut self.hub.clients, slot);
    }

    /// Ends the session of a connection whose input has ended, once all of it has taken effect.
    pub(crate) fn end_if_drained(&mut self, slot: Slot) {
        if ending::is_drained(&mut self.hub, slot) {
            self.end_now(slot);
        }
    }

    fn end_now(&mut self, slot: Slot) {
        ending::end_session(&mut self.hub.clients, slot);
        self.run_effects();
    }

    /// The end of a connection has taken too long. Handles its remaining packets without waiting for earlier ones.
    pub(super) fn hurry(&mut self, slot: Slot) {
        let (ending, publisher) = ending::stop_waiting(&mut self.hub.clients, slot);
        self.resume_session(slot);
        // A decision has its own deadline, and a DISCONNECT may wait behind it.
        let is_asking = self.session(slot).is_some_and(|session| session.is_asking());
        if ending.is_taken_over || ending.broken && !is_asking {
            self.end_now(slot);
        } else if let Some(conn) = self.hub.clients.conns.get_mut(slot) {
            conn.activity.to_mut().ending.ended = true;
        }
        if ending.is_taken_over {
            self.hub.route(Event::Overtaken(publisher));
            self.run_effects();
        }
    }

    /// An alarm of a connection has fired. It may be stale.
    pub(super) fn handle_alarm(&mut self, slot: Slot) {
        let now = self.now();
        let Some(conn) = self.hub.clients.conns.get_mut(slot) else { return };
        if !conn.take_alarm(now) {
            return;
        }
        if now < self.hub.clients.excused_until {
            let grace_until = &mut conn.activity.to_mut().grace_until;
            *grace_until = Some(self.hub.clients.excused_until).max(*grace_until);
        }
        if conn.activity.deadline.at().is_some_and(|at| at <= now) {
            self.hub.clients.handle_deadline(slot);
            self.run_effects();
        }
        self.hub.clients.handle_shaper(slot);
        self.hub.clients.end_throttle(slot);
        let Some(conn) = self.hub.clients.conns.get(slot) else { return };
        if conn.session_due_at().is_some_and(|at| at <= now) {
            self.hub.clients.with_session(slot, |session, cx, out| session.handle_timeout(cx, out));
        }
        self.run_effects();
        self.hub.clients.schedule(slot);
        self.hub.clients.trim(slot);
    }
}
