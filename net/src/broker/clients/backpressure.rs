//! Pausing and resuming the reading of a connection.
//!
//! Reading is paused while any of the [`PauseReasons`] holds. The session's timers are suspended meanwhile, because the
//! client's keep-alive may be among the unread bytes.
//!
//! The client has a timer too. If it is slowed down, its PINGREQ waits behind all its earlier packets, perhaps still in
//! its own socket. So it gets a PINGRESP twice in each Keep Alive, without having been heard.

use super::Clients;
use super::conn::{Conn, PauseReasons, RingOp};
use bifro_core::ids::Slot;
use bifro_core::time::Instant;
use bifro_mqtt::packet::Packet;
use std::time::Duration;

/// Time for unread bytes to arrive after a pause, before Keep Alive is checked again.
const RESUME_GRACE: Duration = Duration::from_secs(1);

impl Clients {
    /// Pauses a publisher until the shard has memory again.
    pub(crate) fn pause_for_budget(&mut self, slot: Slot) {
        // Thousands of publishes may arrive before the pause takes effect, so list the connection only once. Keep
        // reading a client that owes acknowledgements, because they free memory.
        let may_pause = |conn: &Conn| !conn.paused.has(PauseReasons::BUDGET) && !conn.session.awaits_acknowledgement();
        if self.conns.get(slot).is_some_and(may_pause) {
            self.slow_down(slot, PauseReasons::BUDGET);
            self.starved.push(slot);
        }
    }

    /// Resumes publishers that were paused because of the memory budget.
    pub(crate) fn resume_starved(&mut self) {
        if self.starved.is_empty() {
            return;
        }
        let Self { conns, budget, tenants, .. } = self;
        let is_free = |conn: &Conn| {
            conn.session.awaits_acknowledgement() || budget.is_relieved(tenants.ctx(conn.session.tenant()))
        };
        let may_resume = |slot: &mut Slot| conns.get(*slot).is_none_or(is_free);
        for slot in self.starved.extract_if(.., may_resume).collect::<Vec<_>>() {
            self.unpause(slot, PauseReasons::BUDGET);
        }
    }

    /// The shard has stood still, so any client's keep-alive may be among the unread bytes.
    pub(crate) fn excuse_silence(&mut self, now: Instant) {
        self.excused_until = now + RESUME_GRACE;
    }

    /// As [`Self::pause`], for a limit that may hold the client back for longer than its Keep Alive.
    pub(crate) fn slow_down(&mut self, slot: Slot, reason: u8) {
        self.pause(slot, reason);
        self.plan_reassurance(slot);
        self.schedule(slot);
    }

    fn plan_reassurance(&mut self, slot: Slot) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| conn.session.keep_alive_s() > 0) {
            let interval = Duration::from_secs(conn.session.keep_alive_s().into()) / 2;
            conn.activity.to_mut().reassure_at.get_or_insert(self.now + interval);
        }
    }

    /// Sends the PINGRESP that is due, if the client is still slowed down.
    pub(crate) fn reassure(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let due = conn.activity.get_mut().and_then(|activity| activity.reassure_at.take_if(|at| *at <= self.now));
        let is_slowed = conn.paused.any() || conn.activity.grace_until.is_some();
        if due.is_none() || !is_slowed || !conn.admitted {
            return;
        }
        if conn.session.wants_packets() && !self.answer_ping_ahead(slot) {
            self.with_session(slot, |session, cx, out| session.handle_packet(cx, &Packet::PingReq, out));
        }
        self.plan_reassurance(slot);
    }

    pub(crate) fn pause(&mut self, slot: Slot, reason: u8) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.paused.add(reason);
        if conn.paused.any() && !conn.recv_paused && !conn.closing {
            conn.recv_paused = true;
            self.ring_ops.push_back(RingOp::Pause(slot));
            self.metrics.receive_paused.add(1);
        }
    }

    pub(crate) fn unpause(&mut self, slot: Slot, reason: u8) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.paused.remove(reason);
        if conn.recv_paused && !conn.paused.any() {
            conn.recv_paused = false;
            self.metrics.receive_paused.sub(1);
            if !conn.closing && !conn.activity.ending.ended {
                self.ring_ops.push_back(RingOp::Resume(slot));
            }
            conn.activity.to_mut().grace_until = Some(self.now + RESUME_GRACE);
            self.schedule(slot);
        }
    }
}
