//! The deadlines of a group.
//!
//! A replica that was not running has not heard its peers, and they have not heard it. So the timers that end a
//! leadership have a *grace*: a last part that starts only when the replica notices that the rest is over. However late
//! that is, the host has that long to send and to read.

use bifro_core::time::{Instant, earlier};
use core::time::Duration;

/// What a deadline is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// The leader is silent, or an election has no result.
    Election,
    /// The leader must send heartbeats.
    Heartbeat,
    /// The leader must check that it is in contact with a quorum.
    CheckQuorum,
    /// A leadership transfer has timed out.
    Transfer,
    /// A failed fetch is retried.
    FetchRetry,
}

impl Timer {
    /// All timers, in the order in which they run if several are due.
    pub(super) const ALL: [Self; 5] =
        [Self::CheckQuorum, Self::Transfer, Self::Heartbeat, Self::FetchRetry, Self::Election];
}

/// At most one deadline per purpose.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    deadlines: [Option<Instant>; Timer::ALL.len()],
    /// The unused grace of [`Timer::Election`] or [`Timer::CheckQuorum`]. A replica never has both.
    grace: Duration,
}

impl Timers {
    /// Sets or moves a deadline.
    pub(super) fn set(&mut self, timer: Timer, at: Instant) {
        self.deadlines[timer as usize] = Some(at);
    }

    /// Sets or moves a deadline that [`Self::begin_grace`] can extend once.
    pub(super) fn set_with_grace(&mut self, timer: Timer, at: Instant, grace: Duration) {
        self.set(timer, at);
        self.grace = grace;
    }

    /// Sets a timer that was due again, for its grace. Returns false if it has none left.
    pub(super) fn begin_grace(&mut self, timer: Timer, now: Instant) -> bool {
        let grace = core::mem::take(&mut self.grace);
        if !grace.is_zero() {
            self.set(timer, now + grace);
        }
        !grace.is_zero()
    }

    /// Removes a deadline.
    pub(super) fn clear(&mut self, timer: Timer) {
        self.deadlines[timer as usize] = None;
    }

    /// Whether there is such a deadline.
    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.deadlines[timer as usize].is_some()
    }

    /// Clears the timer if it is due, and returns whether it was.
    pub(super) fn take_due(&mut self, timer: Timer, now: Instant) -> bool {
        let due = self.deadlines[timer as usize].is_some_and(|at| at <= now);
        if due {
            self.clear(timer);
        }
        due
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        self.deadlines.into_iter().fold(None, earlier)
    }
}
