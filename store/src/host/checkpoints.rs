//! Schedules checkpoints, compacts the log after them, and dispatches the engine's completions.
//!
//! A range is checkpointed when it has changed a lot, when the log needs its space, or when a periodic round over all
//! ranges reaches it. Without the rounds, an idle range would keep long-consumed messages in the log, the base and
//! memory, and a full disk would stay full.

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

/// The pause between rounds, and between two checkpoints of a round. Each checkpoint costs a sync.
const NORMAL_PACE: Pace = Pace { round: Duration::from_secs(60), step: Duration::from_millis(250) };
/// The pace while there is no disk space for new messages.
const LOW_SPACE_PACE: Pace = Pace { round: Duration::from_secs(5), step: Duration::from_millis(50) };

/// A range may exceed its overlay limit while all overlays together use less than 1/N of their limits. With hundreds of
/// ranges, each limit fits only a few large messages, so a single busy range would otherwise write messages to the base
/// just before they are consumed.
const BORROW_SHARE: usize = 8;

struct Pace {
    round: Duration,
    step: Duration,
}

/// The progress of a checkpoint round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    begun: Instant,
    /// The range that was checkpointed last, and when. `None` between rounds.
    at: Option<(RangeId, Instant)>,
}

impl Round {
    /// The first round begins one interval after `now`.
    pub(super) const fn new(now: Instant) -> Self {
        Self { begun: now, at: None }
    }

    fn next(&self, space: Space) -> Instant {
        let Pace { round, step } = if space == Space::Short { LOW_SPACE_PACE } else { NORMAL_PACE };
        self.at.map_or(self.begun + round, |(_, at)| at + step)
    }
}

impl Host {
    /// Starts the checkpoints that are due. A range with a checkpoint in progress is checked again when that completes.
    pub(super) fn checkpoint(&mut self, now: Instant) {
        if self.next_round() <= now {
            self.advance_round(now);
        }
        for id in std::mem::take(&mut self.checkpoint_candidates) {
            let has_room =
                self.overlay_bytes() < self.kv.limits().overlay_bytes.saturating_mul(self.ranges.len() / BORROW_SHARE);
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            if !range.wants_checkpoint() || has_room && !range.is_pinning && !range.is_reclaim_due {
                continue;
            }
            if range.checkpoint_at > now {
                self.checkpoint_candidates.insert(id);
            } else {
                range.checkpoint();
            }
        }
    }

    /// When the next step of the round is due.
    pub(super) fn next_round(&self) -> Instant {
        self.round.next(self.log_space)
    }

    /// Schedules a checkpoint for the next range that has space to reclaim, or ends the round.
    fn advance_round(&mut self, now: Instant) {
        let after = self.round.at.map_or(Bound::Unbounded, |(id, _)| Bound::Excluded(id));
        let is_short = self.space() == Space::Short;
        let next = self.ranges.range_mut((after, Bound::Unbounded)).find(|(_, range)| !range.is_rested());
        if let Some((id, range)) = next {
            range.is_reclaim_due = true;
            // When space is low, keep the log as short as possible. Lagging peers get a snapshot instead.
            range.is_pinning |= is_short;
            self.checkpoint_candidates.insert(*id);
            self.round.at = Some((*id, now));
        } else {
            self.round = Round::new(now);
        }
    }

    /// Handles a completed job of the engine. Returns the outcome if the job was a read.
    pub(super) fn complete(&mut self, now: Instant, id: RangeId, done: KvDone) -> Option<Outcome> {
        let done = match done.into_transfer() {
            Ok(Transfer::Read { request, snapshot, result }) => {
                self.handle_chunk_read(request, snapshot, result);
                return None;
            }
            Ok(Transfer::Installed { request, result }) => {
                self.handle_install_step(now, id, request, result);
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
                self.checkpoint_candidates.insert(id);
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

    /// Compacts the log up to `applied`, which the base now contains. Keeps the entries needed by peers that lag
    /// slightly or are catching up from a snapshot.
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
        // Rewrite the hard state, or it would keep its old log file alive.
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
                    // The frozen overlay must be written even if no more changes arrive.
                    range.is_pinning = true;
                }
                self.checkpoint_candidates.insert(id);
                self.withdraw(now, id);
            }
            error => (self.fatal)(&format!("{id}: {error}; {}", error.advice())),
        }
    }
}
