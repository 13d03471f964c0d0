//! Rewritten files: what a power cut leaves of them, what the engine forgets with them, and files that are not there.

use super::*;
use protobuf::well_known_types::BytesValue;
use raft_engine::{Command, LogBatch};
use shared::Framing;
use std::collections::BTreeMap;

const IDLE: GroupId = GroupId(1);
const BUSY: GroupId = GroupId(2);

/// Nothing is cleared unless a test says so.
fn quiet() -> WalConfig {
    WalConfig { file_bytes: 8 << 10, purge_bytes: 32 << 10, purge_interval: Duration::from_secs(600), ..small() }
}

/// The engine alone, without a look at its files before.
fn engine(dir: &Path) -> Log {
    engine_with(dir, quiet())
}

fn engine_with(dir: &Path, config: WalConfig) -> Log {
    drop(DataDir::open(dir).expect("a data directory"));
    let wal = dir.join("wal");
    std::fs::create_dir_all(&wal).expect("a directory");
    let fatal: Fatal = Arc::new(|reason| panic!("fatal: {reason}"));
    let shared = Arc::new(Shared::new(config, fatal));
    let manifest = manifest_of(dir);
    manifest.begin(0).expect("written");
    open_engine(&wal, &shared, manifest).expect("the engine opens")
}

fn add(log: &Log, group: GroupId, range: Range<u64>, payload: &[u8]) {
    let mut batch = LogBatch::default();
    let entries: Vec<BytesValue> = entries(range, payload).into_iter().map(|entry| entry.0).collect();
    batch.add_entries::<Framing>(group.0, &entries).expect("they fit");
    log.write(&mut batch, true).expect("written");
}

fn compact(log: &Log, group: GroupId, index: u64) {
    let mut batch = LogBatch::default();
    batch.add_command(group.0, Command::Compact { index });
    log.write(&mut batch, true).expect("written");
}

/// So much traffic in the busy group, all of it compacted, that a purge clears old files.
fn traffic(log: &Log, from: u64) {
    for index in from..from + 40 {
        add(log, BUSY, index..index + 1, &[2; 2_000]);
    }
    compact(log, BUSY, from + 39);
}

/// A log whose idle group is in a rewritten file, in several records.
fn moved(log: &Log) {
    for round in 0..3 {
        add(log, IDLE, round * 5 + 1..round * 5 + 6, format!("of round {round}").as_bytes());
        traffic(log, round * 40 + 1);
        log.purge_expired_files().expect("purged");
    }
}

fn files(dir: &Path, ending: &str) -> BTreeMap<u64, PathBuf> {
    let paths = std::fs::read_dir(dir.join("wal")).expect("a log").map(|entry| entry.expect("a file").path());
    paths.filter_map(|path| Some((manifest::number_of(&path, ending)?, path))).collect()
}

fn rewritten(dir: &Path) -> PathBuf {
    files(dir, ".rewrite").into_values().next_back().expect("there is always one")
}

/// What the idle group has, after an ordinary start.
fn idle(dir: &Path) -> Result<Vec<WalEntry>, WalError> {
    let mut bench = open(dir, quiet());
    assert_eq!(bench.groups[0].group, IDLE);
    bench.read(IDLE, 1..100)
}

fn flip(path: &Path, needle: &str) {
    let mut bytes = std::fs::read(path).expect("there");
    let at = bytes.windows(needle.len()).position(|window| window == needle.as_bytes()).expect("it was moved there");
    bytes[at] ^= 1;
    std::fs::write(path, bytes).expect("written");
}

#[test]
fn files_that_were_created_and_never_synced_are_used_like_new_ones() {
    let header = records::Header::fresh();
    for left in [&[][..], &header[..30], &[0; 69], &header[..61]] {
        let dir = tempfile::tempdir().expect("a directory");
        drop(open(dir.path(), quiet()));
        for ending in [".raftlog", ".rewrite"] {
            std::fs::write(&files(dir.path(), ending)[&1], left).expect("written");
        }
        drop(open(dir.path(), quiet()));
        moved(&engine(dir.path()));
        let length = std::fs::metadata(rewritten(dir.path())).expect("there").len();
        assert!(length > 300, "the idle group was moved");
        assert_eq!(idle(dir.path()).map(|read| read.len()), Ok(15), "{} bytes were left", left.len());
        assert_eq!(std::fs::metadata(rewritten(dir.path())).expect("there").len(), length, "nothing was cut off");
    }
}

