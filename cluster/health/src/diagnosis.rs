//! Tells sickness from overload: a node is sick only if it is much worse than the other nodes.
//!
//! This also keeps a sick witness quiet, because all nodes look equally bad to it.

use crate::limits::{
    DELAY_CALM, DELAY_SLOW, FRESH_ROUNDS, GAPS, LOST, OUTLIER_FACTOR, OUTLIER_ROUNDS, PATIENCE_FACTORS, PAUSED_ROUNDS,
    SILENT_ROUNDS, SILENT_ROUNDS_ALONE, SYNC_SLOW, UNSYNCED_ROUNDS,
};
use crate::message::Pulse;
use crate::probes::Evidence;
use crate::verdict::Cause;
use crate::vitals::History;
use alloc::vec::Vec;
use bifro_core::timing::DELAY_LATE;
use core::time::Duration;

/// How the other nodes are doing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Baseline {
    round: Duration,
    delay: Duration,
    peak: Duration,
    lost: u32,
    has_stalls: bool,
}

impl Baseline {
    /// `None` if there is no other node to compare with.
    pub(crate) fn of(others: impl Iterator<Item = Evidence> + Clone, round: Duration) -> Option<Self> {
        Some(Self {
            round,
            delay: median(others.clone().map(|other| other.delay))?,
            peak: median(others.clone().map(|other| other.peak))?,
            has_stalls: median(others.clone().map(|other| other.stalls.any()))?,
            lost: median(others.map(|other| other.lost))?,
        })
    }

    /// Whether the other nodes have answered promptly for the whole window.
    pub(crate) fn is_calm(self) -> bool {
        self.has_time_to_spare() && self.peak < self.round * FRESH_ROUNDS
    }

    /// Whether the other nodes usually answer at once, even if some probes are lost.
    pub(crate) fn has_time_to_spare(self) -> bool {
        self.delay < DELAY_CALM
    }

    fn is_too_silent(self, rounds: u32) -> bool {
        let (peaks, delays) = PATIENCE_FACTORS;
        let extra_rounds = (self.peak * peaks + self.delay * delays).as_micros() / self.round.as_micros();
        u128::from(rounds) >= u128::from(SILENT_ROUNDS) + extra_rounds
    }
}

/// What is wrong with another node that has joined. A node that SWIM suspects may be dead, which is no sickness.
pub(crate) fn of_member(node: Evidence, pulse: Pulse, is_suspected: bool, others: Baseline) -> Option<Cause> {
    let is_delayed = node.delay >= DELAY_SLOW.max(others.delay * OUTLIER_FACTOR);
    // A shard that is far behind loses datagrams too.
    let may_be_overloaded = node.delay >= DELAY_SLOW && !others.is_calm();
    if node.lost >= LOST.max(others.lost * OUTLIER_FACTOR) && node.gaps >= GAPS && !may_be_overloaded {
        Some(Cause::Loss)
    } else if others.is_too_silent(node.silent_rounds) && !is_suspected {
        Some(of_silence(node, pulse))
    } else if node.delay >= DELAY_LATE && others.is_calm() {
        Some(Cause::LateShards(millis(node.delay)))
    } else if node.stalls.recur() && !others.has_stalls && others.is_calm() {
        Some(Cause::Flapping)
    } else {
        is_delayed.then(|| Cause::SlowShards(millis(node.delay)))
    }
}

/// What is wrong with the only other node. Overload does not explain a long silence of a shard that turns.
pub(crate) fn of_only_peer(node: Evidence, pulse: Pulse) -> Option<Cause> {
    let is_closed = node.silent_rounds >= SILENT_ROUNDS_ALONE && pulse.still_shard.is_none();
    is_closed.then_some(Cause::ClosedPort(node.silent_shard))
}

/// Why a newcomer does not get to join. It needs no comparison, because nobody depends on the newcomer yet.
pub(crate) fn of_newcomer(node: Evidence, pulse: Pulse) -> Option<Cause> {
    (node.silent_rounds >= SILENT_ROUNDS).then(|| of_silence(node, pulse))
}

fn of_silence(node: Evidence, pulse: Pulse) -> Cause {
    pulse.still_shard.map_or(Cause::ClosedPort(node.silent_shard), Cause::StuckShard)
}

/// What is wrong with the shards of this node.
pub(crate) fn of_own_shards(history: &History, others: Baseline) -> Option<Cause> {
    let (shard, rounds) = history.stillest();
    others.is_too_silent(rounds).then_some(Cause::StuckShard(shard))
}

/// Whether the links of this node fail although probes pass, for example because large datagrams are dropped. The
/// others then wait for one node. They do not if this node is only busy fetching their routes.
pub(crate) fn of_own_links(history: &History, others: impl Iterator<Item = Pulse>) -> Option<Cause> {
    let held_up = median(others.map(|pulse| pulse.held_up_rounds))?;
    (held_up.min(history.unsynced.count_ones()) >= UNSYNCED_ROUNDS).then_some(Cause::BrokenLinks)
}

/// Whether the traffic of this node fills its network. Its own probes then wait in the same queue as those of its
/// witnesses, whichever node they go to. Slow shards do not delay them.
pub(crate) fn is_own_network_full(history: &History, others: impl Iterator<Item = Evidence>) -> bool {
    history.busy.count_ones() >= OUTLIER_ROUNDS && others.map(|other| other.delay).min() >= Some(DELAY_CALM)
}

/// What is wrong with the disk of this node.
pub(crate) fn of_own_disk(history: &History, others: impl Iterator<Item = Pulse> + Clone) -> Option<Cause> {
    if history.last.is_disk_full {
        return Some(Cause::FullDisk);
    }
    if history.last.is_disk_stalled {
        // Nodes that write nothing may have no disk.
        let usual = median(others.filter_map(|pulse| pulse.sync_ms));
        return (usual != Pulse::STALLED).then_some(Cause::StalledDisk);
    }
    let writers = others.clone().filter(|pulse| pulse.sync_ms.is_some() || pulse.has_sync_stalls);
    if history.sync_stalls.recur() && median(writers.map(|pulse| pulse.has_sync_stalls)) == Some(false) {
        return Some(Cause::SlowDisk(millis(history.last_sync_stall)));
    }
    let (own, usual) = (history.pulse.sync_ms?, median(others.filter_map(|pulse| pulse.sync_ms))?);
    (own >= millis(SYNC_SLOW) && u32::from(own) >= u32::from(usual) * OUTLIER_FACTOR).then_some(Cause::SlowDisk(own))
}

/// Whether this node is short of CPU time. Probes miss pauses that are frequent but short.
pub(crate) fn of_own_quota(history: &History, others: impl Iterator<Item = Pulse>) -> Option<Cause> {
    let usual = median(others.map(|pulse| pulse.paused_rounds))?;
    (history.pulse.paused_rounds >= PAUSED_ROUNDS.max(usual.saturating_mul(OUTLIER_FACTOR))).then_some(Cause::CpuLimit)
}

/// The middle value, or the greater of the two in the middle.
pub(crate) fn median<T: Copy + Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    bifro_core::sort::ascending(&mut values);
    values.get(values.len() / 2).copied()
}

pub(crate) fn millis(time: Duration) -> u16 {
    u16::try_from(time.as_millis()).unwrap_or(u16::MAX)
}
