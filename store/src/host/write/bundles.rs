//! Ranges that are never replicated need no Raft. Their entries of one turn share one entry of the log, a *bundle*.
//!
//! Each range keeps its own indexes, checkpoints and log start, as if it had written its entries itself. So the next
//! start can replay them (`inherited.rs`), whatever the number of shards is then.
//!
//! A bundle is a series of entries, each as its range, its index, its length in four bytes, and its usual encoding.

use super::log::Log;
use crate::host::entry::{Reader, read_meta, write_entry};
use crate::host::replica::{HostedRange, Ranges};
use crate::wal::{GroupId, RecoveredGroup, Token, WalEntry};
use bifro_core::ids::RangeId;
use bifro_core::range_map::RangeMap;
use bifro_core::time::Instant;
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::{Entry, EntryKind, Index, LogId};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::Arc;

/// Queued batches are joined into entries, and entries into bundles, of about this size.
pub(crate) const JOINED_BYTES: usize = 1 << 20;

/// While this many bytes are not durable, further changes wait in their ranges. There they count as memory.
const UNAPPLIED_BYTES_MAX: usize = 8 << 20;

/// The entries of a bundle: range, index and encoding. `None` if it is malformed.
pub(crate) fn entries_of(bundle: &[u8]) -> Option<Vec<(RangeId, u64, &[u8])>> {
    let (mut reader, mut entries) = (Reader(bundle), Vec::new());
    while !reader.ended() {
        entries.push((RangeId(reader.u64()?), reader.u64()?, reader.sized()?));
    }
    Some(entries)
}

/// A range's need for an old group, until its log begins after `last`.
pub(crate) struct Claim {
    pub(crate) range: RangeId,
    pub(crate) last: Index,
    pub(crate) bundles: Arc<RecoveredGroup>,
}

/// The bundles that a range still needs.
#[derive(Default)]
struct Needs {
    /// Its first entry after the beginning of each checkpoint, with the bundle that has it.
    own: VecDeque<(Index, u64)>,
    /// The bundles of earlier starts.
    claims: Vec<Claim>,
}

#[derive(Default)]
struct Bundle {
    index: u64,
    entries: SmallVec<(RangeId, Entry), 1>,
    /// The size of their changes.
    bytes: usize,
    /// `None` while it is not handed to the log, or is refused.
    token: Option<Token>,
}

impl Bundle {
    fn write(&mut self, group: GroupId, log: &mut Log) {
        const HEAD_BYTES: usize = 32;
        let bundle = WalEntry::written(self.index, self.bytes + HEAD_BYTES * self.entries.len(), |out| {
            for (range, entry) in &self.entries {
                out.extend_from_slice(&range.0.to_le_bytes());
                write_entry(out, entry);
            }
        });
        self.token = Some(log.append(group, bundle));
    }
}

/// The bundles of a shard.
pub(crate) struct Bundles {
    pub(crate) group: GroupId,
    needs: RangeMap<Needs>,
    /// It takes the entries of this turn.
    open: Bundle,
    unapplied: VecDeque<Bundle>,
    unapplied_bytes: usize,
    /// When the bundles are written again that the log has refused.
    pub(crate) retry_at: Option<Instant>,
    /// Claims that end when the new start of their range's log is durable.
    ending: VecDeque<(Token, Claim)>,
}

impl Bundles {
    pub(crate) fn new(group: GroupId) -> Self {
        let (open, (unapplied, ending)) = (Bundle { index: 1, ..Bundle::default() }, Default::default());
        Self { group, needs: RangeMap::default(), open, unapplied, unapplied_bytes: 0, retry_at: None, ending }
    }

    /// From now on, the range writes bundles.
    pub(crate) fn add_range(&mut self, id: RangeId) {
        self.needs.insert(id, Needs::default());
    }

    pub(crate) fn add_claim(&mut self, claim: Claim) {
        self.needs_of(claim.range).claims.push(claim);
    }

    pub(crate) fn has_claims(&self, id: RangeId) -> bool {
        self.needs.get(&id).is_some_and(|needs| !needs.claims.is_empty())
    }

    fn needs_of(&mut self, id: RangeId) -> &mut Needs {
        self.needs.get_mut(&id).expect("a range without a group writes bundles")
    }

