//! Ranges without Raft share the entries of the log, and replay them at the next start.

use super::*;
use crate::harm::Harm;
use crate::host::entry::{to_wal, write_hard_state};
use crate::wal::{Record, WalBatch, WalEvent};
use bifro_core::changes::Changes;
use bifro_core::ids::{RangeIdx, RangeKind};
use bifro_raft::{Entry, EntryKind, HardState, LogId, Term};
use std::path::Path;

const A: RangeId = RangeId::of(RangeKind::Retain, RangeIdx(0));
const B: RangeId = RangeId::of(RangeKind::Retain, RangeIdx(1));

impl Rig {
    fn bundled(dir: &tempfile::TempDir, config: StoreConfig) -> Self {
        Self::of(dir, config, &[A, B])
    }

    /// Reports that the first group with bundles keeps old files of the log.
    fn pin(&mut self) {
        self.host.handle_wal_event(self.now, WalEvent::Pinned { group: GroupId::FIRST_OF_BUNDLES });
    }

    fn store(&mut self, range: RangeId, key: u64, bytes: usize) {
        let gate = self.record(range, &number(key), Some(&vec![1; bytes]));
        self.wait(range, gate);
    }

    fn keys(&mut self) -> [usize; 2] {
        [A, B].map(|range| self.records(range).len())
    }

    /// The bundles that the log holds.
    fn bundles(&self) -> u64 {
        let groups = self.node.wal.groups().into_iter().filter(|found| found.group.has_bundles());
        groups.map(|found| found.entries.end - found.entries.start).sum()
    }
}

fn buffers_of(buffer_bytes: usize) -> StoreConfig {
    StoreConfig { space: SpaceLimits { buffer_bytes, ..SpaceLimits::default() }, ..config() }
}

/// The free space of the disk is what the test says.
fn with_space() -> (StoreConfig, Arc<AtomicU64>) {
    let (mut settings, free) = (config(), Arc::new(AtomicU64::new(u64::MAX)));
    let probe = free.clone();
    settings.wal.space_probe = Some(Arc::new(move || Ok(probe.load(Ordering::SeqCst))));
    (settings, free)
}

fn salvage(data: &Path, discarded: Vec<RangeId>) {
    let (repair, fatal): (_, Fatal) =
        (Repair { ranges: vec![A, B], has_peers: false, discarded }, Arc::new(|reason| panic!("fatal: {reason}")));
    NodeDir::open(data).expect("usable").repair(&repair, &config(), &fatal).expect("done").expect("there is damage");
}

#[test]
fn the_changes_of_a_turn_are_one_entry_and_wait_until_it_is_durable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config());
    let gates = [A, B].map(|range| (range, rig.record(range, b"k", Some(b"1"))));
    rig.host.end_turn(rig.now);
    assert!(gates.iter().all(|(range, gate)| rig.host.applied(*range) < *gate));
    gates.into_iter().for_each(|(range, gate)| rig.wait(range, gate));
    assert_eq!((rig.bundles(), rig.keys()), (1, [1, 1]));
    let reports = rig.host.report(rig.now);
    assert!(reports.len() == 2 && reports.iter().all(|it| it.leader == Some(it.node) && it.applied == 1));
}

#[test]
fn everything_is_there_after_each_start() {
    for buffer_bytes in [usize::MAX, 2_000] {
        let (dir, mut expected) = (tempfile::tempdir().expect("a directory"), [Records::new(), Records::new()]);
        for round in 0..6_u64 {
            let mut rig = Rig::bundled(&dir, buffers_of(buffer_bytes));
            assert_eq!([A, B].map(|range| rig.records(range)), expected, "round {round}");
            for step in 0..300 {
                // The second range is quiet, and so keeps old bundles in the log.
                let (at, key) = (usize::from(step % 50 == 1), number((round * 37 + step) % 100));
                let value = (step % 5 != 0).then(|| vec![round as u8; 40]);
                let gate = rig.record([A, B][at], &key, value.as_deref());
                _ = if let Some(value) = value { expected[at].insert(key, value) } else { expected[at].remove(&key) };
                if step % 10 == 9 {
                    rig.wait(A, gate);
                }
            }
            // Another thread writes the checkpoints, and no gate waits for it.
            rig.turn_until(|rig| (figure(rig, "kv_checkpoints") > 0) == (buffer_bytes < usize::MAX));
        }
    }
}

#[test]
fn a_bundle_stays_until_all_its_ranges_have_checkpoints_and_a_full_log_asks_for_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, buffers_of(5_000));
    rig.store(B, 0, 10);
    rig.store(A, 0, 10_000);
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 1);
    rig.store(A, 1, 10);
    assert_eq!(rig.bundles(), 3);
    rig.pin();
    rig.turn_until(|rig| rig.bundles() == 0);
    drop(rig);
    assert_eq!(Rig::bundled(&dir, config()).keys(), [2, 1]);
}

