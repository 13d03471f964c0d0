//! The kind `mqtt`, with mosquitto, with this broker, and with a scripted far side.

mod certificates;
mod far_sides;
mod mock;
mod real;
mod scripted;

use crate::connectors::nodes::{self, dead_letters};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Packet, Publish, SubscribeFilter};
use bifro_tests::{Broker, Client, Received};
use std::net::SocketAddr;

/// The name of the connector.
const NAME: &str = "up";

fn connector(far: SocketAddr, keys: &str) -> String {
    format!("[[connector]]\nname = \"{NAME}\"\nkind = \"mqtt\"\nurl = \"mqtt://{far}\"\n{keys}\n")
}

/// A node with a bridge.
fn edge(far: SocketAddr, keys: &str) -> Broker {
    nodes::one(&connector(far, keys), &[])
}

fn publish_in(received: &Received) -> Publish<'_> {
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    publish
}

/// `TOPIC=PAYLOAD`.
fn text(received: &Received) -> String {
    let publish = publish_in(received);
    format!("{}={}", publish.topic, String::from_utf8_lossy(publish.payload))
}

/// The values of the user property `bifro-id`.
fn ids(received: &Received) -> Vec<String> {
    let properties = publish_in(received).properties.all.user_properties();
    properties.filter(|(name, _)| *name == "bifro-id").map(|(_, id)| id.to_owned()).collect()
}

/// A subscriber that sees retain flags as they were published.
fn watch(broker: SocketAddr, filter: &str) -> Client {
    let mut client = Client::connect(broker, Version::V5, "");
    let qos = QoS::AtLeastOnce;
    let options = SubscribeFilter { filter, qos, no_local: false, retain_as_published: true, retain_handling: 2 };
    assert_eq!(client.subscribe_with(&[options], &[]), [1]);
    client
}

/// What a subscriber receives before the message `last`.
fn before(watcher: &mut Client, last: &str) -> Vec<String> {
    std::iter::repeat_with(|| text(&watcher.recv_publish())).take_while(|seen| seen != last).collect()
}

/// Publishes `TOPIC=PAYLOAD`, and waits for the acknowledgement.
fn send(broker: SocketAddr, message: &str, qos: QoS, retain: bool, properties: &[u8]) {
    let (mut client, (topic, payload)) = (Client::connect(broker, Version::V5, ""), message.split_once('=').unwrap());
    let id = client.publish_with(topic, payload.as_bytes(), qos, retain, properties).unwrap();
    let answer = client.recv();
    assert!(
        matches!(answer.packet(), Packet::PubAck(ack) | Packet::PubRec(ack) if !ack.reason.is_error()),
        "{answer:?}"
    );
    if qos == QoS::ExactlyOnce {
        client.ack(bifro_tests::client::AckKind::PubRel, id);
        client.recv();
    }
    client.disconnect();
}

/// Publishes each `TOPIC=PAYLOAD` with QoS 1.
fn send_all(broker: SocketAddr, messages: &[&str]) {
    messages.iter().for_each(|message| send(broker, message, QoS::AtLeastOnce, false, &[]));
}

/// Asserts the topic of each dead letter, and a part of its reason.
#[track_caller]
fn assert_dead(node: &Broker, expected: &[(&str, &str)]) {
    let letters = dead_letters(node, NAME);
    assert_eq!(letters.len(), expected.len(), "{letters:?}");
    for (letter, (topic, cause)) in letters.iter().zip(expected) {
        assert!(letter["message"]["topic"] == *topic && letter["reason"].as_str().unwrap().contains(cause), "{letter}");
    }
}
