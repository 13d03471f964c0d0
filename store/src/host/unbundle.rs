//! At a start, gives the entries in [bundles](super::bundles) back to the logs of their ranges.
//!
//! Bundles are deleted only after that, step by step. If the node crashes in between, the next start repeats one step.

use super::HostError;
use super::bundles::entries_of;
use super::entry::{from_wal, read_entry};
use super::restore::records_of;
use crate::wal::{GroupId, RecoveredGroup, Remains, Wal, WalBatch, WalEntry, WalError};
use bifro_core::ids::RangeId;
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::{Index, Term};
use std::collections::BTreeMap;

/// Bytes of bundles in one step.
const STEP_BYTES: usize = if cfg!(test) { 200 } else { 16 << 20 };

/// Returns the groups of the log afterwards. None of them has bundles.
pub(super) fn unbundle(wal: &Wal, groups: Vec<RecoveredGroup>) -> Result<Vec<RecoveredGroup>, HostError> {
    let (bundled, ranges): (Vec<_>, Vec<_>) = groups.into_iter().partition(|found| found.group.has_bundles());
    if bundled.is_empty() {
        return Ok(ranges);
    }
    let mut logs = BTreeMap::new();
    for found in &ranges {
        let (hard_state, start) = records_of(RangeId(found.group.0), found)?;
        logs.insert(RangeId(found.group.0), (hard_state.term, start.unwrap_or_default().index));
    }
    let mut deletion = WalBatch::default();
    for RecoveredGroup { group, entries: mut unread, .. } in bundled {
        while !unread.is_empty() {
            let bundles = wal.read_now(group, unread.clone(), STEP_BYTES).map_err(HostError::Bundles)?;
            unread.start += bundles.len() as u64;
            write(wal, &appends(&bundles, &logs)?)?;
            // In a write of its own: a full log refuses appends, but would still compact.
            let mut compaction = WalBatch::default();
            compaction.compact_to(group, unread.start);
            write(wal, &compaction)?;
        }
        deletion.delete_group(group);
    }
    write(wal, &deletion).map(|()| wal.groups())
}

/// The entries that continue `logs`, which has the term of each range and the start of its log.
///
/// Each start and each repair begins a new term. So an entry of an earlier term has been given back already.
fn appends(bundles: &[WalEntry], logs: &BTreeMap<RangeId, (Term, Index)>) -> Result<WalBatch, HostError> {
    let malformed = || HostError::Bundles(WalError::Corrupt("an entry is malformed".to_owned()));
    let mut needed = BTreeMap::<_, Vec<_>>::new();
    for bundle in bundles {
        for (range, index, encoded) in entries_of(bundle.payload()).ok_or_else(malformed)? {
            let id = read_entry(index, encoded).ok_or_else(malformed)?.id;
            if logs.get(&range).is_some_and(|&(term, start)| id.term >= term && id.index > start) {
                needed.entry(range).or_default().push(WalEntry::new(index, encoded));
            }
        }
    }
    let mut batch = WalBatch::default();
    for (range, entries) in needed {
        // Obsolete entries before the start would leave a hole.
        batch.compact_to(GroupId(range.0), logs[&range].1.next().0);
        batch.append(GroupId(range.0), entries);
    }
    Ok(batch)
}

/// Waits for space if the disk is full, as the rest of the start does.
fn write(wal: &Wal, batch: &WalBatch) -> Result<(), HostError> {
    let mut has_warned = false;
    loop {
        match wal.write_now(vec![batch.clone()]) {
            Err(error @ WalError::NoSpace { .. }) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "the start waits for free space, to copy recent retained messages within the log. \
                         Free as much space as the log has, above half of the reserve");
                }
                std::thread::sleep(STORAGE_RETRY);
            }
            written => return written.map_err(HostError::Bundles),
        }
    }
}

/// The same for what is left of a damaged log. It leaves out the entries up to each range's `checkpoint`.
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
