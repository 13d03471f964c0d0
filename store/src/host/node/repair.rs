//! Repairs a damaged data directory, before the storage opens. Every kind of damage takes this one path.
//!
//! 1. The base gives up what it cannot read (`kv/mend.rs`). A damaged log is moved aside.
//! 2. A range is *harmed* if the log was damaged, or no longer continues the range's checkpoint. So is a copy of
//!    retained messages that may lack records. A harmed range gets a new log, with the readable entries that follow its
//!    checkpoint.
//! 3. If other nodes may rely on what a harmed replica had confirmed, the replica starts from
//!    [`HardState::after_loss`], and Raft refills it. Otherwise it continues with what is left. Retained messages
//!    always do, because nodes compare them whenever they connect.
//!
//! A crash at any step leaves `damaged/repairing`, and the next repair continues.

use super::NodeDir;
use super::inherited::unbundle_remains;
use crate::aside::{self, Aside};
use crate::fatal::Fatal;
use crate::host::config::StoreConfig;
use crate::host::entry::{LOG_START, from_wal, read_log_id, read_meta, to_wal, write_hard_state, write_log_id};
use crate::host::error::HostError;
use crate::kv::{FjallBase, KvBase, Mending, SpaceId, SpaceState};
use crate::wal::{GroupId, Record, RecoveredGroup, Remains, WITNESS, Wal, WalBatch, WalConfig, WalEntry};
use bifro_core::changes::{Changes, HORIZON_KEY};
use bifro_core::ids::{RangeId, RangeKind};
use bifro_raft::{Entry, EntryKind, HardState, LogId, SnapshotMeta, Term};
use litemap::LiteMap;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Without a manifest, the lost part of the log is assumed to have fewer elections than this. It cannot be huge,
/// because the positions in a session's queue have 23 bits for the term.
const UNWITNESSED_TERMS_MAX: u64 = 100_000;

/// What a repair must know about the node.
#[derive(Clone, Debug)]
pub struct Repair {
    /// All ranges of the cluster. A lost log cannot tell which of them it had.
    pub ranges: Vec<RangeId>,
    /// Whether other nodes may have replicas.
    pub has_peers: bool,
    /// Ranges to empty although their files are intact, because their records do not fit together.
    pub discarded: Vec<RangeId>,
}

/// The result of a repair that has found damage.
#[derive(Clone, Debug)]
pub struct Repaired {
    /// What was damaged and what was done, a sentence each.
    pub report: Vec<String>,
    /// Where the damaged files are.
    pub kept_in: PathBuf,
}

impl NodeDir {
    /// Reads all stored data, and repairs any damage.
    ///
    /// # Errors
    /// If the disk fails or is full. The repair can be repeated.
    pub fn repair(&self, repair: &Repair, config: &StoreConfig, fatal: &Fatal) -> Result<Option<Repaired>, HostError> {
        let (aside, mut report) = (Aside::of(self.data.path()), Vec::new());
        let failed = |source| HostError::Repair { path: self.data.path().to_owned(), source };
        aside.begin().map_err(failed)?;
        // What is written here was on the disk before, so it may use the reserve.
        let log = WalConfig { reserve_bytes: 0, ..config.wal.clone() };
        if !aside.has("wal") {
            match Wal::inspect(&self.data, &log).map_err(HostError::from) {
                Err(HostError::Damage(what)) => {
                    report.push(what);
                    self.move_log(&aside).map_err(failed)?;
                }
                inspected => inspected?,
            }
        }
        let discarded = Vec::from_iter(repair.discarded.iter().map(|range| SpaceId(range.0)));
        let mending = Mending { data: &self.data, aside: &aside, report: &mut report };
        let (base, doubtful) = mending.run(config.kv.clone(), &discarded)?;
        let doubtful_copies = Vec::from_iter(
            doubtful.iter().map(|space| RangeId(space.0)).filter(|it| repair.has_peers && it.is_local()),
        );
        for space in doubtful.into_iter().filter(|space| repair.is_shared(RangeId(space.0))) {
            base.drop_space(space)?;
        }
        let checkpoint = |group: GroupId| base.state(SpaceId(group.0)).map_or(0, |state| state.applied);
        let source = if aside.has("wal") { &aside.path } else { self.data.path() };
        let mut remains = Remains::read(source, &checkpoint).map_err(failed)?;
        unbundle_remains(&mut remains, &checkpoint);
        if aside.has("wal") {
            Wal::replace(&self.data).map_err(failed)?;
        }
        let (wal, groups) = Wal::open(&self.data, log, fatal.clone())?;
        let harmed = if aside.has("wal") {
            repair.ranges.clone()
        } else {
            [detached(&groups, &base)?, repair.discarded.clone(), doubtful_copies].concat()
        };
        let batches = self.restart(repair, &harmed, &base, remains, &mut report)?;
        wal.write_now(batches).map_err(|error| failed(io::Error::other(error)))?;
        // Closing syncs the log, whatever its durability.
        drop((wal, base));
        Ok(aside.finish(&report).map_err(failed)?.map(|kept_in| Repaired { report, kept_in }))
    }

