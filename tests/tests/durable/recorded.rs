//! This version opens copies of the data directories of version 0.1, in `tests/fixtures/v0.1`, with all their data.
//!
//! ```sh
//! BIFRO_RECORD=1 cargo test --workspace --test broker recorded::    # records them with the broker of 0.1
//! ```
//! To break compatibility on purpose, first change `FORMAT` in store/src/data_dir.rs, so that an older version refuses
//! the new format with a clear error. Users then need a migration.

use super::payload;
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS::{AtLeastOnce, ExactlyOnce};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::cluster::{SECRET, free_address, table};
use bifro_tests::foreign::{checkout, has};
use bifro_tests::process::{Crashed, binaries, fresh_dir};
use bifro_tests::release::{Release, until_served};
use bifro_tests::{Broker, Client, ConnectOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Sessions may be kept for ever: a recording is read years later.
pub(super) const ENDLESS: &str = "[tenant_defaults]\nsession_expiry_max_s = 4294967295\n";

const SESSIONS: [(bifro_core::client::Version, &str); 2] = [(V5, "five"), (V311, "three")];

fn fixture(name: &str) -> PathBuf {
    checkout().join("tests/fixtures/v0.1").join(name)
}

/// A session that never ends, where [`ENDLESS`] lets it.
pub(super) fn endless(version: bifro_core::client::Version, client_id: &str) -> ConnectOptions {
    let mut options = ConnectOptions { clean: false, ..ConnectOptions::new(version, client_id) };
    if version == V5 {
        PropertyWriter::new(&mut options.properties).u32(PropertyId::SessionExpiryInterval, u32::MAX);
    }
    options
}

pub(super) fn run(command: &mut Command) {
    assert!(command.status().expect("it runs").success(), "{command:?}");
}

/// Nodes with these data directories: a cluster on these addresses, or, without any, one that stands alone.
fn start(program: &Path, data: &[PathBuf], addresses: &[SocketAddr]) -> Vec<Broker> {
    let begin = |(at, data): (usize, &PathBuf)| {
        let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
        let cluster = addresses.get(at).map_or_default(|&here| table(here, addresses, ""));
        let config = format!("[node]\ndata_dir = {data:?}\n{listener}{cluster}{ENDLESS}");
        Broker::begin_as(program, 1, &config, &[("cluster.secret", SECRET)])
    };
    let nodes: Vec<Broker> = data.iter().enumerate().map(begin).collect();
    let nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    if !addresses.is_empty() {
        until_served(&nodes);
    }
    nodes
}

pub(super) fn publish(publisher: &mut Client, topic: &str, text: &str, is_retained: bool) {
    publisher.publish(topic, text.as_bytes(), AtLeastOnce, is_retained);
    let answer = publisher.recv();
    assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
}

/// Has the released broker fill the directories, with a restart in between, and end so.
fn record(data: &[PathBuf], addresses: &[SocketAddr], end: fn(Broker) -> Crashed) {
    let program = Release::V0_1.broker().expect("the broker that is to leave them");
    let nodes = start(&program, data, addresses);
    let broker = &nodes[0];
    for (version, id) in SESSIONS {
        let (mut client, _) = Client::connect_with(broker.tcp(), &endless(version, id));
        client.subscribe("q/#", ExactlyOnce);
        client.disconnect();
    }
    let mut publisher = Client::connect(broker.tcp(), V5, "publisher");
    publish(&mut publisher, "q/1", "in the base", false);
    publish(&mut publisher, "r/1", "retained in the base", true);
    publish(&mut publisher, "r/cleared", "for a while", true);
    nodes.into_iter().for_each(|node| _ = node.terminate());
    let nodes = start(&program, data, addresses);
    let mut publisher = Client::connect(nodes[0].tcp(), V5, "publisher");
    publish(&mut publisher, "q/2", "in the log", false);
    assert_eq!(publisher.publish_exactly_once("q/3", b"exactly once"), Reason::SUCCESS);
    publish(&mut publisher, "r/2", "retained in the log", true);
    publish(&mut publisher, "r/cleared", "", true);
    nodes.into_iter().for_each(|node| _ = end(node));
}

/// An archive with the directories of so many nodes, which ended so.
fn open_archive(name: &str, nodes: u16, end: fn(Broker) -> Crashed) {
    if !has(&["tar", "gzip"]) {
        return;
    }
    let data = |dir: &Path| (0..nodes).map(|node| dir.join(node.to_string())).collect::<Vec<_>>();
    let members = 0..if nodes > 1 { nodes } else { 0 };
    if std::env::var_os("BIFRO_RECORD").is_some() {
        let dir = fresh_dir("recording");
        // Nodes remember these addresses, so no test may have them.
        let addresses: Vec<_> = members.clone().map(|node| ([127, 0, 0, 1], 19_700 + 3 * node).into()).collect();
        record(&data(&dir), &addresses, end);
        run(Command::new("tar").args(["--exclude=LOCK", "-czSf"]).arg(fixture(name)).arg(".").current_dir(&dir));
    }
    let dir = fresh_dir("recorded");
    run(Command::new("tar").arg("-xzf").arg(fixture(name)).current_dir(&dir));
    check(&data(&dir), &members.map(|_| free_address()).collect::<Vec<_>>());
    std::fs::remove_dir_all(dir).expect("the directory is ours");
}

#[test]
fn a_node_that_stood_alone_and_was_stopped_has_everything() {
    open_archive("single-stopped.tar.gz", 1, Broker::stop);
}

#[test]
fn a_node_that_stood_alone_and_was_killed_has_everything() {
    open_archive("single-killed.tar.gz", 1, Broker::crash);
}

#[test]
fn three_nodes_that_were_killed_have_everything() {
    open_archive("cluster-killed.tar.gz", 3, Broker::crash);
}

#[test]
fn the_only_node_of_a_cluster_that_was_killed_has_everything() {
    let dir = fresh_dir("recorded");
    run(Command::new("cp").arg("-a").arg(fixture("data")).arg(&dir));
    check(&[dir.join("data")], &[free_address()]);
    std::fs::remove_dir_all(dir).expect("the directory is ours");
}

/// What each recording must hold.
fn check(data: &[PathBuf], addresses: &[SocketAddr]) {
    let nodes = start(&binaries().join("bifro-uring"), data, addresses);
    nodes.iter().for_each(|node| assert_eq!(node.metric("bifro_retained_messages"), 2.0));
    let broker = nodes.last().expect("one at least");
    let mut clients = SESSIONS.map(|(version, id)| {
        let (mut client, connack) = Client::connect_with(broker.tcp(), &endless(version, id));
        assert!(matches!(connack.packet(), Packet::ConnAck(ack) if ack.session_present), "{id}");
        let texts: Vec<String> = client.recv_publishes(3).iter().map(payload).collect();
        assert_eq!(texts, ["in the base", "in the log", "exactly once"], "{id}");
        client
    });
    publish(&mut Client::connect(broker.tcp(), V5, "publisher"), "q/4", "new", false);
    for client in &mut clients {
        assert_eq!(payload(&client.recv_publishes(1)[0]), "new", "its subscription holds");
        client.subscribe("r/#", AtLeastOnce);
        let mut retained: Vec<String> = client.recv_publishes(2).iter().map(payload).collect();
        retained.sort();
        assert_eq!(retained, ["retained in the base", "retained in the log"]);
        client.expect_silence();
    }
}
