//! Ranges without Raft share the entries of the log, and get their own back at the next start.

use super::*;
use crate::data_dir::DataDir;
use crate::harm::Harm;
use crate::host::unbundle::unbundle;
use crate::wal::Wal;
use bifro_core::ids::ShardId;
use std::path::Path;

impl Rig {
    fn bundled(dir: &tempfile::TempDir, config: StoreConfig, shard: u16) -> Self {
        let mut rig = Self::open(dir, config);
        rig.host.begin_bundles(ShardId(shard), [A, B]);
        rig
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
    let mut rig = Rig::bundled(&dir, config(), 0);
    let gates = [A, B].map(|range| (range, rig.record(range, b"k", Some(b"1"))));
    rig.host.end_turn(rig.now);
    assert!(gates.iter().all(|(range, gate)| rig.host.applied(*range) < *gate));
    gates.into_iter().for_each(|(range, gate)| rig.wait(range, gate));
    assert_eq!((rig.bundles(), rig.keys()), (1, [1, 1]));
    let reports = rig.host.report(rig.now);
    assert!(reports.len() == 2 && reports.iter().all(|it| it.leader == Some(it.node) && it.applied == 2));
}

#[test]
fn everything_is_there_after_each_start_whichever_shard_has_written_it() {
    for buffer_bytes in [usize::MAX, 2_000] {
        let (dir, mut expected) = (tempfile::tempdir().expect("a directory"), [Records::new(), Records::new()]);
        for round in 0..6_u64 {
            let mut rig = Rig::bundled(&dir, buffers_of(buffer_bytes), round as u16 % 3);
            assert_eq!(([A, B].map(|range| rig.records(range)), rig.bundles()), (expected.clone(), 0), "round {round}");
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
            assert_eq!(figure(&rig, "kv_checkpoints") > 0, buffer_bytes < usize::MAX);
        }
    }
}

#[test]
fn a_bundle_stays_until_all_its_ranges_have_checkpoints_and_a_full_log_asks_for_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, buffers_of(5_000), 0);
    rig.store(B, 0, 10);
    rig.store(A, 0, 10_000);
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 1);
    rig.store(A, 1, 10);
    assert_eq!(rig.bundles(), 3);
    rig.host.handle_wal_event(rig.now, crate::wal::WalEvent::Pinned { group: GroupId::of_bundles(0) });
    rig.turn_until(|rig| rig.bundles() == 0);
    drop(rig);
    assert_eq!(Rig::open(&dir, config()).keys(), [2, 1]);
}

#[test]
fn bundles_that_find_no_space_are_written_later_and_a_start_waits_for_space_too() {
    let (dir, (settings, free)) = (tempfile::tempdir().expect("a directory"), with_space());
    let mut rig = Rig::bundled(&dir, settings.clone(), 0);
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
    std::thread::scope(|scope| {
        let start = scope.spawn(|| Rig::open(&dir, settings).keys());
        std::thread::sleep(Duration::from_millis(300));
        assert!(!start.is_finished());
        free.store(u64::MAX, Ordering::SeqCst);
        assert_eq!(start.join().expect("it starts"), [2, 1]);
    });
}

#[test]
fn bundles_leave_the_space_that_a_start_needs_to_copy_them() {
    let (dir, (mut settings, free)) = (tempfile::tempdir().expect("a directory"), with_space());
    (settings.wal.reserve_bytes, settings.space.buffer_bytes) = (40_000, usize::MAX);
    free.store(100_000, Ordering::SeqCst);
    let mut rig = Rig::bundled(&dir, settings, 0);
    // 80,000 bytes are free above half of the reserve.
    rig.store(A, 0, 15_000);
    assert_eq!(rig.bundles(), 1);
    rig.store(B, 0, 30_000);
    // The request for checkpoints can arrive before the second bundle is applied.
    rig.turn_until(|rig| rig.bundles() < 2);
    assert_eq!(rig.keys(), [1, 1]);
}

#[test]
fn a_start_that_is_interrupted_keeps_what_it_has_copied() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config(), 0);
    (0..10).for_each(|key| rig.store([A, B][key as usize % 2], key, 300));
    drop(rig);
    // The first steps are written, and then the disk fails.
    let (mut settings, syncs) = (config(), AtomicU64::new(0));
    settings.wal.sync_probe = Some(Arc::new(move || match syncs.fetch_add(1, Ordering::SeqCst) {
        0..10 => Ok(()),
        _ => Err(std::io::Error::other("the disk fails")),
    }));
    let data = DataDir::open(dir.path()).expect("usable");
    let open = |config| Wal::open(&data, config, Arc::new(|_| {})).expect("it opens");
    let (wal, groups) = open(settings.wal);
    assert!(unbundle(&wal, groups).is_err());
    drop(wal);
    let left = open(config().wal).1.into_iter().find(|found| found.group.has_bundles()).expect("some are left").entries;
    assert!(left.start > 1 && left.end == 11, "{left:?}");
    drop(data);
    assert_eq!(Rig::open(&dir, config()).keys(), [5, 5]);
}

#[test]
fn a_salvage_keeps_the_bundles_behind_a_bad_one_for_the_ranges_that_it_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config(), 0);
    for (range, key, bytes) in [(A, 1, 10), (B, 2, 10), (A, 3, 50_000), (B, 4, 10), (A, 5, 10)] {
        rig.store(range, key, bytes);
    }
    drop(rig);
    Harm::Flip.apply(&dir.path().join("wal/0000000000000001.raftlog"), 500);
    salvage(dir.path(), Vec::new());
    assert_eq!(Rig::open(&dir, config()).keys(), [1, 2]);
}

#[test]
fn bundles_bring_nothing_back_into_a_range_that_a_repair_has_emptied() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::bundled(&dir, config(), 0);
    [A, B, A].into_iter().zip(0..).for_each(|(range, key)| rig.store(range, key, 10));
    drop(rig);
    salvage(dir.path(), vec![A]);
    assert_eq!(Rig::open(&dir, config()).keys(), [0, 1]);
}
