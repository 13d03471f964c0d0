//! Spreads the messages that go out evenly over time. No I/O and no clock.

use std::time::{Duration, Instant};

/// How much lost time is made up. Timers are late, but a far side may punish a burst.
const CATCH_UP_MAX: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct SendRate {
    /// The time between two messages. Zero is no limit.
    gap: Duration,
    next_at: Instant,
}

impl SendRate {
    /// `rate` is in messages per second, and not 0.
    pub(super) fn new(rate: Option<u32>, now: Instant) -> Self {
        Self { gap: rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate), next_at: now }
    }

    /// When the next message may go, unless it may go now.
    pub(super) fn waits_until(&self, now: Instant) -> Option<Instant> {
        (self.next_at > now).then_some(self.next_at)
    }

    pub(super) fn sent(&mut self, now: Instant) {
        self.next_at = self.next_at.max(now - CATCH_UP_MAX) + self.gap;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_timers_cost_no_rate_and_a_pause_earns_no_burst() {
        let start = Instant::now();
        let (mut pace, mut count) = (SendRate::new(Some(1_000), start), 0);
        for now in (60_000..=61_000).step_by(5).map(|ms| start + Duration::from_millis(ms)) {
            while pace.waits_until(now).is_none() {
                pace.sent(now);
                count += 1;
            }
        }
        assert_eq!(count, 1_011);
    }
}
