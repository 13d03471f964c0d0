//! What happens to a connection besides its input: it opens, sends and times out.

use crate::{Broker, publish};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use bifro_transport::limiter::ConnPermit;
use bifro_transport::ring::Outflow;
use bifro_transport::stage::StageError;
use bifro_transport::stage::websocket::{UpgradeRefusal, WsError};
use std::io;
use std::net::SocketAddr;

impl Broker {
    /// A connection was accepted and admitted.
    pub fn open(&mut self, slot: Slot, listener: u16, peer: Option<SocketAddr>, permit: ConnPermit) {
        self.clients.open(slot, listener, peer, permit);
    }

    /// A send has completed or failed.
    pub fn handle_sent(&mut self, slot: Slot, wire: Wire, error: Option<&io::Error>) {
        self.clients.handle_sent(slot, wire, error);
        if error.is_some() {
            self.send_failed(slot);
        }
        self.run_effects();
    }

    /// The answer to [`RingOp::Measure`](crate::RingOp::Measure). It may follow the end of a turn.
    pub fn handle_outflow(&mut self, slot: Slot, outflow: Outflow) {
        self.clients.handle_outflow(slot, outflow);
    }

    /// A stage rejected the peer's input. Its error response is sent, then the connection is closed.
    pub(crate) fn stage_failed(&mut self, slot: Slot, error: &StageError) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        self.metrics.handshake_failures.add(1);
        // The stage has already written its closing message.
        conn.activity.to_mut().ending.stages_closed = true;
        if let (Some(staged), Some(origin)) = (&conn.staged, conn.session.origin_mut()) {
            origin.peer = staged.pipeline.peer();
        }
        // A plain HTTP request to a WebSocket port is treated as a health probe.
        let is_probe = matches!(error, StageError::WebSocket(WsError::Upgrade(UpgradeRefusal::NoUpgrade)));
        let kind = if is_probe { EventKind::Probed } else { EventKind::ChannelError };
        let event = Event::of(kind, None, error.to_string());
        self.clients.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
        self.run_effects();
    }

    /// Fires the timers that are due.
    pub(crate) fn handle_timers(&mut self) {
        let mut due = std::mem::take(&mut self.due);
        self.clients.wheel.advance(self.now, &mut due);
        for slot in due.drain(..) {
            self.handle_conn_timer(slot);
        }
        self.due = due;
        self.route(publish::Event::Timeout);
        self.expire_endings();
        if self.services.peek().next_timeout().is_some_and(|at| at <= self.now) {
            self.services.ask().handle_timeout(self.now);
        }
        self.run_effects();
    }

    fn handle_conn_timer(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        if !conn.take_alarm(self.now) {
            return;
        }
        if self.now < self.clients.excused_until {
            let grace_until = &mut conn.activity.to_mut().grace_until;
            *grace_until = Some(self.clients.excused_until).max(*grace_until);
        }
        if conn.activity.deadline.at().is_some_and(|at| at <= self.now) {
            self.clients.handle_deadline(slot);
            self.run_effects();
        }
        self.clients.handle_shaper(slot);
        self.clients.end_throttle(slot);
        let Some(conn) = self.clients.conns.get(slot) else { return };
        if conn.session_due_at().is_some_and(|at| at <= self.now) {
            self.clients.with_session(slot, |session, cx, out| session.handle_timeout(cx, out));
        }
        self.run_effects();
        self.clients.schedule(slot);
        self.clients.trim(slot);
    }
}