#[test]
fn a_file_of_the_older_format_which_the_engine_has_made_of_an_empty_one_is_read() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(engine(dir.path()));
    std::fs::write(rewritten(dir.path()), []).expect("written");
    moved(&engine(dir.path()));
    let bytes = std::fs::read(rewritten(dir.path())).expect("there");
    assert_eq!(records::Header::read(&bytes, 1).map(|header| header.bytes), Some(61));
    assert_eq!(idle(dir.path()).map(|read| read.len()), Ok(15));
}

#[test]
fn what_was_being_moved_when_the_power_went_is_cut_off_and_nothing_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = engine(dir.path());
    moved(&log);
    add(&log, IDLE, 16..17, b"to be moved");
    traffic(&log, 121);
    add(&log, IDLE, 17..18, b"to be moved after it");
    let kept: Vec<(PathBuf, Vec<u8>)> = files(dir.path(), ".raftlog")
        .into_values()
        .chain([dir.path().join(WITNESS)])
        .map(|path| (path.clone(), std::fs::read(path).expect("there")))
        .collect();
    log.purge_expired_files().expect("purged");
    traffic(&log, 161);
    log.purge_expired_files().expect("purged");
    drop(log);
    // Nothing was synced, and so nothing deleted.
    files(dir.path(), ".raftlog").values().for_each(|path| std::fs::remove_file(path).expect("removed"));
    kept.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).expect("written"));
    flip(&rewritten(dir.path()), "to be moved");
    let read = idle(dir.path()).expect("there");
    assert_eq!((read.len(), read[15].payload()), (17, &b"to be moved"[..]));
}

#[test]
fn damage_in_what_was_moved_and_synced_is_called_damage() {
    let dir = tempfile::tempdir().expect("a directory");
    moved(&engine(dir.path()));
    flip(&rewritten(dir.path()), "of round 1");
    let fatal: Fatal = Arc::new(|reason| panic!("fatal: {reason}"));
    let said = try_open(dir.path(), quiet(), fatal).err().expect("refused").to_string();
    assert!(said.contains(".rewrite is damaged at byte"), "{said}");
    // Another version has left no manifest: it may be a power cut's.
    std::fs::remove_file(dir.path().join(WITNESS)).expect("removed");
    assert_eq!(idle(dir.path()).map(|read| read.len()), Ok(5));
}

#[test]
fn an_old_entry_that_is_damaged_is_given_up_and_clearing_goes_on() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = engine(dir.path());
    add(&log, IDLE, 1..2, b"to be damaged");
    add(&log, IDLE, 2..3, b"needed");
    traffic(&log, 1);
    drop(log);
    let config = WalConfig { purge_interval: Duration::from_millis(5), purge_bytes: 128 << 10, ..quiet() };
    let mut bench = open(dir.path(), config);
    flip(&files(dir.path(), ".raftlog")[&1], "to be damaged");
    for index in 41..101 {
        let mut batch = append(BUSY, index..index + 1, &[2; 2_000]);
        batch.compact_to(BUSY, index);
        bench.write(batch);
    }
    bench.events_until(|event| *event == WalEvent::Pinned { group: IDLE });
    assert!(bench.wal().metrics().wal_purge_failures.read() > 0);
    let mut batch = WalBatch::default();
    batch.compact_to(IDLE, 2);
    bench.write(batch);
    let patience = Instant::now() + Duration::from_secs(20);
    let rewritten = || std::fs::metadata(rewritten(dir.path())).expect("there").len();
    while rewritten() <= 69 {
        assert!(Instant::now() < patience, "what is needed of old files is never moved");
        std::thread::yield_now();
    }
}

/// A log whose rewritten files have five large entries of the idle group, among many small ones of other groups.
fn moved_among_small_entries(dir: &Path) -> Log {
    let log = engine(dir);
    (10..20).for_each(|group| add(&log, GroupId(group), 1..4, b"small"));
    for index in 1..6 {
        add(&log, IDLE, index..index + 1, format!("large {index}{:9000}", "").as_bytes());
        traffic(&log, index * 40 - 39);
        log.purge_expired_files().expect("purged");
    }
    assert!(files(dir, ".rewrite").len() >= 5);
    log
}

