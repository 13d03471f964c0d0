//! A node that stops gives its leaderships away in *waves*. Clients wait for one wave, and not for all ranges.

use crate::small::SmallSet;
use bifro_core::ids::{NodeId, RangeIdx};
use bifro_core::time::Instant;
use std::time::Duration;

/// A wave ends with the range that reaches this many sessions. The shards of a node share the number. Smaller waves
/// make the waits shorter, and the stop longer.
const WAVE_SESSIONS: u64 = 2_048;

/// A range counts as at least this many sessions, because each transfer costs messages between all shards.
const RANGE_SESSIONS_MIN: u64 = 256;

/// How far a shard has come with its waves.
#[derive(Debug)]
pub(super) struct Stop {
    late_at: Instant,
    /// Each range is tried once. Nodes that stop together would otherwise pass it back and forth.
    tried: SmallSet<RangeIdx>,
    has_more: bool,
}

impl Stop {
    pub(super) fn new(now: Instant, within: Duration) -> Self {
        Self { late_at: now + within / 2, tried: SmallSet::default(), has_more: true }
    }

    /// Whether the time for waves is over.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.late_at <= now
    }

    /// Whether another wave may follow.
    pub(super) const fn has_more(&self) -> bool {
        self.has_more
    }

    /// Chooses among the ranges that are `led` here, each given with its heir and its number of sessions.
    pub(super) fn next_wave(
        &mut self,
        led: impl Iterator<Item = (RangeIdx, NodeId, u64)>,
        shards: u16,
        takes_all: bool,
    ) -> Vec<(RangeIdx, NodeId)> {
        let (mut wave, mut size) = (Vec::new(), 0);
        for (range, heir, sessions) in led {
            if (takes_all || size < WAVE_SESSIONS) && self.tried.insert(range) {
                size += sessions.max(RANGE_SESSIONS_MIN) * u64::from(shards);
                wave.push((range, heir));
            }
        }
        self.has_more = !wave.is_empty();
        wave
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first three waves of a shard whose 20 ranges never leave.
    fn waves(sessions: u64, shards: u16, takes_all: bool) -> [usize; 3] {
        let mut stop = Stop::new(Instant::default(), Duration::ZERO);
        let led = (0..20).map(|range| (RangeIdx(range), NodeId(1), sessions));
        [(); 3].map(|()| stop.next_wave(led.clone(), shards, takes_all).len())
    }

    #[test]
    fn a_wave_is_a_share_of_the_sessions_and_no_range_is_tried_twice() {
        assert_eq!(waves(0, 1, false), [8, 8, 4]);
        assert_eq!(waves(400, 4, false), [2, 2, 2]);
        assert_eq!(waves(50_000, 64, false), [1, 1, 1]);
        assert_eq!(waves(50_000, 64, true), [20, 0, 0]);
    }
}
