//! Opening and closing connections, and their deadlines.

use super::Clients;
use super::activity::Deadline;
use super::conn::{Conn, PauseReasons, RingOp, Staged};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::Slot;
use bifro_core::settings::Resource;
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::session::{Origin, Session};
use bifro_transport::limiter::ConnPermit;
use bifro_transport::stage::Pipeline;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a connection whose session is over may take to read its last bytes.
const LINGER: Duration = Duration::from_secs(3);

/// How much longer a CONNECT may take while it waits for its login or its turn. A large fleet needs minutes.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(300);
/// How long the rest of that CONNECT may take at least.
const AFTER_QUEUE_MIN: Duration = Duration::from_secs(20);

impl Clients {
    /// A connection was accepted and admitted.
    pub(crate) fn open(&mut self, slot: Slot, listener: u16, peer: Option<SocketAddr>, permit: ConnPermit) {
        let settings = &self.settings.listeners[listener as usize];
        let origin = Origin {
            listener,
            transport: settings.transport,
            peer,
            elsewhere: None,
            certificate: None,
            server_name: None,
            nonce: u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64()),
            pre_auth_packet_bytes_max: settings.pre_auth_packet_bytes_max,
        };
        let deadline = Deadline::Connect(self.now + settings.connect_deadline);
        let mut conn = Box::new(Conn::new(slot, Session::new(origin, self.now), deadline));
        conn.staged =
            Pipeline::new(&settings.stages, peer).map(|pipeline| Box::new(Staged { pipeline, net: Vec::new() }));
        conn.permit = Some(permit);
        conn.traffic.since = self.now;
        self.conns.insert(conn);
        self.metrics.connections.add(1);
        self.metrics.connections_accepted.add(1);
        self.schedule(slot);
    }

    /// Starts closing a connection whose session has ended. Remaining output must be sent within [`LINGER`].
    pub(crate) fn begin_closing(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.closing = true;
        // The kernel goes on sending after the socket is closed.
        if conn.outgoing_bytes() > 0 {
            self.ring_ops.push_back(RingOp::LimitUnsent(slot, false));
        }
        conn.activity.to_mut().partial.take();
        conn.activity.to_mut().deadline = Deadline::Linger(self.now + LINGER);
        if std::mem::take(&mut conn.admitted) {
            self.metrics.sessions.sub(1);
            self.outboxes.traffic.of(conn.session.tenant()).sessions_connected.sub(conn.session.is_persistent().into());
        }
        if std::mem::take(&mut conn.recv_paused) {
            self.metrics.receive_paused.sub(1);
        }
        self.mark_dirty(slot);
        self.schedule(slot);
    }

    /// Removes a connection that the ring is about to close. Returns false if it is gone already.
    pub(crate) fn forget(&mut self, slot: Slot) -> bool {
        let Some(mut conn) = self.conns.remove(slot) else { return false };
        let (tenant, activity) = (self.tenants.ctx(conn.session.tenant()), conn.activity.to_mut());
        self.budget.recount(tenant.idx, &mut activity.accounted_bytes, 0);
        tenant.quota.recount(Resource::TotalSessionMemoryBytes, activity.quota_bytes.into(), 0);
        tenant.quota.recount_unsent(activity.quota_unsent_bytes.into(), 0);
        self.metrics.connections.sub(1);
        self.outboxes.wires.put(std::mem::take(&mut activity.wire));
        true
    }

    /// Schedules the connection's next timer in the wheel.
    #[inline]
    pub(crate) fn schedule(&mut self, slot: Slot) {
        if let Some(at) = self.conns.get_mut(slot).and_then(|conn| conn.next_alarm()) {
            self.wheel.schedule(slot, at);
        }
    }

    /// A client is not to blame for the time that its ClientHello or CONNECT waits in a queue.
    pub(crate) fn begin_queue_wait(&mut self, slot: Slot) {
        self.move_connect_deadline(slot, |at| at + QUEUE_WAIT_MAX);
    }

    pub(crate) fn end_queue_wait(&mut self, slot: Slot) {
        let earliest = self.now + AFTER_QUEUE_MIN;
        self.move_connect_deadline(slot, |at| earliest.max(at - QUEUE_WAIT_MAX));
    }

    /// As [`Self::end_queue_wait`], but the client gains only the time that it has waited.
    pub(crate) fn end_hello_wait(&mut self, slot: Slot, waited: Duration) {
        self.move_connect_deadline(slot, |at| at + waited - QUEUE_WAIT_MAX);
    }

    fn move_connect_deadline(&mut self, slot: Slot, moved: impl FnOnce(Instant) -> Instant) {
        if let Some(conn) = self.conns.get_mut(slot)
            && let Deadline::Connect(at) = conn.activity.deadline
        {
            conn.activity.to_mut().deadline = Deadline::Connect(moved(at));
            self.schedule(slot);
        }
    }

    pub(crate) fn handle_deadline(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        match std::mem::replace(&mut conn.activity.to_mut().deadline, Deadline::None) {
            Deadline::None => {}
            Deadline::Linger(_) if !conn.subs.is_empty() => {
                conn.activity.to_mut().deadline = Deadline::Linger(self.now + LINGER)
            }
            Deadline::Linger(_) => self.ring_ops.push_back(RingOp::Abort(slot)),
            Deadline::Connect(_) => {
                let event = Event::of(EventKind::ConnectTimeout, None, "no CONNECT was accepted in time");
                let event = event.because_of(&Setting::Listener("connect_deadline_s"));
                self.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
            }
            Deadline::Stall(_) => self.check_reading(slot),
        }
    }

    pub(crate) fn handle_shaper(&mut self, slot: Slot) {
        let now = self.now;
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(shaper) = conn.activity.get_mut().and_then(|activity| activity.shaper.as_mut()) else { return };
        let receive = shaper.receive_at.take_if(|at| *at <= now).is_some();
        if shaper.send_at.take_if(|at| *at <= now).is_some() {
            self.mark_dirty(slot);
        }
        if receive {
            self.unpause(slot, PauseReasons::RATE);
        }
    }

    /// Shifts the expiry of credentials after a clock step, so that they still expire at their stated date.
    pub(crate) fn reckon_credentials(&mut self, step: i64) {
        let by = Calendar::ahead_by(step);
        for index in 0..self.conns.bound() {
            let Some(slot) = self.conns.at(index) else { continue };
            let Some(conn) = self.conns.get_mut(slot) else { continue };
            if conn.session.reckon_credentials(|at| by.moment(at)) {
                self.schedule(slot);
            }
        }
    }
}
