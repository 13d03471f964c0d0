//! Third-party clients on a cluster with crashes and partitions: rumqttc (both protocol versions) and paho-mqtt, each
//! with its own reconnect logic. Their history is checked against these guarantees:
//!
//! - a persistent session is never lost, and misses no acknowledged message;
//! - messages arrive in order if their publisher waits for each acknowledgement;
//! - no QoS 2 message is duplicated, whichever connection breaks;
//! - of two connections with the same client id, only one is served.
//!
//! | | node 1 | node 2 | node 3 |
//! |---|---|---|---|
//! | publishers | rumqttc 5.0 QoS 1, paho 3.1.1 QoS 1 | paho 5.0 QoS 2 | rumqttc 3.1.1 QoS 1, rumqttc 5.0 QoS 2 |
//! | subscribers | paho 5.0 QoS 2 | rumqttc 3.1.1 QoS 1, paho 3.1.1 QoS 2 | rumqttc 5.0 QoS 1 |
//!
//! One more subscriber, the wanderer, connects to another node at each fault without closing its old connection. The
//! rumqttc subscribers use QoS 1: rumqttc 0.25 forgets its received QoS 2 messages when a connection ends, and then
//! treats every PUBREL for them as an error.

mod paho;
mod record;
mod rumqtt;

use self::paho::Paho;
use self::record::Record;
use self::rumqtt::{Part, Peer, Version};
use super::partitions::Network;
use super::replication::until_replicated;
use super::storm::until_traffic;
use bifro_core::timing::LINK_IDLE;
use bifro_tests::cluster::{LONG_QUEUES, SECRET, free_address, table, wait_for};
use bifro_tests::foreign::python_with_paho;
use bifro_tests::history::{Guarantee, Order, Promise};
use bifro_tests::{Broker, PATIENCE, until};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Between an acknowledgement and the next message.
const PACE: Duration = Duration::from_millis(4);
/// A client of MQTT 3.1.1 cannot be told that a publish has failed. Who has waited so long connects anew.
const UNANSWERED: Duration = Duration::from_secs(8);

/// What is published, all below one topic: who publishes it is said above.
#[derive(Clone, Copy, Debug)]
struct Stream {
    number: u32,
    qos: u8,
    /// Messages without an acknowledgement at most.
    window: u32,
}

impl Stream {
    const fn new(number: u32, qos: u8, window: u32) -> Self {
        Self { number, qos, window }
    }

    fn topic(self) -> String {
        format!("foreign/{}", self.number)
    }
}

const STREAMS: [Stream; 5] =
    [Stream::new(0, 1, 8), Stream::new(1, 1, 1), Stream::new(2, 2, 1), Stream::new(3, 1, 1), Stream::new(4, 2, 1)];

/// Subscribers: who they are in the history, and their QoS.
const AUDIENCES: [(u32, u8); 5] = [(0, 2), (1, 1), (2, 2), (3, 1), (WANDERER, 1)];
const WANDERER: u32 = 4;

/// What is promised to all of them about all streams.
fn promises() -> Vec<Promise> {
    let to = |(audience, qos): (u32, u8)| {
        STREAMS.iter().map(move |stream| Promise {
            audience,
            stream: stream.number,
            from: 0,
            guarantee: if qos.min(stream.qos) == 2 { Guarantee::ExactlyOnce } else { Guarantee::AtLeastOnceUnmarked },
            // Pipelined messages may be reordered, and so may the records of the wanderer's two connections.
            order: if stream.window == 1 && audience != WANDERER { Order::Rising } else { Order::Any },
        })
    };
    AUDIENCES.into_iter().flat_map(to).collect()
}

/// All clients but the wanderer, and where it can go.
struct Clients {
    record: Arc<Record>,
    nodes: [SocketAddr; 3],
    peers: Vec<Peer>,
    wanderers: Vec<Peer>,
    paho: Paho,
}

