//! Shows that a shard is alive.

use bifro_core::time::Instant;
use bifro_transport::clock::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// One shard's heartbeat. Its loop beats at least once a second, busy or idle, so the beats stop if it hangs or misses
/// a wake-up.
#[derive(Debug)]
#[repr(align(128))]
pub struct ShardBeat {
    clock: Clock,
    start: Instant,
    /// Microseconds from `start` to the last beat.
    last_us: AtomicU64,
}

impl Default for ShardBeat {
    fn default() -> Self {
        Self::new(Clock::start())
    }
}

impl ShardBeat {
    pub fn new(clock: Clock) -> Self {
        Self { clock, start: clock.now(), last_us: AtomicU64::new(0) }
    }

    /// What a shard calls in each turn, with the time of the same clock.
    pub fn for_shard(self: Arc<Self>) -> Box<dyn Fn(Instant)> {
        Box::new(move |now| {
            self.last_us.store(now.as_micros().saturating_sub(self.start.as_micros()).max(1), Ordering::Relaxed);
        })
    }

    /// Time since the last beat. Zero before the first, because a shard may take long to recover its data.
    pub fn silence(&self) -> Duration {
        let last = self.last();
        if last.is_zero() { Duration::ZERO } else { self.clock.now().since(self.start + last) }
    }

    /// The time of the last beat since the shard was created; zero if there was none.
    pub fn last(&self) -> Duration {
        Duration::from_micros(self.last_us.load(Ordering::Relaxed))
    }
}
