//! Nodes with queues: starting them, publishing to them, and watching their queues.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::cluster::{self, SECRET};
use bifro_tests::{Broker, Client};
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};

pub(crate) use bifro_tests::until;

const LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n";

/// Publishes that are sent together, so that they share a sync.
const WINDOW: usize = 16;

/// A node with two shards, `toml` in its configuration, and `files` beside it. Its queues take messages.
pub(crate) fn one(toml: &str, files: &[(&str, &[u8])]) -> Broker {
    let node = Broker::start_with(2, &format!("{LISTENER}{toml}"), files);
    until_declared(&node);
    node
}

/// A cluster of three such nodes, with every range on all of them.
pub(crate) fn three(toml: &str, files: &[(&str, &[u8])]) -> Vec<Broker> {
    let addresses = [(); 3].map(|()| cluster::free_address());
    let files = [files, &[("cluster.secret", SECRET)]].concat();
    let config = |address| format!("{LISTENER}{}", cluster::table(address, &addresses[..1], toml));
    let nodes = Vec::from(addresses.map(|address| Broker::start_with(2, &config(address), &files)));
    until_replicated(&nodes);
    nodes.iter().for_each(until_declared);
    nodes
}

/// Waits until each node sees every range of sessions well, and with all nodes as voters.
pub(crate) fn until_replicated(nodes: &[Broker]) {
    let is_whole = |range: &Value| range["health"] == "well" && items(&range["voters"]).len() == nodes.len();
    for node in nodes {
        Api::of(node).until("GET /ranges", &json!({}), |page| {
            let ranges = items(&page["ranges"]).iter().filter(|range| range["kind"] == "inbox" && is_whole(range));
            ranges.count() == usize::from(bifro_tests::process::RANGES)
        });
    }
}

fn until_declared(node: &Broker) {
    let is_declared = |queue: &Value| queue["state"] != "unavailable";
    Api::of(node).until("GET /queues", &json!({}), |page| items(&page["items"]).iter().all(is_declared));
}

/// Replaces text in the node's configuration file, and reloads it.
pub(crate) fn reconfigure(node: &Broker, old: &str, new: &str) {
    let file = node.dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(old), "{old} is not in {text}");
    std::fs::write(file, text.replace(old, new)).unwrap();
    let line = node.reload();
    assert!(line.contains("\"INFO\""), "{line}");
}

/// An address for a target. It stays free while the target is down.
pub(crate) fn free_address() -> SocketAddr {
    std::iter::repeat_with(cluster::free_address).find(|address| TcpListener::bind(address).is_ok()).unwrap()
}

/// Publishes topics with their payloads in order, with QoS 1, as the client `publisher`. Each must be acknowledged.
pub(crate) fn publish<T: AsRef<str>, P: AsRef<[u8]>>(node: &Broker, messages: impl IntoIterator<Item = (T, P)>) {
    let mut client = Client::connect(node.tcp(), Version::V5, "publisher");
    let mut messages = messages.into_iter().peekable();
    while messages.peek().is_some() {
        let send = |(topic, payload): (T, P)| client.publish(topic.as_ref(), payload.as_ref(), QoS::AtLeastOnce, false);
        for _ in Vec::from_iter(messages.by_ref().take(WINDOW).map(send)) {
            let answer = client.recv();
            assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
        }
    }
    client.disconnect();
}

/// Waits until the answer of `GET /queue` is `wanted`, and returns it.
pub(crate) fn until_queue(node: &Broker, name: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    Api::of(node).until("GET /queue", &json!({ "name": name }), wanted)
}

/// Waits until a queue has a state such as `held`, with a problem that contains `cause`.
pub(crate) fn until_state(node: &Broker, name: &str, state: &str, cause: &str) -> Value {
    let has_cause = |queue: &Value| queue["problem"].as_str().unwrap_or_default().contains(cause);
    until_queue(node, name, |queue| queue["state"] == state && has_cause(queue))
}

/// Waits until a queue is running and has no backlog.
pub(crate) fn until_empty(node: &Broker, name: &str) -> Value {
    until_queue(node, name, |queue| queue["state"] == "running" && queue["messages"] == 0)
}

/// The dead letters of a queue, as `GET /queue/messages` shows them.
pub(crate) fn dead_letters(node: &Broker, name: &str) -> Vec<Value> {
    Api::of(node).list("/queue/messages", &json!({ "name": name, "dead": true }))
}

/// The items of a JSON array.
pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().unwrap_or_else(|| panic!("not an array: {array}"))
}

/// A number in a JSON object.
pub(crate) fn number(object: &Value, field: &str) -> u64 {
    object[field].as_u64().unwrap_or_else(|| panic!("no number {field} in {object}"))
}
