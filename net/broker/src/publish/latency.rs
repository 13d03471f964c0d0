//! How long publishes take that succeed. It tells a wait that is due to load from one that is due to a failure.

use bifro_core::time::Instant;
use std::time::Duration;

/// A wait may take this many times as long as the successful publishes do.
const OUTLIER_FACTOR: u32 = 16;
/// The usual time follows about this many publishes.
const USUAL_OF: u64 = 64;

/// The recent publishes of a shard. Its methods take the deadline of a publish as the measure of *recent*.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// A moving average, in microseconds.
    usual_us: u64,
    /// Its highest value in this period and in the one before.
    peaks_us: [u64; 2],
    period_ends_at: Instant,
    succeeded_at: Instant,
}

impl Latency {
    /// All receivers have accepted a publish that began at `since`.
    #[inline]
    pub(super) fn note_success(&mut self, now: Instant, since: Instant, deadline: Duration) {
        if self.period_ends_at <= now {
            if !self.is_recent(now, deadline) {
                *self = Self::default();
            }
            (self.peaks_us, self.period_ends_at) = ([0, self.peaks_us[0]], now + deadline);
        }
        let took_us = now.as_micros().saturating_sub(since.as_micros());
        self.usual_us = (self.usual_us * (USUAL_OF - 1) + took_us) / USUAL_OF;
        (self.peaks_us[0], self.succeeded_at) = (self.peaks_us[0].max(self.usual_us), now);
    }

    /// One of several receivers has accepted a publish. A sudden overload shows here first, because it may be long
    /// until a whole publish succeeds. A quick answer says nothing: the publish takes as long as its slowest receiver.
    #[inline]
    pub(super) fn note_answer(&mut self, now: Instant, since: Instant, deadline: Duration) {
        if now.since(since) > Duration::from_micros(self.usual_us) {
            self.note_success(now, since, deadline);
        }
    }

    /// Whether publishes are so slow at this moment that they explain a wait.
    pub(super) fn is_slow_now(&self, now: Instant, since: Instant, deadline: Duration) -> bool {
        self.is_recent(now, deadline) && now.since(since) < Duration::from_micros(self.usual_us) * OUTLIER_FACTOR
    }

    /// Whether they have been so slow lately. Under load, answers come in batches, and one batch may be quick.
    pub(super) fn was_slow(&self, now: Instant, since: Instant, deadline: Duration) -> bool {
        self.is_recent(now, deadline) && now.since(since) < self.peak() * OUTLIER_FACTOR
    }

    fn peak(&self) -> Duration {
        Duration::from_micros(self.peaks_us[0].max(self.peaks_us[1]))
    }

    fn is_recent(&self, now: Instant, deadline: Duration) -> bool {
        now.since(self.succeeded_at) < deadline.max(self.peak())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(5);
    const START: Instant = Instant::from_micros(100_000_000);

    fn at(seconds: u64) -> Instant {
        START + Duration::from_secs(seconds)
    }

    fn succeed(latency: &mut Latency, count: u32, now: Instant, took_s: u64) {
        (0..count).for_each(|_| latency.note_success(now, now - Duration::from_secs(took_s), DEADLINE));
    }

    #[test]
    fn a_batch_of_quick_publishes_hides_the_slow_ones_only_after_two_periods() {
        let mut latency = Latency::default();
        succeed(&mut latency, 500, at(0), 1);
        let explained = [0, 3, 6, 9, 12].map(|second| {
            succeed(&mut latency, 500, at(second), 0);
            assert!(!latency.is_slow_now(at(second), at(second) - DEADLINE, DEADLINE));
            latency.was_slow(at(second), at(second) - DEADLINE, DEADLINE)
        });
        assert_eq!(explained, [true, true, true, true, false]);
    }

    #[test]
    fn slow_answers_explain_a_wait_before_any_publish_has_succeeded_and_quick_ones_change_nothing() {
        let mut latency = Latency::default();
        (0..500).for_each(|_| latency.note_answer(at(4), at(4), DEADLINE));
        assert!(!latency.was_slow(at(5), at(0), DEADLINE));
        (0..10).for_each(|_| latency.note_answer(at(4), at(0), DEADLINE));
        (0..500).for_each(|_| latency.note_answer(at(4), at(4), DEADLINE));
        assert!(latency.was_slow(at(5), at(0), DEADLINE) && latency.is_slow_now(at(5), at(0), DEADLINE));
    }

    #[test]
    fn a_silence_that_is_longer_than_the_publishes_took_is_not_load_and_they_are_forgotten() {
        let mut latency = Latency::default();
        succeed(&mut latency, 500, at(0), 8);
        assert_eq!([7, 8].map(|second| latency.was_slow(at(second), at(0), DEADLINE)), [true, false]);
        succeed(&mut latency, 1, at(9), 0);
        assert!(!latency.was_slow(at(9), at(8), DEADLINE) && !latency.is_slow_now(at(9), at(8), DEADLINE));
    }
}
