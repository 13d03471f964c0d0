//! Compacted entries that the log engine brings back. Small files make it purge as much in a second as normally in
//! hours.

use super::*;
use crate::wal::WalEvent;
use std::io::Write;
use std::path::Path;

/// A range whose entries are moved to the rewritten files while it is idle, and compacted later.
const IDLE: RangeId = A;
/// A range whose traffic causes old files to be purged.
const BUSY: RangeId = B;

fn small() -> StoreConfig {
    let wal = WalConfig {
        file_bytes: 4 << 10,
        purge_bytes: 16 << 10,
        purge_interval: Duration::from_millis(2),
        reserve_bytes: 0,
        ..WalConfig::default()
    };
    StoreConfig { wal, space: SpaceLimits { buffer_bytes: 2_000, ..SpaceLimits::default() }, ..config() }
}

/// The numbers and sizes of the log's files with this suffix, except those kept for reuse.
fn files(dir: &Path, suffix: &str) -> BTreeMap<u64, u64> {
    let files = std::fs::read_dir(dir.join("wal")).expect("a log").map(|entry| entry.expect("a file"));
    let number = |name: &str| name.strip_suffix(suffix)?.parse().ok();
    files.filter_map(|file| Some((number(file.file_name().to_str()?)?, file.metadata().ok()?.len()))).collect()
}

impl Rig {
    /// A record of about 500 bytes, applied.
    fn fill(&mut self, range: RangeId, key: u64) {
        let gate = self.record(range, &number(key), Some(&[key as u8; 500]));
        self.wait(range, gate);
    }

    /// Writes to the busy range until `wanted` holds.
    fn busy_until(&mut self, wanted: impl Fn() -> bool) {
        let patience = std::time::Instant::now() + Duration::from_secs(20);
        while !wanted() {
            assert!(std::time::Instant::now() < patience, "it never comes");
            (0..8).for_each(|key| self.fill(BUSY, key));
        }
    }
}

/// How the idle range is compacted after its entries were moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compacted {
    /// After its next writes.
    Later,
    /// Exactly up to the moved entries.
    AsMoved,
}

/// Creates a directory whose rewritten file has compacted entries of the idle range. Only the log start record shows
/// that they are obsolete. `last` more entries follow the compaction.
fn leave(dir: &tempfile::TempDir, compacted: Compacted, last: u64) -> Records {
    let mut rig = Rig::open(dir, small());
    for key in 0..3 {
        let gate = rig.record(IDLE, &number(key), Some(b"early"));
        rig.wait(IDLE, gate);
    }
    rig.busy_until(|| files(dir.path(), ".rewrite").values().sum::<u64>() > 200);
    if compacted == Compacted::Later {
        (3..13).for_each(|key| rig.fill(IDLE, key));
    }
    rig.host.handle_wal_event(rig.now, WalEvent::Pinned { group: GroupId(IDLE.0) });
    rig.turn_until(|rig| rig.host.replicas.multi.group(IDLE).is_some_and(|group| group.log_start() == group.last()));
    rig.fill(BUSY, 0);
    let newest = *files(dir.path(), ".raftlog").keys().last().expect("a file");
    rig.busy_until(|| files(dir.path(), ".raftlog").keys().next().is_some_and(|oldest| *oldest > newest));
    (13..13 + last).for_each(|key| rig.fill(IDLE, key));
    rig.records(IDLE)
}

/// Checks over several restarts that the range has the expected records and accepts writes.
fn check(dir: &tempfile::TempDir, mut expected: Records, what: &str) {
    for round in 100..103 {
        let mut rig = Rig::open(dir, small());
        assert_eq!(rig.records(IDLE), expected, "{what}, round {round}");
        rig.fill(IDLE, round);
        expected.insert(number(round), vec![round as u8; 500]);
    }
}

#[test]
fn entries_that_were_compacted_do_not_come_back_with_a_restart() {
    for (compacted, last) in [(Compacted::Later, 0), (Compacted::AsMoved, 0), (Compacted::AsMoved, 2)] {
        let dir = tempfile::tempdir().expect("a directory");
        let expected = leave(&dir, compacted, last);
        check(&dir, expected, &format!("{compacted:?}, then {last} entries"));
    }
}

fn tar(arguments: &[&str], packed: &Path, dir: &Path) {
    let mut command = std::process::Command::new("tar");
    let status = command.args(arguments).arg("-zf").arg(packed).arg("-C").arg(dir).arg(".").status();
    assert!(status.expect("tar runs").success(), "{}", packed.display());
}

/// Version 0.1 refuses it: "the log has a gap before 1.1".
///
/// ```sh
/// BIFRO_RECORD=1 cargo test -p bifro-store --lib refused_before    # leaves one anew
/// ```
#[test]
fn a_directory_that_was_refused_before_is_opened_whole() {
    if ["tar", "gzip"].iter().any(|program| std::process::Command::new(program).arg("--version").output().is_err()) {
        // The harness would swallow `eprintln!`.
        return drop(writeln!(std::io::stderr(), "SKIPPED a_directory_that_was_refused_before: it needs tar and gzip"));
    }
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/v0.1/compacted.tar.gz");
    if std::env::var_os("BIFRO_RECORD").is_some() {
        let dir = tempfile::tempdir().expect("a directory");
        leave(&dir, Compacted::AsMoved, 2);
        // Version 0.1 writes no note.
        tar(&["--exclude=NOTE", "--exclude=LOCK", "--exclude=*.reserved", "-c"], &packed, dir.path());
    }
    let dir = tempfile::tempdir().expect("a directory");
    tar(&["-x"], &packed, dir.path());
    let early = (0..3).map(|key| (number(key), b"early".to_vec()));
    let late = (13..15).map(|key| (number(key), vec![key as u8; 500]));
    check(&dir, early.chain(late).collect(), "as recorded");
}
