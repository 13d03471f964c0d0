//! After a freeze, old input must not undo what a client has done on another node meanwhile.
//!
//! Two packets replace something: a CONNECT replaces a connection, and a retained PUBLISH a value. Nobody can say
//! whether their client has moved, because its newer connection may have ended too. So if such a packet may have waited
//! through the freeze, it closes its connection. It was not acknowledged, and a client that is still there repeats it.

use super::clients::Clients;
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
            self.metrics.connections_stale.add(1);
            self.close(slot, Reason::SERVER_BUSY);
        }
        is_stale
    }
}
