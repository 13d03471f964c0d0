//! Log records that are lost while the entries survive. After some power cuts, version 0.1 truncates a file of
//! rewritten records.

use super::super::entry::{LOG_START, read_log_id};
use super::*;
use crate::data_dir::DataDir;
use crate::wal::{Record, Wal, WalBatch, WalEvent};
use bifro_core::ids::NodeId;
use bifro_raft::{HardState, LogId, Term};
use std::path::Path;

const GROUP: GroupId = GroupId(A.0);

fn fatal() -> Fatal {
    Arc::new(|reason| panic!("fatal: {reason}"))
}

/// A range with a checkpoint of some entries and, after it, `last` more in the log.
fn leave(dir: &tempfile::TempDir, last: u64) -> Records {
    let mut rig = Rig::open(dir, config());
    for key in 0..3 {
        let gate = rig.record(A, &number(key), Some(b"checkpointed"));
        rig.wait(A, gate);
    }
    rig.host.handle_wal_event(rig.now, WalEvent::Pinned { group: GROUP });
    rig.turn_until(|rig| rig.host.replicas.multi.group(A).is_some_and(|group| group.log_start() == group.last()));
    for key in 3..3 + last {
        let gate = rig.record(A, &number(key), Some(b"in the log"));
        rig.wait(A, gate);
    }
    rig.records(A)
}

/// Reduces the range's log to the entries after the checkpoint and the records in `kept`.
fn forget_all_but(dir: &Path, kept: &[Record]) {
    let data = DataDir::open(dir).expect("a data directory");
    let (wal, groups) = Wal::open(&data, WalConfig::default(), fatal()).expect("a log");
    let found = groups.into_iter().find(|found| found.group == GROUP).expect("it has a log");
    let record = |record| found.record(record).expect("it has all its records").to_vec();
    let start = read_log_id(&record(LOG_START)).expect("readable").index.0;
    let mut batch = WalBatch::default();
    batch.delete_group(GROUP);
    kept.iter().for_each(|kept| batch.put_record(GROUP, *kept, record(*kept)));
    if found.entries.end > start + 1 {
        batch.append(GROUP, wal.read_now(GROUP, start + 1..found.entries.end, usize::MAX).expect("readable"));
    }
    let mut port = wal.port(wake());
    port.submit(batch).expect("there is room");
    // What is queued is written first.
    drop(wal);
}

#[test]
fn a_replica_whose_records_are_lost_goes_on_with_all_its_entries() {
    for kept in [&[][..], &[LOG_START], &[Record::HARD_STATE]] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut expected = leave(&dir, 2);
        forget_all_but(dir.path(), kept);
        for round in 100..102 {
            let mut rig = Rig::open(&dir, config());
            assert_eq!(rig.records(A), expected, "with {kept:?}, round {round}");
            let gate = rig.record(A, &number(round), Some(b"later"));
            rig.wait(A, gate);
            expected.insert(number(round), b"later".to_vec());
        }
    }
}

#[test]
fn a_replica_without_term_and_entries_does_not_start_since_there_may_have_been_some() {
    let dir = tempfile::tempdir().expect("a directory");
    leave(&dir, 0);
    forget_all_but(dir.path(), &[LOG_START]);
    let dir = NodeDir::open(dir.path()).expect("a usable directory");
    let cluster = dir.alone(2).expect("a cluster of its own");
    let refused = Node::open(dir, cluster, config(), fatal()).err();
    assert!(matches!(&refused, Some(HostError::Damage(what)) if what.contains("the log of r1")), "{refused:?}");
}

#[test]
fn a_node_does_not_vote_again_in_a_term_that_it_may_have_voted_in() {
    let known = HardState { removed: LogId::new(1, 7), ..HardState::default() };
    let state = crate::host::node::restore::replace_lost_hard_state(known, LogId::new(3, 9), NodeId(5));
    assert_eq!(state, HardState { term: Term(4), vote: Some(NodeId(5)), removed: LogId::new(1, 7) });
}
