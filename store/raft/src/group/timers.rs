//! The deadlines of a group.

use bifro_core::time::Instant;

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
pub(super) struct Timers([Option<Instant>; Timer::ALL.len()]);

impl Timers {
    /// Sets or moves a deadline.
    pub(super) fn set(&mut self, timer: Timer, at: Instant) {
        self.0[timer as usize] = Some(at);
    }

    /// Removes a deadline.
    pub(super) fn clear(&mut self, timer: Timer) {
        self.0[timer as usize] = None;
    }

    /// Whether there is such a deadline.
    pub(super) fn is_set(&self, timer: Timer) -> bool {
        self.0[timer as usize].is_some()
    }

    /// Clears the timer if it is due, and returns whether it was.
    pub(super) fn take_due(&mut self, timer: Timer, now: Instant) -> bool {
        let due = self.0[timer as usize].is_some_and(|at| at <= now);
        if due {
            self.clear(timer);
        }
        due
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.iter().flatten().min().copied()
    }
}
