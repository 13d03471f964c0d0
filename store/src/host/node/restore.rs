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

use super::Node;
use super::inherited::records_of;
use crate::host::entry::{from_wal, read_meta};
use crate::host::error::HostError;
use crate::host::replica::{HostedRange, LEADERSHIPS_MAX, Replicas, pins_of};
use crate::kv::KvSpace;
use crate::wal::{GroupId, WalEntry};
use bifro_core::blob::BlobId;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{Entry, Group, HardState, Index, LogId, Membership, RestoreError, Restored, SnapshotMeta, Term};
use std::collections::VecDeque;
use std::ops::Range;

/// Bytes of entries read from the log at a time.
const READ_BYTES: usize = 16 << 20;

/// The state of a range on disk.
pub(crate) enum Found {
    /// A replica.
    Replica(Box<Replica>),
    /// No replica, or a removed one. Holds the hard state for the next replica, and any space that is left to delete.
    Nothing(HardState, Option<Box<KvSpace>>),
}

pub(crate) struct Replica {
    pub(crate) group: Group,
    pub(crate) hosted: HostedRange,
    /// The log has obsolete entries before this index. They must be compacted before any append, or a gap results.
    pub(crate) obsolete_before: Option<u64>,
    /// The blobs that its log refers to.
    pub(crate) pins: Vec<(Index, BlobId)>,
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

/// A range that writes bundles, as of its checkpoint.
pub(crate) struct Local<'a> {
    pub(crate) hosted: HostedRange,
    pub(crate) log_start: Index,
    /// As in [`Replica`].
    pub(crate) obsolete_before: Option<u64>,
    /// The range's own log, which an earlier release or a repair has written. Its bundles continue it.
    pub(crate) entries: Entries<'a>,
}

/// Restores a range that is never replicated.
pub(crate) fn local<'a>(
    node: &'a Node,
    range: RangeId,
    founders: &Membership,
    space: KvSpace,
) -> Result<Local<'a>, HostError> {
    let Stored { checkpoint, hard_state, log_start, held, page } = Stored::take(node, range, founders, &space)?;
    let log_start = log_start.unwrap_or_default();
    let mut entries = Entries { node, range, next: held.start, end: held.end, page, error: None };
    let obsolete_before = entries.skip_obsolete(log_start);
    let hosted = HostedRange::new(space, checkpoint, hard_state, LEADERSHIPS_MAX);
    Ok(Local { hosted, log_start: log_start.index, obsolete_before, entries })
}

/// Restores a replica. `founders` is the initial membership, which applies until the first checkpoint.
pub(crate) fn replicated(
    node: &Node,
    replicas: &Replicas,
    range: RangeId,
    founders: &Membership,
    space: KvSpace,
    now: Instant,
) -> Result<Found, HostError> {
    let genesis = node.genesis();
    let Stored { checkpoint, mut hard_state, log_start, held, mut page } = Stored::take(node, range, founders, &space)?;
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
        let log = (&mut entries).inspect(|entry| pins.extend(pins_of(entry)));
        let group = replicas.new_group(now, range, restored, log);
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
pub(crate) fn replace_lost_hard_state(known: HardState, last: LogId, node: NodeId) -> HardState {
    HardState { term: Term(last.term.0 + 1), vote: Some(node), ..known }
}

/// The checkpoint's metadata. A range without a checkpoint is empty and has its founders as members.
fn checkpoint_of(range: RangeId, space: &KvSpace, founders: &Membership) -> Result<SnapshotMeta, HostError> {
    if space.meta().is_empty() {
        return Ok(SnapshotMeta { last: LogId::ZERO, membership: founders.clone() });
    }
    let damaged = HostError::Damaged { range, what: "the checkpoint's record" };
    read_meta(space.meta()).filter(|meta| meta.last.index.0 == space.checkpointed()).ok_or(damaged)
}

/// The entries of a group, read page by page. Ends early at an error, which is then in `error`.
pub(crate) struct Entries<'a> {
    node: &'a Node,
    range: RangeId,
    next: u64,
    end: u64,
    page: VecDeque<WalEntry>,
    pub(crate) error: Option<HostError>,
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
