//! Ranges that are never replicated need no Raft. Their entries of one turn share one entry of the log, a *bundle*.
//!
//! Each range keeps its own indexes, checkpoints and log start, as if it had written its entries itself. So the next
//! start can [replay](super::inherited) them, whatever the number of shards is then.
//!
//! A bundle is a series of entries, each as its range, its index, its length in four bytes, and its usual encoding.

use super::entry::{Reader, read_meta, write_entry};
use super::inherited::Claim;
use super::log::Log;
use super::range::HostedRange;
use super::shard::{Host, JOINED_BYTES};
use crate::wal::{GroupId, Token, WalEntry};
use bifro_core::ids::RangeId;
use bifro_core::range_map::RangeMap;
use bifro_core::time::Instant;
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::{Entry, EntryKind, Index, LogId};
use std::collections::VecDeque;
use std::sync::Arc;

/// While this many bytes are not durable, further changes wait in their ranges. There they count as memory.
const UNAPPLIED_BYTES_MAX: usize = 8 << 20;

/// The entries of a bundle: range, index and encoding. `None` if it is malformed.
pub(super) fn entries_of(bundle: &[u8]) -> Option<Vec<(RangeId, u64, &[u8])>> {
    let (mut reader, mut entries) = (Reader(bundle), Vec::new());
    while !reader.ended() {
        entries.push((RangeId(reader.u64()?), reader.u64()?, reader.sized()?));
    }
    Some(entries)
}

/// The bundles that a range still needs: its first entry after the beginning of each checkpoint, with the bundle that
/// has it.
pub(super) type Needed = VecDeque<(Index, u64)>;

#[derive(Default)]
struct Bundle {
    index: u64,
    entries: Vec<(RangeId, Entry)>,
    /// The size of their changes.
    bytes: usize,
    /// `None` while it is not handed to the log, or is refused.
    token: Option<Token>,
}

impl Bundle {
    fn write(&mut self, group: GroupId, log: &mut Log) {
        const HEAD_BYTES: usize = 32;
        let mut out = Vec::with_capacity(self.bytes + HEAD_BYTES * self.entries.len());
        for (range, entry) in &self.entries {
            out.extend_from_slice(&range.0.to_le_bytes());
            write_entry(&mut out, entry);
        }
        self.token = Some(log.append(group, WalEntry::new(self.index, &out)));
    }
}

/// The bundles of a shard.
pub(super) struct Bundles {
    pub(super) group: GroupId,
    /// It takes the entries of this turn.
    open: Bundle,
    unapplied: VecDeque<Bundle>,
    unapplied_bytes: usize,
    /// When the bundles are written again that the log has refused.
    pub(super) retry_at: Option<Instant>,
    /// Claims that end when the new start of their range's log is durable.
    ending: VecDeque<(Token, Claim)>,
}

impl Bundles {
    pub(super) fn new(group: GroupId) -> Self {
        let (open, (unapplied, ending)) = (Bundle { index: 1, ..Bundle::default() }, Default::default());
        Self { group, open, unapplied, unapplied_bytes: 0, retry_at: None, ending }
    }

