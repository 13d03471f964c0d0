//! The voters of ranges when nodes leave or fail: a majority of the previous voters keeps a range available.

use super::replication::{replicated, resume, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::client::Client;
use bifro_tests::cluster::{SECRET, begin, free_address, node, wait_for};
use std::net::SocketAddr;

fn sum(nodes: &[Broker], name: &str) -> f64 {
    nodes.iter().map(|node| node.metric(name)).sum()
}

/// A session that is to outlive what happens.
fn leave(node: &Broker, id: &str) {
    let (mut client, _) = resume(node, id);
    client.subscribe(&format!("for/{id}"), QoS::AtLeastOnce);
    client.disconnect();
}

/// Every range has a leader, and the session is as it was left.
fn serves(nodes: &[Broker], id: &str) {
    for node in nodes {
        node.wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
    }
    for node in nodes {
        assert!(resume(node, id).1, "its session is there");
        let mut publisher = Client::connect(node.tcp(), Version::V5, "publisher");
        assert_eq!(publisher.publish_acked(&format!("for/{id}"), b"still"), Reason::SUCCESS);
    }
}

/// As one that has died is.
#[test]
fn a_node_that_was_stopped_is_expected_back_with_its_votes() {
    let mut nodes = replicated(3);
    let ranges = sum(&nodes, "bifro_ranges_led");
    leave(&nodes[0], "s");
    let stopped = nodes.remove(0).stop();
    wait_for(&nodes[0], &["alive", "alive", "left"]);
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
    let missed = |nodes: &[Broker]| sum(nodes, "bifro_ranges_degraded");
    nodes[1].wait_for_metric("bifro_ranges_degraded", |_| missed(&nodes) == ranges);
    drop(nodes.remove(0).crash());
    nodes.push(stopped.restart());
    serves(&nodes, "s");
}

/// The ones that come first do not go on without those that are late.
#[test]
fn a_cluster_that_was_stopped_node_by_node_goes_on_with_any_two() {
    let nodes = replicated(3);
    let ranges = sum(&nodes, "bifro_ranges_led");
    leave(&nodes[0], "s");
    let mut stopped: Vec<_> = nodes.into_iter().map(Broker::stop).collect();
    let broken = stopped.pop();
    let mut nodes: Vec<Broker> = stopped.into_iter().map(|node| node.begin_again()).collect();
    nodes = nodes.into_iter().map(Broker::until_ready).collect();
    serves(&nodes, "s");
    nodes[1].wait_for_metric("bifro_ranges_degraded", |_| sum(&nodes, "bifro_ranges_degraded") == ranges);
    drop(nodes.remove(0).crash());
    nodes.extend(broken.map(|node| node.restart()));
    serves(&nodes, "s");
}

/// It is not waited for the eviction of the dead one, which cannot come back there.
#[test]
fn an_empty_node_at_the_address_of_a_dead_one_takes_its_places_at_once() {
    let bind: Vec<SocketAddr> = (0..3).map(|_| free_address()).collect();
    let nodes: Vec<Broker> = bind.iter().map(|&here| begin(here, &bind, "", SECRET)).collect();
    let mut nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    until_replicated(&nodes);
    let ranges = sum(&nodes, "bifro_ranges_led");
    leave(&nodes[0], "s");
    drop(nodes.remove(2).crash());
    nodes.push(node(bind[2], &bind, "", SECRET));
    nodes[0].wait_for_metric("bifro_ranges_held", |held| held == ranges);
    nodes[2].wait_for_metric("bifro_ranges_held", |held| held == ranges);
    until_replicated(&nodes);
    assert_eq!(sum(&nodes, "bifro_ranges_degraded"), 0.0);
    drop(nodes.remove(0).crash());
    serves(&nodes, "s");
}
