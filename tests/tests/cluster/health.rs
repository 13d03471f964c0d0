//! Readiness is about one node: ranges without a leader are reported, and only a node that is cut off is not ready.

use super::ranges::{list, range};
use super::replication::{leave_sessions, until_replicated};
use bifro_tests::cluster::{cluster_with_ids, id, wait_for};
use bifro_tests::{Broker, PATIENCE, http};
use serde_json::Value;
use std::time::{Duration, Instant};

/// More than the time without a leader that `/readyz` takes for an election.
const LASTING_S: u64 = 6;
/// Enough that every range has some.
pub(crate) const SESSIONS: u32 = 128;

/// Waits until the node's report of ranges without a leader satisfies `wanted`.
fn until_leaderless(node: &Broker, wanted: impl Fn(&Value) -> bool) {
    let deadline = Instant::now() + 4 * PATIENCE;
    loop {
        let page: Value = serde_json::from_str(&http::get(node.address("admin"), "/api/v1/ranges").body).expect("JSON");
        if wanted(&page["leaderless"]) {
            return;
        }
        assert!(Instant::now() < deadline, "{page}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The answer of `/readyz` once ranges have been without a leader for long.
fn readiness_in_outage(node: &Broker) -> (u16, String) {
    until_leaderless(node, |leaderless| leaderless["for_s"].as_u64() >= Some(LASTING_S));
    let answer = http::get(node.address("admin"), "/readyz");
    (answer.status, answer.body)
}

/// Five nodes with sessions, of which two voters of `inbox:0` are killed and evicted. Returns the others.
pub(crate) fn three_of_five() -> Vec<Broker> {
    // With some ids, two voters of inbox:0 would take most ranges with them.
    let nodes = cluster_with_ids(&[1, 2, 3, 4, 5], "eviction_grace_s = 3\n");
    until_replicated(&nodes);
    leave_sessions(&nodes[0], SESSIONS);
    assert_eq!(nodes[0].metric_by_shard("bifro_sessions_unled"), [0.0]);
    let ranges = list(&nodes[0], &["--kind", "inbox"]);
    let voters: Vec<_> = ranges.iter().map(|range| range["voters"].as_array().expect("a list")).collect();
    let pairs = [[0, 1], [0, 2], [1, 2]].map(|pair| pair.map(|at| &voters[0][at]));
    let lost = |pair: &[_; 2]| voters.iter().filter(|of| pair.iter().all(|&voter| of.contains(voter))).count();
    let pair = pairs.into_iter().find(|pair| 2 * lost(pair) < ranges.len()).expect("most ranges keep a majority");
    let (killed, left): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| pair.contains(&&id(node).into()));
    killed.into_iter().for_each(|node| drop(node.crash()));
    for node in &left {
        wait_for(node, &["alive", "alive", "alive", "evicted", "evicted"]);
    }
    left
}

#[test]
fn three_of_five_nodes_are_ready_and_two_are_not() {
    let mut nodes = three_of_five();
    for node in &nodes {
        assert_eq!(readiness_in_outage(node), (200, "ready\n".to_owned()));
    }
    drop(nodes.remove(0).crash());
    for node in &nodes {
        wait_for(node, &["alive", "alive", "evicted", "evicted", "evicted"]);
        let (status, why) = readiness_in_outage(node);
        assert!(status == 503 && why.starts_with("cut off from 3 of the 5 nodes"), "{status} {why}");
    }
}

#[test]
fn a_node_that_restarts_beside_lost_ranges_becomes_ready_and_estimates_their_sessions() {
    let mut nodes = three_of_five();
    let node = nodes.remove(0).crash().restart();
    assert_eq!(readiness_in_outage(&node), (200, "ready\n".to_owned()));
    until_leaderless(&node, |leaderless| leaderless["sessions"].as_u64() > Some(0));
    assert!(node.metric("bifro_sessions_unled") > 0.0);
    let (done, told) = range(&node, &["list"]);
    let last = told.lines().last().unwrap_or_default();
    assert!(done && last.contains(" s, with about ") && last.contains(" sessions: inbox:0"), "{told}");
}
