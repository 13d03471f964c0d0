//! Liveness and readiness. A node is live while no shard has stalled. It is ready when it knows its cluster, its
//! listeners are up, it is not draining and it reaches enough of its cluster ([`super::reach`]). Shards and the main
//! thread write these cells, and the admin thread reads them.

use super::reach::Reach;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// One shard's heartbeat. Its loop calls [`ShardBeat::beat`] at least once a second, busy or idle, so the beats stop if
/// it hangs or misses a wake-up.
#[derive(Debug)]
#[repr(align(128))]
pub struct ShardBeat {
    start: Instant,
    /// Milliseconds from `start` to the last beat.
    last_ms: AtomicU64,
}

impl Default for ShardBeat {
    fn default() -> Self {
        Self { start: Instant::now(), last_ms: AtomicU64::new(0) }
    }
}

impl ShardBeat {
    /// The shard is alive.
    pub fn beat(&self) {
        self.last_ms.store(self.elapsed_ms().max(1), Ordering::Relaxed);
    }

    /// Time since the last beat. Zero before the first, because a shard may take long to recover its data.
    pub fn silence(&self) -> Duration {
        let last = self.last();
        if last.is_zero() { Duration::ZERO } else { Duration::from_millis(self.elapsed_ms()).saturating_sub(last) }
    }

    /// The time of the last beat since the shard was created; zero if there was none.
    pub fn last(&self) -> Duration {
        Duration::from_millis(self.last_ms.load(Ordering::Relaxed))
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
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
