//! Schedules checkpoints, compacts the log after them, and dispatches the engine's completions.
//!
//! A range is checkpointed when it has changed a lot, when the log needs its space, or when a periodic round over all
//! ranges reaches it. Without the rounds, an idle range would keep long-consumed messages in the log, the base and
//! memory, and a full disk would stay full. Most rounds skip the ranges that have changed only a little, because
//! their syncs would be nearly all that a lightly loaded node writes.

use super::log::Log;
use super::range::HostedRange;
use super::shard::Host;
use crate::kv::{KvDone, KvError, KvShard, Outcome, Transfer};
use crate::wal::Space;
use bifro_core::ids::RangeId;
use bifro_core::range_map::RangeMap;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::Index;
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause between rounds, and between two checkpoints of a round. Each checkpoint costs a sync.
const NORMAL_INTERVALS: Intervals = Intervals { round: Duration::from_secs(60), step: Duration::from_millis(250) };
/// The pace while there is no disk space for new messages.
const LOW_SPACE_INTERVALS: Intervals = Intervals { round: Duration::from_secs(5), step: Duration::from_millis(50) };

/// One in so many rounds includes the [quiet](HostedRange::is_quiet) ranges.
const ROUNDS_PER_QUIET: u32 = 6 * 60;

/// A range may exceed its write buffer limit while all write buffers together use less than 1/N of their limits. With
/// hundreds of ranges, each limit fits only a few large messages, so a single busy range would otherwise write messages
/// to the base just before they are consumed.
const BORROW_SHARE: usize = 8;

struct Intervals {
    round: Duration,
    step: Duration,
}

/// The progress of a checkpoint round.
#[derive(Clone, Copy, Debug)]
struct Round {
    begun: Instant,
    /// The range that was checkpointed last, and when. `None` between rounds.
    at: Option<(RangeId, Instant)>,
}

impl Round {
    /// The first round begins one interval after `now`.
    const fn new(now: Instant) -> Self {
        Self { begun: now, at: None }
    }

    fn next(&self, space: Space) -> Instant {
        let Intervals { round, step } = if space == Space::Short { LOW_SPACE_INTERVALS } else { NORMAL_INTERVALS };
        self.at.map_or(self.begun + round, |(_, at)| at + step)
    }
}

/// Decides when the ranges of a shard are checkpointed.
pub(super) struct Checkpoints {
    /// Ranges that may be due for a checkpoint.
    candidates: BTreeSet<RangeId>,
    round: Round,
    /// Rounds that have ended.
    rounds: u32,
    /// The total size of all write buffers. `None` if it must be recomputed because the engine has completed a job.
    buffer_bytes: Option<usize>,
}

impl Checkpoints {
    pub(super) const fn new(now: Instant) -> Self {
        Self { candidates: BTreeSet::new(), round: Round::new(now), rounds: 0, buffer_bytes: None }
    }

    /// The range may be due for a checkpoint.
    pub(super) fn consider(&mut self, id: RangeId) {
        self.candidates.insert(id);
    }

    pub(super) fn forget(&mut self, id: RangeId) {
        self.candidates.remove(&id);
    }

    /// The write buffer of one range has changed its size.
    pub(super) fn resize_buffer(&mut self, before: usize, after: usize) {
        self.buffer_bytes = self.buffer_bytes.map(|all| all + after - before);
    }

    pub(super) fn buffer_bytes(&mut self, ranges: &RangeMap<HostedRange>) -> usize {
        *self.buffer_bytes.get_or_insert_with(|| ranges.values().map(|range| range.space.buffer_bytes()).sum())
    }

    pub(super) fn next_timeout(&self, ranges: &RangeMap<HostedRange>, log: &Log) -> Option<Instant> {
        let wanting = self.candidates.iter().filter_map(|id| ranges.get(id)).filter(|range| range.wants_checkpoint());
        let round = (!ranges.is_empty()).then(|| self.round.next(log.reported_space()));
        earlier(wanting.map(|range| range.checkpoint_at).min(), round)
    }

