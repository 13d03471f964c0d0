//! Large checkpoints skip the journal, and are atomic all the same.

use super::damage::copy_dir;
use super::*;
use crate::kv::compaction::RUNS_MAX;
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use fjall::AbstractTree;
use std::collections::BTreeMap;

const SPACE: SpaceId = SpaceId(1);

/// Every checkpoint with a change is large.
fn tabled(dir: &Path) -> FjallBase {
    open(dir, 1)
}

fn commit(base: &FjallBase, changes: conformance::Changes<'_>, applied: u64) {
    conformance::commit(base, SPACE, changes, applied).expect("committed");
}

fn keys(base: &FjallBase) -> Vec<String> {
    conformance::everything(base, SPACE, 1).expect("read").into_keys().collect()
}

fn journal_has(dir: &Path, text: &str) -> bool {
    let journal = std::fs::read(dir.join("kv/0.jnl")).expect("there is a journal");
    journal.windows(text.len()).take(1 << 16).any(|window| window == text.as_bytes())
}

#[test]
fn a_base_that_writes_tables_keeps_its_promises_over_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    conformance::check(Box::new(tabled(dir.path())), |base| {
        drop(base);
        Box::new(tabled(dir.path()))
    });
}

#[test]
fn only_small_checkpoints_go_through_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), 8);
    commit(&base, &[("a", Some("small"))], 1);
    commit(&base, &[("b", Some("a large value"))], 2);
    assert_eq!(["small", "a large value"].map(|text| journal_has(dir.path(), text)), [true, false]);
    assert_eq!(keys(&base), ["a", "b"]);
}

#[test]
fn a_checkpoint_of_many_deletions_skips_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), 8);
    commit(&base, &[("first", Some("a large value")), ("second", Some("")), ("third", Some(""))], 1);
    commit(&base, &[("first", None), ("second", None)], 2);
    commit(&base, &[("third", None)], 3);
    assert_eq!(["first", "third"].map(|text| journal_has(dir.path(), text)), [false, true]);
    drop(base);
    assert_eq!(keys(&open(dir.path(), 8)), [""; 0]);
}

#[test]
fn retained_messages_get_tables_too() {
    let dir = tempfile::tempdir().expect("a directory");
    let (base, space) = (tabled(dir.path()), SpaceId(RangeId::of(RangeKind::Retain, RangeIdx(0)).0));
    let checkpoints = [&[("a", Some("first"))][..], &[("b", Some("second"))], &[("b", None), ("c", Some("third"))]];
    for (applied, changes) in (1..).zip(checkpoints) {
        conformance::commit(&base, space, changes, applied).expect("committed");
    }
    assert_eq!(["first", "second", "third"].map(|text| journal_has(dir.path(), text)), [false; 3]);
    drop(base);
    let records = conformance::everything(&tabled(dir.path()), space, 1).expect("read");
    assert_eq!(Vec::from_iter(records.into_keys()), ["a", "c"]);
}

#[test]
fn the_base_counts_what_is_in_no_table_yet_as_its_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), usize::MAX);
    commit(&base, &[("a", Some(&"x".repeat(1_000_000)))], 1);
    base.check().expect("it works");
    assert!((1_000_000..1_100_000).contains(&base.resident_bytes()), "{}", base.resident_bytes());
}

#[test]
fn a_start_completes_a_checkpoint_that_has_only_its_table() {
    let [dir, crashed] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let base = tabled(dir.path());
    commit(&base, &[("a", Some("1"))], 1);
    let mut place = base.inner.place(SPACE).expect("there");
    (place.state.applied, place.state.meta) = (2, b"second".to_vec());
    super::super::tables::write(SPACE, &place, &[(b"a", None), (b"b", Some(b"2"))]).expect("written");
    copy_dir(dir.path(), crashed.path());

    let base = tabled(crashed.path());
    assert_eq!(keys(&base), ["b"]);
    assert_eq!(base.state(SPACE).expect("read"), place.state);
    assert_eq!(*base.view(SPACE).expect("there").state(), place.state);
    drop(base);
    let base = fjall(crashed.path());
    commit(&base, &[("b", None)], 3);
    drop(base);
    assert_eq!(tabled(crashed.path()).state(SPACE).expect("read").applied, 3, "the older state of the table is unused");
}

#[test]
fn a_key_that_a_table_has_deleted_does_not_return_from_the_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), 8);
    commit(&base, &[("a", Some("small"))], 1);
    commit(&base, &[("a", None), ("b", Some("a large value"))], 2);
    commit(&base, &[("b", None)], 3);
    let data = base.inner.place(SPACE).expect("there").data;
    base.inner.flush_and_wait(&data).expect("flushed");
    data.tree.major_compact(1 << 20, u64::MAX).expect("compacted");
    assert_eq!(data.tree.approximate_len(), 1, "the deletions are gone too");
    drop((data, base));
    assert_eq!(keys(&tabled(dir.path())), [""; 0]);
}

