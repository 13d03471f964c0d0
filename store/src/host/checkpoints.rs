//! State machines at rest: checkpoints, what they let the log forget, and where the engine's answers go.
//!
//! A range has a checkpoint when it has changed much, when the log asks for its room, and, changed little or not, when its turn comes in a round
//! over all ranges. Without rounds an idle range would keep in log, base and memory what its sessions have consumed long since, and a disk that is
//! short of space would stay so.

use super::entry::{LOG_START, write_hard_state, write_log_id};
use super::shard::Host;
use crate::kv::{KvDone, KvError, Outcome, Transfer};
use crate::wal::{GroupId, Record, Space};
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::Index;
use std::ops::Bound;
use std::time::Duration;

/// How often rounds begin, and the time between two checkpoints of one, which each take a sync.
const LEISURE: Pace = Pace { round: Duration::from_secs(60), step: Duration::from_millis(250) };
/// The same while there is no space for new messages.
const HASTE: Pace = Pace { round: Duration::from_secs(5), step: Duration::from_millis(50) };

/// While all overlays together have less than one in so many of their limits, a range may exceed its own. Each of hundreds has room for a few large
/// messages only, and a busy one among idle ones would write to the base what is consumed a moment later.
const LENT_SHARE: usize = 8;

struct Pace {
    round: Duration,
    step: Duration,
}

/// Where a round over the ranges is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    begun: Instant,
    /// The last range that had its checkpoint, and when; none between two rounds.
    at: Option<(RangeId, Instant)>,
}

impl Round {
    /// The first one begins some time after the start.
    pub(super) const fn new(now: Instant) -> Self {
        Self { begun: now, at: None }
    }

    fn next(&self, space: Space) -> Instant {
        let Pace { round, step } = if space == Space::Short { HASTE } else { LEISURE };
        self.at.map_or(self.begun + round, |(_, at)| at + step)
    }
}

impl Host {
    /// Begins the checkpoints that are due. A range that has one on its way is looked at again when that is done.
    pub(super) fn checkpoint(&mut self, now: Instant) {
        if self.next_round() <= now {
            self.go_round(now);
        }
        for id in std::mem::take(&mut self.swollen) {
            let has_room =
                self.overlay_bytes() < self.kv.limits().overlay_bytes.saturating_mul(self.ranges.len() / LENT_SHARE);
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            if !range.wants_checkpoint() || has_room && !range.is_pinning && !range.is_resting {
                continue;
            }
            if range.checkpoint_at > now {
                self.swollen.insert(id);
            } else {
                range.checkpoint();
            }
        }
    }

    /// When the round over the ranges goes on.
    pub(super) fn next_round(&self) -> Instant {
        self.round.next(self.log_space)
    }

    /// Lets the next range rest that has something to give back, or ends the round.
    fn go_round(&mut self, now: Instant) {
        let after = self.round.at.map_or(Bound::Unbounded, |(id, _)| Bound::Excluded(id));
        let is_short = self.space() == Space::Short;
        let next = self.ranges.range_mut((after, Bound::Unbounded)).find(|(_, range)| !range.is_rested());
        if let Some((id, range)) = next {
            range.is_resting = true;
            // Peers that lack entries get a snapshot: the log is to be as short as it can be.
            range.is_pinning |= is_short;
            self.swollen.insert(*id);
            self.round.at = Some((*id, now));
        } else {
            self.round = Round::new(now);
        }
    }

    /// Takes in a finished job of the engine; what it came to, if it was a read.
    pub(super) fn complete(&mut self, now: Instant, id: RangeId, done: KvDone) -> Option<Outcome> {
        let done = match done.into_transfer() {
            Ok(Transfer::Read { request, snapshot, result }) => {
                self.served(request, snapshot, result);
                return None;
            }
            Ok(Transfer::Installed { request, result }) => {
                self.stepped(now, id, request, result);
                return None;
            }
            Err(done) => done,
        };
        let Some(range) = self.ranges.get_mut(&id) else {
            self.complete_removed(id, done);
            return None;
        };
        match range.space.complete(done) {
            Outcome::Checkpointed { applied, snapshot } => {
                range.checkpoint_at = Instant::default();
                self.swollen.insert(id);
                self.compact(id, Index(applied));
                if let Some((_, snapshot)) = snapshot {
                    self.offer(now, id, snapshot);
                }
                None
            }
            Outcome::Failed { request: None, error } => {
                self.checkpoint_failed(now, id, &error);
                None
            }
            read => Some(read),
        }
    }

    /// The base has everything up to `applied`: the log need not, but for peers that are a little behind, or catch up from a snapshot.
    pub(super) fn compact(&mut self, id: RangeId, applied: Index) {
        let (Some(group), Some(range)) = (self.multi.input(id), self.ranges.get_mut(&id)) else { return };
        let hard_state = range.hard_state;
        let kept = if std::mem::take(&mut range.is_unpinning) { 0 } else { self.replication.kept_entries };
        let lacking = group.membership().members().into_iter().filter_map(|node| group.matched(node)).min();
        let least = Index(applied.0.saturating_sub(kept));
        let to = lacking.map_or(applied, |matched| matched.clamp(least, applied));
        let needed = range.offers.needed_after(group).filter(|_| self.wal.space() != Space::Short);
        group.compact(needed.map_or(to, |needed| needed.min(to)));
        let start = group.log_start();
        let group = GroupId(id.0);
        self.batch.compact_to(group, start.index.0 + 1);
        self.batch.put_record(group, LOG_START, write_log_id(Vec::new(), start));
        // Or the file that it stands in would have to be kept for it.
        self.batch.put_record(group, Record::HARD_STATE, write_hard_state(&hard_state));
    }

    fn checkpoint_failed(&mut self, now: Instant, id: RangeId, error: &KvError) {
        match error {
            KvError::NoSpace { .. } | KvError::Corrupt { .. } => {
                if let Some(range) = self.ranges.get_mut(&id) {
                    if range.checkpoint_at == Instant::default() {
                        tracing::error!(range = %id, %error, "a checkpoint failed; it is tried again and again, and the log grows meanwhile");
                    }
                    range.checkpoint_at = now + STORAGE_RETRY;
                    // What was frozen is to be written whether or not more gathers.
                    range.is_pinning = true;
                }
                self.swollen.insert(id);
                self.withdraw(now, id);
            }
            error => (self.fatal)(&format!("{id}: {error}; {}", error.advice())),
        }
    }
}
