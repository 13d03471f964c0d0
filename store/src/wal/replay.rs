//! Reads the entries of all groups at the start, in file order.
//!
//! A block holds entries of many groups. The engine reads and verifies the whole block for any entry, and caches only
//! the last block. Group by group, 124 MB of 256 busy ranges take 20 GB of reads. The files determine only the order;
//! the data comes from the engine. Entries skipped here are read later, and errors are reported then.

use super::shared::{Log, Shared};
use super::{GroupId, RecoveredGroup, WalEntry, reader};
use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;

/// Marks an item of a batch as one that lists entries.
const ENTRIES: u64 = 1;

/// The leading entries of each group, usually all.
pub(super) fn read(
    dir: &Path,
    shared: &Shared,
    log: &Log,
    groups: &[RecoveredGroup],
) -> HashMap<GroupId, Vec<WalEntry>> {
    let mut unread: HashMap<_, _> = groups.iter().map(|found| (found.group, found.entries.clone())).collect();
    let (mut read, mut bytes) = (HashMap::<_, Vec<_>>::new(), 0);
    let bytes_max = usize::try_from(shared.config.replay_bytes).unwrap_or(usize::MAX);
    for (group, Range { end, .. }) in appends(dir, &unread) {
        let Some(rest) = unread.get_mut(&group).filter(|rest| rest.start < end.min(rest.end)) else { continue };
        let Ok(entries) = reader::read(shared, log, group, rest.start..end, bytes_max - bytes) else { break };
        rest.start += entries.len() as u64;
        bytes += entries.iter().map(|entry| size_of_val(entry) + entry.payload().len()).sum::<usize>();
        read.entry(group).or_default().extend(entries);
        if bytes >= bytes_max {
            break;
        }
    }
    read
}

/// The appends that reach into `held`, in file order, each cut off where a later one replaces it. A replica that was
/// removed and made again has the same indexes twice, and the first order would jump between the blocks of the second.
fn appends(dir: &Path, held: &HashMap<GroupId, Range<u64>>) -> Vec<(GroupId, Range<u64>)> {
    let mut encoded = Vec::new();
    let items = raft_engine::Engine::dump(dir).into_iter().flatten().flatten().filter_map(|item| {
        encoded.clear();
        item.encode(&mut encoded).ok().and_then(|()| listed(&encoded))
    });
    let mut appends: Vec<_> =
        items.filter(|(group, indexes)| held.get(group).is_some_and(|held| held.start < indexes.end)).collect();
    let mut replaced_from = HashMap::new();
    for (group, indexes) in appends.iter_mut().rev() {
        let from = replaced_from.entry(*group).or_insert(u64::MAX);
        indexes.end = indexes.end.min(*from);
        *from = indexes.start.min(*from);
    }
    appends
}

/// The group and the indexes of an item that lists entries. The engine does not export the item's type, so this reads
/// its form on disk.
fn listed(item: &[u8]) -> Option<(GroupId, Range<u64>)> {
    let mut numbers = protobuf::CodedInputStream::from_bytes(item);
    let mut next = || numbers.read_raw_varint64().ok();
    let (group, kind, count, first) = (next()?, next()?, next()?, next()?);
    (kind == ENTRIES).then(|| (GroupId(group), first..first + count))
}
