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
use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::Duration;

const PUBLISHERS: u32 = 16;
/// Messages of each publisher. They have QoS 1 and QoS 2 in turn, with one topic for each.
const MESSAGES: u16 = 60;
const PACE: Duration = Duration::from_millis(20);

fn connect(node: u8, id: &str) -> Client {
    Client::connect_with(([10, 78, 0, node], 1883).into(), &kept(id)).0
}

fn topic(id: &str, number: u16) -> String {
    format!("{id}/{}", number % 2)
}

fn send(client: &mut Client, id: &str, number: u16, dup: bool) {
    client.send(&Packet::Publish(Publish {
        dup,
        qos: if number % 2 == 1 { QoS::ExactlyOnce } else { QoS::AtLeastOnce },
        retain: false,
        topic: &topic(id, number),
        packet_id: PacketId::new(number),
        properties: PublishProperties::default(),
        payload: &number.to_be_bytes(),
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

/// Returns the messages that were taken, and how many were repeated.
fn publish(mut client: Client, id: &str, leaves_after: Option<Duration>) -> (Vec<(String, u16)>, usize) {
    for number in 1..=MESSAGES {
        send(&mut client, id, number, false);
        sleep(PACE);
    }
    let mut answers = BTreeMap::new();
    read_answers(&mut client, &mut answers, leaves_after);
    drop(client);
    // What the old node still has gets the chance to come first.
    sleep(Duration::from_secs(2));
    let (mut client, repeated) = (connect(1, id), usize::from(MESSAGES) - answers.len());
    (1..=MESSAGES)
        .filter(|number| !answers.contains_key(number))
        .for_each(|number| send(&mut client, id, number, true));
    read_answers(&mut client, &mut answers, None);
    assert_eq!(answers.len(), usize::from(MESSAGES), "a healthy node has closed {id}");
    (
        answers.into_iter().filter(|(_, is_taken)| *is_taken).map(|(number, _)| (topic(id, number), number)).collect(),
        repeated,
    )
}

fn expect_in_order(reader: &mut Client, mut owed: BTreeSet<(String, u16)>) {
    let mut latest = BTreeMap::new();
    while !owed.is_empty() {
        let received = reader.recv();
        let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
        reader.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
        let (topic, number) = (publish.topic, u16::from_be_bytes(publish.payload.try_into().expect("a number")));
        if owed.remove(&(topic.to_owned(), number)) {
            let before = latest.insert(topic.to_owned(), number);
            assert!(before < Some(number), "on {topic}, {number} comes for the first time after {before:?}");
        }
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
    for split in splits {
        network.wait_for_replicas();
        let length = Duration::from_millis(9_000 + Prng::new(split).below(2_000));
        let ids = Vec::from_iter((0..PUBLISHERS).map(|publisher| format!("{split}-{publisher}")));
        let clients = Vec::from_iter(ids.iter().map(|id| connect(3, id)));
        network.cut(&[3], &[1, 2]);
        let publishers = Vec::from_iter((0..).zip(ids).zip(clients).map(|((nth, id), client)| {
            std::thread::spawn(move || {
                sleep(2 * PACE * nth);
                // Some leave shortly before their first deadline, and the others stay until the node closes them.
                publish(client, &id, (nth % 4 == 3).then_some(Duration::from_secs(8)))
            })
        }));
        sleep(length);
        network.script(&["heal"]);
        let (taken, repeated): (Vec<_>, Vec<_>) = publishers.into_iter().map(|it| it.join().expect("it ends")).unzip();
        let taken = BTreeSet::from_iter(taken.concat());
        eprintln!("split {split} of {length:?}: {} taken, {} repeated", taken.len(), repeated.iter().sum::<usize>());
        readers.into_iter().for_each(|id| expect_in_order(&mut connect(2, id), taken.clone()));
        network.wait_for(|_| 3, |_| 0);
    }
}