    /// Hands the open bundle to the log, unless that refuses earlier ones.
    #[inline]
    pub(super) fn close(&mut self, log: &mut Log) {
        if !self.open.entries.is_empty() {
            if self.retry_at.is_none() {
                self.open.write(self.group, log);
            }
            let next = Bundle { index: self.open.index + 1, ..Bundle::default() };
            self.unapplied.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    pub(super) fn handle_refused(&mut self, now: Instant, from: u64) {
        self.unapplied.iter_mut().filter(|it| it.index >= from).for_each(|it| it.token = None);
        self.retry_at = Some(now + STORAGE_RETRY);
    }

    pub(super) fn retry(&mut self, now: Instant, log: &mut Log) {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.unapplied.iter_mut().filter(|it| it.token.is_none()).for_each(|it| it.write(self.group, log));
        }
    }

    /// The first bundle that some range still needs.
    fn first_needed(&self, ranges: &RangeMap<HostedRange>) -> u64 {
        let applied = ranges.values().filter_map(|range| Some(range.bundles.as_ref()?.front()?.1));
        applied.min().unwrap_or(self.unapplied.front().unwrap_or(&self.open).index)
    }
}

impl Host {
    /// Adds the recorded changes of a range to the open bundle.
    pub(super) fn bundle(&mut self, now: Instant, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id).filter(|range| range.bundles.is_some()) else { return };
        let blocked = self.blobs.first_blocked(id);
        while self.bundles.unapplied_bytes < UNAPPLIED_BYTES_MAX
            && let Some(changes) = range.next_proposal(JOINED_BYTES, blocked)
        {
            let at = LogId { term: range.hard_state.term, index: range.last_proposed().next() };
            let gate = range.proposed(at.index);
            self.blobs.note_proposed(id, gate, at.index);
            if !self.log.port.is_relaxed() {
                self.write_time.note_proposed(now, id, gate);
            }
            self.bundles.unapplied_bytes += changes.len();
            self.bundles.open.bytes += changes.len();
            self.bundles.open.entries.push((id, Entry { id: at, kind: EntryKind::Data(changes) }));
            if self.bundles.open.bytes >= JOINED_BYTES {
                self.bundles.close(&mut self.log);
            }
        }
        self.unproposed.extend((range.waiting_bytes() > 0).then_some(id));
    }

    /// Applies the bundles that are durable, and deletes the old groups whose last claim has ended.
    pub(super) fn apply_bundles(&mut self, now: Instant, durable: Token) {
        while let Some((_, claim)) = self.bundles.ending.pop_front_if(|(token, _)| *token <= durable) {
            if let Some(unclaimed) = Arc::into_inner(claim.bundles) {
                self.log.drop_group(unclaimed.group);
            }
        }
        let is_durable = |it: &mut Bundle| it.token.is_some_and(|token| token <= durable);
        while let Some(bundle) = self.bundles.unapplied.pop_front_if(is_durable) {
            self.bundles.unapplied_bytes -= bundle.bytes;
            for (id, entry) in bundle.entries {
                let Some(range) = self.ranges.get_mut(&id) else { continue };
                let is_first = !range.has_changed_since_checkpoint();
                if let Some(needed) = range.bundles.as_mut().filter(|needed| is_first || needed.is_empty()) {
                    needed.push_back((entry.id.index, bundle.index));
                }
                self.apply(now, id, &[entry]);
            }
        }
    }

    /// Makes the log of a range begin after its checkpoint, and drops the bundles that no range needs.
    pub(super) fn compact_bundles(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let (Some(needed), Some(checkpoint)) = (&mut range.bundles, read_meta(range.space.meta())) else { return };
        needed.retain(|(index, _)| *index > checkpoint.last.index);
        // Both steps are in one batch. So the bundles always have what follows the start of each range's log.
        self.log.compact(id, checkpoint.last, &range.hard_state);
        let ended = range.claims.extract_if(.., |claim| claim.last <= checkpoint.last.index);
        self.bundles.ending.extend(ended.map(|claim| (self.log.last_token(), claim)));
        self.log.drop_before(self.bundles.group, self.bundles.first_needed(&self.ranges));
    }

    /// The log needs the space of the bundles in `group`, so their ranges must write checkpoints.
    pub(super) fn unpin_bundles(&mut self, group: GroupId) {
        let is_own = group == self.bundles.group;
        for (id, range) in self.ranges.iter_mut() {
            let has_claim = range.claims.iter().any(|claim| claim.bundles.group == group);
            if has_claim || is_own && range.bundles.as_ref().is_some_and(|needed| !needed.is_empty()) {
                range.is_pinning = true;
                self.checkpoints.consider(id);
            }
        }
        if is_own {
            self.log.drop_before(group, self.bundles.first_needed(&self.ranges));
        }
    }
}