impl Clients {
    /// They are subscribed when this returns, and publish from then on.
    fn start(python: &Path, nodes: [SocketAddr; 3]) -> Self {
        let record = Arc::new(Record::default());
        let mut paho = Paho::start(python, record.clone());
        paho.subscriber(0, 5, nodes[0]);
        paho.subscriber(2, 4, nodes[1]);
        let subscriber = |version, node: usize, audience| {
            Peer::start(version, nodes[node], &format!("rs{audience}"), Part::Subscriber { audience }, &record)
        };
        let mut peers = vec![subscriber(Version::V311, 1, 1), subscriber(Version::V5, 2, 3)];
        let mut clients = Self { record: record.clone(), nodes, peers: Vec::new(), wanderers: Vec::new(), paho };
        clients.wander(2);
        until("all are subscribed", || record.subscribed() == AUDIENCES.len());
        let publisher = |version, node: usize, stream: Stream| {
            Peer::start(version, nodes[node], &format!("rp{}", stream.number), Part::Publisher { stream }, &record)
        };
        peers.push(publisher(Version::V5, 0, STREAMS[0]));
        peers.push(publisher(Version::V311, 2, STREAMS[3]));
        peers.push(publisher(Version::V5, 2, STREAMS[4]));
        clients.paho.publisher(STREAMS[1], 4, nodes[0]);
        clients.paho.publisher(STREAMS[2], 5, nodes[1]);
        clients.peers = peers;
        clients
    }

    /// The wandering client connects to this node too, and has not left the one it was on.
    fn wander(&mut self, node: usize) {
        if let Some(last) = self.wanderers.last() {
            last.supersede();
        }
        let part = Part::Subscriber { audience: WANDERER };
        self.wanderers.push(Peer::start(Version::V5, self.nodes[node], "wanderer", part, &self.record));
    }

    /// Waits until every publisher has got another acknowledgement.
    fn until_all_publish(&self) {
        let acknowledged = || self.record.acknowledged_by_stream();
        until("every publisher has begun", || acknowledged().len() == STREAMS.len());
        let before = acknowledged();
        until("every publisher goes on", || {
            self.paho.hurry();
            acknowledged().iter().zip(&before).all(|((_, now), (_, then))| now > then)
        });
    }

    /// Publishers end, and what is missing comes; then everything is counted.
    fn finish(self) {
        self.until_all_publish();
        let Self { record, peers, wanderers, paho, .. } = self;
        record.end_publishing();
        // What stays unanswered is not promised to anybody.
        let deadline = Instant::now() + PATIENCE;
        while record.in_flight() > 0 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(50));
        }
        let deadline = Instant::now() + 2 * PATIENCE;
        while record.lost(&promises()) > 0 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(250));
        }
        record.end_all();
        paho.end();
        peers.into_iter().chain(wanderers).for_each(Peer::end);
        record.expect_kept(&promises());
    }
}

/// A node whose clients find it where it was when it is started again.
fn node_with_port(bind: SocketAddr, seed: SocketAddr, listen: SocketAddr) -> Broker {
    let listener = format!("[[listener]]\nprotocol = \"tcp\"\nbind = \"{listen}\"\n");
    let config = format!("{listener}{}", table(bind, &[seed], LONG_QUEUES));
    Broker::start_with(1, &config, &[("cluster.secret", SECRET)])
}

#[test]
fn foreign_clients_live_through_the_death_of_every_node() {
    let Some(python) = python_with_paho() else { return };
    let (bind, listen) = ([(); 3].map(|()| free_address()), [(); 3].map(|()| free_address()));
    let mut nodes: Vec<Broker> = (0..3).map(|at| node_with_port(bind[at], bind[0], listen[at])).collect();
    for node in &nodes {
        wait_for(node, &["alive"; 3]);
    }
    until_replicated(&nodes);
    let mut clients = Clients::start(&python, listen);
    for at in 0..3 {
        until_traffic(&nodes);
        let killed = nodes.remove(at).crash();
        clients.wander((at + 1) % 3);
        until_replicated(&nodes);
        until_traffic(&nodes);
        nodes.insert(at, killed.restart());
        until_replicated(&nodes);
    }
    clients.finish();
}

#[test]
fn foreign_clients_live_through_a_partition_that_heals() {
    let Some(python) = python_with_paho() else { return };
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    let listen = [1, 2, 3].map(|number| format!("10.78.0.{number}:1883").parse().expect("an address"));
    let mut clients = Clients::start(&python, listen);
    // Whoever wanders is on a node that is cut off then, and goes to one that is not.
    for (cut_off, others) in [(3, [1, 2]), (1, [2, 3])] {
        clients.until_all_publish();
        network.cut(&[cut_off], &others);
        network.wait_for(|node| if node == cut_off { 1 } else { 2 }, |node| if node == cut_off { 2 } else { 1 });
        clients.wander(others[0] as usize - 1);
        // The cut outlasts the links.
        std::thread::sleep(LINK_IDLE);
        network.script(&["heal"]);
        network.wait_for(|_| 3, |_| 0);
        network.wait_for_replicas();
    }
    clients.finish();
}
