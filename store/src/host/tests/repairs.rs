//! Each file of a directory is deleted, cut short and flipped in turn. A replica is then complete, or does not vote.

use super::*;
use crate::harm::{Harm, stored_files};
use crate::reading::ReadRate;
use std::fs;
use std::path::Path;

const HARMS: [Harm; 3] = [Harm::Delete, Harm::Cut, Harm::Flip];
const RANGES: [RangeId; 2] = [RangeId(1), RangeId(2)];

fn fatal() -> Fatal {
    Arc::new(|reason| panic!("fatal: {reason}"))
}

fn small() -> StoreConfig {
    let wal = WalConfig {
        file_bytes: 8 << 10,
        purge_bytes: 24 << 10,
        purge_interval: Duration::from_millis(5),
        ..WalConfig::default()
    };
    // `filled` reaches this once.
    let kv = FjallConfig { journal_bytes: 48 << 10, ..FjallConfig::default() };
    StoreConfig { wal, kv, space: SpaceLimits { buffer_bytes: 6_000, ..SpaceLimits::default() }, ..config() }
}

/// Records in tables, in the journal, and in the log alone.
fn filled(dir: &tempfile::TempDir) -> Rig {
    let mut rig = Rig::open(dir, small());
    for key in 0..75 {
        let range = RANGES[key as usize % 2];
        let gate = rig.record(range, &number(key), Some(&[key as u8 + 1; 1_000]));
        rig.wait(range, gate);
    }
    rig.turn_until(|_| dir.path().join("kv/keyspaces/1/v1").exists());
    rig
}

fn copy(of: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    let status = std::process::Command::new("cp").arg("-r").arg(of.join(".")).arg(copy.path()).status();
    assert!(status.expect("cp runs").success());
    copy
}

fn repair(has_peers: bool) -> Repair {
    Repair { ranges: RANGES.into(), has_peers, discarded: Vec::new() }
}

/// Starts as a node of a cluster. Returns the term of each range, and its records if it votes.
fn start(data: &Path) -> [(u64, Option<Records>); 2] {
    let dir = NodeDir::open(data).expect("a usable directory");
    let (cluster, now) = (dir.alone(2).expect("a cluster"), Instant::from_micros(1_000_000));
    let node = Node::open_repairing(dir, cluster, config(), fatal(), &repair(true)).expect("repaired");
    let alone = RANGES.map(|range| (range, Membership::single(node.genesis().node)));
    let mut host = Host::open(&node, alone, wake(), fatal(), now).expect("restored");
    host.recover(&node, now);
    let mut rig = Rig { host, node, fatal: Arc::default(), now };
    RANGES.map(|range| (rig.host.term(range).unwrap_or(u64::MAX), rig.host.leads(range).then(|| rig.records(range))))
}

#[test]
fn whatever_happens_to_one_file_a_replica_that_votes_has_everything() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(filled(&dir));
    let (whole, mut voting) = (start(dir.path()), [0; 3]);
    assert_eq!(whole.iter().flat_map(|(_, records)| records).flatten().count(), 75);
    for file in stored_files(dir.path()) {
        let name = file.strip_prefix(dir.path()).expect("inside");
        for (harm, place) in HARMS.map(|harm| (harm, 500)).into_iter().chain([(Harm::Cut, 0), (Harm::Flip, 999)]) {
            eprintln!("{harm:?} {} at {place}", name.display());
            let copy = copy(dir.path());
            harm.apply(&copy.path().join(name), place);
            let found = start(copy.path());
            for ((term, records), (term_before, all)) in found.iter().zip(&whole) {
                assert!(term > term_before && (records.is_none() || records == all));
                assert!(records.is_some() || copy.path().join("damaged/1/REPORT").exists());
            }
            voting[found.iter().filter(|(_, records)| records.is_some()).count()] += 1;
        }
    }
    assert!(voting.iter().all(|cases| *cases > 0), "damage costs both ranges, one or none: {voting:?}");
}

