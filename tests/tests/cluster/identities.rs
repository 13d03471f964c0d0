//! Node identity with copied or stale data directories and changed addresses.

use super::genesis::remove_cluster_table;
use super::ranges::range;
use super::recovery::{UNUSABLE, publish_to_all, recover_all, remove_lost, seeds, until_equal};
use super::replication::{leave_sessions, payload, resume, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::client::Client;
use bifro_tests::cluster::{cluster, cluster_id, free_address, id, page, wait_for};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, PATIENCE};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// What every copied node is started with that is to be apart.
const APART: [&str; 2] = ["--as-new-cluster", "trial"];

fn all_see(nodes: &[Broker], statuses: &[&str]) {
    for node in nodes {
        wait_for(node, statuses);
    }
}

/// Has the configuration name these addresses instead of those.
fn move_to(node: &Crashed, from: &[SocketAddr], to: &[SocketAddr]) {
    let file = node.dir.join("node.toml");
    let text = std::fs::read_to_string(&file).expect("its configuration");
    let moved = from.iter().zip(to).fold(text, |text, (from, to)| text.replace(&from.to_string(), &to.to_string()));
    std::fs::write(&file, moved).expect("written");
}

/// A three-node cluster with 16 sessions of one message each and a retained message. Also returns copies of its
/// directories, with their own addresses and seeds.
fn copied() -> (Vec<Broker>, Vec<Crashed>) {
    let (bind, nodes) = seeds(3);
    leave_sessions(&nodes[1], 16);
    publish_to_all(&nodes[1], "p", "before");
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "r");
    publisher.publish("state", b"kept", QoS::AtLeastOnce, true);
    assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    for node in &nodes {
        node.wait_for_metric("bifro_retained_messages", |messages| messages == 1.0);
    }
    until_equal(&nodes[0]);
    let crashed: Vec<Crashed> = nodes.into_iter().map(Broker::crash).collect();
    let copies: Vec<Crashed> = crashed.iter().map(Crashed::copy).collect();
    let elsewhere: Vec<SocketAddr> = bind.iter().map(|_| free_address()).collect();
    copies.iter().for_each(|copy| move_to(copy, &bind, &elsewhere));
    let nodes: Vec<Broker> = crashed.into_iter().map(Crashed::begin_again).collect();
    let nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    all_see(&nodes, &["alive"; 3]);
    (nodes, copies)
}

/// Everything that was stored is there, and nothing else.
fn assert_stored(nodes: &[Broker]) {
    for turn in 0..16 {
        let (mut client, present) = resume(&nodes[turn % nodes.len()], &format!("s{turn}"));
        assert!(present, "s{turn}");
        assert_eq!(payload(&mut client), "before");
    }
    for node in nodes {
        let mut subscriber = Client::connect(node.tcp(), Version::V5, "reader");
        subscriber.subscribe("state", QoS::AtLeastOnce);
        assert!(matches!(subscriber.recv_publish().packet(), Packet::Publish(publish) if publish.payload == b"kept"));
    }
}

#[test]
fn copies_of_the_nodes_of_a_running_cluster_end_and_say_how_they_can_be_started() {
    let (mut nodes, copies) = copied();
    for _ in 0..3 {
        let started: Vec<Broker> = copies.iter().map(|copy| copy.copy().begin_again()).collect();
        for mut copy in started {
            assert_eq!(copy.wait(3 * PATIENCE).code(), UNUSABLE, "{:?}", copy.log_lines());
            let told = copy.log_lines().join("\n");
            assert!(told.contains("is already running") && told.contains("--as-new-cluster NAME"), "{told}");
        }
    }
    for node in &mut nodes {
        node.assert_alive();
        wait_for(node, &["alive"; 3]);
        assert_eq!(node.metric("bifro_cluster_deaths_total"), 0.0);
    }
    assert_stored(&nodes);
}

#[test]
fn copies_that_are_started_apart_are_a_cluster_with_all_that_was_stored() {
    let (nodes, copies) = copied();
    let apart: Vec<Broker> = copies.into_iter().map(|copy| copy.begin_with(&APART)).collect();
    let apart: Vec<Broker> = apart.into_iter().map(Broker::until_ready).collect();
    for node in nodes.iter().chain(&apart) {
        wait_for(node, &["alive"; 3]);
        assert_eq!(node.metric("bifro_cluster_handshakes_refused_total"), 0.0, "they never meet");
    }
    assert_ne!(cluster_id(&apart[0]), cluster_id(&nodes[0]));
    until_replicated(&apart);
    publish_to_all(&apart[0], "p", "apart");
    assert_stored(&apart);
    let made = cluster_id(&apart[0]);
    let apart: Vec<Crashed> = apart.into_iter().map(Broker::crash).collect();
    let apart: Vec<Broker> = apart.into_iter().map(|copy| copy.begin_with(&APART)).collect();
    let apart: Vec<Broker> = apart.into_iter().map(Broker::until_ready).collect();
    assert_eq!(cluster_id(&apart[2]), made, "the flag may stay");
    for turn in 0..16 {
        let (mut client, _) = resume(&nodes[0], &format!("s{turn}"));
        assert_eq!(payload(&mut client), "before");
        client.disconnect();
    }
}

