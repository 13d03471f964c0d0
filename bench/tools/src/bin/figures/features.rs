//! The CPU time of a message with each feature of MQTT, on FlashMQ, on one node and on three.
//!
//! Ten pairs take steps together: each publisher sends a window of messages, and then all are received and
//! acknowledged. In a cluster, a subscriber is on another node than its publisher.

use crate::cpus::cpu_of;
use crate::failures::three_nodes_with;
use crate::flashmq::FlashMq;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::{AckKind, encode, encode_ack};
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::tls::{Authority, client_config, dial};
use bifro_tests::websocket::WebSocketStream;
use bifro_tests::{Broker, Client, ConnectOptions};
use rustls::ClientConfig;
use rustls::client::Resumption;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PAIRS: usize = 10;
const RULES: usize = 1_000;
/// The default of `mqtt_3_qos2_send_maximum`.
const QOS_2_WINDOW: u16 = 20;
const RUN: Duration = Duration::from_millis(300);

const LISTENERS: &str = r#"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
auth = ["anonymous"]
[[listener]]
protocol = "ws"
bind = "127.0.0.1:0"
auth = ["anonymous"]
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
auth = ["certificate"]
tls = { certificate = "server.pem", key = "server.pem", client_ca = "ca.pem", client_auth = "required" }
[auth.certificate]
user = "common_name"
"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Tcp,
    WebSocket,
    MutualTls,
}

#[derive(Clone, Copy)]
struct Feature {
    name: &'static str,
    transport: Transport,
    /// Messages of MQTT 5 have properties.
    version: Version,
    qos: QoS,
    is_persistent: bool,
    payload_bytes: usize,
    /// No topic is used twice, so no cache has its permission or its subscribers.
    has_new_topics: bool,
    /// The large window. The small one is 1.
    window: u16,
}

const PLAIN: Feature = Feature {
    name: "QoS 1",
    transport: Transport::Tcp,
    version: Version::V311,
    qos: QoS::AtLeastOnce,
    is_persistent: false,
    payload_bytes: 256,
    has_new_topics: false,
    window: 100,
};

const FEATURES: [Feature; 10] = [
    PLAIN,
    Feature { name: "QoS 1, persistent sessions", is_persistent: true, ..PLAIN },
    Feature { name: "QoS 2", qos: QoS::ExactlyOnce, window: QOS_2_WINDOW, ..PLAIN },
    Feature {
        name: "QoS 2, persistent sessions",
        qos: QoS::ExactlyOnce,
        is_persistent: true,
        window: QOS_2_WINDOW,
        ..PLAIN
    },
    Feature { name: "MQTT 5 with six properties", version: Version::V5, ..PLAIN },
    Feature { name: "WebSocket", transport: Transport::WebSocket, ..PLAIN },
    Feature { name: "mutual TLS", transport: Transport::MutualTls, ..PLAIN },
    Feature { name: "16 B", payload_bytes: 16, ..PLAIN },
    Feature { name: "64 kB", payload_bytes: 64_000, window: 10, ..PLAIN },
    Feature { name: "new topics", has_new_topics: true, ..PLAIN },
];

const WITH_RULES: Feature = Feature { name: "new topics and 1,000 access rules", has_new_topics: true, ..PLAIN };

/// A broker of one or more processes.
struct Site {
    pids: Vec<u32>,
    /// For each node and [`Transport`].
    addresses: Vec<[SocketAddr; 3]>,
    tls: Arc<ClientConfig>,
}

impl Site {
    fn connect(&self, node: usize, feature: &Feature, client_id: &str) -> Client {
        let address = self.addresses[node % self.addresses.len()][feature.transport as usize];
        let mut client = match feature.transport {
            Transport::Tcp => Client::open(address, feature.version),
            Transport::WebSocket => {
                let stream = TcpStream::connect(address).expect("the broker listens");
                stream.set_nodelay(true).expect("it is TCP");
                Client::over(Box::new(WebSocketStream::over(stream)), feature.version)
            }
            Transport::MutualTls => Client::over(Box::new(dial(address, &self.tls).expect("TLS")), feature.version),
        };
        let options = ConnectOptions::new(feature.version, client_id);
        client.login(&ConnectOptions { clean: !feature.is_persistent, ..options }).expect("it is admitted");
        client
    }

