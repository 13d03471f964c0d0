//! Slows lists and backups down while the node is busy, because the admin thread then takes its time from a shard.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

/// On a busy node, the admin thread rests this many times as long as it has worked for lists.
const REST: u32 = 24;
/// A node is busy if its other threads use this share of the shards' cores. A list alone makes them use less.
const BUSY: f64 = 0.35;
/// The time over which that is judged, at least.
const WINDOW: Duration = Duration::from_millis(50);
/// Less work than this is not worth a pause.
const WORK_MIN: Duration = Duration::from_millis(1);
/// The longest pause. Work that is longer ago is forgiven, so a first page does not wait.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The longest wait behind other readers. A list is slowed down, but never fails for that.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The clocks at some moment.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    /// CPU time of the admin thread, and of the others.
    own: Duration,
    others: Duration,
}

impl Reading {
    fn now() -> Self {
        let own = cpu_time(ClockId::ThreadCPUTime);
        Self { at: Instant::now(), own, others: cpu_time(ClockId::ProcessCPUTime).saturating_sub(own) }
    }
}

fn cpu_time(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// Decides on pauses.
#[derive(Debug)]
struct Backoff {
    /// The beginning of the window, and the verdict on the one before.
    window: Reading,
    is_busy: bool,
    /// Since when work has not been made up for.
    rested: Reading,
}

impl Backoff {
    fn new(now: Reading) -> Self {
        Self { window: now, is_busy: false, rested: now }
    }

    fn pause(&mut self, now: Reading, shards: usize) -> Duration {
        let elapsed = now.at - self.window.at;
        if elapsed >= WINDOW {
            self.is_busy = now.others.saturating_sub(self.window.others) >= elapsed.mul_f64(BUSY * shards as f64);
            self.window = now;
        }
        let (worked, since) =
            (now.own.saturating_sub(self.rested.own), now.at.saturating_duration_since(self.rested.at));
        if worked < WORK_MIN && since < PAUSE_MAX {
            return Duration::ZERO;
        }
        let pause = if self.is_busy {
            (worked * REST).min(PAUSE_MAX).saturating_sub(since.saturating_sub(worked))
        } else {
            Duration::ZERO
        };
        self.rested = Reading { at: now.at + pause, ..now };
        pause
    }
}

/// Makes all readers of lists take those pauses.
#[derive(Debug, Default)]
pub(crate) struct Throttle(tokio::sync::Mutex<Option<Backoff>>);

impl Throttle {
    pub(crate) async fn wait(&self, shards: usize) {
        let Ok(mut pace) = tokio::time::timeout(WAIT_MAX, self.0.lock()).await else { return };
        let now = Reading::now();
        let pause = pace.get_or_insert_with(|| Backoff::new(now)).pause(now, shards);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_node_rests_and_only_for_recent_work() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let reading = |at, own, others| Reading { at: start + ms(at), own: ms(own), others: ms(others) };
        let mut pace = Backoff::new(reading(0, 0, 0));
        assert_eq!(pace.pause(reading(100, 80, 20), 1), ms(0), "the list itself is all the work");
        assert_eq!(pace.pause(reading(1_100, 200, 1_000), 1), ms(0), "a first page");
        assert_eq!(pace.pause(reading(1_105, 202, 1_003), 1), ms(2 * 24 - 3));
        assert_eq!(pace.pause(reading(1_180, 230, 1_050), 1), PAUSE_MAX - ms(2));
        assert_eq!(pace.pause(reading(1_430, 232, 1_060), 1), ms(0), "the load has ended");
    }
}