    fn move_log(&self, aside: &Aside) -> io::Result<()> {
        let data = self.data.path();
        aside.keep(&data.join(WITNESS), WITNESS)?;
        std::fs::create_dir_all(data.join("wal"))?;
        std::fs::rename(data.join("wal"), aside.path.join("wal"))?;
        aside::sync(&aside.path).and_then(|()| aside::sync(data))
    }

    /// The writes that give the harmed ranges their new logs.
    fn restart(
        &self,
        repair: &Repair,
        harmed: &[RangeId],
        base: &FjallBase,
        mut remains: Remains,
        report: &mut Vec<String>,
    ) -> Result<Vec<WalBatch>, HostError> {
        let read = |(space, state): (SpaceId, SpaceState)| Some((RangeId(space.0), read_meta(&state.meta)?));
        let checkpoints: LiteMap<_, _> = base.spaces()?.into_iter().filter_map(read).collect();
        let seen = checkpoints.values().map(|meta| meta.last.term.0).fold(remains.term, u64::max);
        let fenced =
            HardState::after_loss(Term(seen + if remains.is_term_guessed { UNWITNESSED_TERMS_MAX } else { 0 }));
        let (mut batches, mut outcomes) = (Vec::new(), LiteMap::<_, Vec<_>>::new());
        for &range in BTreeSet::from_iter(harmed) {
            let (group, checkpoint) = (GroupId(range.0), checkpoints.get(&range).cloned().unwrap_or_default());
            let found = remains.entries.remove(&group).filter(|_| !repair.discarded.contains(&range));
            let (mut entries, end) = continuation(&checkpoint, found.unwrap_or_default(), repair.is_shared(range));
            if range.is_local() {
                // Old bundles may stay in the log. Behind an entry of the new term, the next repair ignores them.
                let id = LogId { term: fenced.term, index: end.last.index.next() };
                entries.push((&to_wal(&Entry { id, kind: EntryKind::Data(without_horizon()) })).into());
            }
            let is_shared = repair.is_shared(range) || end.membership.members().iter().any(|node| *node != self.node());
            let state = if is_shared { fenced } else { HardState { removed: LogId::ZERO, ..fenced } };
            let mut batch = WalBatch::default();
            batch.delete_group(group);
            batch.put_record(group, Record::HARD_STATE, write_hard_state(&state));
            if checkpoint.last > LogId::ZERO {
                batch.put_record(group, LOG_START, write_log_id(Vec::new(), checkpoint.last));
            }
            batch.append(group, entries);
            batches.push(batch);
            let kind = range.parts().map(|(kind, _)| kind);
            let outcome = match (is_shared, repair.has_peers, end.last > LogId::ZERO) {
                (true, ..) => "do not vote here until their leaders have refilled them",
                (_, true, _) => "get their retained messages from the other nodes again",
                (.., true) if kind == Some(RangeKind::Retain) => "may have older or deleted retained messages again",
                (.., true) => "may have lost their latest changes",
                _ => "are empty now, or were never used",
            };
            outcomes.entry((kind, outcome)).or_default().push(range.to_string());
        }
        report.extend(outcomes.iter().map(|((_, outcome), ranges)| {
            let (named, more) = ranges.split_at(ranges.len().min(8));
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            format!("these ranges {outcome}: {}{more}", named.join(", "))
        }));
        Ok(batches)
    }
}