    /// Repeats `step`, which has so many `operations`. Returns the CPU time for one of them, in microseconds.
    fn time(&self, operations: usize, mut step: impl FnMut()) -> f64 {
        let cpu = || self.pids.iter().map(|&pid| cpu_of(pid)).sum::<Duration>();
        step();
        let (before, began, mut steps) = (cpu(), Instant::now(), 0);
        while began.elapsed() < RUN {
            step();
            steps += 1;
        }
        (cpu() - before).as_secs_f64() * 1e6 / (steps * operations) as f64
    }
}

struct Pair {
    publisher: Client,
    subscriber: Client,
    prefix: String,
    sent: u64,
}

impl Pair {
    /// `name` is different for each run, because persistent sessions stay.
    fn connect(site: &Site, feature: &Feature, name: &str, number: usize) -> Self {
        // Only the last rules allow these topics.
        let prefix = format!("sites/{}/{name}", RULES - 1 - number);
        let mut subscriber = site.connect(number + 1, feature, &format!("{name}-subscriber-{number}"));
        assert_eq!(subscriber.subscribe(&format!("{prefix}/#"), feature.qos), feature.qos as u8);
        let publisher = site.connect(number, feature, &format!("{name}-publisher-{number}"));
        Self { publisher, subscriber, prefix, sent: 0 }
    }

    fn send(&mut self, feature: &Feature, window: u16, properties: &[u8]) {
        let (mut bytes, payload) = (Vec::new(), &vec![b'x'; feature.payload_bytes]);
        for id in 1..=window {
            self.sent += u64::from(feature.has_new_topics);
            let (topic, packet_id) = (&format!("{}/{}", self.prefix, self.sent), PacketId::new(id));
            let properties = PublishProperties { all: Properties::new(properties), ..PublishProperties::default() };
            let publish =
                Publish { dup: false, qos: feature.qos, retain: false, topic, packet_id, properties, payload };
            encode(&Packet::Publish(publish), feature.version, &mut bytes);
        }
        self.publisher.send_bytes(&bytes);
    }
}

/// Reads so many packets, and answers them in one write.
fn answer(client: &mut Client, count: u16) {
    let mut answers = Vec::new();
    for _ in 0..count {
        let received = client.recv();
        let (kind, packet_id) = match received.packet() {
            Packet::Publish(Publish { qos: QoS::AtLeastOnce, packet_id: Some(id), .. }) => (AckKind::PubAck, id),
            Packet::Publish(Publish { qos: QoS::ExactlyOnce, packet_id: Some(id), .. }) => (AckKind::PubRec, id),
            Packet::PubRec(ack) if ack.reason == Reason::SUCCESS => (AckKind::PubRel, ack.packet_id),
            Packet::PubRel(ack) => (AckKind::PubComp, ack.packet_id),
            Packet::PubAck(ack) | Packet::PubComp(ack) if ack.reason == Reason::SUCCESS => continue,
            _ => panic!("unexpected: {received:?}"),
        };
        encode_ack(kind, packet_id, &mut answers);
    }
    if !answers.is_empty() {
        client.send_bytes(&answers);
    }
}

fn properties(version: Version) -> Vec<u8> {
    let mut bytes = Vec::new();
    if version == Version::V5 {
        PropertyWriter::new(&mut bytes)
            .u32(PropertyId::MessageExpiryInterval, 60)
            .str(PropertyId::ContentType, "application/json")
            .str(PropertyId::ResponseTopic, "replies/back-end")
            .binary(PropertyId::CorrelationData, &[7; 16])
            .pair(PropertyId::UserProperty, "firmware", "4.1.7")
            .pair(PropertyId::UserProperty, "trace", "4bf92f3577b34da6a3ce929d0e0e4736");
    }
    bytes
}

