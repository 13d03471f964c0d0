//! The bundles (`bundles.rs`) of earlier starts. They are replayed where they are, so a start copies nothing.
//!
//! Each start writes to new groups of the log, with higher ids than all that exist. If the number of shards has
//! changed, the ranges of one old group are now on several shards. So the last range that needs a group deletes it.

use crate::host::entry::{LOG_START, from_wal, read_entry, read_hard_state, read_log_id};
use crate::host::error::HostError;
use crate::host::write::{Claim, entries_of};
use crate::wal::{GroupId, Record, RecoveredGroup, Remains, Wal, WalBatch, WalEntry, WalError};
use bifro_core::ids::RangeId;
use bifro_raft::{Entry, HardState, LogId};
use litemap::LiteMap;
use std::collections::HashMap;
use std::sync::Arc;

/// Bytes of bundles that are read at a time.
const READ_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };

/// What the hosts of a node take over.
pub(crate) struct Inherited {
    /// The groups of single ranges, each with its first entries.
    pub(super) logs: HashMap<GroupId, (Vec<WalEntry>, RecoveredGroup)>,
    /// In the order in which the groups were written.
    claims: Vec<Claim>,
    next_group: GroupId,
}

impl Inherited {
    /// Takes the groups with bundles out of `groups`, and deletes those that no range needs.
    pub(super) fn find(wal: &Wal, groups: &mut Vec<RecoveredGroup>) -> Result<Self, HostError> {
        let bundled = Vec::from_iter(groups.extract_if(.., |found| found.group.has_bundles()).map(Arc::new));
        let next_group = bundled.last().map_or(GroupId::FIRST_OF_BUNDLES, |found| found.group.next());
        let mut records = LiteMap::new_vec();
        for found in groups.iter().filter(|found| RangeId(found.group.0).is_local()) {
            records.insert(RangeId(found.group.0), records_of(RangeId(found.group.0), found)?);
        }
        let (mut claims, mut deletion) = (Vec::new(), WalBatch::default());
        for bundles in bundled {
            let mut lasts = LiteMap::new_vec();
            for_each_entry(wal, &bundles, |range, entry| {
                let (hard_state, start) = records.get(&range).copied().unwrap_or_default();
                // A repair begins a new term. It has copied or discarded the entries of earlier terms.
                if entry.id.term >= hard_state.term && entry.id.index > start.unwrap_or_default().index {
                    lasts.insert(range, entry.id.index);
                }
                Ok(())
            })?;
            if lasts.is_empty() {
                deletion.delete_group(bundles.group);
            }
            claims.extend(lasts.into_iter().map(|(range, last)| Claim { range, last, bundles: bundles.clone() }));
        }
        if !deletion.is_empty() {
            wal.write_now(vec![deletion]).map_err(HostError::Bundles)?;
        }
        Ok(Self { logs: HashMap::new(), claims, next_group })
    }

    /// A group for the new bundles of a host.
    pub(crate) const fn new_group(&mut self) -> GroupId {
        let next = self.next_group.next();
        std::mem::replace(&mut self.next_group, next)
    }

    pub(crate) fn take_claims(&mut self, is_hosted: impl Fn(RangeId) -> bool) -> Vec<Claim> {
        self.claims.extract_if(.., |claim| is_hosted(claim.range)).collect()
    }
}

/// The hard state of a range, and the entry that precedes its log.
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

/// Reads the entries in a group of bundles, each with its range.
pub(crate) fn for_each_entry(
    wal: &Wal,
    bundles: &RecoveredGroup,
    mut visit: impl FnMut(RangeId, Entry) -> Result<(), HostError>,
) -> Result<(), HostError> {
    let malformed = || HostError::Bundles(WalError::Corrupt("an entry is malformed".to_owned()));
    let mut unread = bundles.entries.clone();
    while !unread.is_empty() {
        for bundle in wal.read_now(bundles.group, unread.clone(), READ_BYTES).map_err(HostError::Bundles)? {
            unread.start += 1;
            for (range, index, encoded) in entries_of(bundle.payload()).ok_or_else(malformed)? {
                visit(range, read_entry(index, encoded).ok_or_else(malformed)?)?;
            }
        }
    }
    Ok(())
}

/// For a repair, gives the entries in bundles to their ranges. It leaves out those up to each range's `checkpoint`.
pub(super) fn unbundle_remains(remains: &mut Remains, checkpoint: &dyn Fn(GroupId) -> u64) {
    let term = |entry: &WalEntry| from_wal(entry).map(|entry| entry.id.term);
    for (bundle, holes) in std::mem::take(&mut remains.bundles) {
        for (range, index, encoded) in entries_of(bundle.payload()).unwrap_or_default() {
            let (group, entry) = (GroupId(range.0), WalEntry::new(index, encoded));
            let entries = remains.entries.entry(group).or_default();
            // After an earlier repair, a range may have used an index again.
            if index > checkpoint(group) && entries.get(&index).is_none_or(|(known, _)| term(known) < term(&entry)) {
                entries.insert(index, (entry, holes));
            }
        }
    }
}
