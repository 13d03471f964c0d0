//! A space at rest gives back what it does not need.

use super::*;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

const SPACE: SpaceId = SpaceId(1);

fn try_commit(
    base: &FjallBase,
    keys: std::ops::Range<u32>,
    value: Option<&[u8]>,
    applied: u64,
    rests: bool,
) -> Result<(), KvError> {
    let keys: Vec<_> = keys.map(u32::to_be_bytes).collect();
    let changes = Box::new(keys.iter().map(|key| (&key[..], value)));
    base.commit(SPACE, Commit { changes, bytes: 0, applied, meta: b"meta", rests })
}

fn commit(base: &FjallBase, keys: std::ops::Range<u32>, value: Option<&[u8]>, applied: u64, rests: bool) {
    try_commit(base, keys, value, applied, rests).expect("committed");
}

/// Waits for a condition. False if it does not hold within 20 s.
fn becomes_true(condition: impl Fn() -> bool) -> bool {
    let patience = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while !condition() {
        if std::time::Instant::now() >= patience {
            return false;
        }
        std::thread::yield_now();
    }
    true
}

/// Bytes in the tables of the space, once everything is in tables.
fn held(base: &FjallBase) -> u64 {
    let data = base.inner.place(SPACE).expect("there").data;
    data.rotate_memtable_and_wait().expect("flushed");
    // It waits only if there was something to rotate.
    assert!(becomes_true(|| data.sealed_memtable_count() == 0), "a memtable is never flushed");
    super::super::reclaim::held_bytes(&data)
}

fn has_deleted_files_open(dir: &std::path::Path) -> bool {
    let open = std::fs::read_dir("/proc/self/fd").expect("Linux has it").flatten();
    open.filter_map(|one| std::fs::read_link(one.path()).ok()).any(|path| path.starts_with(dir) && !path.exists())
}

#[test]
fn an_emptied_space_gives_back_all_but_what_is_left() {
    [usize::MAX, 1].into_iter().for_each(empty_a_space);
}

#[test]
fn a_full_space_is_examined_without_filling_the_cache() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), 1);
    commit(&base, 0..20_000, Some(&[7; 1_000]), 1, true);
    assert!(base.inner.place(SPACE).expect("there").scanned_len.load(std::sync::atomic::Ordering::Relaxed) > 0);
    assert!(base.inner.database.cache_size() < 100_000, "{} bytes", base.inner.database.cache_size());
}

fn empty_a_space(table_bytes_min: usize) {
    let dir = tempfile::tempdir().expect("a directory");
    let base = open(dir.path(), table_bytes_min);
    for part in 0..8 {
        commit(&base, part * 100..part * 100 + 100, Some(&[7; 100_000]), part.into(), false);
    }
    assert!(held(&base) > 50 << 20);
    let view = base.view(SPACE).expect("there");
    commit(&base, 3..800, None, 8, false);
    assert!(held(&base) > 50 << 20, "fjall keeps what is deleted");
    commit(&base, 0..0, None, 8, true);
    assert!(base.is_reclaim_postponed(SPACE), "a view is open");
    let all = Scan { from: Vec::new(), to: None, limit: 1000, bytes_max: usize::MAX };
    assert_eq!(view.scan(&all).expect("read").pairs.len(), 800, "views stay as they are");
    drop(view);
    commit(&base, 0..0, None, 8, true);
    assert!(!base.is_reclaim_postponed(SPACE));
    assert!(held(&base) < 1 << 20, "{} bytes are held", held(&base));
    let patience = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while has_deleted_files_open(dir.path()) {
        assert!(std::time::Instant::now() < patience, "deleted files keep their room");
        base.check().expect("it works");
    }
    let left = base.scan(SPACE, &all).expect("read").pairs;
    assert_eq!(left.len(), 3);
    drop(base);
    let base = fjall(dir.path());
    let state = base.state(SPACE).expect("read");
    assert_eq!((state.applied, &*state.meta, state.is_inhabited), (8, &b"meta"[..], true));
    assert_eq!(base.scan(SPACE, &all).expect("read").pairs, left);
}

