//! A voter that returns gets what it has missed in pieces, from the log or from a snapshot.

use super::cluster::{Cluster, RANGE};
use bifro_core::ports::Lane;
use std::time::Duration;

const MISSED_BYTES: usize = 40 * 5_000;

/// A cluster whose third seat has just returned, once for each source.
fn returned() -> impl Iterator<Item = Cluster> {
    [false, true].into_iter().map(|needs_snapshot| {
        let mut cluster = Cluster::new(3, 0, |settings| {
            settings.space.buffer_bytes = if needs_snapshot { 4_096 } else { usize::MAX };
            settings.replication.raft.tail_bytes_max = 20_000;
        });
        cluster.stop(2);
        cluster.write(0..40, 5_000);
        cluster.until("the logs are compacted", |cluster| {
            (0..2).all(|at| cluster.group(at).is_some_and(|group| (group.log_start().index.0 > 0) == needs_snapshot))
        });
        cluster.start(2);
        cluster.net.bytes.fill(0);
        cluster
    })
}

#[test]
fn what_was_missed_takes_the_bulk_lane_once_and_within_the_limit() {
    for mut cluster in returned() {
        (0..2).for_each(|at| cluster.cells(at).set_move_limit(MISSED_BYTES as u64 / 2));
        let began = cluster.now;
        cluster.await_agreement(&[0, 1, 2]);
        assert_eq!([Lane::Bulk, Lane::Control].map(|lane| cluster.net.bytes[lane as usize] * 4 / MISSED_BYTES), [4, 0]);
        assert!(cluster.now.since(began) > Duration::from_millis(1_700));
    }
}

#[test]
fn a_lane_that_stands_still_collects_little_and_fails_no_transfer() {
    for mut cluster in returned() {
        cluster.net.bulk_delay = Duration::from_secs(3_600);
        cluster.until("the first piece", |cluster| cluster.net.bytes[Lane::Bulk as usize] > 0);
        let receiving = cluster.host(2).installs.get(RANGE).is_some();
        let end = cluster.now + cluster.settings.replication.transfer_idle_timeout * 4 / 3;
        while cluster.now < end {
            cluster.round();
            assert_eq!(cluster.host(2).installs.get(RANGE).is_some(), receiving);
        }
        assert!(cluster.net.bytes[Lane::Bulk as usize] < MISSED_BYTES / 4, "{:?}", cluster.net.bytes);
    }
}

#[test]
fn a_voter_that_the_quorum_needs_waits_neither_for_the_bulk_lane_nor_for_the_limit() {
    for mut cluster in returned() {
        cluster.net.bulk_delay = Duration::from_secs(3_600);
        (0..2).for_each(|at| cluster.cells(at).set_move_limit(1));
        cluster.until("the first piece", |cluster| cluster.net.bytes[Lane::Bulk as usize] > 0);
        let leader = cluster.await_leader();
        cluster.stop(1 - leader);
        cluster.write(40..41, 10);
        cluster.await_agreement(&[leader, 2]);
        assert!(cluster.net.bytes[Lane::Control as usize] > MISSED_BYTES);
    }
}
