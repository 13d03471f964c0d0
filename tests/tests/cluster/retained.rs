//! A subscriber ends with the newest retained values, whichever node fails.

use super::replication::{replicated, replicated_with, until_replicated};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS::AtLeastOnce;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::cluster::{SECRET, begin, free_address, wait_for};
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE, Received};
use std::collections::BTreeMap;

fn retain(client: &mut Client, topic: &str, value: &str) {
    client.publish(topic, value.as_bytes(), AtLeastOnce, true);
    let answer = client.recv();
    assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
}

fn persistent(node: &Broker, id: &str) -> Client {
    Client::connect_with(node.tcp(), &ConnectOptions { clean: false, ..ConnectOptions::new(V311, id) }).0
}

fn topic_and_value(received: &Received) -> (String, String) {
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    (publish.topic.to_owned(), String::from_utf8_lossy(publish.payload).into_owned())
}

fn value_at(node: &Broker, topic: &str) -> String {
    let mut reader = Client::connect(node.tcp(), V5, "reader");
    reader.subscribe(topic, AtLeastOnce);
    topic_and_value(&reader.recv_publish()).1
}

#[test]
fn the_sessions_of_a_killed_node_get_the_retained_messages_that_they_have_not_acknowledged() {
    let mut nodes = replicated(3);
    let mut device = Client::connect(nodes[0].tcp(), V5, "device");
    ["r/door", "r/lamp"].iter().for_each(|topic| retain(&mut device, topic, "old"));
    let ids = ["a", "b", "c", "d", "served"];
    let mut panels = ids.map(|id| persistent(&nodes[2], id));
    panels.iter_mut().for_each(|panel| _ = panel.subscribe("r/#", AtLeastOnce));
    panels[4].recv_publishes(2);
    // Its answer shows that the acknowledgements are stored.
    panels[4].subscribe("other", AtLeastOnce);
    let _killed = nodes.remove(2).crash();
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    retain(&mut device, "r/lamp", "new");
    for id in &ids[..4] {
        let last: BTreeMap<_, _> = persistent(&nodes[1], id).recv_publishes(3).iter().map(topic_and_value).collect();
        assert_eq!(last.into_values().collect::<Vec<_>>(), ["old", "new"], "{id}");
    }
    let mut served = persistent(&nodes[1], "served");
    assert_eq!(topic_and_value(&served.recv_publish()).1, "new");
    served.expect_silence();
}

#[test]
fn a_returning_node_gets_the_values_that_the_others_have_on_disk_only() {
    let mut nodes = replicated_with(3, "[node]\nmemory_budget_mib = 64\n");
    let away = nodes.remove(2).crash();
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    let (mut device, value) = (Client::connect(nodes[0].tcp(), V5, "device"), |n: u32| format!("{n:050000}"));
    (0..600).for_each(|n| retain(&mut device, &format!("r/{n}"), &value(n)));
    let back = away.restart();
    // The copy takes what a busy machine leaves, so only a lack of progress is a fault.
    let mut copied = 0.0;
    while copied < 600.0 {
        copied = back.wait_for_metric("bifro_retained_messages", |count| count > copied);
    }
    assert!(nodes.iter().any(|node| node.metric("bifro_retained_disk_reads_total") > 0.0));
    (0..600).step_by(57).for_each(|n| assert!(value_at(&back, &format!("r/{n}")) == value(n), "{n}"));
}

#[test]
fn packets_that_have_waited_through_a_freeze_replace_neither_a_value_nor_a_connection() {
    let nodes = replicated(3);
    let mut before = Client::connect(nodes[2].tcp(), V5, "device");
    nodes[2].signal(libc::SIGSTOP);
    nodes[..2].iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    before.publish("lamp", b"old", AtLeastOnce, true);
    let mut attempt = Client::open(nodes[2].tcp(), V5);
    attempt.send_bytes(&ConnectOptions::new(V5, "device").encode());
    let mut moved = Client::connect(nodes[0].tcp(), V5, "device");
    retain(&mut moved, "lamp", "new");
    nodes[2].signal(libc::SIGCONT);
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    until_replicated(&nodes);
    nodes.iter().for_each(|node| assert_eq!(value_at(node, "lamp"), "new"));
    retain(&mut moved, "door", "still connected");
    assert_eq!(nodes[2].metric("bifro_connections_stale_total"), 2.0);
}

/// Three nodes, of which the first `count` lack the role `retain`.
fn with_front_ends(count: usize) -> Vec<Broker> {
    let addresses = [(); 3].map(|()| free_address());
    let start = |i: usize| begin(addresses[i], &addresses[..1], &format!("[roles]\nretain = {}", i >= count), SECRET);
    let nodes: Vec<_> = (0..3).map(|i| start(i).until_ready()).collect();
    until_replicated(&nodes);
    nodes
}

#[test]
fn a_request_that_has_waited_in_a_frozen_retain_node_replaces_no_value() {
    let nodes = with_front_ends(1);
    let mut device = Client::connect(nodes[0].tcp(), V5, "device");
    // The front end asks one of the two.
    for frozen in &nodes[1..] {
        frozen.signal(libc::SIGSTOP);
        retain(&mut device, "lamp", "old");
        retain(&mut device, "lamp", "new");
        frozen.signal(libc::SIGCONT);
        nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
        until_replicated(&nodes);
        assert_eq!(value_at(&nodes[0], "lamp"), "new");
    }
}

#[test]
fn a_lookup_that_fails_ends_the_connection_and_a_session_repeats_it() {
    let mut nodes = with_front_ends(2);
    let mut clean = Client::connect(nodes[0].tcp(), V5, "clean");
    retain(&mut clean, "lamp", "on");
    let store = nodes.remove(2).stop();
    let mut panel = persistent(&nodes[0], "panel");
    panel.subscribe("lamp", AtLeastOnce);
    clean.subscribe("lamp", AtLeastOnce);
    assert!(matches!(panel.recv_within(2 * PATIENCE), Some(None)));
    clean.expect_disconnect(Reason::SERVER_BUSY);
    let _store = store.restart();
    assert_eq!(topic_and_value(&persistent(&nodes[0], "panel").recv_publish()).1, "on");
}