impl Repair {
    /// The stored membership cannot decide this: the entries that added other members may be among the lost ones.
    fn is_shared(&self, range: RangeId) -> bool {
        self.has_peers && !range.is_local()
    }
}

/// The ranges whose log and checkpoint do not meet, because one of the two has lost something.
pub(super) fn detached(groups: &[RecoveredGroup], base: &FjallBase) -> Result<Vec<RangeId>, HostError> {
    let mut checkpoints: LiteMap<_, _> =
        base.spaces()?.into_iter().map(|(space, state)| (space.0, state.applied)).collect();
    let mut ranges = Vec::new();
    let logs = groups.iter().filter(|found| !found.group.has_bundles());
    for found in logs.filter(|found| !found.entries.is_empty() || found.record(Record::HARD_STATE).is_some()) {
        let start = found
            .record(LOG_START)
            .and_then(read_log_id)
            .map_or(found.entries.start.saturating_sub(1), |start| start.index.0);
        if start > checkpoints.remove(&found.group.0).unwrap_or(0) {
            ranges.push(RangeId(found.group.0));
        }
    }
    ranges.extend(checkpoints.into_iter().filter(|(_, applied)| *applied > 0).map(|(space, _)| RangeId(space)));
    Ok(ranges)
}

/// The change that deletes a retain range's horizon. With it, the range would take lost messages for deleted ones.
fn without_horizon() -> Arc<[u8]> {
    let mut changes = Changes::new();
    changes.delete(HORIZON_KEY);
    changes.take().into()
}

/// The entries that continue a checkpoint, and the last entry and membership after them.
fn continuation(
    checkpoint: &SnapshotMeta,
    found: BTreeMap<u64, (WalEntry, usize)>,
    has_rivals: bool,
) -> (Vec<WalEntry>, SnapshotMeta) {
    let (mut entries, mut end, mut holes_before) = (Vec::new(), checkpoint.clone(), None);
    for (stored, holes) in found.into_values() {
        let Some(entry) = from_wal(&stored).filter(|entry| entry.id.index == end.last.index.next()) else { break };
        // In a hole, a new leader may have replaced the entries so far.
        let may_be_replaced = holes_before.is_some_and(|before| before != holes) && has_rivals;
        if entry.id.term < end.last.term || entry.id.term > end.last.term && may_be_replaced {
            break;
        }
        if let EntryKind::Membership(membership) = entry.kind {
            end.membership = *membership;
        }
        (end.last, holes_before) = (entry.id, Some(holes));
        entries.push(stored);
    }
    (entries, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last index that is kept of entries with these terms, indexes and holes before them.
    fn kept(found: &[(u64, u64, usize)], has_rivals: bool) -> u64 {
        let entry = |term, index| (&to_wal(&Entry { id: LogId::new(term, index), kind: EntryKind::Noop })).into();
        let found = found.iter().map(|&(term, index, holes)| (index, (entry(term, index), holes))).collect();
        continuation(&SnapshotMeta { last: LogId::new(2, 4), ..SnapshotMeta::default() }, found, has_rivals)
            .1
            .last
            .index
            .0
    }

    #[test]
    fn entries_are_kept_as_far_as_they_certainly_follow_each_other() {
        assert_eq!(kept(&[(2, 5, 0), (3, 6, 0), (3, 7, 1), (3, 9, 2)], true), 7);
        assert_eq!(kept(&[(1, 5, 0)], true), 4, "the checkpoint has replaced it");
        assert_eq!(kept(&[(2, 5, 0), (3, 6, 1)], true), 5, "the hole may have held 3.5");
        assert_eq!(kept(&[(2, 5, 0), (3, 6, 1)], false), 6);
    }
}