#[test]
fn a_small_space_is_compacted_in_place_and_pins_no_journal() {
    use fjall::AbstractTree;
    let dir = tempfile::tempdir().expect("a directory");
    let base = fjall(dir.path());
    commit(&base, 0..10, Some(&[7; 100_000]), 1, false);
    assert!(held(&base) > 1_000_000);
    commit(&base, 0..10, None, 2, false);
    let data = base.inner.place(SPACE).expect("there").data;
    let deletion = data.tree.get_highest_seqno();
    commit(&base, 0..0, None, 2, true);
    let tables = std::fs::read_dir(data.path().join("tables")).expect("the keyspace stays");
    let on_disk: u64 = tables.filter_map(|table| table.ok()?.metadata().ok()).map(|table| table.len()).sum();
    assert!(on_disk < 10_000, "{on_disk} bytes of tables");
    assert!(data.tree.get_highest_persisted_seqno() >= deletion, "fjall would keep the journal");
    drop((data, base));
    let all = Scan { from: Vec::new(), to: None, limit: 10, bytes_max: usize::MAX };
    assert_eq!(fjall(dir.path()).scan(SPACE, &all).expect("read").pairs, []);
}

fn flushing_at(dir: &std::path::Path, journal_bytes: u64) -> FjallBase {
    let data = crate::data_dir::DataDir::open(dir).expect("a data directory");
    let config = FjallConfig { journal_bytes, table_bytes_min: usize::MAX, reserve_bytes: 0, ..FjallConfig::default() };
    FjallBase::open(&data, config).expect("it opens")
}

#[test]
fn spaces_that_fill_evenly_are_flushed_long_before_one_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let (base, value) = (flushing_at(dir.path(), 1 << 20), "x".repeat(100_000));
    for n in 0..80 {
        conformance::commit(&base, SpaceId(n % 20), &[(&n.to_string(), Some(&value))], n).expect("committed");
        let places = (0..20).filter_map(|space| base.inner.place(SpaceId(space)));
        let unflushed: u64 = places.map(|place| fjall::AbstractTree::active_memtable(&place.data.tree).size()).sum();
        assert!(unflushed < 1 << 20, "{unflushed} bytes after {n} checkpoints");
    }
}

#[test]
fn journals_go_once_all_spaces_rest() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = flushing_at(dir.path(), u64::MAX);
    conformance::commit(&base, SpaceId(2), &[("small", Some("1"))], 1).expect("committed");
    for part in 0..16 {
        commit(&base, part * 100..part * 100 + 100, Some(&[7; 100_000]), part.into(), false);
    }
    let journals = || base.inner.database.journal_count();
    assert!(journals() > 1, "the small space holds them");
    for space in [SpaceId(2), SPACE] {
        let state = base.state(space).expect("read");
        let commit =
            Commit { changes: Box::new([].into_iter()), bytes: 0, applied: state.applied, meta: b"", rests: true };
        base.commit(space, commit).expect("committed");
    }
    assert!(becomes_true(|| journals() <= 1), "{} journals are left", journals());
}

/// fjall's worker ends at the damage, and with it every flush; nobody would hear of it but through the watch.
#[test]
fn a_base_whose_worker_ends_says_so() {
    let dir = tempfile::tempdir().expect("a directory");
    let base = fjall(dir.path());
    let (engine, heard) = watched(&base);
    let data = || base.inner.place(SPACE).expect("there").data;
    // Tables are merged when there are eight.
    for round in 0..20_u8 {
        if round == 5 {
            damage_tables(data().path());
        }
        let committed = try_commit(&base, 0..100, Some(&[round; 1000]), round.into(), false);
        if committed.is_err() || data().rotate_memtable().is_err() {
            break;
        }
        while data().sealed_memtable_count() > 0 && base.check().is_ok() {
            std::thread::yield_now();
        }
    }
    assert_failure_is_heard(&heard);
    drop(engine);
}

