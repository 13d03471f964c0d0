//! A replica from what the disk holds: hard state and entries from the log, the state machine from its last checkpoint.
//!
//! The log's engine moves entries of idle ranges to files of their own, and forgets that they were compacted or replaced when it clears the
//! files that said so. After a start it may therefore hold entries that the log had given up, alone or joined to those that it has. What
//! counts is the record of the log's beginning, which is written with every compaction: see [`Entries::give_up_old`].
//!
//! Records may be missing: after some power cuts version 0.1 cuts off a whole file of moved ones. What the log holds beside them then says whether
//! entries are missing too. If not, the replica goes on: see [`begins_behind`] and [`relearned`].

use super::entry::{LOG_START, from_wal, read_hard_state, read_log_id, read_meta};
use super::error::HostError;
use super::range::{HostedRange, LEADERSHIPS_MAX};
use super::{Genesis, Node};
use crate::kv::KvSpace;
use crate::wal::{GroupId, Record, RecoveredGroup, WalEntry};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_raft::{
    Config, Entry, Group, HardState, Identity, LogId, Membership, RestoreError, Restored, SnapshotMeta, Term,
};
use std::collections::VecDeque;
use std::ops::Range;

/// Bytes of entries read from the log at a time.
const READ_BYTES: usize = 16 << 20;

/// What the disk holds of a range.
pub(super) enum Found {
    /// A replica.
    Replica(Box<Replica>),
    /// None, or one that was removed: what the next one starts from, and a space that was not removed yet, if there is one.
    Nothing(HardState, Option<Box<KvSpace>>),
}

pub(super) struct Replica {
    pub(super) group: Group,
    pub(super) hosted: HostedRange,
    /// The log holds entries before this one which it had given up. To be compacted before anything is appended: else that leaves a hole.
    pub(super) given_up_before: Option<u64>,
}

/// The replica as it was left. `founders` are the members it was born with, should it have been born and never made a checkpoint.
pub(super) fn restore(
    node: &Node,
    config: Config,
    range: RangeId,
    founders: Membership,
    space: KvSpace,
    now: Instant,
) -> Result<Found, HostError> {
    let genesis = node.genesis();
    let (recovered, mut first_entries) = node.take_recovered(range).unzip();
    let checkpoint = checkpoint_of(range, &space, &founders)?;
    let (mut hard_state, log_start) =
        recovered.as_ref().map_or(Ok(Default::default()), |found| records_of(range, found))?;
    let held = recovered.map_or(0..0, |found| found.entries);
    if held.is_empty() && log_start.is_none() {
        // Without a log of its own a replica is no more than its checkpoint, or its birth. A removal that is later than those stands: the
        // crash came before the space was gone, or before the log of the next replica began, which till then had confirmed nothing.
        let is_checkpointed = !space.meta().is_empty();
        let is_removed = hard_state.removed > checkpoint.last;
        if is_removed || !is_checkpointed && !founders.contains(genesis.node) {
            return Ok(Found::Nothing(hard_state, is_checkpointed.then(|| Box::new(space))));
        }
    }
    let log_start = begins_behind(log_start.unwrap_or(LogId::ZERO), &held, checkpoint.last);
    let mut open = |hard_state| {
        let page = first_entries.take().unwrap_or_default().into();
        let mut entries = Entries { node, range, next: held.start, end: held.end, page, error: None };
        let given_up_before = entries.give_up_old(log_start);
        let restored = Restored { hard_state, checkpoint: checkpoint.clone(), log_start };
        let (identity, rng) = (identity(genesis, range), rng(genesis, range, now));
        let group = Group::new(config.clone(), identity, restored, &mut entries, rng, now);
        entries.error.map_or(Ok((group, given_up_before)), Err)
    };
    let (mut group, mut given_up_before) = open(hard_state)?;
    if let Err(RestoreError::TermForgotten { last }) = group
        && last.index.0 + 1 == held.end
    {
        tracing::warn!(%range, %last, "the log has lost this node's term and vote, but no entries; it goes on with a later term");
        hard_state = relearned(hard_state, last, genesis.node);
        (group, given_up_before) = open(hard_state)?;
    }
    let group = group.map_err(|source| HostError::Restore { range, source })?;
    let hosted = HostedRange::new(space, checkpoint, hard_state, LEADERSHIPS_MAX);
    Ok(Found::Replica(Box::new(Replica { group, hosted, given_up_before })))
}

