//! Turns the recorded changes of a turn into entries, for Raft or for a bundle.

use super::bundles::{Bundles, JOINED_BYTES};
use super::checkpoints::Checkpoints;
use super::log::Log;
use super::rounds::Round;
use super::throttle::Throttle;
use super::write_time::WriteTime;
use crate::host::replica::{HostedRange, Ranges, ReplicaBlobs};
use crate::kv::KvMetrics;
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_raft::{Group, LogId, ProposeError, Role};
use std::sync::Arc;
use std::time::Duration;

/// Decides when the ranges of a shard propose their changes.
pub(crate) struct Proposals {
    /// Ranges with batches to propose.
    waiting: Vec<RangeId>,
    /// The same, for the next round. A turn does not look at these until then.
    gathered: Vec<RangeId>,
    round: Option<Round>,
    /// An earlier turn's round is under way, so ranges with peers propose nothing in this turn.
    is_gathering: bool,
    write_time: WriteTime,
    pub(crate) throttle: Throttle,
}

impl Proposals {
    pub(crate) fn new(metrics: Arc<KvMetrics>) -> Self {
        let (write_time, throttle) = (WriteTime::default(), Throttle::new(metrics));
        let (waiting, gathered) = Default::default();
        Self { waiting, gathered, round: None, is_gathering: false, write_time, throttle }
    }

    /// The range has recorded changes.
    pub(crate) fn add(&mut self, id: RangeId, range: &mut HostedRange) {
        if !std::mem::replace(&mut range.is_listed, true) {
            self.waiting.push(id);
        }
    }

    pub(crate) const fn is_gathering(&self) -> bool {
        self.is_gathering
    }

    /// Lets a range that is due wait for the next round.
    pub(crate) fn gather(&mut self, id: RangeId, range: &mut HostedRange) {
        range.is_listed = true;
        self.gathered.push(id);
    }

    pub(crate) fn forget(&mut self, id: RangeId, ranges: &mut Ranges) {
        [&mut self.waiting, &mut self.gathered].into_iter().for_each(|list| list.retain(|listed| *listed != id));
        ranges.get_mut(&id).into_iter().for_each(|range| range.is_listed = false);
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = RangeId> {
        self.waiting.iter().chain(&self.gathered).copied()
    }

    #[inline]
    pub(crate) fn write_time(&self, now: Instant) -> Duration {
        self.write_time.with_margin(now)
    }

    /// When the changes that are being gathered are proposed at the latest.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.round.filter(|_| self.waiting().next().is_some()).map(|round| round.until())
    }

    /// Moves the ranges whose turn it is into `due`. Pass each to [`Self::gather`], [`Self::propose`] or
    /// [`Self::bundle`].
    pub(crate) fn take_due(
        &mut self,
        now: Instant,
        ranges: &mut Ranges,
        checkpoints: &mut Checkpoints,
        due: &mut Vec<RangeId>,
    ) {
        self.round.take_if(|round| round.is_over(now, ranges));
        self.is_gathering = self.round.is_some();
        self.write_time.follow(now, ranges);
        if !self.is_gathering {
            self.waiting.append(&mut self.gathered);
        }
        if self.waiting.is_empty() {
            return;
        }
        std::mem::swap(due, &mut self.waiting);
        if self.throttle.update(checkpoints.buffer_bytes(ranges)) {
            self.throttle.divide(due, &mut self.waiting, ranges);
        }
        for id in due {
            ranges.get_mut(id).expect("a removed replica has no proposals").is_listed = false;
        }
    }

    /// Proposes the recorded changes of a range to its group.
    ///
    /// # Errors
    /// The maximum size of an entry, if a single batch is larger.
    pub(crate) fn propose(
        &mut self,
        now: Instant,
        group: &mut Group,
        range: &mut HostedRange,
        blobs: &mut ReplicaBlobs,
    ) -> Result<(), usize> {
        // Leadership may have been lost, and even regained, in this turn. The recorded changes then belong to the
        // previous leadership, whose end is reported with the group's effects.
        if group.role() != Role::Leader || range.leadership() != Some(group.term()) {
            return Ok(());
        }
        let (id, has_peers) = (group.identity().range, group.membership().len() > 1);
        let blocked = blobs.first_blocked(id);
        if blocked.is_some() {
            self.add(id, range);
        }
        while let Some(proposal) = range.next_proposal(JOINED_BYTES, blocked) {
            let at = match group.propose(now, &proposal) {
                Ok(at) => at,
                // Retry in the next turn. A leadership transfer that fails ends by its own timeout.
                Err(ProposeError::Busy | ProposeError::Transferring { .. }) => {
                    range.put_back(proposal);
                    self.add(id, range);
                    break;
                }
                Err(ProposeError::NotLeader { .. }) => {
                    range.put_back(proposal);
                    break;
                }
                Err(ProposeError::TooLarge { bytes_max }) => return Err(bytes_max),
            };
            let gate = range.proposed(at.index);
            blobs.note_proposed(id, gate, at.index);
            self.write_time.note_proposed(now, id, gate);
            if has_peers {
                self.round = Some(Round::begin(now, id, gate));
            }
        }
        Ok(())
    }

    /// Adds the recorded changes of a range without a group to the open bundle.
    pub(crate) fn bundle(
        &mut self,
        now: Instant,
        id: RangeId,
        range: &mut HostedRange,
        blobs: &mut ReplicaBlobs,
        bundles: &mut Bundles,
        log: &mut Log,
    ) {
        let blocked = blobs.first_blocked(id);
        while bundles.has_room()
            && let Some(changes) = range.next_proposal(JOINED_BYTES, blocked)
        {
            let at = LogId { term: range.hard_state.term, index: range.last_proposed().next() };
            let gate = range.proposed(at.index);
            blobs.note_proposed(id, gate, at.index);
            if !log.port.is_relaxed() {
                self.write_time.note_proposed(now, id, gate);
            }
            bundles.push(id, at, &changes, log);
        }
        if range.waiting_bytes() > 0 {
            self.add(id, range);
        }
    }
}