/// fjall holds a commit back while four memtables wait for their flush, and forever if its worker ends meanwhile.
#[test]
fn a_worker_that_ends_while_the_engine_stops_is_noticed() {
    use fjall::AbstractTree;
    let dir = tempfile::tempdir().expect("a directory");
    let base = fjall(dir.path());
    let (engine, heard) = watched(&base);
    commit(&base, 0..1, Some(b"value"), 1, false);
    let data = base.inner.place(SPACE).expect("there").data;
    let flushing = data.tree.get_flush_lock();
    for _ in 0..4 {
        commit(&base, 0..1, Some(b"value"), 1, false);
        assert!(data.rotate_memtable().expect("sealed"));
    }
    let mut space = engine.shard(Arc::new(|| {}), SpaceLimits::default()).open(SPACE).expect("opened");
    space.put(b"last", b"value");
    space.set_applied(2);
    assert!(space.checkpoint(b""));
    assert!(becomes_true(|| data.contains_key(b"last").expect("read")), "the checkpoint is never written");
    let stopping = std::thread::spawn(move || drop(engine));
    let early = heard.recv_timeout(std::time::Duration::from_millis(200));
    assert_eq!(early, Err(RecvTimeoutError::Timeout), "the watchdog still runs, and the base still works");

    let (tables, away) = (data.path().join("tables"), dir.path().join("away"));
    std::fs::rename(&tables, &away).expect("moved");
    drop(flushing);
    assert_failure_is_heard(&heard);

    // A node has exited by now. Here the commit needs a flush to end.
    std::fs::rename(&away, &tables).expect("moved");
    data.tree.flush_active_memtable(0).expect("flushed");
    stopping.join().expect("stopped");
}

/// An engine, and the reasons for which it would end the process.
fn watched(base: &FjallBase) -> (KvEngine, Receiver<String>) {
    let (said, heard) = std::sync::mpsc::channel();
    let fatal: Fatal = Arc::new(move |reason| drop(said.send(reason.to_owned())));
    (KvEngine::new(Arc::new(base.clone()), 1, fatal).expect("threads"), heard)
}

fn assert_failure_is_heard(heard: &Receiver<String>) {
    let reason = heard.recv_timeout(std::time::Duration::from_secs(20)).expect("it is told");
    assert!(reason.contains("key-value base failed") && reason.contains("--salvage"), "{reason}");
}

fn damage_tables(keyspace: &Path) {
    let tables = std::fs::read_dir(keyspace.join("tables")).expect("there are tables");
    for table in tables.map(|table| table.expect("readable").path()) {
        let file = std::fs::OpenOptions::new().write(true).open(&table).expect("a file");
        std::os::unix::fs::FileExt::write_all_at(&file, &[0xff; 20_000], 0).expect("written");
    }
}

/// `store.ranges = 1024` makes twice as many.
#[test]
fn a_base_with_more_spaces_than_fjall_has_places_for_jobs_opens() {
    const SPACES: std::ops::Range<u64> = 2..1_022;
    let dir = tempfile::tempdir().expect("a directory");
    let base = flushing_at(dir.path(), u64::MAX);
    for (applied, value) in (1..).zip(["in the last level", "in level 0", "in an older journal"]) {
        base.inner.flush(|_| true, 0).expect("flushed");
        while base.inner.database.outstanding_flushes() > 0 {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        for space in SPACES.map(SpaceId) {
            let changes = [(value, Some("")), ("key", Some(value))];
            conformance::commit(&base, space, &changes, applied).expect("committed");
        }
    }
    commit(&base, 0..700, Some(&[7; 100_000]), 1, false);
    held(&base);
    assert!(base.inner.database.journal_count() > 1);
    drop(base);
    let (path, (done, opened)) = (dir.path().to_owned(), std::sync::mpsc::channel());
    std::thread::spawn(move || drop(done.send(fjall(&path))));
    let base = opened.recv_timeout(std::time::Duration::from_secs(120)).expect("it opens");
    let all = Scan { from: Vec::new(), to: None, limit: 10, bytes_max: usize::MAX };
    for space in SPACES.map(SpaceId) {
        let pairs = base.scan(space, &all).expect("read").pairs;
        assert_eq!((pairs.len(), &*pairs[3].1), (4, &b"in an older journal"[..]), "{space}");
    }
}
