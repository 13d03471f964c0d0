//! Notices that a thread has stood still, as in a live migration, a suspension or under `SIGSTOP`.
//!
//! Some pauses stop the monotonic clock too, so the detector compares three clocks:
//!
//! | clock that is ahead | cause | is it a pause? |
//! |---|---|---|
//! | monotonic | the thread did not run | yes |
//! | boot | the machine was suspended | yes |
//! | only wall | a hypervisor has stopped the other clocks, or somebody has set this one | perhaps |
//!
//! The hidden time is never added to [`Instant`]s: a step of the wall clock would then end every timeout, and also the
//! waits for the leases of other nodes. Instead, whoever holds a lease gives it up, and asks for a new one.

use crate::time::Instant;
use crate::timing::{HIDDEN_PAUSE_MIN, PAUSE_MIN, ROUTE_LEASE};
use core::time::Duration;

/// The clocks of a machine at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The monotonic clock.
    pub now: Instant,
    /// How far the boot clock is ahead of it, in microseconds.
    pub boot_ahead_us: i64,
    /// The same for the wall clock.
    pub wall_ahead_us: i64,
}

impl Reading {
    /// A reading of clocks that agree.
    pub const fn at(now: Instant) -> Self {
        Self { now, boot_ahead_us: 0, wall_ahead_us: 0 }
    }

    /// The time since `earlier` that another clock has counted, and the monotonic clock has not. None if leases
    /// tolerate that much.
    #[inline]
    pub fn hidden_since(self, earlier: Self) -> Option<Duration> {
        let hidden_us =
            gain_us(earlier.wall_ahead_us, self.wall_ahead_us).max(gain_us(earlier.boot_ahead_us, self.boot_ahead_us));
        (u128::from(hidden_us) >= HIDDEN_PAUSE_MIN.as_micros()).then(|| Duration::from_micros(hidden_us))
    }

    fn suspended_since(self, earlier: Self) -> Duration {
        Duration::from_micros(gain_us(earlier.boot_ahead_us, self.boot_ahead_us))
    }
}

#[inline]
fn gain_us(before_us: i64, after_us: i64) -> u64 {
    after_us.saturating_sub(before_us).try_into().unwrap_or(0)
}

/// A time in which a thread has not run, or may not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// When the thread has noticed it.
    pub ended_at: Instant,
    /// The time since the thread last ran, by the clocks that nobody can set.
    pub at_least: Duration,
    /// The same by the clock that has counted most.
    pub at_most: Duration,
    /// The monotonic clock has missed a part of it, so leases seem younger than they are.
    pub is_hidden: bool,
}

impl Pause {
    /// Whether it has outlasted all leases. The other nodes may then have gone on without this one.
    pub fn is_long(self) -> bool {
        self.at_least > ROUTE_LEASE
    }

    /// As [`Self::is_long`], but a step of the wall clock also counts.
    pub fn may_be_long(self) -> bool {
        self.at_most > ROUTE_LEASE
    }
}

/// Finds the pauses of one thread.
///
/// The thread calls [`Self::check`] after it has read input and before it acts on it, and [`Self::sleep_until`] before
/// it sleeps.
#[derive(Debug)]
pub struct PauseDetector {
    /// The time of the last check, with the least offsets since the last hidden pause. So short pauses add up.
    last: Reading,
    due_at: Instant,
}

impl PauseDetector {
    /// A detector for a thread that runs now.
    pub const fn new(reading: Reading) -> Self {
        Self { last: reading, due_at: reading.now }
    }

    /// The thread sleeps by its own choice, and checks again at this time or earlier. A time in the past means at once.
    #[inline]
    pub fn sleep_until(&mut self, at: Instant) {
        self.due_at = at.max(self.last.now);
    }

