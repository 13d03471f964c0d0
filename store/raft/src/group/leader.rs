//! State that exists only on the leader.

use super::progress::Progress;
use crate::message::Round;
use crate::types::Index;
use alloc::collections::VecDeque;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use litemap::LiteMap;

/// The state of one leadership, dropped when it ends.
#[derive(Debug)]
pub(super) struct Leader {
    /// The replication progress of every other member.
    pub(super) peers: LiteMap<NodeId, Progress>,
    /// The first entry of this term. The true commit index is unknown until it is committed.
    pub(super) first: Index,
    /// The current round.
    pub(super) round: Round,
    /// Rounds not yet confirmed, with the moment at which each began.
    pub(super) rounds: VecDeque<(Round, Instant)>,
    /// When the newest round began that a quorum has answered.
    pub(super) confirmed: Option<Instant>,
    /// A peer must be probed again, in a new round.
    pub(super) needs_probe_round: bool,
    /// Heartbeats are due in this turn.
    pub(super) beat: bool,
    /// The leadership transfer in progress.
    pub(super) transfer: Option<Transfer>,
    /// `TimeoutNow` was sent. It overrides the lease and may arrive at any time, so no lease is valid for the rest of
    /// the term.
    pub(super) lease_forfeited: bool,
    /// When the group was last active.
    pub(super) busy_at: Instant,
    /// The round in which the group went quiet. Replies to older rounds do not wake it.
    pub(super) quiet_round: Option<Round>,
}

/// A transfer of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    /// Whether `TimeoutNow` was sent.
    pub(super) is_sent: bool,
}

impl Leader {
    pub(super) fn new(now: Instant, first: Index) -> Self {
        Self {
            peers: LiteMap::new(),
            first,
            round: Round(0),
            rounds: VecDeque::new(),
            confirmed: None,
            needs_probe_round: false,
            beat: true,
            transfer: None,
            lease_forfeited: false,
            busy_at: now,
            quiet_round: None,
        }
    }

    /// Begins a round. Replies to any later message prove that this replica was still the leader at `now`.
    pub(super) fn begin_round(&mut self, now: Instant) {
        self.round = Round(self.round.0 + 1);
        self.rounds.push_back((self.round, now));
        self.needs_probe_round = false;
    }

    /// Records that a quorum has answered `round`.
    pub(super) fn confirm(&mut self, round: Round) {
        while let Some((_, began)) = self.rounds.pop_front_if(|(oldest, _)| *oldest <= round) {
            self.confirmed = Some(began);
        }
    }
}
