//! A large payload goes to each node once, is stored there once, and leaves the disk after its last receiver.

mod kills;

use super::replication::{replicated, resume, sum, until_replicated};
use super::roles::Workloads;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::release::{released, upgraded_from};
use bifro_tests::{Broker, Client, POLL, until};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const BYTES: usize = 1_000_000;
const SESSIONS: usize = 20;
/// Twice the collector's longest three rounds.
const COLLECTED_WITHIN: Duration = Duration::from_secs(60);

/// It begins with its number, and cannot be compressed.
fn firmware(number: u64) -> Vec<u8> {
    let mut rng = Prng::new(number);
    let words = std::iter::successors(Some(number), |_| Some(rng.next_u64())).take(BYTES / 8);
    Vec::from_iter(words.map(u64::to_le_bytes)).into_flattened()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = ["data/blobs", "data/blobs/new"].into_iter().flat_map(|it| dir.join(it).read_dir()).flatten();
    entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect()
}

fn until_files(nodes: &[Broker], count: usize) {
    let deadline = Instant::now() + COLLECTED_WITHIN;
    while let Some(found) = nodes.iter().map(|node| files(&node.dir)).find(|found| found.len() != count) {
        assert!(Instant::now() < deadline, "not {count} blobs: {found:?}");
        std::thread::sleep(POLL);
    }
}

fn subscribed(mut client: Client, filter: &str) -> Client {
    client.subscribe(filter, QoS::AtLeastOnce);
    client
}

fn sessions(nodes: &[Broker]) -> impl Iterator<Item = Client> {
    (0..SESSIONS).map(|n| resume(&nodes[n % nodes.len()], &format!("s{n}")).0)
}

fn leave_sessions(nodes: &[Broker]) {
    sessions(nodes).for_each(|client| subscribed(client, "fw").disconnect());
}

/// Sends all before the first answer, so that a small message could pass a large one.
fn publish(node: &Broker, payloads: &[&[u8]], retain: bool) {
    let mut client = Client::connect(node.tcp(), Version::V5, "");
    payloads.iter().for_each(|payload| _ = client.publish("fw", payload, QoS::AtLeastOnce, retain));
    for answer in payloads.iter().map(|_| client.recv()) {
        assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
    }
}

#[track_caller]
fn expect(mut client: Client, payloads: &[&[u8]]) {
    for (nth, payload) in payloads.iter().enumerate() {
        let received = client.recv_publish();
        let Packet::Publish(publish) = received.packet() else { unreachable!("it was checked") };
        assert!(publish.payload == *payload, "message {nth} is another one, of {} bytes", publish.payload.len());
    }
    client.disconnect();
}

fn damage(file: &Path) {
    let mut bytes = std::fs::read(file).expect("it was listed");
    bytes[BYTES / 2] ^= 1;
    std::fs::write(file, bytes).expect("the test's directory");
}

#[test]
fn every_kind_of_receiver_gets_a_broadcast_in_order_from_one_copy_on_each_node() {
    let (nodes, payloads) = (replicated(3), [&b"before"[..], &firmware(1), b"after"]);
    leave_sessions(&nodes);
    let mut connected = Vec::new();
    for (n, node) in nodes.iter().enumerate() {
        connected.extend([
            subscribed(Client::connect(node.tcp(), Version::V311, ""), "fw"),
            subscribed(Client::connect(node.tcp(), Version::V5, ""), &format!("$share/clean{n}/fw")),
            subscribed(resume(node, &format!("device{n}")).0, "fw"),
            subscribed(resume(node, &format!("member{n}")).0, &format!("$share/kept{n}/fw")),
        ]);
    }
    publish(&nodes[0], &payloads, false);
    until_files(&nodes, 1);
    connected.into_iter().chain(sessions(&nodes)).for_each(|client| expect(client, &payloads));
    let copies = |name| sum(&nodes, name) / BYTES as f64;
    assert_eq!(["bifro_blob_fetched_bytes_total", "bifro_blob_written_bytes_total"].map(copies), [2.0, 3.0]);
    until_files(&nodes, 0);
}

#[test]
fn a_node_alone_makes_no_blob_for_clients_that_are_connected() {
    let (node, payload) = (Broker::start(2, ""), firmware(1));
    let readers = [(); 4].map(|()| subscribed(Client::connect(node.tcp(), Version::V5, ""), "fw"));
    publish(&node, &[&payload], false);
    readers.into_iter().for_each(|client| expect(client, &[&payload]));
    assert_eq!(node.metric("bifro_blobs_published_total"), 0.0);
}

#[test]
fn a_front_end_fetches_a_retained_payload_once_and_stores_nothing() {
    let (cluster, payload) = (Workloads::start(), firmware(1));
    let [sender, receiver] = &cluster.front_ends[..] else { unreachable!("there are two") };
    leave_sessions(&cluster.front_ends);
    publish(sender, &[&payload], true);
    let readers = (0..5).map(|_| subscribed(Client::connect(receiver.tcp(), Version::V5, ""), "fw"));
    readers.chain(sessions(&cluster.front_ends)).for_each(|client| expect(client, &[&payload]));
    assert_eq!(receiver.metric("bifro_blob_fetched_bytes_total"), BYTES as f64);
    assert_eq!(sum(&cluster.front_ends, "bifro_blob_written_bytes_total"), 0.0);
    until_files(&cluster.stores, 1);
    publish(sender, &[b""], true);
    until_files(&cluster.stores, 0);
}