    /// Starts the checkpoints that are due. A range with a checkpoint in progress is checked again when that completes.
    pub(super) fn start(&mut self, now: Instant, ranges: &mut RangeMap<HostedRange>, log: &Log, kv: &KvShard) {
        if self.round.next(log.reported_space()) <= now {
            self.advance_round(now, ranges, log.port.space());
        }
        for id in std::mem::take(&mut self.candidates) {
            let has_room =
                self.buffer_bytes(ranges) < kv.limits().buffer_bytes.saturating_mul(ranges.len() / BORROW_SHARE);
            let Some(range) = ranges.get_mut(&id) else { continue };
            if !range.wants_checkpoint() || has_room && !range.is_pinning && !range.is_reclaim_due {
                continue;
            }
            if range.checkpoint_at > now {
                self.consider(id);
            } else {
                range.checkpoint();
            }
        }
    }

    /// Schedules a checkpoint for the next range that has space to reclaim, or ends the round.
    fn advance_round(&mut self, now: Instant, ranges: &mut RangeMap<HostedRange>, space: Space) {
        let after = self.round.at.map(|(id, _)| id);
        let skips_quiet = space != Space::Short && self.rounds % ROUNDS_PER_QUIET != ROUNDS_PER_QUIET - 1;
        // A claim keeps the bundles of many ranges, however little its own range has changed.
        let is_skipped = |it: &HostedRange| it.claims.is_empty() && (it.is_rested() || skips_quiet && it.is_quiet());
        let next = ranges.iter_mut().find(|(id, range)| Some(*id) > after && !is_skipped(range));
        if let Some((id, range)) = next {
            range.is_reclaim_due = true;
            // When space is low, keep the log as short as possible. Lagging peers get a snapshot instead.
            range.is_pinning |= space == Space::Short;
            self.consider(id);
            self.round.at = Some((id, now));
        } else {
            self.round = Round::new(now);
            self.rounds += 1;
        }
    }
}

impl Host {
    /// Frees the disk space of a range whose records have all been written again.
    pub fn drop_replaced_records(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.is_pinning = true;
        if range.wants_checkpoint() {
            range.checkpoint();
        }
        range.space.compact();
    }

    /// Handles a completed job of the engine. Returns the outcome if the job was a read.
    pub(super) fn complete(&mut self, now: Instant, id: RangeId, done: KvDone) -> Option<Outcome> {
        self.checkpoints.buffer_bytes = None;
        let done = match done.into_transfer() {
            Ok(Transfer::Read { request, snapshot, result }) => {
                self.handle_chunk_read(now, request, snapshot, result);
                return None;
            }
            Ok(Transfer::Installed { request, result }) => {
                self.handle_install_step(now, id, request, result);
                return None;
            }
            Err(done) => done,
        };
        let Some(range) = self.ranges.get_mut(&id) else {
            if let Err(error) = self.removals.complete(&mut self.kv, id, done) {
                (self.fatal)(&format!("{id}: {error}; {}", error.advice()));
            }
            return None;
        };
        let before = range.space.buffer_bytes();
        match range.space.complete(done) {
            Outcome::Checkpointed { applied, snapshot } => {
                self.throttle.note_freed(before - range.space.buffer_bytes());
                range.checkpoint_at = Instant::default();
                self.checkpoints.consider(id);
                self.compact(id, Index(applied));
                if let Some(snapshot) = snapshot {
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
        let Some(group) = self.multi.input(id) else { return self.compact_bundles(id) };
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let kept = if std::mem::take(&mut range.is_unpinning) { 0 } else { self.replication.kept_entries };
        let lacking = group.membership().members().into_iter().filter_map(|node| group.matched(node)).min();
        let least = Index(applied.0.saturating_sub(kept));
        let to = lacking.map_or(applied, |matched| matched.clamp(least, applied));
        let needed = range.offers.needed_after(group).filter(|_| self.log.port.space() != Space::Short);
        group.compact(needed.map_or(to, |needed| needed.min(to)));
        self.log.compact(id, group.log_start(), &range.hard_state);
    }

    fn checkpoint_failed(&mut self, now: Instant, id: RangeId, error: &KvError) {
        match error {
            KvError::NoSpace { .. } | KvError::Corrupt { .. } => {
                if let Some(range) = self.ranges.get_mut(&id) {
                    if range.checkpoint_at == Instant::default() {
                        tracing::error!(range = %id, %error, "a checkpoint failed; it is retried, and the log grows until it succeeds");
                    }
                    range.checkpoint_at = now + STORAGE_RETRY;
                    // The frozen write buffer must be written even if no more changes arrive.
                    range.is_pinning = true;
                }
                self.checkpoints.consider(id);
                self.withdraw(now, id);
            }
            error => (self.fatal)(&format!("{id}: {error}; {}", error.advice())),
        }
    }
}
