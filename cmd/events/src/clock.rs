//! The time by the clock that most nodes have, like the dates of stored data.

use bifro_api_types::Timestamp;
use bifro_core::time::{Calendar, Instant};
use bifro_transport::clock::Clock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// A smaller difference between clocks is ignored, in microseconds.
pub const STEP_US: u64 = 1_000_000;

/// How far the cluster's clock is ahead of this machine's, in microseconds. There is one, as there is one wall clock.
static CORRECTION_US: AtomicI64 = AtomicI64::new(0);

pub fn now() -> Timestamp {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
    Timestamp(wall.saturating_add_signed(CORRECTION_US.load(Ordering::Relaxed)) / 1_000)
}

/// Converts between dates and the instants of this process.
#[derive(Debug)]
pub struct ClusterClock(Clock);

impl ClusterClock {
    pub const fn new(clock: Clock) -> Self {
        Self(clock)
    }

    pub fn now(&self) -> Instant {
        self.0.now()
    }

    pub fn calendar(&self) -> Calendar {
        Calendar::ahead_by(self.0.calendar().ahead_us().saturating_add(CORRECTION_US.load(Ordering::Relaxed)))
    }

    /// Takes the cluster's time, as a shard has reported it.
    pub fn correct(&self, agreed: Calendar) {
        let correction = agreed.ahead_us().saturating_sub(self.0.calendar().ahead_us());
        CORRECTION_US.store(if correction.unsigned_abs() < STEP_US { 0 } else { correction }, Ordering::Relaxed);
    }

    /// How far the cluster's clock and this machine's are ahead of the instants. They change only when a clock jumps.
    pub fn offsets_us(&self) -> [i64; 2] {
        [self.calendar(), self.0.calendar()].map(Calendar::ahead_us)
    }

    pub fn date(&self, at: Instant) -> Timestamp {
        Timestamp(self.calendar().date(at).as_micros() / 1_000)
    }

    /// As [`Self::date`], with the same result each time until a clock jumps.
    pub fn steady_date(&self, at: Instant) -> Timestamp {
        let has_jumped = self.calendar().ahead_us().unsigned_abs() >= STEP_US;
        if has_jumped { self.date(at) } else { Timestamp(at.as_micros() / 1_000) }
    }

    pub fn instant(&self, date: Timestamp) -> Instant {
        self.calendar().moment(Instant::from_micros(date.0.saturating_mul(1_000)))
    }
}