#[test]
fn a_missed_or_damaged_payload_is_fetched_from_another_node() {
    let (mut nodes, payload) = (replicated(3), firmware(1));
    leave_sessions(&nodes);
    let away = nodes.remove(2).stop();
    publish(&nodes[0], &[&payload], false);
    nodes.push(away.restart());
    until_files(&nodes, 1);
    let stopped = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let paths = Vec::from_iter(stopped.iter().flat_map(|node| files(&node.dir)));
    damage(&paths[0]);
    std::fs::remove_file(&paths[1]).expect("it was listed");
    let begun = Vec::from_iter(stopped.into_iter().map(|node| node.begin_again()));
    let nodes = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
    until_replicated(&nodes);
    sessions(&nodes).take(3).for_each(|client| expect(client, &[&payload]));
    nodes[0].wait_for_log("the damage", |line| line.contains("is damaged. It is moved to"));
    until_files(&nodes, 1);
    until("all copies are whole", || paths.iter().all(|path| std::fs::read(path).is_ok_and(|it| it == payload)));
}

#[test]
fn the_only_copy_is_damaged_and_costs_no_other_message() {
    let nodes = [Broker::start(2, "")];
    leave_sessions(&nodes);
    publish(&nodes[0], &[&firmware(1), b"after"], false);
    let [stopped] = nodes.map(Broker::crash);
    damage(&files(&stopped.dir)[0]);
    let (file, fresh) = (stopped.dir.join("backup").to_string_lossy().into_owned(), [Broker::start(1, "")]);
    let nodes = [stopped.restart()];
    Api::of(&nodes[0]).ctl(&["backup", &file], 0);
    Api::of(&fresh[0]).ctl(&["restore", &file], 0);
    sessions(&nodes).chain(sessions(&fresh)).for_each(|client| expect(client, &[b"after"]));
    assert_eq!(nodes[0].metric("bifro_dropped_payload_lost_total"), SESSIONS as f64);
}

#[test]
fn a_backup_has_a_payload_once_for_all_sessions_and_so_has_the_restored_cluster() {
    let (nodes, payloads) = (replicated(3), [&firmware(1)[..], b"between", &firmware(2)]);
    leave_sessions(&nodes);
    publish(&nodes[0], &payloads, true);
    let file = nodes[0].dir.join("backup").to_string_lossy().into_owned();
    Api::of(&nodes[1]).ctl(&["backup", &file], 0);
    // Two queued payloads and the retained one, in base64.
    assert_eq!(std::fs::metadata(&file).expect("it was written").len() as usize / BYTES, 4);
    for (fresh, blobs) in [(replicated(2), 3), (vec![Broker::start(2, "[store]\ndurability = \"volatile\"\n")], 0)] {
        Api::of(&fresh[0]).ctl(&["restore", &file], 0);
        until_files(&fresh, blobs);
        sessions(&fresh).for_each(|client| expect(client, &payloads));
        expect(subscribed(Client::connect(fresh[0].tcp(), Version::V5, ""), "fw"), &payloads[2..]);
    }
}

#[test]
fn the_api_and_a_queue_have_the_payload_after_a_restart() {
    let (nodes, payload) = ([Broker::start(2, "")], "large".repeat(BYTES / 5));
    leave_sessions(&nodes);
    Api::of(&nodes[0]).ok("PUT /queue", &json!({ "name": "q", "filters": ["fw"] }));
    publish(&nodes[0], &[payload.as_bytes()], true);
    let [node] = nodes.map(|node| node.crash().restart());
    let api = Api::of(&node);
    assert_eq!(files(&node.dir).len(), 1);
    assert!(api.ok("GET /retained/message", &json!({ "topic": "fw" }))["message"]["payload"] == *payload);
    assert_eq!(api.column("/session/queue", &json!({ "client_id": "s0" }), "/payload"), [&payload[..4_096]]);
    expect(subscribed(Client::connect(node.tcp(), Version::V5, ""), "$queue/q"), &[payload.as_bytes()]);
}

#[test]
fn the_previous_release_reads_the_blobs_of_this_one() {
    let Some(previous) = released() else { return };
    let (nodes, payload) = ([upgraded_from(&previous, Broker::start(2, ""))], firmware(1));
    leave_sessions(&nodes);
    publish(&nodes[0], &[&payload], false);
    assert_eq!(files(&nodes[0].dir).len(), 1);
    let nodes = nodes.map(|node| node.stop().restart_as(&previous));
    sessions(&nodes).for_each(|client| expect(client, &[&payload]));
}

#[test]
fn qos_0_that_has_waited_behind_a_blob_is_not_dropped() {
    let (nodes, large) = (replicated(3), firmware(1).repeat(5));
    let subscriber = subscribed(Client::connect(nodes[1].tcp(), Version::V5, ""), "fw");
    let payloads = Vec::from_iter([&large[..]].into_iter().chain(large.chunks(1_000).take(200)));
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "");
    payloads.iter().for_each(|payload| _ = publisher.publish("fw", payload, QoS::AtMostOnce, false));
    expect(subscriber, &payloads);
}
