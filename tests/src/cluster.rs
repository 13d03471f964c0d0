//! Clusters of processes on loopback addresses.

use crate::api::Api;
use crate::{Broker, PATIENCE};
use serde_json::{Value, json};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The cluster secret of all test nodes.
pub const SECRET: &[u8] = b"a secret that is long enough\n";

/// Raises the queue limit of offline sessions, since tests soon reach the default.
pub const LONG_QUEUES: &str = "[tenant_defaults]\ninbox_messages_max = 1000000\n";

/// Ports below the ephemeral range, so that an allocated port stays free until it is used, also across restarts.
const PORTS: std::ops::Range<u16> = 20_000..30_000;

/// Ranges of persistent sessions that the tests' clusters have.
pub fn ranges() -> f64 {
    crate::process::RANGES.into()
}

/// A free port, followed by free ports for two shards. This process never returns one twice.
///
/// # Panics
/// If there is none left.
pub fn free_address() -> SocketAddr {
    free_address_for(2)
}

/// As [`free_address`], for at least two shards.
///
/// # Panics
/// If there is none left.
pub fn free_address_for(shards: u16) -> SocketAddr {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let triples = u32::from(PORTS.end - PORTS.start) / 3;
    // The process id gives concurrent test runs different starting points.
    let choice =
        |given: u32| PORTS.start + 3 * u16::try_from((std::process::id() + given) % triples).unwrap_or_default();
    let taken = shards / 3 + 1;
    let is_free = |port: &u16| (0..3 * taken).all(|shard| UdpSocket::bind(("127.0.0.1", port + shard)).is_ok());
    let given = std::iter::repeat_with(|| GIVEN.fetch_add(taken.into(), Ordering::Relaxed)).take(100);
    let port = given.map(choice).find(is_free).expect("free ports");
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Starts a node at `bind` that joins through `seeds`, and waits until it is ready.
pub fn node(bind: SocketAddr, seeds: &[SocketAddr], extra: &str, secret: &[u8]) -> Broker {
    begin(bind, seeds, extra, secret).until_ready()
}

/// As [`node`], without waiting. The node may need a majority of its seeds first.
pub fn begin(bind: SocketAddr, seeds: &[SocketAddr], extra: &str, secret: &[u8]) -> Broker {
    begin_on(1, bind, seeds, extra, secret)
}

fn begin_on(cores: u16, bind: SocketAddr, seeds: &[SocketAddr], extra: &str, secret: &[u8]) -> Broker {
    Broker::begin_with(cores, &config(bind, seeds, extra), &[("cluster.secret", secret)])
}

fn config(bind: SocketAddr, seeds: &[SocketAddr], extra: &str) -> String {
    let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
    format!("{listener}{}", table(bind, seeds, extra))
}

/// A node's `[cluster]` table, followed by `extra`. The secret is in `cluster.secret`.
pub fn table(bind: SocketAddr, seeds: &[SocketAddr], extra: &str) -> String {
    let seeds: Vec<String> = seeds.iter().map(|seed| format!("\"{seed}\"")).collect();
    let seeds = seeds.join(", ");
    format!("[cluster]\nbind = \"{bind}\"\nseeds = [{seeds}]\nsecret_file = \"cluster.secret\"\n{extra}\n")
}

/// Starts `count` single-shard nodes and waits until they know each other. The first is the seed.
///
/// # Panics
/// If they do not in time.
pub fn cluster(count: usize) -> Vec<Broker> {
    cluster_on(count, 1)
}

/// As [`cluster`], with `extra` appended to each node's table.
///
/// # Panics
/// If they do not know each other in time.
pub fn cluster_with(count: usize, extra: &str) -> Vec<Broker> {
    cluster_of(count, 1, extra)
}

/// As [`cluster`], with nodes of this many shards, and all shards linked.
///
/// # Panics
/// If they do not know each other in time.
pub fn cluster_on(count: usize, cores: u16) -> Vec<Broker> {
    cluster_of(count, cores, "")
}

/// As [`cluster_on`] and [`cluster_with`] together.
///
/// # Panics
/// If the nodes do not know each other in time.
pub fn cluster_of(count: usize, cores: u16, extra: &str) -> Vec<Broker> {
    let addresses: Vec<SocketAddr> = (0..count).map(|_| free_address_for(cores)).collect();
    let node = |&address: &SocketAddr| begin_on(cores, address, &addresses[..1], extra, SECRET).until_ready();
    until_linked(addresses.iter().map(node).collect(), cores)
}

/// As [`cluster_with`], with these node ids. They decide where the replicas are placed.
///
/// # Panics
/// If the nodes do not know each other in time.
pub fn cluster_with_ids(ids: &[u64], extra: &str) -> Vec<Broker> {
    let addresses: Vec<SocketAddr> = ids.iter().map(|_| free_address()).collect();
    let node = |(id, &address)| {
        let dir = Broker::directory(&config(address, &addresses[..1], extra), &[("cluster.secret", SECRET)]);
        let text = format!("bifro-uring node 2\nid {id}\n");
        let text = format!("{text}check {}\n", crc32fast::hash(text.as_bytes()));
        std::fs::create_dir(dir.join("data")).expect("a data directory");
        std::fs::write(dir.join("data/NODE"), text).expect("a file for the id");
        Broker::start_in(1, dir)
    };
    until_linked(ids.iter().zip(&addresses).map(node).collect(), 1)
}

/// Waits until the nodes, with `cores` shards each, are linked with each other.
pub fn until_linked(nodes: Vec<Broker>, cores: u16) -> Vec<Broker> {
    let count = nodes.len();
    for node in &nodes {
        wait_for(node, &vec!["alive"; count]);
        let links = 2 * (count - 1) * usize::from(cores);
        node.wait_for_metric("bifro_links", |up| up == links as f64);
        node.wait_for_metric("bifro_nodes_unheard", |unheard| unheard == 0.0);
    }
    nodes
}

/// The nodes as this one sees them. If the cluster needs a key, one that this test has made is used.
///
/// # Panics
/// If the node gives no list.
pub fn page(node: &Broker) -> Value {
    // Releases before 0.6 have this route, and their API lacks the parameter `loads`.
    let mut answer = crate::http::get(node.address("admin"), "/cluster");
    // A node may learn of the first key between two attempts, so the attempt without a key comes first.
    let mut keys = [None].into_iter().chain(crate::api::keys_of_test().into_iter().map(Some));
    while let Some(key) = keys.next().filter(|_| answer.status != 200) {
        let request = Api { key, ..Api::of(node) }.request("GET /nodes", &json!({ "loads": false }));
        answer = crate::http::send(node.address("admin"), request.as_bytes());
    }
    assert_eq!(answer.status, 200, "{}", answer.body);
    serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {}", answer.body))
}

/// One field of all nodes.
fn fields(node: &Broker, name: &str) -> Vec<String> {
    let page = page(node);
    let nodes = page["nodes"].as_array().expect("a list").iter();
    let mut fields: Vec<String> = nodes.map(|node| node[name].as_str().expect("a string").to_owned()).collect();
    fields.sort_unstable();
    fields
}

/// The id of its cluster.
///
/// # Panics
/// If it is alone.
pub fn cluster_id(node: &Broker) -> String {
    page(node)["cluster"].as_str().expect("it is in a cluster").to_owned()
}

/// The id of a node.
///
/// # Panics
/// If it is alone.
pub fn id(node: &Broker) -> String {
    page(node)["local"].as_str().expect("it is in a cluster").to_owned()
}

/// Waits until the statuses of all nodes are these, in alphabetical order. Returns how long it took.
///
/// # Panics
/// If it takes too long.
pub fn wait_for(node: &Broker, statuses: &[&str]) -> Duration {
    let start = Instant::now();
    loop {
        let found = fields(node, "status");
        if found == statuses {
            return start.elapsed();
        }
        assert!(start.elapsed() < 3 * PATIENCE, "{found:?}, not {statuses:?}: {}", page(node));
        std::thread::sleep(crate::POLL);
    }
}
