//! A node is cut off for about as long as a publish may wait. Its publishers repeat what has no answer through another
//! node. On each topic, the first deliveries must be in order.
//!
//! `BIFRO_SPLITS` sets the number of splits (default 2).

use super::partitions::Network;
use super::replication::kept;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_tests::PATIENCE;
use bifro_tests::client::Client;
use bifro_tests::history::{Checker, Event, Guarantee, Mark, Order, Promise};
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

const PUBLISHERS: u32 = 16;
/// Messages of each publisher. They have QoS 1 and QoS 2 in turn, with one topic for each.
const MESSAGES: u16 = 60;
const PACE: Duration = Duration::from_millis(20);

fn connect(node: u8, id: &str) -> Client {
    Client::connect_with(([10, 78, 0, node], 1883).into(), &kept(id)).0
}

/// Publishers are numbered through all splits. Each has one stream for each QoS.
fn mark_of(publisher: u32, number: u16) -> Mark {
    Mark { stream: 2 * publisher + u32::from(number % 2), seq: number.into() }
}

fn id_of(publisher: u32) -> String {
    format!("publisher-{publisher}")
}

fn send(client: &mut Client, publisher: u32, number: u16, dup: bool) {
    let mark = mark_of(publisher, number);
    client.send(&Packet::Publish(Publish {
        dup,
        qos: if number % 2 == 1 { QoS::ExactlyOnce } else { QoS::AtLeastOnce },
        retain: false,
        topic: &format!("stream/{}", mark.stream),
        packet_id: PacketId::new(number),
        properties: PublishProperties::default(),
        payload: &mark.payload(Mark::BYTES),
    }));
}

/// Notes for each message whether it was taken, until all have an answer or the connection ends.
fn read_answers(client: &mut Client, answers: &mut BTreeMap<u16, bool>, leaves_after: Option<Duration>) {
    let silence = leaves_after.unwrap_or(4 * PATIENCE);
    while answers.len() < MESSAGES.into()
        && let Some(received) =
            client.recv_within(silence).or(leaves_after.map(|_| None)).expect("an answer, or the end")
    {
        if let Packet::PubAck(ack) | Packet::PubRec(ack) = received.packet() {
            answers.insert(ack.packet_id.get(), !ack.reason.is_error());
        }
    }
}

/// Returns what has happened to the messages, and how many were repeated.
fn publish(mut client: Client, publisher: u32, leaves_after: Option<Duration>) -> (Vec<Event>, usize) {
    for number in 1..=MESSAGES {
        send(&mut client, publisher, number, false);
        sleep(PACE);
    }
    let mut answers = BTreeMap::new();
    read_answers(&mut client, &mut answers, leaves_after);
    drop(client);
    // What the old node still has gets the chance to come first.
    sleep(Duration::from_secs(2));
    let (mut client, repeated) = (connect(1, &id_of(publisher)), usize::from(MESSAGES) - answers.len());
    (1..=MESSAGES)
        .filter(|number| !answers.contains_key(number))
        .for_each(|number| send(&mut client, publisher, number, true));
    read_answers(&mut client, &mut answers, None);
    assert_eq!(answers.len(), usize::from(MESSAGES), "a healthy node has closed publisher {publisher}");
    let events = answers.into_iter().flat_map(|(number, is_taken)| {
        let mark = mark_of(publisher, number);
        [Event::Published { mark }, if is_taken { Event::Acknowledged { mark } } else { Event::Refused { mark } }]
    });
    (events.collect(), repeated)
}

fn read_all(reader: &mut Client, audience: u32, checker: &mut Checker) {
    while !checker.has_all(audience) {
        let received = reader.recv();
        let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
        reader.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
        checker.record(Event::received(audience, Mark::parse(publish.payload).expect("payloads arrive whole")));
    }
}

#[test]
fn publishers_that_resend_through_another_node_keep_their_order() {
    let splits = std::env::var("BIFRO_SPLITS").map_or(2, |text| text.parse().expect("a number of splits"));
    // A node that is cut off again and again is shut out, each time for twice as long. So a cluster serves two splits.
    for first in (0..splits).step_by(2) {
        let Some(network) = Network::up(3) else { return };
        split_and_check(&network, first..splits.min(first + 2));
    }
}

fn split_and_check(network: &Network, splits: std::ops::Range<u64>) {
    let readers = ["a", "b", "c", "d"];
    for id in readers {
        let mut reader = connect(2, id);
        reader.subscribe("#", QoS::AtLeastOnce);
        reader.disconnect();
    }
    let mut checker = Checker::default();
    for split in splits {
        network.wait_for_replicas();
        let length = Duration::from_millis(9_000 + Prng::new(split).below(2_000));
        let numbers = split as u32 * PUBLISHERS..(split as u32 + 1) * PUBLISHERS;
        for stream in 2 * numbers.start..2 * numbers.end {
            for audience in 0..readers.len() as u32 {
                checker.promise(Promise::new(audience, stream, Guarantee::AtLeastOnceUnmarked, Order::Rising));
            }
        }
        let clients = Vec::from_iter(numbers.clone().map(|publisher| connect(3, &id_of(publisher))));
        network.cut(&[3], &[1, 2]);
        let publishers = Vec::from_iter((0..).zip(numbers).zip(clients).map(|((nth, publisher), client)| {
            std::thread::spawn(move || {
                sleep(2 * PACE * nth);
                // Some leave shortly before their first deadline, and the others stay until the node closes them.
                publish(client, publisher, (nth % 4 == 3).then_some(Duration::from_secs(8)))
            })
        }));
        sleep(length);
        network.script(&["heal"]);
        let (events, repeated): (Vec<_>, Vec<_>) = publishers.into_iter().map(|it| it.join().expect("it ends")).unzip();
        events.into_iter().flatten().for_each(|event| checker.record(event));
        let (taken, repeated) = (checker.counts().acknowledged, repeated.iter().sum::<usize>());
        eprintln!("split {split} of {length:?}: {taken} taken so far, {repeated} repeated");
        (0..).zip(readers).for_each(|(audience, id)| read_all(&mut connect(2, id), audience, &mut checker));
        checker.assert_kept();
        network.wait_for(|_| 3, |_| 0);
    }
}
