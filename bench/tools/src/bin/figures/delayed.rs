//! Delayed messages on three nodes: what they cost while they wait, and how punctual they are.

use crate::durable::{PAYLOAD_BYTES, away, make_sessions, send_all};
use crate::failures::{WATCHED, three_nodes, waits_at_failures, watch};
use crate::{Row, choose};
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::Broker;
use bifro_tests::load::{Incoming, Swarm};
use std::time::{Duration, Instant, UNIX_EPOCH};

const PATIENCE: Duration = Duration::from_secs(120);
/// Long enough for a whole round of checkpoints.
const REST: Duration = Duration::from_secs(130);

/// Memory and failover with none, 100,000 and five million waiting messages, each for a topic of its own.
pub(crate) fn waiting() -> Vec<Row> {
    let mut nodes = three_nodes();
    make_sessions(&nodes[0], WATCHED);
    let (mut rows, mut stored) = (Vec::new(), 0);
    for count in [0, 100_000, choose(5_000_000, 300_000)] {
        let topics = (stored..count).map(|n| format!("$delayed/{}/later/{n}", 86_400 + n % 3_600));
        let began = Instant::now();
        let added = send_all(nodes[0].tcp(), topics, PAYLOAD_BYTES, (QoS::AtLeastOnce, false));
        let (load, rate) = (format!("{count} delayed messages"), added as f64 / began.elapsed().as_secs_f64());
        stored += added;
        let memory = |nodes: &[Broker]| Vec::from_iter(nodes.iter().map(|node| node.resident_bytes() >> 20));
        let at_once = memory(&nodes);
        std::thread::sleep(if count == 0 { Duration::ZERO } else { choose(REST, Duration::from_secs(1)) });
        assert_eq!(nodes.iter().map(|node| node.metric("bifro_delayed_messages")).sum::<f64>(), count as f64);
        let figure = format!("{rate:.0}/s; {at_once:?} MiB; {:?} MiB", memory(&nodes));
        rows.push(Row::new(format!("{load}: stored; memory of the nodes at once, and at rest"), figure));
        rows.extend(waits_at_failures(&mut nodes, &load));
    }
    rows
}

/// A steady rate, and then a burst. Each message is for one of 1,000 connected persistent sessions.
pub(crate) fn due() -> Vec<Row> {
    let nodes = three_nodes();
    make_sessions(&nodes[0], WATCHED + 1);
    let mut devices = Swarm::new(nodes[1].tcp());
    (0..WATCHED).for_each(|n| _ = devices.connect(&away(n)));
    let steady = steady(&nodes[0], &mut devices);
    let (count, due) = (choose(200_000, 20_000), UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + choose(30, 5));
    let topics = (0..count).map(|n| format!("$delayed/{due}/away/{}", n % u64::from(WATCHED)));
    send_all(nodes[0].tcp(), topics, PAYLOAD_BYTES, (QoS::AtLeastOnce, false));
    let left = (UNIX_EPOCH + Duration::from_secs(due)).elapsed().expect_err("all are stored in time").duration();
    let due_at = Instant::now() + left;
    std::thread::sleep(left.saturating_sub(Duration::from_secs(1)));
    let (late, bystander) = watch(nodes[2].tcp(), WATCHED..WATCHED + 1, || lateness(&mut devices, count, |_| due_at));
    let figure = format!("{:.1?}; {bystander:.0?}", late[late.len() - 1]);
    vec![steady, Row::new(format!("{count} fall due at once: the last arrives after; a bystander's wait"), figure)]
}

fn steady(node: &Broker, devices: &mut Swarm) -> Row {
    const DELAY: Duration = Duration::from_secs(10);
    let (count, began) = (choose(60_000, 5_000), Instant::now() + Duration::from_millis(500));
    let sent_at = |number| began + Duration::from_millis(number);
    let late = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut swarm = Swarm::new(node.tcp());
            let (key, mut payload) = (swarm.connect(&away(u32::MAX)), [0; PAYLOAD_BYTES]);
            for number in 0..count {
                while Instant::now() < sent_at(number) {
                    swarm.turn(Duration::from_millis(1), |_, _, _| {});
                }
                let sender = swarm.sender(key).expect("it is connected");
                let topic = format!("$delayed/{}/away/{}", DELAY.as_secs(), number % u64::from(WATCHED));
                payload[..8].copy_from_slice(&number.to_be_bytes());
                let id = sender.packet_id();
                sender.publish(&topic, &payload, QoS::AtLeastOnce, Some(id), false);
            }
            (0..100).for_each(|_| swarm.turn(Duration::from_millis(10), |_, _, _| {}));
        });
        lateness(devices, count, |number| sent_at(number) + DELAY)
    });
    let [median, most, worst] = [late.len() / 2, late.len() * 99 / 100, late.len() - 1].map(|at| late[at]);
    Row::new(
        "1,000 fall due each second: late by median; 99 %; worst",
        format!("{median:.0?}; {most:.0?}; {worst:.0?}"),
    )
}

/// Receives the messages with the numbers below `count`. Returns how late each was, sorted.
fn lateness(devices: &mut Swarm, count: u64, due_at: impl Fn(u64) -> Instant) -> Vec<Duration> {
    let (mut late, mut missing, mut last_at) = (vec![None; count as usize], count, Instant::now());
    while missing > 0 {
        devices.turn(Duration::from_millis(5), |_, sender, incoming| match incoming {
            Incoming::Packet(Packet::ConnAck(_)) => {}
            Incoming::Packet(Packet::Publish(publish)) => {
                let number = u64::from_be_bytes(*publish.payload.first_chunk().expect("a number"));
                last_at = Instant::now();
                let by = last_at.checked_duration_since(due_at(number)).expect("no message is early");
                missing -= u64::from(late[number as usize].is_none());
                late[number as usize].get_or_insert(by);
                sender.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
            }
            other => panic!("unexpected {other:?}"),
        });
        assert!(last_at.elapsed() < PATIENCE, "{missing} of {count} messages are lost");
    }
    let mut late = Vec::from_iter(late.into_iter().flatten());
    late.sort_unstable();
    late
}