/// What the log's first entry follows. The checkpoint, if the record says less than that and the log holds all that came later: then the newest
/// record is lost.
fn begins_behind(recorded: LogId, held: &Range<u64>, checkpoint: LogId) -> LogId {
    let (lacks_some, reaches) = (held.start > recorded.index.0 + 1, held.start <= checkpoint.index.0 + 1);
    if !held.is_empty() && lacks_some && reaches { checkpoint } else { recorded }
}

/// A term and a vote in the place of lost ones, when the log ends with `last`, which it took after they were written. They were of the term of that
/// entry, or of one whose leader had not appended any yet: in neither does this node vote again.
pub(super) fn relearned(known: HardState, last: LogId, node: NodeId) -> HardState {
    HardState { term: Term(last.term.0 + 1), vote: Some(node), ..known }
}

pub(super) const fn identity(genesis: &Genesis, range: RangeId) -> Identity {
    Identity { range, node: genesis.node }
}

/// A generator of the replica's own.
pub(super) const fn rng(genesis: &Genesis, range: RangeId, now: Instant) -> Prng {
    Prng::new(genesis.seed).derive(genesis.node.0).derive(range.0).derive(now.as_micros())
}

/// What the state machine contains. A range that has no checkpoint yet is as its founders made it: empty, with them as its members.
fn checkpoint_of(range: RangeId, space: &KvSpace, founders: &Membership) -> Result<SnapshotMeta, HostError> {
    if space.meta().is_empty() {
        return Ok(SnapshotMeta { last: LogId::ZERO, membership: founders.clone() });
    }
    let damaged = HostError::Damaged { range, what: "the checkpoint's record" };
    read_meta(space.meta()).filter(|meta| meta.last.index.0 == space.checkpointed()).ok_or(damaged)
}

fn records_of(range: RangeId, found: &RecoveredGroup) -> Result<(HardState, Option<LogId>), HostError> {
    let damaged = |what| HostError::Damaged { range, what };
    let hard_state = match found.record(Record::HARD_STATE) {
        Some(bytes) => read_hard_state(bytes).ok_or_else(|| damaged("the record of term and vote"))?,
        None => HardState::default(),
    };
    let log_start = match found.record(LOG_START) {
        Some(bytes) => Some(read_log_id(bytes).ok_or_else(|| damaged("the record of the log's beginning"))?),
        None => None,
    };
    Ok((hard_state, log_start))
}

/// The entries of a group, read page by page. Ends early at an error, which is then in `error`.
struct Entries<'a> {
    node: &'a Node,
    range: RangeId,
    next: u64,
    end: u64,
    page: VecDeque<WalEntry>,
    error: Option<HostError>,
}

impl Entries<'_> {
    /// Leaves out what the log had given up; the first index that it had not, if there is anything older.
    ///
    /// Of entries behind the beginning all have been given up or none: those that are left of a log whose end was replaced, and the new end
    /// compacted, have an older term than the beginning, while terms never fall along a log.
    fn give_up_old(&mut self, log_start: LogId) -> Option<u64> {
        let (held_from, first) = (self.next, log_start.index.0 + 1);
        if self.next < self.end {
            self.next = self.next.max(first).min(self.end);
        }
        self.page.retain(|entry| entry.index() >= self.next);
        self.fill();
        if self.page.front().and_then(from_wal).is_some_and(|entry| entry.id.term < log_start.term) {
            self.page.clear();
            self.next = self.end;
            return Some(self.end);
        }
        (held_from < self.end && held_from < first).then_some(first)
    }

    /// Reads the next page if the last is used up.
    fn fill(&mut self) {
        if self.page.is_empty() && self.next < self.end {
            match self.node.wal.read_now(GroupId(self.range.0), self.next..self.end, READ_BYTES) {
                Ok(page) => self.page = page.into(),
                Err(source) => self.error = Some(HostError::Entries { range: self.range, source }),
            }
        }
    }
}

impl Iterator for &mut Entries<'_> {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        self.fill();
        let entry = self.page.pop_front()?;
        self.next = entry.index() + 1;
        let read = from_wal(&entry);
        if read.is_none() {
            self.error = Some(HostError::Damaged { range: self.range, what: "an entry of the log" });
        }
        read
    }
}