fn time_messages(site: &Site, feature: &Feature, window: u16, name: &str) -> f64 {
    let mut pairs = Vec::from_iter((0..PAIRS).map(|number| Pair::connect(site, feature, name, number)));
    let properties = properties(feature.version);
    site.time(PAIRS * usize::from(window), || {
        pairs.iter_mut().for_each(|pair| pair.send(feature, window, &properties));
        // QoS 2 has two exchanges.
        for _ in 0..feature.qos as u8 {
            pairs.iter_mut().for_each(|pair| answer(&mut pair.subscriber, window));
            pairs.iter_mut().for_each(|pair| answer(&mut pair.publisher, window));
        }
    })
}

fn time_handshakes(site: &Site) -> f64 {
    let feature = Feature { transport: Transport::MutualTls, ..PLAIN };
    site.time(3, || (0..3).for_each(|node| site.connect(node, &feature, &format!("visitor-{node}")).disconnect()))
}

/// The median for each site. The sites take turns.
fn compare(sites: &[Site], mut time: impl FnMut(&Site, usize) -> f64) -> String {
    let mut times = vec![Vec::new(); sites.len()];
    for round in 0..choose(5, 1) {
        sites.iter().zip(&mut times).for_each(|(site, times)| times.push(time(site, round)));
    }
    let median = |mut times: Vec<f64>| {
        times.sort_by(f64::total_cmp);
        format!("{:.1}", times[times.len() / 2])
    };
    Vec::from_iter(times.into_iter().map(median)).join(", ")
}

fn measure_feature(sites: &[Site], number: usize, feature: &Feature) -> Row {
    let [small, large] = [1, feature.window].map(|window| {
        compare(sites, |site, round| time_messages(site, feature, window, &format!("f{number}w{window}r{round}")))
    });
    Row::new(format!("{}: 1 in flight; {}", feature.name, feature.window), format!("{small}; {large}"))
}

/// Runs `work` with FlashMQ, one node and three nodes. If there are `filters`, only these are allowed.
fn with_sites<T>(filters: &[String], work: impl FnOnce(&[Site]) -> T) -> T {
    let authority = Authority::new("figures");
    let (server, ca) = (authority.issue("broker", &["localhost"], false), authority.pem());
    let mut tls = Arc::unwrap_or_clone(client_config(&authority, Some(&authority.issue("device", &[], false))));
    tls.resumption = Resumption::disabled();
    let (tls, server) = (Arc::new(tls), server.certificate + &server.key);
    let rules = String::from_iter(filters.iter().map(|filter| format!("allow all {filter}\n")));
    let files = [("server.pem", server.as_bytes()), ("ca.pem", ca.as_bytes()), ("rules", rules.as_bytes())];
    let acl = if filters.is_empty() { "" } else { "[acl]\nfile = \"rules\"\n" };
    let config = format!("{LISTENERS}{acl}[node]\npin = false\n{DEFAULT_RANGES}");
    let flashmq = FlashMq::start(&files, filters);
    let ours = [vec![Broker::start_with(1, &config, &files)], three_nodes_with(&config, &files)];
    let of_flashmq = |it: &FlashMq| Site { pids: vec![it.pid()], addresses: vec![it.addresses], tls: tls.clone() };
    let of_nodes = |nodes: &Vec<Broker>| Site {
        pids: nodes.iter().map(Broker::pid).collect(),
        addresses: nodes.iter().map(|node| ["tcp", "ws", "tls"].map(|protocol| node.address(protocol))).collect(),
        tls: tls.clone(),
    };
    work(&Vec::from_iter(flashmq.iter().map(of_flashmq).chain(ours.iter().map(of_nodes))))
}

pub(crate) fn measure() -> Vec<Row> {
    let mut rows = vec![Row::new("CPU time of a message, in µs", "FlashMQ if it is in PATH, one node, three nodes")];
    with_sites(&[], |sites| {
        rows.extend(FEATURES.iter().enumerate().map(|(number, feature)| measure_feature(sites, number, feature)));
        rows.push(Row::new("a full handshake of mutual TLS", compare(sites, |site, _| time_handshakes(site))));
    });
    let filters = Vec::from_iter((0..RULES).map(|site| format!("sites/{site}/#")));
    rows.push(with_sites(&filters, |sites| measure_feature(sites, 0, &WITH_RULES)));
    rows
}
