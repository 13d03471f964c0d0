//! Closes connections whose peer does not read, and never one that makes progress, however slowly.
//!
//! A connection is watched while the broker holds output or messages for it. The kernel is asked at intervals how far
//! the peer has read. The connection is closed if its client has acknowledged no message for
//! `limits.slow_subscriber_s`, and one of these has held all that time:
//!
//! - The socket has bytes that it cannot send, and the peer's TCP acknowledges none.
//! - All output has left, messages wait for acknowledgements, and the client has no Keep Alive. A window of small
//!   messages fits into the peer's socket, so nothing else would show that such a client does not read.
//!
//! Output that only a bandwidth limit holds back is not the peer's fault. A client with a Keep Alive may take any time
//! to acknowledge what its socket has taken, as a worker with long jobs does.

use super::activity::Deadline;
use super::conn::{Conn, RingOp};
use super::{Clients, TICK};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::Slot;
use bifro_core::time::Instant;
use bifro_mqtt::reason::Reason;
use bifro_transport::ring::Outflow;
use std::time::Duration;

/// A send up to this size starts no watch by itself. Nearly all complete at once, and a timer for each would be costly.
const UNWATCHED_BYTES_MAX: usize = 16 << 10;
/// Most waits for a peer are over by then, so they cost no system call.
const FIRST_LOOK: Duration = Duration::from_millis(500);
/// Measurements within `limits.slow_subscriber_s`. A connection is closed at most one interval late.
const LOOKS: u32 = 10;

/// What is known about the progress of a watched connection.
#[derive(Debug)]
pub(crate) struct Watch {
    /// The last measurement that showed progress, or a wait that the peer had not caused.
    good: Measurement,
    /// Set when its time is over: what the peer has failed to do.
    fault: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    /// Bytes that the peer has taken. Only differences are meaningful.
    taken_bytes: u64,
    received_bytes: u64,
    /// Changes with each acknowledged message.
    silent_since: Option<Instant>,
}

impl Conn {
    /// Whether the connection may have to be watched. Asked whenever it has been flushed.
    #[inline]
    pub(super) fn may_be_stuck(&self) -> bool {
        self.outgoing_bytes() > self.sending_bytes().min(UNWATCHED_BYTES_MAX) || self.session.is_held_up()
    }
}

impl Clients {
    /// Starts to watch a connection that has no other deadline.
    #[cold]
    pub(super) fn expect_reading(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot).filter(|_| !self.settings.stall_deadline.is_zero()) else { return };
        let first = FIRST_LOOK.min(self.settings.stall_deadline / LOOKS);
        conn.activity.to_mut().deadline = Deadline::Stall(self.now + first);
        self.schedule(slot);
    }

    /// Handles [`Deadline::Stall`]: ends the watch, asks for a measurement, or closes the connection.
    pub(super) fn check_reading(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let limit = self.settings.stall_deadline;
        if conn.outgoing_bytes() == 0 && !conn.session.is_held_up() {
            conn.activity.to_mut().watch = None;
        } else if let Some(fault) = conn.activity.watch.as_ref().and_then(|watch| watch.fault) {
            self.metrics.slow_disconnects.add(1);
            let event = Event::of(EventKind::SubStalled, None, format!("{fault} for {limit:?}, while messages wait"));
            let event = event.because_of(&Setting::Node("limits.slow_subscriber_s"));
            self.put_out(slot, Reason::QUOTA_EXCEEDED, event);
        } else {
            conn.activity.to_mut().deadline = Deadline::Stall(self.now + limit / LOOKS);
            self.ring_ops.push_back(RingOp::Measure(slot));
        }
    }

    /// Takes a measurement. The turn may be over, so a connection whose time is up is left to the next timer.
    pub(crate) fn handle_outflow(&mut self, slot: Slot, outflow: Outflow) {
        let Some(conn) = self.conns.get_mut(slot).filter(|conn| !conn.closing) else { return };
        let sent_and_read = || conn.traffic.bytes_sent.wrapping_sub(outflow.waiting_bytes.into());
        let new = Measurement {
            at: self.now,
            taken_bytes: outflow.acknowledged_bytes.unwrap_or_else(sent_and_read),
            received_bytes: conn.traffic.bytes_received,
            silent_since: conn.session.backlog().silent_since,
        };
        // Acknowledgements may be among the bytes that the broker has not read.
        let is_heard = !conn.paused.any() && self.now >= self.excused_until;
        let is_awaited = is_heard && conn.outgoing_bytes() == 0 && conn.session.is_held_up_without_keep_alive();
        let activity = conn.activity.to_mut();
        let watch = activity.watch.get_or_insert_with(|| Box::new(Watch { good: new, fault: None }));
        let taken_bytes = new.taken_bytes.wrapping_sub(watch.good.taken_bytes);
        let fault = if new.silent_since != watch.good.silent_since {
            None
        } else if outflow.waiting_bytes > 0 {
            (taken_bytes == 0).then_some("it has read nothing")
        } else {
            // Answers such as PINGRESP are no progress, and they are no larger than their requests.
            let has_only_answers = taken_bytes <= new.received_bytes - watch.good.received_bytes;
            (is_awaited && has_only_answers).then_some("it has no Keep Alive, and has acknowledged nothing")
        };
        if fault.is_none() {
            watch.good = new;
        } else if self.now >= watch.good.at + self.settings.stall_deadline {
            watch.fault = fault;
            activity.deadline = Deadline::Stall(self.now + TICK);
            self.schedule(slot);
        }
    }
}
