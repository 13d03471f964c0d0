//! How long a publisher waits while one of three nodes is killed or stopped.

use crate::Row;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::cluster::{SECRET, free_address, id, table};
use bifro_tests::process::{DEFAULT_RANGES, binaries};
use bifro_tests::{Broker, Client};
use std::net::SocketAddr;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Enough sessions to be in nearly every range.
pub(crate) const WATCHED: u32 = 1_000;
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Kills a node, and later stops it. The first [`WATCHED`] sessions must exist.
pub(crate) fn waits_at_failures(nodes: &mut Vec<Broker>, load: &str) -> [Row; 2] {
    [("killed", Broker::crash as fn(_) -> _), ("stopped", Broker::stop)].map(|(event, end)| {
        until_settled(nodes);
        let node = nodes.pop().expect("there are three");
        let (ended, longest) = watch(nodes[0].tcp(), 0..WATCHED, || {
            let ended = end(node);
            std::thread::sleep(Duration::from_secs(5));
            ended
        });
        nodes.push(ended.restart());
        Row::new(format!("{load}: the longest wait of a publisher when a node is {event}"), format!("{longest:.2?}"))
    })
}

/// Three nodes with the default number of ranges.
pub(crate) fn three_nodes() -> Vec<Broker> {
    three_nodes_with(&format!("[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n{DEFAULT_RANGES}"), &[])
}

/// Three nodes with these tables and files, once all ranges are in their places.
pub(crate) fn three_nodes_with(config: &str, files: &[(&str, &[u8])]) -> Vec<Broker> {
    let (seeds, files) = ([(); 3].map(|()| free_address()), [files, &[("cluster.secret", SECRET)]].concat());
    let nodes = seeds.map(|bind| Broker::begin_with(1, &format!("{}{config}", table(bind, &seeds, "")), &files));
    let nodes = Vec::from(nodes.map(Broker::until_ready));
    until_settled(&nodes);
    nodes
}

/// Waits until every node has all replicas, and the last one has taken over the ranges that it should lead.
pub(crate) fn until_settled(nodes: &[Broker]) {
    nodes.iter().for_each(|node| until_accepted(&nodes[0], &["node", "can-stop", &id(node)]));
    let last = nodes.last().expect("there are nodes");
    let led = || last.metric("bifro_ranges_led");
    until("the leaders stay", || {
        let before = led();
        std::thread::sleep(Duration::from_secs(3));
        before > 0.0 && led() == before
    });
}

fn until_accepted(by: &Broker, arguments: &[&str]) {
    let mut command = Command::new(binaries().join("bifroctl"));
    command.args(arguments).args(["--admin", &by.address("admin").to_string()]);
    until(&arguments.join(" "), || command.output().expect("bifroctl runs").status.success());
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < 20 * PATIENCE, "{what}: it takes too long");
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Publishes to these sessions ten times a second while `event` runs. Also returns the longest time until one message
/// for each session was acknowledged.
pub(crate) fn watch<T>(address: SocketAddr, sessions: Range<u32>, event: impl FnOnce() -> T) -> (T, Duration) {
    let (mut client, is_over) = (Client::connect(address, Version::V5, "watch"), AtomicBool::new(false));
    let publish = || {
        let mut longest = Duration::ZERO;
        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            for n in sessions.clone() {
                client.publish(&format!("away/{n}"), &[0; 8], QoS::AtLeastOnce, false);
            }
            for answer in sessions.clone().map(|_| client.recv_within(PATIENCE).flatten().expect("an answer")) {
                assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
            }
            longest = longest.max(began.elapsed());
            std::thread::sleep(Duration::from_millis(100));
        }
        longest
    };
    std::thread::scope(|scope| {
        let publisher = scope.spawn(publish);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(event));
        is_over.store(true, Ordering::Relaxed);
        (outcome.expect("the event ends"), publisher.join().expect("no publish fails"))
    })
}

pub(crate) fn peak_mib(broker: &Broker) -> u64 {
    broker.peak_resident_bytes() >> 20
}
