//! Replicas whose log was compacted away while they were gone.

use super::cluster::{Cluster, RANGE};
use crate::host::replica::{HostedRange, Replacement};
use crate::host::{Host, Read};
use bifro_core::span::{Priority, Span};
use std::time::Duration;

/// A cluster with limits so small that checkpoints are frequent and a snapshot has many chunks.
fn small() -> Cluster {
    Cluster::new(3, 0, |settings| {
        settings.space.buffer_bytes = 4_096;
        settings.replication.chunk_bytes = 1_000;
        settings.replication.raft.tail_bytes_max = 4_096;
    })
}

/// Cuts off a follower until the leader has compacted past the end of its log. Returns that follower.
fn leave_behind(cluster: &mut Cluster) -> usize {
    cluster.write(0..5, 200);
    let leader = cluster.await_leader();
    let behind = (leader + 1) % 3;
    cluster.cut_off(behind);
    let is_behind = |cluster: &Cluster| {
        let end = cluster.group(behind).expect("it is up").last().index;
        (0..3).filter(|at| *at != behind).all(|at| cluster.group(at).is_some_and(|group| group.log_start().index > end))
    };
    let mut key = 5;
    while !is_behind(cluster) {
        cluster.write(key..key + 10, 200);
        key += 10;
        cluster.pass(Duration::from_millis(20));
    }
    cluster.write(key..key + 50, 200);
    behind
}

fn is_receiving(cluster: &Cluster, at: usize) -> bool {
    cluster.seats[at].as_ref().is_some_and(|seat| seat.host.installs.get(RANGE).is_some())
}

/// Whether the seat has received more than one chunk.
fn has_chunks(cluster: &Cluster, at: usize) -> bool {
    let incoming = cluster.seats[at].as_ref().and_then(|seat| seat.host.installs.get(RANGE));
    incoming.is_some_and(|incoming| incoming.chunks > 1)
}

#[test]
fn who_lacks_what_was_compacted_gets_a_snapshot_even_over_a_bad_network() {
    for loss in [0, 30] {
        let mut cluster = small();
        let behind = leave_behind(&mut cluster);
        cluster.net.cut.clear();
        (cluster.net.loss, cluster.net.repeat, cluster.net.delay_ms) = (loss, loss, 10);
        cluster.until("a snapshot begins", |cluster| is_receiving(cluster, behind));
        cluster.until("it is in place", |cluster| !is_receiving(cluster, behind));
        (cluster.net.loss, cluster.net.repeat) = (0, 0);
        cluster.await_agreement(&[0, 1, 2]);
        // The log after the snapshot survives a restart.
        cluster.stop(behind);
        cluster.start(behind);
        cluster.await_agreement(&[0, 1, 2]);
    }
}

/// A cluster and its node that has the first chunks of a slow snapshot.
fn amid_a_snapshot() -> (Cluster, usize) {
    let mut cluster = small();
    cluster.net.bulk_delay = Duration::from_millis(200);
    let behind = leave_behind(&mut cluster);
    cluster.stop(behind);
    cluster.start(behind);
    cluster.net.cut.clear();
    cluster.until("some of it is there", |cluster| has_chunks(cluster, behind));
    (cluster, behind)
}

fn range(cluster: &Cluster, at: usize) -> &HostedRange {
    cluster.seats[at].as_ref().and_then(|seat| seat.host.replicas.ranges.get(&RANGE)).expect("it has a replica")
}

#[test]
fn the_search_for_blobs_waits_while_a_snapshot_replaces_the_space() {
    let mut cluster = small();
    cluster.write(10_000..10_100, 200);
    cluster.until("all read from disk", |cluster| (0..3).all(|at| !range(cluster, at).space.is_all_hot()));
    let behind = leave_behind(&mut cluster);
    cluster.net.cut.clear();
    cluster.until("the last step", |cluster| range(cluster, behind).replacement == Replacement::Running);
    cluster.host(behind).begin_marking();
    assert!(cluster.host(behind).continue_marking().is_none() && range(&cluster, behind).space.is_idle());
    cluster.await_agreement(&[0, 1, 2]);
    while cluster.host(behind).continue_marking().is_none() {
        cluster.until("a page is read", |cluster| range(cluster, behind).space.is_idle());
    }
}