#[test]
fn a_salvage_keeps_the_entries_behind_a_bad_record_of_another_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::open(&dir, config());
    for (range, key, bytes) in [(0, 1, 10), (1, 2, 10), (0, 3, 50_000), (1, 4, 10), (0, 5, 10)] {
        let gate = rig.record(RANGES[range], &number(key), Some(&vec![1; bytes]));
        rig.wait(RANGES[range], gate);
    }
    drop(rig);
    let log = "wal/0000000000000001.raftlog";
    Harm::Flip.apply(&dir.path().join(log), 500);
    let damaged = fs::read(dir.path().join(log)).expect("readable");
    let salvage =
        || NodeDir::open(dir.path()).expect("usable").repair(&repair(false), &config(), &fatal()).expect("done");
    let kept_in = salvage().expect("there is damage").kept_in;
    assert!(fs::read(kept_in.join(log)).expect("kept") == damaged);
    assert!(salvage().is_none());
    let mut rig = Rig::open(&dir, config());
    let keys = RANGES.map(|range| Vec::from_iter(rig.records(range).into_keys()));
    assert_eq!(keys, [vec![number(1)], vec![number(2), number(4)]]);
}

#[test]
fn the_scan_finds_damage_in_each_kind_of_file_of_a_running_node() {
    for kind in [".raftlog", ".jnl", "keyspaces/2/tables/", "keyspaces/2/current"] {
        for harm in HARMS {
            let dir = tempfile::tempdir().expect("a directory");
            drop(filled(&dir));
            let mut rig = Rig::open(&dir, StoreConfig { space: small().space, ..config() });
            rig.record(A, b"last", Some(&[1; 7_000]));
            rig.turn_until(|rig| figure(rig, "kv_checkpoints") > 0);
            let (log, base) = (rig.node.wal.scan().expect("real"), rig.node.files.clone().expect("real").0);
            let finds = || {
                log.run(dir.path(), &ReadRate::default()).is_some() || base.scan_files(&ReadRate::default()).is_some()
            };
            assert!(!finds());
            let file = stored_files(dir.path()).into_iter().rfind(|file| file.to_string_lossy().contains(kind));
            harm.apply(&file.expect("there is one"), 500);
            assert!(finds(), "{harm:?} {kind}");
            assert_eq!(log.looks_short(dir.path()), kind == ".raftlog" && harm != Harm::Flip);
        }
    }
}

#[test]
fn a_flipped_bit_in_the_number_of_a_checkpoint_brings_no_old_value_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::open(&dir, StoreConfig { space: small().space, ..config() });
    for value in 1..=3 {
        rig.record(A, b"key", Some(&[value; 7_000]));
        rig.turn_until(|rig| figure(rig, "kv_checkpoints") >= u64::from(value));
    }
    drop(rig);
    let mut whole = fs::read(dir.path().join("kv/0.jnl")).expect("readable");
    whole.truncate(1 << 16);
    let begins =
        Vec::from_iter((0..whole.len()).filter(|&at| whole[at] == 1 && (at == 0 || whole[..at].ends_with(b"FJL\x03"))));
    assert!(begins.len() >= 3);
    for (begin, bit) in begins.into_iter().flat_map(|begin| [0, 1, 20, 63].map(|bit| (begin, bit))) {
        let (copy, mut bytes) = (copy(dir.path()), whole.clone());
        bytes[begin + 5 + bit / 8] ^= 1 << (bit % 8);
        fs::write(copy.path().join("kv/0.jnl"), bytes).expect("written");
        let [(_, records), _] = start(copy.path());
        assert!(records.is_none_or(|records| records[&b"key"[..]][0] == 3), "bit {bit} at {begin}");
        assert!(bit < 20 || copy.path().join("damaged/1/REPORT").exists(), "bit {bit} at {begin}");
    }
}

#[test]
fn a_running_node_replaces_its_manifest_and_so_notices_a_later_loss() {
    for harm in HARMS {
        let dir = tempfile::tempdir().expect("a directory");
        let mut rig = Rig::open(&dir, config());
        let gate = rig.record(A, b"key", Some(&[1; 7_000]));
        rig.wait(A, gate);
        harm.apply(&dir.path().join("WITNESS"), 500);
        rig.node.wal.scan().expect("real").check_manifest();
        drop(rig);
        Harm::Cut.apply(&dir.path().join("wal/0000000000000001.raftlog"), 500);
        let [(term, records), _] = start(dir.path());
        assert!(records.is_none(), "{harm:?}");
        assert!(term < 50, "a repair uses up few terms, not {term}");
    }
}
