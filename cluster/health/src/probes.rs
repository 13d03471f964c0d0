//! The recent probes of all shards of one node, and what they show.

use crate::limits::{FRESH_ROUNDS, STALL_ROUNDS, WINDOW};
use crate::stalls::Stalls;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::time::Instant;
use core::time::Duration;

/// What the probes of the window show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// The shard that has been silent for the longest time, and for how many rounds.
    pub(crate) silent_shard: u16,
    pub(crate) silent_rounds: u32,
    /// In a third of the rounds, some shard has answered at least this late.
    pub(crate) delay: Duration,
    /// The longest delay or silence.
    pub(crate) peak: Duration,
    /// The lost probes of the shard that has lost most.
    pub(crate) lost: u32,
    /// The separate gaps in which it has lost them.
    pub(crate) gaps: u32,
    pub(crate) stalls: Stalls,
}

#[derive(Debug)]
struct Round {
    sent_at: Instant,
    /// The longest round trip of the shards that have answered.
    round_trip: Duration,
    /// The longest silence of a shard when the round began.
    silent_rounds: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Shard {
    /// Bit `n` is set if the shard has answered the probe of `n` rounds ago.
    answered: u32,
    /// Probes that were sent since its last answer arrived.
    silent_rounds: u32,
}

impl Shard {
    /// The lost probes, and their gaps. A probe is lost if both an earlier and a later one were answered.
    fn losses(self) -> Option<(u32, u32)> {
        let bits = self.answered;
        let gaps = (bits & !(bits >> 1)).count_ones().checked_sub(1)?;
        Some((bits.count_zeros() - bits.leading_zeros() - bits.trailing_zeros(), gaps))
    }
}

#[derive(Debug)]
pub(crate) struct Probes {
    /// Newest first.
    rounds: VecDeque<Round>,
    shards: Vec<Shard>,
    /// The shortest round trip so far. It is the distance of the node, and no delay.
    distance: Duration,
    stalls: Stalls,
}

impl Probes {
    pub(crate) fn new(shards: u16) -> Self {
        let shards = alloc::vec![Shard::default(); shards.into()];
        Self { rounds: VecDeque::new(), shards, distance: Duration::MAX, stalls: Stalls::default() }
    }

    /// Every shard is sent a probe.
    pub(crate) fn begin_round(&mut self, now: Instant) {
        let (before, silent_rounds) = (self.rounds.front().map_or(0, |round| round.silent_rounds), self.silence().1);
        self.stalls.add_round(silent_rounds < STALL_ROUNDS.start && STALL_ROUNDS.contains(&before));
        self.rounds.truncate(WINDOW - 1);
        self.rounds.push_front(Round { sent_at: now, round_trip: Duration::ZERO, silent_rounds });
        for shard in &mut self.shards {
            *shard = Shard { answered: shard.answered << 1, silent_rounds: shard.silent_rounds.saturating_add(1) };
        }
    }

    /// Returns whether this was the last answer that [`Self::are_answered`] has lacked.
    pub(crate) fn handle_answer(&mut self, now: Instant, shard: u16, sent_at: Instant) -> bool {
        let were_answered = self.are_answered();
        self.note_answer(now, shard, sent_at);
        !were_answered && self.are_answered()
    }

    fn note_answer(&mut self, now: Instant, shard: u16, sent_at: Instant) {
        let Some(shard) = self.shards.get_mut(usize::from(shard)) else { return };
        shard.silent_rounds = 0;
        let Some(age) = self.rounds.iter().position(|round| round.sent_at == sent_at) else { return };
        if shard.answered & 1 << age == 0 {
            shard.answered |= 1 << age;
            self.rounds[age].round_trip = now.since(sent_at);
            self.distance = self.distance.min(now.since(sent_at));
        }
    }

    /// Whether all shards have answered recently.
    pub(crate) fn are_answered(&self) -> bool {
        self.shards.iter().all(|shard| shard.answered != 0 && shard.silent_rounds <= FRESH_ROUNDS)
    }

    /// The shard that has been silent for the longest time, and for how many rounds.
    pub(crate) fn silence(&self) -> (u16, u32) {
        let shards = (0..).zip(self.shards.iter().map(|shard| shard.silent_rounds));
        shards.min_by_key(|&(_, rounds)| core::cmp::Reverse(rounds)).unwrap_or_default()
    }

    /// Call it at the end of a round, whose length is `round`.
    pub(crate) fn evidence(&self, round: Duration) -> Evidence {
        let mut delays = [Duration::ZERO; WINDOW];
        for (delay, round) in delays.iter_mut().zip(&self.rounds) {
            *delay = round.round_trip.saturating_sub(self.distance);
        }
        delays.sort_unstable();
        let (silent_shard, silent_rounds) = self.silence();
        let longest_silence = self.rounds.iter().map(|round| round.silent_rounds).fold(silent_rounds, u32::max);
        let (lost, gaps) = self.shards.iter().filter_map(|shard| shard.losses()).max().unwrap_or_default();
        Evidence {
            silent_shard,
            silent_rounds,
            delay: delays[WINDOW * 2 / 3],
            peak: delays[WINDOW - 1].max(round * longest_silence),
            lost,
            gaps,
            stalls: self.stalls,
        }
    }
}
