//! Restores a replica from disk: hard state and entries from the log, the state machine from its last checkpoint.
//!
//! The log engine rewrites the entries of idle ranges into separate files. When it purges the files that recorded their
//! compaction or replacement, it loses that information. So after a restart it may return obsolete entries, alone or
//! adjacent to live ones. The log start record, written with every compaction, is authoritative: see
//! [`Entries::skip_obsolete`].
//!
//! Records may be missing, because after some power cuts version 0.1 truncates a whole file of rewritten records. The
//! rest of the log then shows whether entries are missing too. If not, the replica continues: see
//! [`effective_log_start`] and [`replace_lost_hard_state`].

use super::blobs::pins_of;
use super::bundles::Needed;
use super::change::Change;
use super::entry::{LOG_START, from_wal, read_hard_state, read_log_id, read_meta};
use super::error::HostError;
use super::range::{HostedRange, LEADERSHIPS_MAX};
use super::{Genesis, Host, Node};
use crate::kv::{KvSpace, SpaceId};
use crate::wal::{GroupId, Record, RecoveredGroup, WalEntry};
use bifro_core::blob::BlobId;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_raft::{
    Config, Entry, Group, HardState, Identity, Index, LogId, Membership, RestoreError, Restored, SnapshotMeta, Term,
};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;

/// Bytes of entries read from the log at a time.
const READ_BYTES: usize = 16 << 20;

/// The state of a range on disk.
pub(super) enum Found {
    /// A replica.
    Replica(Box<Replica>),
    /// No replica, or a removed one. Holds the hard state for the next replica, and any space that is left to delete.
    Nothing(HardState, Option<Box<KvSpace>>),
}

pub(super) struct Replica {
    pub(super) group: Group,
    pub(super) hosted: HostedRange,
    /// The log has obsolete entries before this index. They must be compacted before any append, or a gap results.
    pub(super) obsolete_before: Option<u64>,
    /// The blobs that its log refers to.
    pub(super) pins: Vec<(Index, BlobId)>,
}

/// What the log and the base have of a range.
struct Stored {
    checkpoint: SnapshotMeta,
    hard_state: HardState,
    log_start: Option<LogId>,
    held: Range<u64>,
    /// The first entries.
    page: VecDeque<WalEntry>,
}

impl Stored {
    fn take(node: &Node, range: RangeId, founders: &Membership, space: &KvSpace) -> Result<Self, HostError> {
        let (page, recovered) = node.inherited().logs.remove(&GroupId(range.0)).unzip();
        let checkpoint = checkpoint_of(range, space, founders)?;
        let (hard_state, log_start) =
            recovered.as_ref().map_or(Ok(Default::default()), |found| records_of(range, found))?;
        let (held, page) = (recovered.map_or(0..0, |found| found.entries), page.unwrap_or_default().into());
        Ok(Self { checkpoint, hard_state, log_start, held, page })
    }
}

impl Host {
    /// Restores the ranges that write [bundles](super::bundles), and leads them. No other node has a say, so all their
    /// entries are committed and their term continues.
    pub(super) fn restore_local(
        &mut self,
        node: &Node,
        ranges: Vec<(RangeId, Membership)>,
        now: Instant,
    ) -> Result<(), HostError> {
        let mut log_starts = Vec::new();
        for (id, founders) in ranges {
            let space = self.kv.open(SpaceId(id.0))?;
            let Stored { checkpoint, hard_state, log_start, held, page } = Stored::take(node, id, &founders, &space)?;
            let mut range = HostedRange::new(space, checkpoint, hard_state, LEADERSHIPS_MAX);
            range.bundles = Some(Needed::new());
            self.ranges.insert(id, range);
            // An earlier release or a repair has written these.
            let mut entries = Entries { node, range: id, next: held.start, end: held.end, page, error: None };
            if let Some(first_kept) = entries.skip_obsolete(log_start.unwrap_or_default()) {
                self.log.drop_before(GroupId(id.0), first_kept);
            }
            (&mut entries).try_for_each(|entry| self.replay_entry(now, id, entry))?;
            entries.error.map_or(Ok(()), Err)?;
            log_starts.push((id, log_start.unwrap_or_default().index));
        }
        let claims = node.inherited().take_claims(|id| self.ranges.get(&id).is_some());
        self.replay_bundles(now, &node.wal, claims)?;
        for (id, log_start) in log_starts {
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            // The term rises only if its record is missing. A start ignores the bundles of lower terms.
            let term = range.hard_state.term.max(range.applied_id().term).max(Term(1));
            if std::mem::replace(&mut range.hard_state.term, term) < term {
                self.log.put_hard_state(id, &range.hard_state);
            }
            range.begin_leadership(term);
            self.changes.push(Change::Leads { range: id, term });
            if log_start.0 < range.space.checkpointed() {
                self.compact_bundles(id);
            }
        }
        Ok(())
    }

