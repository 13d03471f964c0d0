//! The process clock: Unix time at start, advanced by the monotonic clock. Its calendar follows the wall clock,
//! including steps.

use bifro_core::pause::Reading;
use bifro_core::time::{Calendar, Instant};
use std::time::Duration;

/// Clocks that are read within this time count as read at one moment.
const READING_US_MAX: u64 = 5_000;

/// Hands out [`Instant`]s that never go back. Copies agree with each other.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started_micros: u64,
    started: std::time::Instant,
    /// What makes a reading of the monotonic clock an [`Instant`]. A shard reads it in each turn, and the arithmetic of
    /// the standard library costs more than the reading.
    offset_micros: u64,
}

impl Clock {
    /// A clock anchored to the system's time now.
    pub fn start() -> Self {
        let (started_micros, started) = (micros(libc::CLOCK_REALTIME), std::time::Instant::now());
        Self { started_micros, started, offset_micros: started_micros.wrapping_sub(micros(libc::CLOCK_MONOTONIC)) }
    }

    /// The offset of the wall clock from this clock, used for dates. It changes whenever the wall clock is set, for
    /// example on a machine that has no clock battery and boots in the past.
    pub fn calendar(&self) -> Calendar {
        Calendar::ahead_by(self.read().wall_ahead_us)
    }

    /// Reads all clocks of the machine.
    pub fn read(&self) -> Reading {
        loop {
            let (began, boot, wall, now) =
                (self.now(), micros(libc::CLOCK_BOOTTIME), micros(libc::CLOCK_REALTIME), self.now());
            // An interruption between two clocks would look like a step of one.
            if now.as_micros() - began.as_micros() <= READING_US_MAX {
                let ahead = |micros: u64| micros.wrapping_sub(now.as_micros()).cast_signed();
                return Reading { now, boot_ahead_us: ahead(boot), wall_ahead_us: ahead(wall) };
            }
        }
    }

    /// The current time.
    #[inline]
    pub fn now(&self) -> Instant {
        Instant::from_micros(micros(libc::CLOCK_MONOTONIC).wrapping_add(self.offset_micros))
    }

    /// Converts to the standard library's monotonic clock. Times before the start map to the start.
    pub fn monotonic(&self, at: Instant) -> std::time::Instant {
        self.started + at.since(Instant::from_micros(self.started_micros))
    }

    /// The inverse of [`Self::monotonic`], rounded up to the microsecond so that timers never fire early.
    pub fn moment(&self, at: std::time::Instant) -> Instant {
        Instant::from_micros(self.started_micros)
            + (at.saturating_duration_since(self.started) + Duration::from_nanos(999))
    }
}

/// Reads a clock of the machine. Linux lets none be negative.
#[inline]
fn micros(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`, which outlives it.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec.cast_unsigned() * 1_000_000 + time.tv_nsec.cast_unsigned() / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calendar_shows_the_wall_clock_whatever_that_was_at_the_start() {
        let hour = Duration::from_secs(3600);
        let clock = Clock::start();
        let was_behind = Clock { offset_micros: clock.offset_micros - hour.as_micros() as u64, ..clock };
        let was_ahead = Clock { offset_micros: clock.offset_micros + hour.as_micros() as u64, ..clock };
        for clock in [clock, was_behind, was_ahead] {
            let (date, wall) = (clock.calendar().date(clock.now()), Instant::from_micros(micros(libc::CLOCK_REALTIME)));
            assert!(date.since(wall) + wall.since(date) < Duration::from_secs(60), "{date:?} {wall:?}");
        }
    }

    #[test]
    fn a_moment_survives_the_way_to_the_monotonic_clock_and_back() {
        let clock = Clock::start();
        let now = clock.now();
        assert_eq!(clock.moment(clock.monotonic(now)), now);
        let due = clock.monotonic(now) + Duration::from_nanos(1);
        assert!(clock.monotonic(clock.moment(due)) >= due, "never early");
    }
}
