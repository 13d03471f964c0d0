//! Fills a node with sessions and messages, and measures its start after a kill with many retained messages.

use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Disconnect, Packet, Publish, PublishProperties};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_tests::load::{Incoming, Sender, Swarm};
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::{Broker, ConnectOptions};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(crate) const PAYLOAD_BYTES: usize = 256;
/// Sessions connected at a time during setup.
const BATCH: u32 = 500;
/// The number of publishers, and the maximum that each has in flight.
const PUBLISHERS: usize = 16;
const WINDOW: usize = 500;

pub(crate) fn away(n: u32) -> ConnectOptions {
    ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &format!("away-{n}")) }
}

/// Two million retained messages of 4 kB, with a budget that holds a small part of them.
pub(crate) fn retained() -> Vec<Row> {
    let count = choose(2_000_000, 100_000);
    let broker = Broker::start(2, &format!("{DEFAULT_RANGES}[node]\nmemory_budget_mib = 1024\n"));
    let (what, mut rows) = (format!("{count} retained messages of 4 kB"), Vec::new());
    let broker = restart(broker, "no retained messages", &mut rows);
    let began = Instant::now();
    send_all(broker.tcp(), (0..count).map(|n| format!("dev/{n}/state")), 4_000, (QoS::AtLeastOnce, true));
    let rate = f64::from(count) / began.elapsed().as_secs_f64();
    rows.push(Row::new(format!("{what}: publishing"), format!("{rate:.0}/s")));
    let broker = restart(broker, &what, &mut rows);
    // The first start holds the replayed log in memory, until its checkpoints are written.
    std::thread::sleep(Duration::from_secs(15));
    let broker = restart(broker, &format!("{what}, 15 s later"), &mut rows);
    assert_eq!(broker.metric("bifro_retained_messages"), f64::from(count), "nothing is lost");
    rows
}

/// Kills and starts the broker, and notes the time and the memory.
fn restart(broker: Broker, what: &str, rows: &mut Vec<Row>) -> Broker {
    let (before, peak) = (broker.resident_bytes() >> 20, broker.peak_resident_bytes() >> 20);
    let (crashed, began) = (broker.crash(), Instant::now());
    let broker = crashed.restart();
    rows.push(Row::new(format!("{what}: start after kill -9"), format!("{:.1?}", began.elapsed())));
    let memory =
        format!("{before} MiB, {peak} MiB at the peak, and {} MiB after that start", broker.resident_bytes() >> 20);
    rows.push(Row::new(format!("{what}: resident memory"), memory));
    broker
}

pub(crate) fn make_sessions(broker: &Broker, sessions: u32) {
    let mut swarm = Swarm::new(broker.tcp());
    for first in (0..sessions).step_by(BATCH as usize) {
        let keys: Vec<usize> = (first..sessions.min(first + BATCH)).map(|n| swarm.connect(&away(n))).collect();
        let mut done = 0;
        while done < keys.len() {
            swarm.turn(Duration::from_millis(5), |key, sender, incoming| match incoming {
                Incoming::Packet(Packet::ConnAck(_)) => {
                    let n = first + (key - keys[0]) as u32;
                    sender.subscribe([(&*format!("away/{n}"), QoS::AtLeastOnce)]);
                }
                Incoming::Packet(Packet::SubAck(_)) => {
                    let (reason, properties) = (Reason::SUCCESS, Properties::default());
                    sender.packet(&Packet::Disconnect(Disconnect { reason, properties }));
                }
                Incoming::Closed => done += 1,
                Incoming::Packet(other) => panic!("unexpected {other:?}"),
            });
        }
    }
}

pub(crate) fn publish_all(address: SocketAddr, topics: impl Iterator<Item = String>, qos: QoS) -> u64 {
    send_all(address, topics, PAYLOAD_BYTES, (qos, false))
}

/// Each payload begins with the number of its message. Returns how many were acknowledged.
pub(crate) fn send_all(
    address: SocketAddr,
    topics: impl Iterator<Item = String>,
    payload_bytes: usize,
    (qos, retain): (QoS, bool),
) -> u64 {
    let mut swarm = Swarm::new(address);
    let mut keys = Vec::new();
    for n in 0..PUBLISHERS {
        keys.push(swarm.connect(&ConnectOptions::new(Version::V311, &format!("publisher-{n}"))));
    }
    let (mut topics, mut payload) = ((0_u64..).zip(topics).peekable(), vec![b'x'; payload_bytes]);
    let (mut sent, mut acknowledged, mut exhausted) = (0_u64, 0_u64, topics.peek().is_none());
    let mut send = |sender: &mut Sender| match topics.next() {
        Some((number, topic)) => {
            payload[..8].copy_from_slice(&number.to_be_bytes());
            let (topic, payload, packet_id) = (&*topic, &*payload, Some(sender.packet_id()));
            let properties = PublishProperties::default();
            sender.packet(&Packet::Publish(Publish { dup: false, qos, retain, topic, packet_id, properties, payload }));
            true
        }
        None => false,
    };
    while !exhausted || acknowledged < sent {
        swarm.turn(Duration::from_millis(5), |_, sender, incoming| match incoming {
            Incoming::Packet(Packet::ConnAck(_)) => {
                for _ in 0..WINDOW {
                    if send(sender) {
                        sent += 1;
                    }
                }
            }
            Incoming::Packet(Packet::PubAck(_)) => {
                acknowledged += 1;
                if send(sender) {
                    sent += 1;
                } else {
                    exhausted = true;
                }
            }
            other => panic!("unexpected {other:?}"),
        });
    }
    acknowledged
}