/// Enough rounds to fill all levels, and to merge them.
#[test]
fn committers_compact_side_by_side_and_replaced_files_are_deleted() {
    const ROUNDS: u64 = 150;
    let dir = tempfile::tempdir().expect("a directory");
    let config = FjallConfig { table_bytes_min: 8, journal_bytes: 1 << 10, reserve_bytes: 0, ..FjallConfig::default() };
    let base = FjallBase::open(&DataDir::open(dir.path()).expect("free"), config).expect("opened");
    let fill = |space| {
        let mut expected = BTreeMap::new();
        for round in 1..=ROUNDS {
            // Some go through the journal, so that fjall's worker compacts too.
            let value = if round % 5 == 0 { round.to_string() } else { format!("{round:08}") };
            let [gone, new] = [format!("a{}", round / 2), format!("a{round}")];
            let mut changes = [(&*gone, None), (&*new, Some("")), ("latest", Some(&*value))];
            changes.sort_unstable();
            conformance::commit(&base, space, &changes, round).expect("committed");
            expected.remove(&gone);
            expected.extend([(new, String::new()), ("latest".to_owned(), value.clone())]);
            assert_eq!(base.get(space, b"latest").expect("read").as_deref(), Some(value.as_bytes()));
            assert_eq!(conformance::everything(&base, space, 100).expect("read"), expected);
        }
        let files = base.inner.place(space).expect("there").data.path().join("tables").read_dir().expect("there");
        assert!(files.count() < ROUNDS as usize / 2, "{space}");
    };
    std::thread::scope(|scope| (1..=3).for_each(|space| _ = scope.spawn(move || fill(SpaceId(space)))));
}

#[test]
fn new_tables_are_merged_without_the_older_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = tabled(dir.path());
    let oldest = || {
        let version = base.inner.place(SPACE).expect("there").data.tree.current_version();
        (version.iter_tables().map(|table| table.id()).min(), version.table_count())
    };
    let fill = |rounds: std::ops::Range<u64>| rounds.for_each(|round| commit(&base, &[("a", Some("1"))], round));
    fill(0..8);
    let (first, _) = oldest();
    fill(8..48);
    assert_eq!(oldest(), (first, 6));
    fill(48..56);
    assert_eq!(oldest().1, 1, "no level was free");
}

#[test]
fn the_files_that_a_compaction_replaces_count_towards_their_deletion() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = FjallConfig { journal_bytes: 1_200_000, reserve_bytes: 0, ..FjallConfig::default() };
    let base = FjallBase::open(&DataDir::open(dir.path()).expect("free"), config).expect("opened");
    let is_flushed = || base.inner.catalog.tree.active_memtable().size() == 0;
    for round in 1..=8 {
        commit(&base, &[(&round.to_string(), Some(&"x".repeat(100_000)))], round);
        assert_eq!(is_flushed(), round == 8, "{round}");
    }
}

/// Every space with a table is large.
fn with_large_spaces(dir: &Path) -> FjallBase {
    let config =
        FjallConfig { table_bytes_min: 1, merged_whole_bytes_max: 0, reserve_bytes: 0, ..FjallConfig::default() };
    FjallBase::open(&DataDir::open(dir).expect("free"), config).expect("opened")
}

fn unmerged_tables(base: &FjallBase) -> usize {
    base.inner.place(SPACE).expect("there").data.tree.l0_run_count()
}

#[test]
fn a_checkpoint_of_a_large_space_ends_before_its_tables_are_merged() {
    const ROUNDS: u64 = 20;
    let dir = tempfile::tempdir().expect("a directory");
    let base = with_large_spaces(dir.path());
    let (engine, shard) = stepped(Arc::new(base.clone()));
    let mut space = shard.open(SPACE).expect("opened");
    for round in 1..=ROUNDS {
        space.put(&round.to_be_bytes(), b"message");
        space.set_applied(round);
        assert!(space.checkpoint(b""));
        assert!(matches!(complete(&engine, &shard, &mut space), Outcome::Checkpointed { .. }));
    }
    assert_eq!(unmerged_tables(&base), ROUNDS as usize);
    while engine.runner().step() {}
    assert_eq!((unmerged_tables(&base), keys(&base).len()), (0, ROUNDS as usize));
}

#[test]
fn a_committer_merges_a_large_space_itself_if_the_compactor_is_far_behind() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = with_large_spaces(dir.path());
    for round in 1..=RUNS_MAX {
        commit(&base, &[("a", Some("1"))], round as u64);
        assert_eq!(unmerged_tables(&base), round % RUNS_MAX);
    }
}

#[test]
fn a_merge_needs_room_for_the_compactions_of_all_committers_and_all_compactors() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = with_large_spaces(dir.path());
    commit(&base, &[("a", Some("1"))], 1);
    let table_bytes = base.inner.place(SPACE).expect("there").data.tree.disk_space();
    drop(base);
    let compactions_that_fit = (crate::wal::free_bytes(dir.path()).expect("known") / table_bytes) as usize;
    for (committers, has_room) in [(compactions_that_fit / 3, true), (compactions_that_fit * 2 / 3, false)] {
        let config = FjallConfig { committers, merged_whole_bytes_max: 0, reserve_bytes: 0, ..FjallConfig::default() };
        let base = FjallBase::open(&DataDir::open(dir.path()).expect("free"), config).expect("opened");
        assert_eq!(base.wants_merge(SPACE), has_room);
    }
}

#[test]
fn filters_are_built_in_parts() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = tabled(dir.path());
    commit(&base, &[("a", Some("1"))], 1);
    let version = base.inner.place(SPACE).expect("there").data.tree.current_version();
    assert_eq!(Vec::from_iter(version.iter_tables().map(|table| table.regions.filter_tli.is_some())), [true]);
}
