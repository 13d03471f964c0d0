//! Schedules checkpoints, and compacts the log after them.
//!
//! A range is checkpointed when it has changed a lot, when the log needs its space, or when a periodic round over all
//! ranges reaches it. Without the rounds, an idle range would keep long-consumed messages in the log, the base and
//! memory, and a full disk would stay full. Most rounds skip the ranges that have changed only a little, because
//! their syncs would be nearly all that a lightly loaded node writes.

use super::bundles::Bundles;
use super::log::Log;
use crate::host::replica::{HostedRange, Ranges};
use crate::kv::KvError;
use crate::wal::Space;
use bifro_core::ids::RangeId;
use bifro_core::range_map::RangeMap;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::{Group, Index};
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

/// What asks for the next checkpoint of a range.
#[derive(Clone, Copy, Default)]
struct Plan {
    /// The earliest time to retry a failed checkpoint.
    retry_at: Instant,
    /// The log asks for a checkpoint.
    is_pinning: bool,
    /// The periodic round has reached this range.
    is_reclaim_due: bool,
    /// The checkpoint in progress was requested by the log.
    is_unpinning: bool,
}

impl Plan {
    const fn is_requested(&self) -> bool {
        self.is_pinning || self.is_reclaim_due
    }

    fn wants_checkpoint(&self, range: &HostedRange) -> bool {
        let has_work = range.is_behind() || self.is_reclaim_due && !range.space.is_rested();
        has_work && range.may_checkpoint() && (self.is_requested() || range.space.wants_checkpoint())
    }

    fn begin(&mut self, range: &mut HostedRange) {
        let is_busy = !self.is_pinning && range.space.wants_checkpoint();
        range.checkpoint(self.is_reclaim_due && !is_busy);
        *self = Self { is_pinning: false, is_reclaim_due: false, is_unpinning: self.is_pinning, ..*self };
    }
}

/// Decides when the ranges of a shard are checkpointed.
pub(crate) struct Checkpoints {
    /// Ranges that may be due for a checkpoint.
    candidates: BTreeSet<RangeId>,
    plans: RangeMap<Plan>,
    round: Round,
    /// Rounds that have ended.
    rounds: u32,
    /// The total size of all write buffers. `None` if it must be recomputed because the engine has completed a job.
    buffer_bytes: Option<usize>,
    /// The limit of one write buffer.
    buffer_bytes_max: usize,
    /// How many checkpointed entries a leader keeps for lagging peers.
    kept_entries: u64,
}

impl Checkpoints {
    pub(crate) fn new(now: Instant, buffer_bytes_max: usize, kept_entries: u64) -> Self {
        let (candidates, plans, round) = (BTreeSet::new(), RangeMap::default(), Round::new(now));
        Self { candidates, plans, round, rounds: 0, buffer_bytes: None, buffer_bytes_max, kept_entries }
    }

    fn plan(&self, id: RangeId) -> Plan {
        self.plans.get(&id).copied().unwrap_or_default()
    }

    fn plan_mut(&mut self, id: RangeId) -> &mut Plan {
        if self.plans.get(&id).is_none() {
            self.plans.insert(id, Plan::default());
        }
        self.plans.get_mut(&id).expect("just inserted")
    }

    /// The range may be due for a checkpoint.
    pub(crate) fn consider(&mut self, id: RangeId) {
        self.candidates.insert(id);
    }

    /// The log needs the space of the range's entries.
    pub(crate) fn request(&mut self, id: RangeId) {
        self.plan_mut(id).is_pinning = true;
        self.consider(id);
    }

    /// As [`Self::request`], but the checkpoint begins at once if it can.
    pub(crate) fn request_now(&mut self, id: RangeId, range: &mut HostedRange) {
        let plan = self.plan_mut(id);
        plan.is_pinning = true;
        if plan.wants_checkpoint(range) {
            plan.begin(range);
        }
    }

    pub(crate) fn forget(&mut self, id: RangeId) {
        self.candidates.remove(&id);
        self.plans.remove(&id);
    }

    /// The range must not begin a checkpoint before this time.
    pub(crate) fn retry_at(&self, id: RangeId) -> Instant {
        self.plan(id).retry_at
    }

    /// The write buffer of one range has changed its size.
    pub(crate) fn resize_buffer(&mut self, before: usize, after: usize) {
        self.buffer_bytes = self.buffer_bytes.map(|all| all + after - before);
    }

    /// Any write buffer may have changed its size.
    pub(crate) const fn recount_buffers(&mut self) {
        self.buffer_bytes = None;
    }

