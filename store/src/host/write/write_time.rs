//! Measures how long a write takes at the moment, from its proposal until it is applied.

use crate::host::replica::{Gate, Ranges};
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use core::time::Duration;

/// An older measurement says nothing about the present.
const VALID_FOR: Duration = Duration::from_secs(1);

/// A moving average over the writes of one shard. It follows one write at a time.
#[derive(Debug, Default)]
pub(super) struct WriteTime {
    followed: Option<(RangeId, Gate, Instant)>,
    average: Duration,
    /// The least that a write has ever taken.
    fastest: Option<Duration>,
    measured_at: Instant,
}

impl WriteTime {
    pub(super) fn note_proposed(&mut self, now: Instant, range: RangeId, gate: Gate) {
        // The write of a leadership that has ended is never applied.
        if self.followed.is_none_or(|(_, _, since)| now.since(since) >= VALID_FOR) {
            self.followed = Some((range, gate, now));
        }
    }

    /// Ends the measurement if its write is applied.
    pub(super) fn follow(&mut self, now: Instant, ranges: &Ranges) {
        let is_applied = |id: &RangeId, gate: Gate| ranges.get(id).is_some_and(|range| range.applied() >= gate);
        if let Some((_, _, since)) = self.followed.take_if(|(range, gate, _)| is_applied(range, *gate)) {
            self.add(now, now.since(since));
        }
    }

    fn add(&mut self, now: Instant, took: Duration) {
        self.average = (3 * self.average(now) + took) / 4;
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
        self.measured_at = now;
    }

    /// The average, in which the delay that load causes counts twice. Zero if nothing was written lately.
    #[inline]
    pub(super) fn with_margin(&self, now: Instant) -> Duration {
        let average = self.average(now);
        average + average.saturating_sub(self.fastest.unwrap_or_default())
    }

    fn average(&self, now: Instant) -> Duration {
        if now.since(self.measured_at) < VALID_FOR { self.average } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_follows_the_load_and_is_forgotten_without_writes() {
        let (mut time, now) = (WriteTime::default(), Instant::from_micros(5_000_000));
        let mut after = |writes, ms| {
            (0..writes).for_each(|_| time.add(now, Duration::from_millis(ms)));
            (time.with_margin(now).as_micros() + 500) / 1_000
        };
        assert_eq!(after(1, 4), 1, "one write is no trend");
        assert_eq!(after(30, 4), 4, "a slow disk needs no margin");
        assert_eq!(after(30, 10), 16);
        assert_eq!(time.with_margin(now + VALID_FOR), Duration::ZERO);
    }
}