    /// Applies an entry of a local range at the start, unless the range has it already.
    pub(super) fn replay_entry(&mut self, now: Instant, range: RangeId, entry: Entry) -> Result<(), HostError> {
        match entry.id.index.cmp(&self.ranges[&range].applied_id().index.next()) {
            Ordering::Less => {}
            Ordering::Equal => self.apply(now, range, &[entry]),
            Ordering::Greater => return Err(HostError::Damaged { range, what: "the log" }),
        }
        Ok(())
    }
}

/// Restores a replica. `founders` is the initial membership, which applies until the first checkpoint.
pub(super) fn restore(
    node: &Node,
    config: Config,
    range: RangeId,
    founders: Membership,
    space: KvSpace,
    now: Instant,
) -> Result<Found, HostError> {
    let genesis = node.genesis();
    let Stored { checkpoint, mut hard_state, log_start, held, mut page } =
        Stored::take(node, range, &founders, &space)?;
    if held.is_empty() && log_start.is_none() {
        // Without a log, a replica has only its checkpoint or its initial state, and a later removal takes precedence.
        // The crash came before the space was deleted, or before the next replica wrote its log and so before it
        // acknowledged anything.
        let is_checkpointed = !space.meta().is_empty();
        let is_removed = hard_state.removed > checkpoint.last;
        if is_removed || !is_checkpointed && !founders.contains(genesis.node) {
            return Ok(Found::Nothing(hard_state, is_checkpointed.then(|| Box::new(space))));
        }
    }
    let log_start = effective_log_start(log_start.unwrap_or(LogId::ZERO), &held, checkpoint.last);
    let mut pins = Vec::new();
    let mut open = |hard_state| {
        let page = std::mem::take(&mut page);
        let mut entries = Entries { node, range, next: held.start, end: held.end, page, error: None };
        let obsolete_before = entries.skip_obsolete(log_start);
        let restored = Restored { hard_state, checkpoint: checkpoint.clone(), log_start };
        let (identity, rng) = (identity(genesis, range), rng(genesis, range, now));
        let log = (&mut entries).inspect(|entry| pins.extend(pins_of(entry)));
        let group = Group::new(config.clone(), identity, restored, log, rng, now);
        entries.error.map_or(Ok((group, obsolete_before)), Err)
    };
    let (mut group, mut obsolete_before) = open(hard_state)?;
    if let Err(RestoreError::TermForgotten { last }) = group
        && last.index.0 + 1 == held.end
    {
        tracing::warn!(%range, %last, "the log has lost this node's term and vote, but no entries; it continues with a later term");
        hard_state = replace_lost_hard_state(hard_state, last, genesis.node);
        (group, obsolete_before) = open(hard_state)?;
    }
    let group = group.map_err(|source| HostError::Restore { range, source })?;
    let hosted = HostedRange::new(space, checkpoint, hard_state, LEADERSHIPS_MAX);
    Ok(Found::Replica(Box::new(Replica { group, hosted, obsolete_before, pins })))
}

/// The entry that precedes the log. If the log starts later than recorded but has all entries after the checkpoint, the
/// newest record was lost, and the checkpoint is used instead.
fn effective_log_start(recorded: LogId, held: &Range<u64>, checkpoint: LogId) -> LogId {
    let (lacks_some, reaches) = (held.start > recorded.index.0 + 1, held.start <= checkpoint.index.0 + 1);
    if !held.is_empty() && lacks_some && reaches { checkpoint } else { recorded }
}

/// Replaces a lost term and vote, given that `last` was appended after they were written. They belonged to the term of
/// that entry, or to one whose leader had not appended yet. This node does not vote again in either.
pub(super) fn replace_lost_hard_state(known: HardState, last: LogId, node: NodeId) -> HardState {
    HardState { term: Term(last.term.0 + 1), vote: Some(node), ..known }
}

pub(super) const fn identity(genesis: &Genesis, range: RangeId) -> Identity {
    Identity { range, node: genesis.node }
}

/// A random number generator specific to the replica.
pub(super) const fn rng(genesis: &Genesis, range: RangeId, now: Instant) -> Prng {
    Prng::new(genesis.seed).derive(genesis.node.0).derive(range.0).derive(now.as_micros())
}

/// The checkpoint's metadata. A range without a checkpoint is empty and has its founders as members.
fn checkpoint_of(range: RangeId, space: &KvSpace, founders: &Membership) -> Result<SnapshotMeta, HostError> {
    if space.meta().is_empty() {
        return Ok(SnapshotMeta { last: LogId::ZERO, membership: founders.clone() });
    }
    let damaged = HostError::Damaged { range, what: "the checkpoint's record" };
    read_meta(space.meta()).filter(|meta| meta.last.index.0 == space.checkpointed()).ok_or(damaged)
}

pub(super) fn records_of(range: RangeId, found: &RecoveredGroup) -> Result<(HardState, Option<LogId>), HostError> {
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
    /// Skips obsolete entries. If there were any, returns the first index to keep.
    ///
    /// The entries after the log start are either all obsolete or all live. They are obsolete if the log's tail was
    /// replaced and the new tail compacted. Their term is then lower than that of the log start, which is impossible in
    /// a valid log.
    fn skip_obsolete(&mut self, log_start: LogId) -> Option<u64> {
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
