//! The state of one replica beside its Raft group: its space, its gates and its leadership.

use super::standby::Standby;
use crate::host::entry::write_meta;
use crate::kv::KvSpace;
use bifro_core::changes::{Change, Changes, RecordError};
use bifro_core::time::Instant;
use bifro_raft::{HardState, Index, LogId, Membership, SnapshotMeta, Term};
use std::collections::VecDeque;

/// The sequence number of a range's batch of changes. Effects that depend on a batch wait until its gate is applied.
///
/// Within a leadership, gates increase by one per batch. The gates of a later leadership are all *lower* than those of
/// an earlier one. So a gate left closed by a lost leadership stays above all gates applied later, and never opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gate(pub u64);

/// The bits that count the batches of a leadership. At 100,000 batches per second they last for years.
const BATCH_BITS: u32 = 44;
/// The maximum number of leaderships of one range in one process, across all its local replicas.
pub(crate) const LEADERSHIPS_MAX: u64 = u64::MAX >> BATCH_BITS;

/// How many no-op entries an idle range may collect before it is checkpointed. Each new leader appends one.
const IDLE_ENTRIES_MAX: u64 = 64;

/// A range that has applied fewer bytes since its checkpoint is quiet. A checkpoint writes about a tenth of this in
/// syncs alone, and 256 quiet ranges keep at most 64 MiB in the log.
pub(crate) const QUIET_BYTES_MAX: usize = 256 << 10;

/// Whether a snapshot is about to replace a replica's space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    None,
    /// The snapshot is being received. It is installed once no job uses the space.
    Pending,
    /// The last step is in progress, and cannot be cancelled. The new space would not know a read that begins now.
    Running,
}

pub(crate) struct HostedRange {
    pub(crate) space: KvSpace,
    /// Batches not proposed yet, in order.
    waiting: VecDeque<Vec<u8>>,
    waiting_bytes: usize,
    /// It is among the ranges that wait for their turn to propose.
    pub(crate) is_listed: bool,
    /// The last batch recorded.
    recorded: Gate,
    /// Entries proposed, with the last batch in each.
    proposed: VecDeque<(Index, Gate)>,
    applied: Gate,
    /// The last entry applied.
    applied_id: LogId,
    /// Bytes of the entries that were applied since the last checkpoint began.
    applied_bytes: usize,
    /// No entry of a later term has changed the records.
    pub(crate) changed_in: Term,
    /// The applied membership and the entry that set it. Checkpoints store this one, because it cannot be rolled back.
    members: (LogId, Membership),
    /// Since when no leader is known. `None` if one is known, or if the role has not changed since startup.
    pub(crate) leaderless_since: Option<Instant>,
    /// Term and vote as handed to the log.
    pub(crate) hard_state: HardState,
    /// The term in which this replica leads, set once all earlier entries are applied.
    leadership: Option<Term>,
    /// The leadership last reported to the owner. While the two differ, recorded changes come from a stale machine.
    reported: Option<Term>,
    leaderships_left: u64,
    /// The records that are kept in memory for the next load.
    pub(crate) standby: Option<Standby>,
    pub(crate) replacement: Replacement,
}

impl HostedRange {
    /// Creates a replica at `checkpoint`. `leaderships_left` carries over from the range's previous replica.
    pub(crate) fn new(space: KvSpace, checkpoint: SnapshotMeta, hard_state: HardState, leaderships_left: u64) -> Self {
        let start = Gate(leaderships_left << BATCH_BITS);
        Self {
            space,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            is_listed: false,
            recorded: start,
            proposed: VecDeque::new(),
            applied: start,
            applied_id: checkpoint.last,
            applied_bytes: 0,
            changed_in: checkpoint.last.term,
            members: (checkpoint.last, checkpoint.membership),
            leaderless_since: None,
            hard_state,
            leadership: None,
            reported: None,
            leaderships_left,
            standby: None,
            replacement: Replacement::None,
        }
    }

    /// Queues a batch. Returns false and drops it if it is not from the current leadership. Its gate then stays closed.
    pub(crate) fn record(&mut self, changes: Vec<u8>) -> bool {
        self.recorded = Gate(self.recorded.0 + 1);
        if !self.is_known_to_lead() {
            return false;
        }
        self.waiting_bytes += changes.len();
        self.waiting.push_back(changes);
        true
    }

    /// Whether this replica leads and the owner knows.
    pub(crate) fn is_known_to_lead(&self) -> bool {
        self.leadership.is_some() && self.leadership == self.reported
    }

    pub(crate) const fn leaderships_left(&self) -> u64 {
        self.leaderships_left
    }

    pub(crate) const fn leadership(&self) -> Option<Term> {
        self.leadership
    }

    pub(crate) const fn applied_id(&self) -> LogId {
        self.applied_id
    }

    /// The applied membership, with the entry that set it or a later one.
    pub(crate) const fn members(&self) -> &(LogId, Membership) {
        &self.members
    }

    /// Marks the replica as the leader of `term`. All earlier entries must be applied.
    pub(crate) fn begin_leadership(&mut self, term: Term) {
        self.leadership = Some(term);
    }

    /// Ends the leadership and drops the batches that are not applied.
    ///
    /// Another leader may still commit entries that were already proposed. They are then applied as usual, and the next
    /// machine loads them from the space. The answers held for their gates are dropped with the old machine, which a
    /// client sees as a lost answer.
    pub(crate) fn end_leadership(&mut self) {
        self.leadership = None;
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.proposed.clear();
    }

