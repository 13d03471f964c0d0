//! The routes of persistent sessions belong to their ranges, and outlive the leaders.

use super::health::{SESSIONS, three_of_five};
use super::replication::{leave_sessions, payload, resume, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{SECRET, cluster_on, free_address, node, page, wait_for};
use std::time::Duration;

const FETCHED: &str = "bifro_routes_fetched_total";

fn until_it_has(node: &Broker, routes: u32) {
    node.wait_for_metric("bifro_routes", |has| has == f64::from(routes));
    node.wait_for_metric("bifro_routes_unknown", |unknown| unknown == 0.0);
}

/// A client without a session. It tries several ids, because each belongs to a range, which must have a leader.
fn connect(node: &Broker, name: &str) -> Client {
    let attempt = |nth| {
        let mut client = Client::open(node.tcp(), Version::V5);
        client.send_bytes(&ConnectOptions::new(Version::V5, &format!("{name}-{nth}")).encode());
        let answer = client.recv_within(Duration::from_secs(1)).flatten()?;
        matches!(answer.packet(), Packet::ConnAck(ack) if ack.reason == Reason::SUCCESS).then_some(client)
    };
    (0..30).find_map(attempt).expect("most ranges have leaders")
}

fn talk(from: &Broker, to: &Broker) {
    let (mut speaker, mut listener) = (connect(from, "speaker"), connect(to, "listener"));
    listener.subscribe("bystanders", QoS::AtLeastOnce);
    assert_eq!(speaker.publish_acked("bystanders", b"hello"), Reason::SUCCESS);
    assert_eq!(payload(&mut listener), "hello");
}

#[test]
fn a_change_of_leader_moves_no_routes_and_a_node_that_returns_fetches_what_it_lacks() {
    let nodes = cluster_on(3, 2);
    until_replicated(&nodes);
    leave_sessions(&nodes[0], 60);
    nodes.iter().for_each(|node| until_it_has(node, 60));
    let before: Vec<f64> = nodes.iter().map(|node| node.metric(FETCHED)).collect();
    let mut publisher = connect(&nodes[2], "publisher");
    nodes[2].signal(libc::SIGSTOP);
    nodes[..2].iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    resume(&nodes[0], "s0").0.unsubscribe("q/0");
    let (mut late, _) = resume(&nodes[1], "late");
    (0..5).for_each(|nth| _ = late.subscribe(&format!("late/{nth}"), QoS::AtLeastOnce));
    nodes[2].signal(libc::SIGCONT);
    nodes.iter().for_each(|node| until_it_has(node, 64));
    assert_eq!(publisher.publish_acked("late/4", b"found"), Reason::SUCCESS);
    assert_eq!(payload(&mut late), "found");
    assert_eq!([0, 1, 2].map(|at| nodes[at].metric(FETCHED) - before[at]), [0.0, 0.0, 5.0]);
}

#[test]
fn publishes_go_on_beside_lost_ranges_also_on_a_node_that_joins_then() {
    let nodes = three_of_five();
    nodes.iter().for_each(|node| until_it_has(node, SESSIONS));
    let seed = page(&nodes[0])["nodes"].as_array().expect("a list").iter().find(|it| it["status"] == "alive").cloned();
    let seed = seed.and_then(|it| it["address"].as_str()?.parse().ok()).expect("a live node has an address");
    let joined = node(free_address(), &[seed], "", SECRET);
    until_it_has(&joined, SESSIONS);
    assert!(joined.metric("bifro_ranges_unled") > 0.0);
    talk(&nodes[0], &nodes[1]);
    talk(&joined, &nodes[2]);
}