#[test]
fn cancelled_reads_keep_no_place_although_they_have_no_result_yet() {
    let mut cluster = small();
    cluster.write(10_000..10_100, 200);
    let leader = cluster.await_leader();
    cluster.until("it reads from disk", |cluster| !range(cluster, leader).space.is_all_hot());
    let host = cluster.host(leader);
    let begins = |host: &mut Host| {
        let before = host.reads.in_flight();
        host.read(RANGE, Read { priority: Priority::Background, ..Read::new(0, vec![Span::ALL], (1, 1)) });
        host.reads.in_flight() > before
    };
    assert!((0..100).any(|_| !begins(host)), "there is a limit");
    host.reads.cancel(RANGE, &mut host.replicas.ranges);
    assert!(begins(host));
}

#[test]
fn a_snapshot_survives_the_end_of_its_leader() {
    let (mut cluster, _) = amid_a_snapshot();
    let old = cluster.await_leader();
    cluster.cut_off(old);
    cluster.until("another leads", |cluster| cluster.leader().is_some_and(|at| at != old));
    let rest: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    cluster.await_agreement(&rest);
    cluster.net.cut.clear();
    cluster.await_agreement(&[0, 1, 2]);
}

#[test]
fn a_crash_in_the_middle_of_a_snapshot_leaves_the_old_state() {
    let mut cluster = small();
    cluster.net.bulk_delay = Duration::from_millis(200);
    let behind = leave_behind(&mut cluster);
    cluster.stop(behind);
    cluster.start(behind);
    let before = cluster.group(behind).expect("it is up").last();
    cluster.net.cut.clear();
    cluster.until("some of it is there", |cluster| has_chunks(cluster, behind));
    cluster.stop(behind);
    cluster.start(behind);
    assert_eq!(cluster.group(behind).expect("it is up").last(), before);
    cluster.await_agreement(&[0, 1, 2]);
}

#[test]
fn a_snapshot_takes_the_place_of_a_longer_log_that_came_to_nothing() {
    let mut cluster = small();
    cluster.write(0..5, 200);
    let old = cluster.await_leader();
    cluster.cut_off(old);
    // More than the others write until they have compacted, however slow that is.
    for key in 1_000..1_200_u64 {
        cluster.record(old, &key.to_be_bytes(), b"lost");
        cluster.round();
    }
    cluster.until("another leads", |cluster| cluster.leader().is_some_and(|at| at != old));
    let mut key = 5;
    let is_compacted = |cluster: &Cluster| {
        let new = cluster.leader().and_then(|at| cluster.group(at));
        new.is_some_and(|group| group.log_start().index.0 > 10)
    };
    while !is_compacted(&cluster) {
        cluster.write(key..key + 3, 400);
        key += 3;
        cluster.pass(Duration::from_millis(20));
    }
    let last = |cluster: &Cluster, at: usize| cluster.group(at).expect("it is up").last().index;
    let new = cluster.await_leader();
    assert!(last(&cluster, old) > last(&cluster, new), "it has more, and none of it counts");
    cluster.net.cut.clear();
    cluster.until("a snapshot begins", |cluster| is_receiving(cluster, old));
    cluster.await_agreement(&[0, 1, 2]);
    // The replaced entries are gone from the disk too.
    cluster.stop(old);
    cluster.start(old);
    cluster.await_agreement(&[0, 1, 2]);
    assert!(!cluster.records(old).contains_key(&1_000_u64.to_be_bytes()[..]));
}

#[test]
fn one_snapshot_is_enough_however_much_is_written_meanwhile() {
    let (mut cluster, behind) = amid_a_snapshot();
    let mut key = 1_000_000;
    while is_receiving(&cluster, behind) {
        cluster.write(key..key + 1, 200);
        key += 1;
    }
    let leader = cluster.await_leader();
    let end = cluster.group(leader).expect("it is up").last().index;
    cluster.until("it has caught up", |cluster| {
        assert!(!is_receiving(cluster, behind), "it needs another one");
        cluster.group(behind).is_some_and(|group| group.last().index >= end)
    });
    cluster.until("the log is kept for nobody", |cluster| {
        cluster.seats.iter().flatten().all(|seat| seat.host.offers.is_empty())
    });
}

#[test]
fn the_leader_counts_a_replica_as_complete_only_after_its_snapshot() {
    let (mut cluster, behind) = amid_a_snapshot();
    let complete = |cluster: &Cluster| {
        let hosts = || cluster.seats.iter().flatten().map(|seat| &seat.host);
        let leader = hosts().find(|host| host.leads(RANGE))?;
        Some(hosts().filter(|host| leader.is_complete_on(RANGE, host.replicas.node)).count())
    };
    assert_eq!(complete(&cluster), Some(2));
    cluster.until("all count", |cluster| complete(cluster) == Some(3));
    assert!(!is_receiving(&cluster, behind));
}