    /// Records that the start or end of a leadership was reported to the owner.
    ///
    /// # Panics
    /// After a million leaderships.
    pub(crate) fn mark_reported(&mut self, leadership: Option<Term>) {
        self.reported = leadership;
        if leadership.is_some() {
            assert!(
                self.leaderships_left > 0,
                "a range changes its leader a million times at most before the node is started again"
            );
            self.leaderships_left -= 1;
            let start = Gate(self.leaderships_left << BATCH_BITS);
            (self.recorded, self.applied) = (start, start);
        }
    }

    pub(crate) const fn recorded(&self) -> Gate {
        self.recorded
    }

    pub(crate) const fn applied(&self) -> Gate {
        self.applied
    }

    pub(crate) const fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Takes the next proposal: as many whole batches as fit, and at least one. They are all before `blocked`.
    pub(crate) fn next_proposal(&mut self, bytes_max: usize, blocked: Option<Gate>) -> Option<Vec<u8>> {
        let staying = blocked.map_or(0, |gate| (self.recorded.0 + 1 - gate.0) as usize);
        if self.waiting.len() <= staying {
            return None;
        }
        let mut proposal = self.waiting.pop_front()?;
        while self.waiting.len() > staying
            && let Some(next) = self.waiting.pop_front_if(|next| proposal.len() + next.len() <= bytes_max)
        {
            proposal.extend_from_slice(&next);
        }
        self.waiting_bytes -= proposal.len();
        Some(proposal)
    }

    /// Returns a rejected proposal to the front of the queue.
    pub(crate) fn put_back(&mut self, proposal: Vec<u8>) {
        self.waiting_bytes += proposal.len();
        self.waiting.push_front(proposal);
    }

    /// Records that Raft accepted a proposal. It covers all batches that are no longer queued. Returns the last.
    pub(crate) fn proposed(&mut self, at: Index) -> Gate {
        let gate = Gate(self.recorded.0 - self.waiting.len() as u64);
        self.proposed.push_back((at, gate));
        gate
    }

    /// The index of the last proposal, or else of the last entry that is applied.
    pub(crate) fn last_proposed(&self) -> Index {
        self.proposed.back().map_or(self.applied_id.index, |(index, _)| *index)
    }

    /// Applies the changes of a committed entry.
    ///
    /// # Errors
    /// If the entry cannot be decoded. The range must not continue then.
    pub(crate) fn apply(&mut self, id: LogId, data: &[u8]) -> Result<(), RecordError> {
        for change in Changes::read(data) {
            let change = change?;
            if let Some(standby) = &mut self.standby {
                standby.apply(change);
            }
            match change {
                Change::Put { key, value, fresh: true } => self.space.put_new(key, value),
                Change::Put { key, value, fresh: false } => self.space.put(key, value),
                Change::Delete { key } => self.space.delete(key),
            }
        }
        self.applied_bytes += data.len();
        self.changed_in = id.term;
        self.mark_applied(id);
        Ok(())
    }

    /// Advances the applied index to `id`, and opens the gates up to it.
    pub(crate) fn mark_applied(&mut self, id: LogId) {
        self.space.set_applied(id.index.0);
        self.applied_id = id;
        while let Some((_, gate)) = self.proposed.pop_front_if(|(index, _)| *index <= id.index) {
            self.applied = gate;
        }
    }

    /// Applies a membership entry and returns the previous membership. Call [`Self::mark_applied`] next.
    pub(crate) fn set_members(&mut self, id: LogId, members: Membership) -> (LogId, Membership) {
        std::mem::replace(&mut self.members, (id, members))
    }

    /// Replaces the space with an installed snapshot.
    pub(crate) fn install(&mut self, space: KvSpace, meta: &SnapshotMeta) {
        self.space = space;
        self.replacement = Replacement::None;
        (self.applied_id, self.changed_in) = (meta.last, meta.last.term);
        self.members = (meta.last, meta.membership.clone());
    }

    /// A checkpoint must not start while another is in progress, while a snapshot is about to replace the space, or
    /// while the membership is unknown, since no replica could start from such a checkpoint.
    pub(crate) fn may_checkpoint(&self) -> bool {
        !self.space.is_checkpointing() && self.replacement == Replacement::None && !self.members.1.is_empty()
    }

    /// Whether it has applied changes since its last checkpoint began.
    pub(crate) const fn has_changed_since_checkpoint(&self) -> bool {
        self.applied_bytes > 0
    }

    /// Whether it has applied entries that no checkpoint has.
    pub(crate) const fn is_behind(&self) -> bool {
        self.applied_id.index.0 > self.space.checkpointed()
    }

    /// Whether a checkpoint would reclaim too little log and base space to be worth a sync.
    pub(crate) fn is_rested(&self) -> bool {
        let entries = self.applied_id.index.0.saturating_sub(self.space.checkpointed());
        entries < IDLE_ENTRIES_MAX && self.space.buffer_bytes() == 0 && self.space.is_rested()
    }

    /// Whether it has changed so little that a checkpoint would free almost nothing.
    pub(crate) fn is_quiet(&self) -> bool {
        self.applied_bytes < QUIET_BYTES_MAX && self.space.is_rested() && !self.space.has_deletions()
    }

    /// Starts a checkpoint of the applied state. If the range `rests`, the base also reclaims its deleted data.
    pub(crate) fn checkpoint(&mut self, rests: bool) {
        self.applied_bytes = 0;
        let meta = self.checkpoint_meta();
        if rests {
            self.space.rest(&meta);
        } else {
            self.space.checkpoint(&meta);
        }
    }

    /// Starts a checkpoint that also yields a snapshot.
    pub(crate) fn snapshot(&mut self) -> bool {
        let meta = self.checkpoint_meta();
        self.space.snapshot(&meta)
    }

    fn checkpoint_meta(&self) -> Vec<u8> {
        write_meta(Vec::new(), &SnapshotMeta { last: self.applied_id, membership: self.members.1.clone() })
    }
}
