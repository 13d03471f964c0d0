//! The clock of one schedule. Its records hold times of this clock, so a step of the wall clock rewrites only one
//! number, however many messages wait.
//!
//! It runs with the monotonic clock. Only the time between two leaders is measured by the wall clock: the record says
//! how far that was ahead, and what this clock has surely reached.

use crate::record::{Reader, Writer};
use bifro_core::changes::RecordError;
use bifro_core::time::{Calendar, Instant};

/// Leaders take clocks that differ by less for the same. To correct that at each change would add up.
const SKEW_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// How far it is ahead of this process's instants.
    ahead_us: i64,
    /// The time between the last write and the load, as long as no message depends on that being right.
    unproven_us: u64,
}

/// A clock as it is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredClock {
    behind_dates_us: i64,
    reached: u64,
}

impl Clock {
    /// A clock that shows the date.
    pub(super) const fn new(calendar: Calendar) -> Self {
        Self { ahead_us: calendar.ahead_us(), unproven_us: 0 }
    }

    pub(super) const fn time(self, now: Instant) -> u64 {
        now.as_micros().saturating_add_signed(self.ahead_us)
    }

    pub(super) const fn moment(self, time: u64) -> Instant {
        Instant::from_micros(time.saturating_add_signed(self.ahead_us.saturating_neg()))
    }

    /// A message was stored or sent by this clock, which therefore must not go back.
    pub(super) const fn rely(&mut self) {
        self.unproven_us = 0;
    }

    /// The wall clock was set. Messages keep the time that they have left, unless a clock that was ahead has shortened
    /// it at the load.
    pub(super) fn follow(&mut self, before: Calendar, after: Calendar) {
        let back_us = self.unproven_us.min(before.gain_over(after).as_micros() as u64);
        self.unproven_us -= back_us;
        self.ahead_us = self.ahead_us.saturating_sub_unsigned(back_us);
    }

    pub(super) fn write(self, writer: &mut Writer<'_>, now: Instant, calendar: Calendar) {
        writer.u64(calendar.ahead_us().saturating_sub(self.ahead_us).cast_unsigned());
        writer.u64(self.time(now).saturating_sub(self.unproven_us));
    }
}

impl StoredClock {
    pub(super) fn read(value: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self { behind_dates_us: value.u64()?.cast_signed(), reached: value.u64()? })
    }

    pub(super) fn start(self, now: Instant, calendar: Calendar) -> Clock {
        let mut clock =
            Clock { ahead_us: calendar.read_ahead_us().saturating_sub(self.behind_dates_us), unproven_us: 0 };
        match self.reached.checked_sub(clock.time(now)) {
            None => clock.unproven_us = clock.time(now) - self.reached,
            Some(..SKEW_US) => {}
            Some(_) => clock.ahead_us = self.reached.wrapping_sub(now.as_micros()).cast_signed(),
        }
        clock
    }
}