    pub(crate) fn buffer_bytes(&mut self, ranges: &Ranges) -> usize {
        *self.buffer_bytes.get_or_insert_with(|| ranges.values().map(|range| range.space.buffer_bytes()).sum())
    }

    pub(crate) fn next_timeout(&self, ranges: &Ranges, log: &Log) -> Option<Instant> {
        let round = (!ranges.is_empty()).then(|| self.round.next(log.reported_space));
        if self.candidates.is_empty() {
            return round;
        }
        let wanting = self.candidates.iter().filter(|id| self.plan(**id).wants_checkpoint(&ranges[*id]));
        earlier(wanting.map(|id| self.retry_at(*id)).min(), round)
    }

    /// Starts the checkpoints that are due. A range with a checkpoint in progress is checked again when that completes.
    pub(crate) fn start(&mut self, now: Instant, ranges: &mut Ranges, log: &Log, bundles: &Bundles) {
        if self.round.next(log.reported_space) <= now {
            self.advance_round(now, ranges, bundles, log.port.space());
        }
        if self.candidates.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.candidates) {
            let has_room =
                self.buffer_bytes(ranges) < self.buffer_bytes_max.saturating_mul(ranges.len() / BORROW_SHARE);
            let (plan, range) = (self.plan_mut(id), ranges.get_mut(&id).expect("a removed range is no candidate"));
            if !plan.wants_checkpoint(range) || has_room && !plan.is_requested() {
                continue;
            }
            if plan.retry_at > now {
                self.consider(id);
            } else {
                plan.begin(range);
            }
        }
    }

    /// Schedules a checkpoint for the next range that has space to reclaim, or ends the round.
    fn advance_round(&mut self, now: Instant, ranges: &Ranges, bundles: &Bundles, space: Space) {
        let after = self.round.at.map(|(id, _)| id);
        let skips_quiet = space != Space::Short && self.rounds % ROUNDS_PER_QUIET != ROUNDS_PER_QUIET - 1;
        // A claim keeps the bundles of many ranges, however little its own range has changed.
        let is_skipped =
            |id, range: &HostedRange| !bundles.has_claims(id) && (range.is_rested() || skips_quiet && range.is_quiet());
        if let Some((id, _)) = ranges.iter().find(|(id, range)| Some(*id) > after && !is_skipped(*id, range)) {
            let plan = self.plan_mut(id);
            plan.is_reclaim_due = true;
            // When space is low, keep the log as short as possible. Lagging peers get a snapshot instead.
            plan.is_pinning |= space == Space::Short;
            self.consider(id);
            self.round.at = Some((id, now));
        } else {
            self.round = Round::new(now);
            self.rounds += 1;
        }
    }

    /// A checkpoint is durable.
    pub(crate) fn handle_done(&mut self, id: RangeId) {
        self.plan_mut(id).retry_at = Instant::default();
        self.consider(id);
    }

    /// A checkpoint has failed, but a later one may succeed.
    pub(crate) fn handle_failed(&mut self, now: Instant, id: RangeId, error: &KvError) {
        let plan = self.plan_mut(id);
        if plan.retry_at == Instant::default() {
            tracing::error!(range = %id, %error, "a checkpoint failed; it is retried, and the log grows until it succeeds");
        }
        plan.retry_at = now + STORAGE_RETRY;
        // The frozen write buffer must be written even if no more changes arrive.
        self.request(id);
    }

    /// The next compaction of the range keeps no entries for peers that only lag.
    pub(crate) fn keep_no_entries(&mut self, id: RangeId) {
        self.plan_mut(id).is_unpinning = true;
    }

    /// Compacts the log up to the range's checkpoint. Keeps the entries for peers that lag slightly, and those after
    /// `needed` for peers that are catching up from a snapshot.
    pub(crate) fn compact(&mut self, group: &mut Group, range: &HostedRange, needed: Option<Index>, log: &mut Log) {
        let (id, checkpointed) = (group.identity().range, Index(range.space.checkpointed()));
        let is_unpinning = std::mem::take(&mut self.plan_mut(id).is_unpinning);
        let least = Index(checkpointed.0.saturating_sub(if is_unpinning { 0 } else { self.kept_entries }));
        let lacking = group.membership().members().into_iter().filter_map(|node| group.matched(node)).min();
        let to = lacking.map_or(checkpointed, |matched| matched.clamp(least, checkpointed));
        let needed = needed.filter(|_| log.port.space() != Space::Short);
        group.compact(needed.map_or(to, |needed| needed.min(to)));
        log.compact(id, group.log_start(), &range.hard_state);
    }
}
