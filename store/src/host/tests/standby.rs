//! Standbys: they equal their space whatever happens, and a load takes its records from them.

use super::cluster::{Cluster, RANGE, STANDBY_KEYS};
use super::random::{disturb, settle};
use super::*;
use crate::host::read::LOAD_PAGE;
use crate::kv::Scan;
use bifro_core::changes::Changes;
use bifro_core::rng::Prng;
use bifro_core::span::Span;

const ALL: Scan = Scan { from: Vec::new(), to: None, limit: LOAD_PAGE.0, bytes_max: LOAD_PAGE.1 };

/// Checks a warm standby against its space.
pub(super) fn assert_standby_is_current(host: &Host, id: RangeId) {
    let mut stored = Vec::new();
    let took = host.for_each(id, vec![Span::ALL], |key, value| {
        stored.extend(STANDBY_KEYS.contains(&key).then(|| (key.into(), value.into())));
        Ok(())
    });
    took.expect("readable");
    let standby = host.replicas.ranges[&id].standby.as_ref().expect("every replica has one");
    assert!(standby.page(&ALL).pairs == stored, "the standby differs from its space");
}

/// Sets and deletes keys below, inside and above the standby's.
fn random_changes(rng: &mut Prng) -> Vec<u8> {
    let mut changes = Changes::new();
    for _ in 0..=rng.below(8) {
        let key = number(rng.below(100));
        if rng.below(3) == 0 {
            changes.delete(&key);
        } else {
            // With the high bit, no value is the id of a blob.
            changes.put(&key, false, |out| out.extend(vec![rng.below(256) as u8 | 0x80; rng.below(100) as usize]));
        }
    }
    changes.take()
}

/// The seats compare every load with the space, too.
#[test]
fn after_any_history_a_standby_equals_its_space() {
    for seed in 1..=3 {
        eprintln!("seed {seed}");
        let mut rng = Prng::new(seed);
        let mut cluster = Cluster::new(3, 1, |settings| {
            settings.space.buffer_bytes = 3_000;
            settings.replication.chunk_bytes = 1_000;
            settings.replication.raft.tail_bytes_max = 2_000;
        });
        for _ in 0..10 {
            cluster.await_leader();
            for _ in 0..3 {
                disturb(&mut cluster, &mut rng);
                for _ in 0..rng.below(100) {
                    if let Some(leader) = cluster.leader() {
                        cluster.host(leader).record(RANGE, random_changes(&mut rng));
                    }
                    cluster.round();
                }
                (0..4).for_each(|at| cluster.check_standby(at));
            }
            cluster.net.cut.clear();
        }
        let leader = settle(&mut cluster);
        let members = cluster.group(leader).expect("it leads").membership().clone();
        let voters: Vec<usize> = (0..4).filter(|at| members.voters.contains(&cluster.ids[*at])).collect();
        cluster.await_agreement(&voters);
        let taken = |cluster: &mut Cluster, at| cluster.host(at).kv.metrics().standby_records_loaded.read();
        let before = [0, 1, 2, 3].map(|at| taken(&mut cluster, at));
        cluster.stop(leader);
        let heir = cluster.await_leader();
        assert!(taken(&mut cluster, heir) > before[heir], "the next leader loads from its standby");
    }
}

/// A rig whose base holds 100 records of [`A`].
fn checkpointed(dir: &tempfile::TempDir) -> Rig {
    let mut rig = Rig::open(dir, StoreConfig { space: SpaceLimits { buffer_bytes: 1, reads_max: 8 }, ..config() });
    let gate = (0..100).map(|key| rig.record(A, &number(key), Some(b"old"))).last().expect("a hundred");
    rig.wait(A, gate);
    rig.turn_until(|rig| rig.host.held_bytes() == 0);
    rig
}

fn load(rig: &mut Rig) -> Records {
    rig.host.begin_load(A, vec![Span::ALL]);
    let mut loaded = Records::new();
    loop {
        rig.turn_until(|rig| !rig.host.replicas.changes.is_empty());
        for change in rig.host.take_changes() {
            let Change::Loaded { pairs, is_last, .. } = change else { panic!("{change:?}") };
            loaded.extend(pairs.into_iter().map(|(key, value)| (key.into_vec(), value.into_vec())));
            if is_last {
                return loaded;
            }
        }
    }
}

#[test]
fn a_load_takes_records_from_a_warm_standby_and_none_from_a_cold_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = checkpointed(&dir);
    let figures = |rig: &Rig| ["standbys_cold", "standby_bytes", "standby_records_loaded"].map(|of| figure(rig, of));
    rig.host.keep_standby(A, STANDBY_KEYS);
    rig.turn_until(|rig| figure(rig, "standby_bytes") > 0);
    assert_eq!(figures(&rig), [1, 3 * 17, 0], "it reads one page at a time");
    assert_eq!(load(&mut rig), rig.records(A));
    assert_eq!(figure(&rig, "standby_records_loaded"), 0);
    rig.turn_until(|rig| figure(rig, "standbys_cold") == 0);
    assert_eq!(load(&mut rig), rig.records(A));
    assert_eq!(figures(&rig), [0, 60 * 17, 60]);
    rig.host.standbys.restart(A, rig.host.replicas.range_mut(A));
    assert_eq!(figures(&rig), [1, 0, 60]);
}

#[test]
fn changes_before_and_behind_the_page_that_is_being_read_are_not_missed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = checkpointed(&dir);
    rig.host.keep_standby(A, STANDBY_KEYS);
    let mut rng = Prng::new(1);
    for index in rig.host.replicas.ranges[&A].applied_id().index.0 + 1.. {
        let range = rig.host.replicas.ranges.get_mut(&A).expect("hosted");
        if range.standby.as_ref().is_some_and(|standby| standby.is_warm()) {
            break;
        }
        // This bypasses the log, so that every turn has a change.
        let id = bifro_raft::LogId { index: bifro_raft::Index(index), ..range.applied_id() };
        range.apply(id, &random_changes(&mut rng)).expect("just written");
        rig.host.standbys.drive(&mut rig.host.replicas.ranges);
        rig.host.poll_engine(rig.now);
    }
    assert_standby_is_current(&rig.host, A);
}

#[test]
fn a_standby_larger_than_a_page_is_loaded_in_several() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::open(&dir, config());
    rig.host.keep_standby(A, STANDBY_KEYS);
    rig.turn_until(|rig| figure(rig, "standbys_cold") == 0);
    let count = LOAD_PAGE.0 as u64 + 1;
    let gate = (0..count).map(|nth| rig.record(A, &[number(30), number(nth)].concat(), Some(b""))).last();
    rig.wait(A, gate.expect("more than none"));
    let standby = rig.host.replicas.ranges[&A].standby.as_ref().expect("kept");
    assert_eq!(standby.page(&ALL).pairs.len(), LOAD_PAGE.0);
    assert_eq!(load(&mut rig), rig.records(A));
    assert_eq!(figure(&rig, "standby_records_loaded"), count);
}
