//! After a freeze, old input must not undo what a client has done on another node meanwhile.
//!
//! Two packets replace something: a CONNECT replaces a connection, and a retained PUBLISH a value. Nobody can say
//! whether their client has moved, because its newer connection may have ended too. So if such a packet may have waited
//! through the freeze, it closes its connection. It was not acknowledged, and a client that is still there repeats it.

use super::clients::Clients;
use super::clients::conn::Conn;
use bifro_core::ids::Slot;
use bifro_core::time::Instant;
use bifro_core::timing::STALE_INPUT_READ_WITHIN;
use bifro_mqtt::reason::Reason;
use std::time::Duration;

/// A connection that is accepted so soon after a freeze may have waited in the listener's backlog.
const BACKLOG_ACCEPTED_WITHIN: Duration = Duration::from_millis(100);

/// For how long after a freeze the input of a connection that is ending counts as old. Closing it costs little.
const ENDING_DOUBTED_FOR: Duration = Duration::from_secs(10);

impl Clients {
    /// Closes a connection whose current packet may have waited through a freeze, and returns true then.
    #[inline(never)]
    pub(super) fn close_if_stale(&mut self, woke_at: Option<Instant>, slot: Slot) -> bool {
        let Some((woke_at, conn)) = woke_at.zip(self.conns.get(slot)) else { return false };
        let is_ending = conn.activity.ending.ended || conn.activity.ending.is_taken_over;
        let doubted_for = if is_ending { ENDING_DOUBTED_FOR } else { STALE_INPUT_READ_WITHIN };
        let is_stale = conn.traffic.since < woke_at + BACKLOG_ACCEPTED_WITHIN && self.now < woke_at + doubted_for;
        if is_stale {
            self.close_stale(slot);
        }
        is_stale
    }

    /// Closes the connections whose CONNECT was read before the freeze, and has no answer yet.
    #[cold]
    pub(super) fn close_unanswered(&mut self) {
        let is_unanswered =
            |conn: &Conn| !conn.closing && !conn.session.is_connected() && !conn.session.wants_packets();
        for place in 0..self.conns.bound() {
            if let Some(slot) = self.conns.at(place).filter(|slot| self.conns.get(*slot).is_some_and(is_unanswered)) {
                self.close_stale(slot);
            }
        }
    }

    fn close_stale(&mut self, slot: Slot) {
        self.metrics.connections_stale.add(1);
        self.close(slot, Reason::SERVER_BUSY);
    }
}
