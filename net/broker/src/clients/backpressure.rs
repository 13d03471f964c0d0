//! Pausing and resuming the reading of a connection.
//!
//! Reading is paused while any of the [`PauseReasons`] holds. The session's timers are suspended meanwhile, because the
//! client's keep-alive may be among the unread bytes.
//!
//! A PINGREQ is answered only when it is read. A PINGRESP that nobody has asked for ends paho's Java client. It also
//! resets the socket of a client that has written everything and left, which loses its unsent messages.

use super::Clients;
use super::conn::{Conn, PauseReasons, RingOp};
use bifro_core::ids::Slot;
use bifro_core::pause::Pause;
use bifro_core::timing::CONNECTION_GRACE;
use std::time::Duration;

/// Time for unread bytes to arrive after a pause, before Keep Alive is checked again.
const RESUME_GRACE: Duration = Duration::from_secs(1);

/// A shard checks about this many paused publishers in this time. So a large fleet does not slow down every turn.
const STARVED_PER_CHECK: usize = 500;
const STARVED_CHECK_INTERVAL: Duration = Duration::from_millis(1);

impl Clients {
    /// Pauses a publisher until the shard has memory again.
    pub(crate) fn pause_for_budget(&mut self, slot: Slot) {
        // Thousands of publishes may arrive before the pause takes effect, so list the connection only once. Keep
        // reading a client that owes acknowledgements, because they free memory.
        let may_pause = |conn: &Conn| !conn.paused.has(PauseReasons::BUDGET) && !conn.session.awaits_acknowledgement();
        if self.conns.get(slot).is_some_and(may_pause) {
            self.pause(slot, PauseReasons::BUDGET);
            self.starved.push(slot);
        }
    }

    /// Resumes publishers that were paused because of the memory budget.
    pub(crate) fn resume_starved(&mut self) {
        if self.starved.is_empty() || self.now < self.starved_check_at {
            return;
        }
        self.starved_check_at = self.now + STARVED_CHECK_INTERVAL * (self.starved.len() / STARVED_PER_CHECK) as u32;
        let Self { conns, budget, tenants, .. } = self;
        let is_free = |conn: &Conn| {
            conn.session.awaits_acknowledgement() || budget.is_relieved(tenants.ctx(conn.session.tenant()))
        };
        let may_resume = |slot: &mut Slot| conns.get(*slot).is_none_or(is_free);
        for slot in self.starved.extract_if(.., may_resume).collect::<Vec<_>>() {
            self.unpause(slot, PauseReasons::BUDGET);
        }
    }

    /// The shard has stood still, so any client's keep-alive may be among the unread bytes. If the whole machine has,
    /// TCP may wait about as long again before it repeats them.
    pub(crate) fn excuse_silence(&mut self, pause: Pause) {
        self.excused_until =
            self.excused_until.max(pause.ended_at + pause.at_least.clamp(RESUME_GRACE, CONNECTION_GRACE));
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