#[test]
fn one_copied_node_of_three_goes_on_alone_with_what_it_has() {
    let (nodes, mut copies) = copied();
    let others: Vec<String> = nodes[1..].iter().map(id).collect();
    let copy = copies.remove(0).begin_with(&APART).until_ready();
    others.iter().for_each(|other| assert!(remove_lost(&copy, other).0));
    let (done, told) = recover_all(&copy);
    assert!(done && told.contains("continues on"), "{told}");
    assert_stored(&[copy]);
    assert!(range(&nodes[0], &["list"]).0);
    all_see(&nodes, &["alive"; 3]);
}

#[test]
fn a_member_does_not_start_without_its_cluster_and_returns_unharmed() {
    let (_, mut nodes) = seeds(3);
    leave_sessions(&nodes[0], 16);
    let stopped = nodes.pop().expect("three").stop();
    let copy = stopped.copy();
    remove_cluster_table(&copy);
    let mut alone = copy.begin_again();
    assert_eq!(alone.wait(PATIENCE).code(), Some(1));
    let told = alone.log_lines().join("\n");
    assert!(told.contains("start this node with its [cluster] table again"), "{told}");
    std::fs::remove_dir_all(stopped.dir.join("data")).expect("it can be removed");
    std::fs::rename(alone.dir.join("data"), stopped.dir.join("data")).expect("what it has left");
    nodes.push(stopped.restart());
    publish_to_all(&nodes[2], "p", "after");
    until_equal(&nodes[0]);
    assert_eq!(payload(&mut resume(&nodes[2], "s0").0), "after");
}

#[test]
fn a_node_with_an_older_disk_ends_and_says_so_every_time() {
    let mut nodes = cluster(3);
    let stopped = nodes.pop().expect("three").stop();
    let backup = stopped.copy();
    let lost = stopped.restart().crash();
    all_see(&nodes, &["alive", "alive", "dead"]);
    std::fs::remove_dir_all(lost.dir.join("data")).expect("the disk is broken");
    for _ in 0..3 {
        let mut restored = backup.copy().begin_again();
        assert_eq!(restored.wait(3 * PATIENCE).code(), UNUSABLE, "{:?}", restored.log_lines());
        let told = restored.log_lines().join("\n");
        assert!(told.contains("is older than the cluster's record") && told.contains("empty data directory"), "{told}");
        std::fs::remove_dir_all(backup.dir.join("data")).expect("it can be removed");
        std::fs::rename(restored.dir.join("data"), backup.dir.join("data")).expect("what it has left");
    }
    all_see(&nodes, &["alive", "alive", "dead"]);
}

#[test]
fn a_killed_node_comes_back_at_once_also_at_another_address() {
    let (bind, mut nodes) = seeds(3);
    let gone = nodes.pop().expect("three").crash();
    let start = Instant::now();
    move_to(&gone, &bind[2..], &[free_address()]);
    let back = gone.begin_again().until_ready();
    for node in nodes.iter().chain([&back]) {
        wait_for(node, &["alive"; 3]);
    }
    eprintln!("back at another address after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(10));
}

#[test]
fn a_node_that_is_started_alone_names_those_it_knows_from_before() {
    let (_, mut nodes) = seeds(3);
    let mut ids: Vec<String> = nodes.iter().map(id).collect();
    ids.sort_unstable();
    let first = nodes.remove(0).crash();
    nodes.into_iter().for_each(|node| drop(node.crash()));
    let file = first.dir.join("node.toml");
    let text = std::fs::read_to_string(&file).expect("its configuration");
    std::fs::write(&file, text.replace("ranges = 8", "ranges = 16")).expect("written");
    let alone = first.restart();
    wait_for(&alone, &["alive", "unseen", "unseen"]);
    let page = page(&alone);
    let known = page["nodes"].as_array().expect("a list").iter().map(|node| node["id"].as_str().expect("an id"));
    assert_eq!(known.collect::<Vec<_>>(), ids);
    alone.wait_for_log("how many ranges there are", |line| line.contains("store.ranges = 16 is ignored"));
}
