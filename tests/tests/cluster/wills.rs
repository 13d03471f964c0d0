//! Wills of clients whose node fails.

use super::replication::replicated_with;
use super::replication::{replicated, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::Broker;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{cluster_with, wait_for};
use serde_json::Value;
use std::collections::BTreeSet;

/// So that the tests need not wait long for wills.
const SHORT_GRACE: &str = "connection_grace_s = 1\n";

/// The client `c{n}`, whose will goes to `gone/{n}`.
pub(super) fn with_will(n: usize) -> ConnectOptions {
    let will = Some((format!("gone/{n}"), b"offline".to_vec(), QoS::AtLeastOnce, false, Vec::new()));
    ConnectOptions { will, ..ConnectOptions::new(Version::V311, &format!("c{n}")) }
}

/// Reads messages until they have come on this many topics.
pub(super) fn await_topics(reader: &mut Client, count: usize) {
    let mut topics = BTreeSet::new();
    while topics.len() < count {
        let received = reader.recv_publish();
        let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
        topics.insert(publish.topic.to_owned());
    }
}

#[test]
fn another_node_publishes_the_wills_of_clients_without_sessions_whose_node_is_dead() {
    let mut nodes = replicated_with(3, SHORT_GRACE);
    let mut reader = Client::connect(nodes[1].tcp(), Version::V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    let doomed = nodes.remove(0);
    let clients: Vec<_> = (0..8).map(|n| Client::connect_with(doomed.tcp(), &with_will(n))).collect();
    drop(doomed.crash());
    let mut told: Vec<String> = (reader.recv_publishes(8).iter())
        .map(|received| match received.packet() {
            Packet::Publish(publish) => publish.topic.to_owned(),
            other => panic!("not a publish: {other:?}"),
        })
        .collect();
    told.sort_unstable();
    assert_eq!(told, (0..8).map(|n| format!("gone/{n}")).collect::<Vec<_>>());
    reader.expect_silence();
    drop(clients);
}

#[test]
fn a_node_that_was_taken_for_dead_does_not_publish_wills_again() {
    const CLIENTS: usize = 24;
    let nodes = replicated_with(3, SHORT_GRACE);
    let mut reader = Client::connect(nodes[1].tcp(), Version::V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    let options = |n: usize| ConnectOptions { clean: n.is_multiple_of(2), ..with_will(n) };
    let mut old: Vec<_> = (0..CLIENTS).map(|n| Client::connect_with(nodes[0].tcp(), &options(n))).collect();
    nodes[0].signal(libc::SIGSTOP);
    assert_eq!(reader.recv_publishes(CLIENTS).len(), CLIENTS);
    let _moved: Vec<_> = (0..CLIENTS).map(|n| Client::connect_with(nodes[2].tcp(), &options(n))).collect();
    // The node finds half of its connections closed when it wakes. It ends the others when it has met the leaders.
    old.truncate(CLIENTS / 2);
    nodes[0].signal(libc::SIGCONT);
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    nodes[0].wait_for_metric("bifro_connections", |open| open == 0.0);
    nodes[0].wait_for_metric("bifro_routes_unknown", |unknown| unknown == 0.0);
    reader.expect_silence();
    assert_eq!(nodes.iter().map(|node| node.metric("bifro_wills_published_total")).sum::<f64>(), CLIENTS as f64);
    let events = |node: &Broker| node.metric("bifro_events_total{kind=\"will_disted\"}");
    assert_eq!(nodes.iter().map(events).sum::<f64>(), CLIENTS as f64);
}

#[test]
fn the_wills_of_a_node_that_stops_reach_the_sessions_that_it_hands_over() {
    const CLIENTS: usize = 20;
    let mut nodes = replicated(3);
    let mut readers: Vec<_> = (0..12).map(|n| resume(&nodes[1 + n % 2], &format!("reader{n}")).0).collect();
    readers.iter_mut().for_each(|reader| _ = reader.subscribe("gone/#", QoS::AtLeastOnce));
    let _clients: Vec<_> = (0..CLIENTS).map(|n| Client::connect_with(nodes[0].tcp(), &with_will(n))).collect();
    drop(nodes.remove(0).stop());
    readers.iter_mut().for_each(|reader| await_topics(reader, CLIENTS));
}

#[test]
fn all_wills_come_when_two_of_five_nodes_die_and_return() {
    const CLIENTS: usize = 100;
    let mut nodes = replicated_with(5, SHORT_GRACE);
    let mut reader = Client::connect(nodes[0].tcp(), Version::V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    let _clients: Vec<_> = (0..CLIENTS).map(|n| Client::connect_with(nodes[3 + n % 2].tcp(), &with_will(n))).collect();
    let ended: Vec<_> = nodes.drain(3..).map(Broker::crash).collect();
    nodes[0].wait_for_metric("bifro_wills_published_total", |wills| wills > 0.0);
    nodes.extend(ended.into_iter().map(|node| node.restart()));
    await_topics(&mut reader, CLIENTS);
}

#[test]
fn a_queue_learns_of_the_end_of_each_connection_of_a_killed_node() {
    const CLIENTS: usize = 12;
    const QUEUE: &str = "[[queue]]\nname = \"presence\"\nfilters = [\"$SYS/presence/#\"]\n";
    // The connections in the next events of one kind. A worker may get an event twice.
    let connections = |worker: &mut Client, reason: Value| {
        let mut found = BTreeSet::new();
        while found.len() < CLIENTS {
            let received = worker.recv_publishes(1).remove(0);
            let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
            let event: Value = serde_json::from_slice(publish.payload).expect("an event is JSON");
            if publish.topic.starts_with("$SYS/presence/c") && event["reason"] == reason {
                found.insert(event["connection"].to_string());
            }
        }
        found
    };
    let worker = |node: &Broker| {
        let mut worker = Client::connect(node.tcp(), Version::V5, "worker");
        assert_eq!(worker.subscribe("$queue/presence", QoS::AtLeastOnce), 1);
        worker
    };
    for is_alone in [true, false] {
        let mut nodes =
            if is_alone { vec![Broker::start(2, QUEUE)] } else { cluster_with(3, &[SHORT_GRACE, QUEUE].concat()) };
        if !is_alone {
            super::replication::until_replicated(&nodes);
        }
        let options = |n: usize| ConnectOptions {
            clean: n.is_multiple_of(2),
            will: with_will(n).will.filter(|_| n.is_multiple_of(3)),
            ..with_will(n)
        };
        let _clients: Vec<_> = (0..CLIENTS).map(|n| Client::connect_with(nodes[0].tcp(), &options(n))).collect();
        let begun = connections(&mut worker(&nodes[0]), Value::Null);
        let killed = nodes.remove(0).crash();
        nodes.extend(is_alone.then(|| killed.restart()));
        assert_eq!(connections(&mut worker(&nodes[0]), "node_lost".into()), begun);
    }
}

/// Sparkplug and many devices say "offline" with QoS 1, and "online" with QoS 0.
#[test]
fn no_message_with_qos_0_overtakes_the_will_before_it() {
    const RETURNS: usize = 60;
    let nodes = replicated(3);
    let mut readers = Vec::from_iter(nodes.iter().enumerate().map(|(at, node)| resume(node, &format!("r{at}")).0));
    // One message fills its window, so the later ones wait.
    let narrow = ConnectOptions { properties: vec![0x21, 0, 1], ..ConnectOptions::new(Version::V5, "narrow") };
    readers.push(Client::connect_with(nodes[1].tcp(), &narrow).0);
    readers.iter_mut().for_each(|reader| _ = reader.subscribe("gone/0", QoS::AtLeastOnce));
    for node in nodes.iter().cycle().take(RETURNS) {
        let (mut device, _) = Client::connect_with(node.tcp(), &with_will(0));
        device.publish("gone/0", b"online", QoS::AtMostOnce, false);
        // This waits until the message has reached the other nodes.
        device.subscribe("other", QoS::AtMostOnce);
    }
    for (at, reader) in readers.iter_mut().enumerate() {
        let mut balance = 0;
        for received in reader.recv_publishes(2 * RETURNS) {
            let is_birth = matches!(received.packet(), Packet::Publish(publish) if publish.payload == b"online");
            balance += if is_birth { 1 } else { -1 };
            assert!(balance <= 1, "reader {at} has got two births without the will between them");
        }
    }
}

#[test]
fn a_retained_will_is_dropped_if_its_topic_has_got_a_newer_value_since_its_node_died() {
    let mut nodes = replicated_with(3, "connection_grace_s = 8\n");
    let mut reader = Client::connect(nodes[1].tcp(), Version::V5, "reader");
    reader.subscribe("status/#", QoS::AtLeastOnce);
    let device = |node: &Broker, name: &str, id: &str| {
        let will = Some((format!("status/{name}"), b"offline".to_vec(), QoS::AtLeastOnce, true, Vec::new()));
        let options = ConnectOptions { will, ..ConnectOptions::new(Version::V311, id) };
        let mut client = Client::connect_with(node.tcp(), &options).0;
        client.publish(&format!("status/{name}"), b"online", QoS::AtLeastOnce, true);
        assert!(matches!(client.recv().packet(), Packet::PubAck(_)));
        client
    };
    let _before = ["back", "gone"].map(|name| device(&nodes[0], name, name));
    std::thread::sleep(std::time::Duration::from_secs(1));
    drop(nodes.remove(0).crash());
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    let _after = device(&nodes[0], "back", "another id");
    let sum = |name| nodes.iter().map(|node| node.metric(name)).sum::<f64>();
    bifro_tests::until("the late will is dropped", || sum("bifro_dropped_late_wills_total") == 1.0);
    let values = |client: &mut Client, count| {
        BTreeSet::from_iter(client.recv_publishes(count).iter().map(|received| match received.packet() {
            Packet::Publish(publish) => format!("{} {}", publish.topic, publish.payload.escape_ascii()),
            other => panic!("not a PUBLISH: {other:?}"),
        }))
    };
    let live = values(&mut reader, 4);
    assert!(live.contains("status/gone offline") && !live.contains("status/back offline"), "{live:?}");
    reader.expect_silence();
    reader.subscribe("status/+", QoS::AtLeastOnce);
    assert_eq!(Vec::from_iter(values(&mut reader, 2)), ["status/back online", "status/gone offline"]);
}
