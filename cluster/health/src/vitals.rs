//! What a node measures of itself.

use crate::diagnosis::{median, millis};
use crate::limits::{BUSY_BYTES_PER_S, STILL_ROUNDS, SYNC_STALL, WINDOW};
use crate::message::Pulse;
use crate::stalls::Stalls;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// A reading of this node's counters.
#[derive(Clone, Debug, Default)]
pub struct Vitals {
    /// For each shard, a number that changes with every turn.
    pub turns: Vec<u64>,
    /// Writes to the log so far.
    pub syncs: u64,
    /// The time that they have taken.
    pub sync_time: Duration,
    /// A number that grows whenever a CPU quota pauses the process.
    pub pauses: u64,
    /// Bytes sent and received so far, with clients and with other nodes.
    pub traffic_bytes: u64,
    /// Working nodes from which some shard lacks the routes or the lease.
    pub unsynced_nodes: u64,
    /// A shard has not turned for `admin.stall_s`.
    pub is_shard_stalled: bool,
    /// A write to the log is overdue.
    pub is_disk_stalled: bool,
    /// The log refuses new entries.
    pub is_disk_full: bool,
    /// The node leads a range that would not survive the loss of a node.
    pub has_fragile_ranges: bool,
    /// The node knows no leader of some range.
    pub has_unled_ranges: bool,
}

/// The readings of the recent rounds.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) last: Vitals,
    /// What the other nodes are told of them.
    pub(crate) pulse: Pulse,
    /// For each shard, the rounds since its last turn.
    still_rounds: Vec<u32>,
    /// The mean time of the syncs that ended in each round, newest first.
    syncs: VecDeque<Option<Duration>>,
    pub(crate) sync_stalls: Stalls,
    pub(crate) last_sync_stall: Duration,
    /// Bit `n` is set if the process was paused `n` rounds ago.
    paused: u32,
    /// In the same way: one node was unsynced, or most nodes and at least two.
    held_up: u32,
    pub(crate) unsynced: u32,
    /// And: the node had enough traffic to fill a slow network.
    pub(crate) busy: u32,
}

impl History {
    pub(crate) fn add(&mut self, vitals: Vitals, working_peers: u64, round: Duration) {
        self.still_rounds.resize(vitals.turns.len(), 0);
        for (rounds, (before, now)) in self.still_rounds.iter_mut().zip(self.last.turns.iter().zip(&vitals.turns)) {
            *rounds = if before == now { rounds.saturating_add(1) } else { 0 };
        }
        let syncs = u32::try_from(vitals.syncs.saturating_sub(self.last.syncs)).unwrap_or(u32::MAX);
        self.syncs.truncate(WINDOW - 1);
        let sync_time = vitals.sync_time.saturating_sub(self.last.sync_time);
        self.syncs.push_front(sync_time.checked_div(syncs));
        // Syncs follow each other, so all time beyond the round belongs to the first one.
        let has_stalled = sync_time >= round + SYNC_STALL;
        self.sync_stalls.add_round(has_stalled);
        if has_stalled {
            self.last_sync_stall = sync_time;
        }
        self.paused = self.paused << 1 | u32::from(vitals.pauses > self.last.pauses);
        self.held_up = self.held_up << 1 | u32::from(vitals.unsynced_nodes == 1);
        self.unsynced = self.unsynced << 1 | u32::from(vitals.unsynced_nodes > (working_peers / 2).max(1));
        let bytes_per_s = vitals.traffic_bytes.saturating_sub(self.last.traffic_bytes) as f64 / round.as_secs_f64();
        self.busy = self.busy << 1 | u32::from(bytes_per_s >= BUSY_BYTES_PER_S);
        self.last = vitals;
        self.pulse = self.sum_up();
    }

    /// The shard that has not turned for the longest time, and for how many rounds.
    pub(crate) fn stillest(&self) -> (u16, u32) {
        (0..).zip(self.still_rounds.iter().copied()).max_by_key(|&(_, rounds)| rounds).unwrap_or_default()
    }

    fn sum_up(&self) -> Pulse {
        let (shard, rounds) = self.stillest();
        let syncs = self.syncs.iter().flatten().copied();
        // Any disk has a slow sync now and then.
        let sync = median(syncs.clone()).filter(|_| syncs.count() >= 3);
        Pulse {
            still_shard: (rounds >= STILL_ROUNDS).then_some(shard),
            sync_ms: if self.last.is_disk_stalled { Pulse::STALLED } else { sync.map(millis) },
            has_sync_stalls: self.sync_stalls.any(),
            paused_rounds: self.paused.count_ones(),
            held_up_rounds: self.held_up.count_ones(),
        }
    }
}