    pub(crate) const fn has_room(&self) -> bool {
        self.unapplied_bytes < UNAPPLIED_BYTES_MAX
    }

    /// Adds an entry to the open bundle.
    pub(crate) fn push(&mut self, id: RangeId, at: LogId, changes: &[u8], log: &mut Log) {
        self.unapplied_bytes += changes.len();
        self.open.bytes += changes.len();
        self.open.entries.push((id, Entry { id: at, kind: EntryKind::Data(changes.into()) }));
        if self.open.bytes >= JOINED_BYTES {
            self.close(log);
        }
    }

    /// Hands the open bundle to the log, unless that refuses earlier ones.
    #[inline]
    pub(crate) fn close(&mut self, log: &mut Log) {
        if !self.open.entries.is_empty() {
            if self.retry_at.is_none() {
                self.open.write(self.group, log);
            }
            let next = Bundle { index: self.open.index + 1, ..Bundle::default() };
            self.unapplied.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    pub(crate) fn handle_refused(&mut self, now: Instant, from: u64) {
        self.unapplied.iter_mut().filter(|it| it.index >= from).for_each(|it| it.token = None);
        self.retry_at = Some(now + STORAGE_RETRY);
    }

    pub(crate) fn retry(&mut self, now: Instant, log: &mut Log) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.unapplied.iter_mut().filter(|it| it.token.is_none()).for_each(|it| it.write(self.group, log));
        }
    }

    /// Deletes the old groups whose last claim has ended durably.
    pub(crate) fn end_claims(&mut self, durable: Token, log: &mut Log) {
        while let Some((_, claim)) = self.ending.pop_front_if(|(token, _)| *token <= durable) {
            if let Some(unclaimed) = Arc::into_inner(claim.bundles) {
                log.drop_group(unclaimed.group);
            }
        }
    }

    /// Takes the entries of the next bundle, if it is durable. The caller must apply them.
    pub(crate) fn pop_durable(&mut self, durable: Token, ranges: &Ranges) -> Option<SmallVec<(RangeId, Entry), 1>> {
        let bundle = self.unapplied.pop_front_if(|it| it.token.is_some_and(|token| token <= durable))?;
        self.unapplied_bytes -= bundle.bytes;
        for (id, entry) in &bundle.entries {
            let own = &mut self.needs_of(*id).own;
            if own.is_empty() || !ranges[id].has_changed_since_checkpoint() {
                own.push_back((entry.id.index, bundle.index));
            }
        }
        Some(bundle.entries)
    }

    /// Makes the log of a range begin after its checkpoint, and drops the bundles that no range needs.
    pub(crate) fn compact(&mut self, id: RangeId, range: &HostedRange, log: &mut Log) {
        // A range has no record before its first checkpoint.
        let Some(checkpoint) = read_meta(range.space.meta()) else { return };
        // Both steps are in one batch. So the bundles always have what follows the start of each range's log.
        log.compact(id, checkpoint.last, &range.hard_state);
        let needs = self.needs.get_mut(&id).expect("a range without a group writes bundles");
        needs.own.retain(|(index, _)| *index > checkpoint.last.index);
        for claim in needs.claims.extract_if(.., |claim| claim.last <= checkpoint.last.index) {
            self.ending.push_back((log.last_token(), claim));
        }
        self.drop_unneeded(log);
    }

    /// The log needs the space of the bundles in `group`. Returns the ranges that must write checkpoints for that.
    pub(crate) fn unpin(&self, group: GroupId, log: &mut Log) -> Vec<RangeId> {
        let is_own = group == self.group;
        if is_own {
            self.drop_unneeded(log);
        }
        let pins = |needs: &Needs| {
            is_own && !needs.own.is_empty() || needs.claims.iter().any(|claim| claim.bundles.group == group)
        };
        self.needs.iter().filter(|(_, needs)| pins(needs)).map(|(id, _)| id).collect()
    }

    fn drop_unneeded(&self, log: &mut Log) {
        let applied = self.needs.values().filter_map(|needs| Some(needs.own.front()?.1));
        let first_needed = applied.min().unwrap_or(self.unapplied.front().unwrap_or(&self.open).index);
        log.drop_before(self.group, first_needed);
    }
}
