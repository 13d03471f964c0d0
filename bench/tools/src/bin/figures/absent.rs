//! What one session costs whose client is away for a long time, on three nodes with default settings.

use crate::durable::{away, make_sessions};
use crate::failures::{PATIENCE, WATCHED, peak_mib, three_nodes, waits_at_failures};
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, Publish, PublishProperties};
use bifro_tests::load::{Incoming, Sender, Swarm};
use bifro_tests::{Broker, ConnectOptions};
use std::ops::Range;
use std::time::{Duration, Instant};

const PAYLOAD_BYTES: usize = 256;
/// The number of the session. Those below it are watched.
const ABSENT: u32 = WATCHED;
/// Unacknowledged publishes. One publisher sends all, so that they have an order.
const WINDOW: usize = 1_000;

pub(crate) fn run() -> Vec<Row> {
    let mut nodes = three_nodes();
    make_sessions(&nodes[0], ABSENT + 1);
    let (mut rows, mut queued) = (Vec::new(), 0);
    for count in [0, 100_000, choose(20_000_000, 1_000_000)] {
        let (began, what) = (Instant::now(), format!("{count} messages for one absent session"));
        send(&nodes[0], queued..count);
        rows.push(Row::new(format!("{what}: time to store the new ones"), format!("{:.0?}", began.elapsed())));
        queued = count;
        // The storage engines finish their work.
        std::thread::sleep(Duration::from_secs(choose(30, 5)));
        let memory = Vec::from_iter(nodes.iter().map(|node| node.resident_bytes() >> 20));
        rows.push(Row::new(format!("{what}: memory of the nodes"), format!("{memory:?} MiB")));
        rows.push(Row::new(format!("{what}: peak memory of the nodes"), peaks(&nodes)));
        rows.extend(waits_at_failures(&mut nodes, &what));
    }
    let began = Instant::now();
    receive_in_order(&nodes[1], queued);
    rows.push(Row::new(format!("time to receive {queued} messages in order"), format!("{:.0?}", began.elapsed())));
    rows.push(Row::new(format!("peak memory of the nodes, with the receipt of {queued} messages"), peaks(&nodes)));
    rows
}

/// Since each node's last start.
fn peaks(nodes: &[Broker]) -> String {
    format!("{:?} MiB", Vec::from_iter(nodes.iter().map(peak_mib)))
}

/// Each payload begins with the number of its message.
fn send(broker: &Broker, mut numbers: Range<u64>) {
    let (mut swarm, mut unacknowledged) = (Swarm::new(broker.tcp()), numbers.end - numbers.start);
    let (topic, mut payload) = (format!("away/{ABSENT}"), [b'x'; PAYLOAD_BYTES]);
    let mut publish = |sender: &mut Sender, count| {
        for number in numbers.by_ref().take(count) {
            payload[..8].copy_from_slice(&number.to_be_bytes());
            let (qos, packet_id, properties) =
                (QoS::AtLeastOnce, Some(sender.packet_id()), PublishProperties::default());
            let (topic, payload) = (&*topic, &payload[..]);
            sender.packet(&Packet::Publish(Publish {
                dup: false,
                qos,
                retain: false,
                topic,
                packet_id,
                properties,
                payload,
            }));
        }
    };
    swarm.connect(&ConnectOptions::new(Version::V311, "publisher"));
    while unacknowledged > 0 {
        swarm.turn(Duration::from_millis(5), |_, sender, incoming| match incoming {
            Incoming::Packet(Packet::ConnAck(_)) => publish(sender, WINDOW),
            Incoming::Packet(Packet::PubAck(_)) => {
                unacknowledged -= 1;
                publish(sender, 1);
            }
            other => panic!("unexpected {other:?}"),
        });
    }
}

fn receive_in_order(broker: &Broker, count: u64) {
    let (mut swarm, mut next, mut last_at) = (Swarm::new(broker.tcp()), 0, Instant::now());
    swarm.connect(&away(ABSENT));
    while next < count {
        swarm.turn(Duration::from_millis(5), |_, sender, incoming| match incoming {
            Incoming::Packet(Packet::ConnAck(_)) => {}
            Incoming::Packet(Packet::Publish(publish)) => {
                assert_eq!(publish.payload.first_chunk(), Some(&next.to_be_bytes()), "message {next} is due");
                (next, last_at) = (next + 1, Instant::now());
                sender.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
            }
            other => panic!("unexpected {other:?}"),
        });
        assert!(last_at.elapsed() < PATIENCE, "only {next} of {count} messages have come");
    }
}
