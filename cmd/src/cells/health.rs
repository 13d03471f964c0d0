//! Liveness and readiness. A node is live while no shard has stalled. It is ready when it knows its cluster, its
//! listeners are up, it is not draining and it reaches enough of its cluster ([`super::reach`]). Shards and the main
//! thread write these cells, and the admin thread reads them.

use super::reach::Reach;
use bifro_core::time::Instant;
use bifro_net::clock::Clock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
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
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, start: clock.now(), last_us: AtomicU64::new(0) }
    }

    /// The shard is alive.
    pub fn beat(&self) {
        self.beat_at(self.clock.now());
    }

    /// Like [`Self::beat`], for a shard that has just read the same clock.
    pub(crate) fn beat_at(&self, now: Instant) {
        self.last_us.store(now.as_micros().saturating_sub(self.start.as_micros()).max(1), Ordering::Relaxed);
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

/// The phase of the node's life, which determines its readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The node does not know yet which cluster it belongs to.
    Founding = 0,
    /// Listeners are not up yet.
    Starting = 1,
    /// Clients are accepted.
    Ready = 2,
    /// Sessions are being ended.
    Draining = 3,
}

/// The node's phase, shared by the main thread, which sets it, and the admin thread.
#[derive(Debug, Default)]
pub struct Readiness {
    phase: AtomicU8,
    pub(super) reach: Reach,
}

impl Readiness {
    /// Enters a phase.
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The phase the node is in.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Founding,
            1 => Phase::Starting,
            2 => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// Whether the node still waits for its cluster or its data.
    pub(crate) fn is_starting(&self) -> bool {
        matches!(self.phase(), Phase::Founding | Phase::Starting)
    }
}