    /// Returns the pause since the last check, if there was one.
    #[inline]
    pub fn check(&mut self, reading: Reading) -> Option<Pause> {
        let Self { last, due_at } = core::mem::replace(self, Self::new(reading));
        let (counted, hidden) = (|| reading.now.since(last.now), reading.hidden_since(last));
        if hidden.is_none() {
            self.last.boot_ahead_us = reading.boot_ahead_us.min(last.boot_ahead_us);
            self.last.wall_ahead_us = reading.wall_ahead_us.min(last.wall_ahead_us);
        }
        (hidden.is_some() || due_at + PAUSE_MIN <= reading.now).then(|| Pause {
            ended_at: reading.now,
            at_least: counted() + hidden.map_or(Duration::ZERO, |_| reading.suspended_since(last)),
            at_most: counted() + hidden.unwrap_or_default(),
            is_hidden: hidden.is_some(),
        })
    }
}

/// Tells the holder of a lease whether it has ended, by any clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseClock {
    /// The end of the last hidden pause.
    voided_at: Option<Instant>,
}

impl LeaseClock {
    /// Ends all leases that were requested until `now`, including those whose grant is still on its way.
    pub const fn void_until(&mut self, now: Instant) {
        self.voided_at = Some(now);
    }

    /// The latest time here that a peer can mean with `at`, in a message that it has sent at `sent_at`. Counting back
    /// must stop at a hidden pause, which may have been of any length.
    pub fn convert(self, at: Instant, sent_at: Instant, now: Instant) -> Instant {
        self.read(now + at.since(sent_at) - sent_at.since(at), Duration::ZERO)
    }

    /// The time to compare with the end of a lease of this length.
    #[inline]
    pub fn read(self, now: Instant, length: Duration) -> Instant {
        self.voided_at.map_or(now, |at| now.max(at + length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the monotonic, boot and wall clock, and returns the bounds of the pause. All are in milliseconds.
    fn check(detector: &mut PauseDetector, [now, boot, wall]: [i64; 3]) -> Option<(u128, u128, bool)> {
        let (boot_ahead_us, wall_ahead_us) = ((boot - now) * 1_000, (wall - now) * 1_000);
        let pause =
            detector.check(Reading { now: Instant::from_micros(now as u64 * 1_000), boot_ahead_us, wall_ahead_us })?;
        Some((pause.at_least.as_millis(), pause.at_most.as_millis(), pause.is_hidden))
    }

    #[test]
    fn each_clock_shows_a_pause_once_and_only_the_wall_clock_proves_nothing() {
        for (clocks, pause) in [
            ([5_000, 5_000, 5_000], (5_000, 5_000, false)),
            ([10, 5_000, 5_000], (5_000, 5_000, true)),
            ([10, 5_000, 10], (5_000, 5_000, true)),
            ([10, 10, 5_000], (10, 5_000, true)),
        ] {
            let detector = &mut PauseDetector::new(Reading::default());
            assert_eq!([check(detector, clocks), check(detector, clocks)], [Some(pause), None]);
        }
    }

    #[test]
    fn a_timer_that_is_long_overdue_is_no_pause() {
        let detector = &mut PauseDetector::new(Reading::at(Instant::from_micros(5_000_000)));
        detector.sleep_until(Instant::default());
        assert_eq!(check(detector, [5_001; 3]), None);
    }

    #[test]
    fn a_sleep_is_no_pause_unless_it_ends_late() {
        for (woke_at, pause) in [(1_499, None), (1_500, Some((1_500, 1_500, false)))] {
            let detector = &mut PauseDetector::new(Reading::default());
            detector.sleep_until(Instant::from_micros(1_000_000));
            assert_eq!(check(detector, [woke_at; 3]), pause);
        }
    }

    #[test]
    fn a_hidden_pause_ends_earlier_leases_and_may_hold_any_past_event() {
        let (mut clock, at) = (LeaseClock::default(), Instant::from_micros);
        let read =
            |clock: LeaseClock| (clock.read(at(105), Duration::from_micros(9)), clock.convert(at(10), at(50), at(105)));
        assert_eq!(read(clock), (at(105), at(65)));
        clock.void_until(at(100));
        assert_eq!(read(clock), (at(109), at(100)));
    }

    #[test]
    fn short_hidden_pauses_add_up_also_after_the_wall_clock_was_set_back() {
        let detector = &mut PauseDetector::new(Reading::default());
        let found = [-9_000, -8_980, -8_960, -8_940].map(|wall| check(detector, [0, 0, wall]));
        assert_eq!(found, [None, None, None, Some((0, 60, true))]);
    }
}