#[test]
fn bundles_that_find_no_space_are_written_later_and_a_start_needs_none() {
    let (dir, (settings, free)) = (tempfile::tempdir().expect("a directory"), with_space());
    let mut rig = Rig::bundled(&dir, settings.clone());
    free.store(0, Ordering::SeqCst);
    rig.turn_until(|rig| rig.host.space() == Space::Short);
    let first = rig.record(A, &number(0), Some(b"1"));
    rig.turn_until(|rig| figure(rig, "wal_refused_appends") > 0);
    rig.record(B, &number(0), Some(b"1"));
    rig.turn_until(|rig| figure(rig, "wal_refused_appends") > 2);
    assert!(rig.host.applied(A) < first);
    free.store(u64::MAX, Ordering::SeqCst);
    rig.store(A, 1, 10);
    assert_eq!(rig.keys(), [2, 1]);
    drop(rig);
    free.store(0, Ordering::SeqCst);
    let mut rig = Rig::bundled(&dir, settings);
    assert_eq!((rig.keys(), figure(&rig, "wal_append_bytes"), figure(&rig, "wal_refused_appends")), ([2, 1], 0, 0));
}

#[test]
fn old_bundles_stay_until_their_ranges_have_checkpoints_on_all_shards() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config());
    (0..10).for_each(|key| rig.store([A, B][key as usize % 2], key, 300));
    drop(rig);
    let mut rig = Rig::of(&dir, config(), &[A]);
    let alone = [(B, Membership::single(rig.node.genesis().node))];
    let fatal: Fatal = Arc::new(|reason| panic!("fatal: {reason}"));
    let mut other = Host::open(&rig.node, alone, wake(), fatal, rig.now).expect("restored");
    for left in [10, 0] {
        assert_eq!(rig.bundles(), 10);
        rig.pin();
        rig.turn_until(|rig| ![A, B].into_iter().any(|range| rig.host.bundles.has_claims(range)));
        rig.turn_until(|rig| rig.host.log.port.durable() == rig.host.log.last_token());
        assert_eq!(rig.bundles(), left);
        std::mem::swap(&mut rig.host, &mut other);
    }
    drop((other, rig));
    assert_eq!(Rig::bundled(&dir, config()).keys(), [5, 5]);
}

#[test]
fn the_first_round_of_checkpoints_frees_old_bundles_although_their_ranges_are_quiet() {
    let dir = tempfile::tempdir().expect("a directory");
    Rig::bundled(&dir, config()).store(A, 0, 10);
    let mut rig = Rig::bundled(&dir, config());
    assert_eq!(rig.bundles(), 1);
    rig.now = rig.now + Duration::from_secs(60);
    rig.turn_until(|rig| rig.bundles() == 0);
}

#[test]
fn a_start_deletes_the_old_bundles_that_no_range_needs() {
    let dir = tempfile::tempdir().expect("a directory");
    Rig::bundled(&dir, config()).store(A, 0, 10);
    salvage(dir.path(), vec![A]);
    assert!(!Rig::bundled(&dir, config()).node.wal.groups().iter().any(|found| found.group.has_bundles()));
}

#[test]
fn bundles_continue_the_log_that_raft_has_written_before_the_upgrade() {
    let dir = tempfile::tempdir().expect("a directory");
    let rig = Rig::of(&dir, config(), &[]);
    let voted = HardState { term: Term(1), vote: Some(rig.node.genesis().node), ..HardState::default() };
    let put = |key| {
        let mut changes = Changes::new();
        changes.put(&number(key), false, |out| out.push(1));
        EntryKind::Data(changes.take().into())
    };
    let entries = (1..).zip([EntryKind::Noop, put(0), put(1)]);
    let mut batch = WalBatch::default();
    batch.put_record(GroupId(A.0), Record::HARD_STATE, write_hard_state(&voted));
    batch.append(GroupId(A.0), entries.map(|(at, kind)| to_wal(&Entry { id: LogId::new(1, at), kind })));
    rig.node.wal.write_now(vec![batch]).expect("written");
    drop(rig);
    for key in [2, 3] {
        let mut rig = Rig::bundled(&dir, config());
        rig.store(A, key, 10);
        assert_eq!((rig.keys(), rig.bundles()), ([key as usize + 1, 0], key - 1));
    }
}

#[test]
fn a_salvage_keeps_the_bundles_behind_a_bad_one_for_the_ranges_that_it_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config());
    for (range, key, bytes) in [(A, 1, 10), (B, 2, 10), (A, 3, 50_000), (B, 4, 10), (A, 5, 10)] {
        rig.store(range, key, bytes);
    }
    drop(rig);
    Harm::Flip.apply(&dir.path().join("wal/0000000000000001.raftlog"), 500);
    salvage(dir.path(), Vec::new());
    assert_eq!(Rig::bundled(&dir, config()).keys(), [1, 2]);
}

#[test]
fn bundles_bring_nothing_back_into_a_range_that_a_repair_has_emptied() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config());
    [A, B, A].into_iter().zip(0..).for_each(|(range, key)| rig.store(range, key, 10));
    drop(rig);
    salvage(dir.path(), vec![A]);
    let mut rig = Rig::bundled(&dir, config());
    assert_eq!(rig.keys(), [0, 1]);
    [(3, 50_000), (4, 10)].into_iter().for_each(|(key, bytes)| rig.store(B, key, bytes));
    drop(rig);
    Harm::Flip.apply(&dir.path().join("wal/0000000000000001.raftlog"), 500);
    salvage(dir.path(), Vec::new());
    assert_eq!(Rig::bundled(&dir, config()).keys(), [0, 1], "nor does the next repair");
}