#[test]
fn a_few_large_entries_leave_the_rewritten_files_although_most_entries_there_are_needed() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(moved_among_small_entries(dir.path()));
    let mut bench = open(dir.path(), WalConfig { purge_interval: Duration::from_millis(2), ..quiet() });
    bench.events_until(|event| *event == WalEvent::Pinned { group: IDLE });
    let mut batch = WalBatch::default();
    batch.compact_to(IDLE, 6);
    bench.write(batch);
    let patience = Instant::now() + Duration::from_secs(20);
    while files(dir.path(), ".rewrite").len() > 1 {
        assert!(Instant::now() < patience, "garbage stays in rewritten files");
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(bench.read(GroupId(19), 1..4), Ok(entries(1..4, b"small")));
}

#[test]
fn a_damaged_entry_in_a_rewritten_file_only_delays_the_sweep() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = moved_among_small_entries(dir.path());
    let has_it = |path: &PathBuf| std::fs::read(path).expect("there").windows(7).any(|bytes| bytes == b"large 3");
    flip(&files(dir.path(), ".rewrite").into_values().rfind(has_it).expect("it was moved"), "large 3");
    assert!(purger::purge_files(&log, purger::SWEEP_ROUNDS).is_err());
    compact(&log, IDLE, 6);
    purger::purge_files(&log, purger::SWEEP_ROUNDS).expect("purged");
    assert_eq!(files(dir.path(), ".rewrite").len(), 1);
}

#[test]
fn entries_that_are_replaced_while_they_are_moved_stay_replaced() {
    let dir = tempfile::tempdir().expect("a directory");
    // At the first sync of the purge.
    let armed = Arc::<Mutex<Option<Arc<Log>>>>::default();
    let trigger = armed.clone();
    let replace: SyncProbe = Arc::new(move || {
        let log = trigger.lock().expect("not poisoned").take();
        log.iter().for_each(|log| add(log, IDLE, 1..7, b"of the next leader"));
        Ok(())
    });
    let log = Arc::new(engine_with(dir.path(), WalConfig { sync_probe: Some(replace), ..quiet() }));
    add(&log, IDLE, 1..7, &vec![1; 200 << 10]);
    traffic(&log, 1);
    *armed.lock().expect("not poisoned") = Some(log.clone());
    purger::purge_files(&log, 0).expect("it is no failure");
    assert!(armed.lock().expect("not poisoned").is_none(), "they were replaced");
    traffic(&log, 41);
    purger::purge_files(&log, 0).expect("purged");
    drop(log);
    assert_eq!(idle(dir.path()), Ok(entries(1..7, b"of the next leader")));
}

#[test]
fn files_before_a_gap_go_if_the_gap_is_meant() {
    for is_meant in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let log = engine(dir.path());
        traffic(&log, 1);
        drop(log);
        let manifest = manifest_of(dir.path());
        for number in [3, 4] {
            std::fs::remove_file(&files(dir.path(), ".raftlog")[&number]).expect("removed");
            if is_meant {
                manifest.set_purged(FileId { queue: Queue::Append, number }).expect("written");
            }
        }
        let refusal = try_open(dir.path(), quiet(), noting(&Reasons::default())).err();
        assert_eq!(matches!(refusal, Some(OpenError::Missing { .. })), !is_meant);
        let first = *files(dir.path(), ".raftlog").keys().next().expect("a file");
        assert_eq!(first, if is_meant { 5 } else { 1 });
    }
}

#[test]
fn files_that_the_previous_release_has_purged_are_not_missed() {
    let dir = tempfile::tempdir().expect("a directory");
    traffic(&engine(dir.path()), 1);
    std::fs::remove_file(&files(dir.path(), ".raftlog")[&1]).expect("removed");
    assert!(matches!(tail::inspect(dir.path(), Durability::Fsync), Err(OpenError::Missing { .. })));
    std::fs::write(dir.path().join("wal/NOTE"), []).expect("written");
    drop(open(dir.path(), quiet()));
    std::fs::remove_file(&files(dir.path(), ".raftlog")[&2]).expect("removed");
    assert!(tail::inspect(dir.path(), Durability::Fsync).is_err(), "the manifest counts again");
}
