//! QoS 1 messages that a fast subscriber acknowledges before they are written.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_tests::{Broker, Client, ConnectOptions, Received};

const SPARED: &str = "bifro_inbox_writes_spared_total";

fn device(broker: &Broker) -> Client {
    Client::connect_with(broker.tcp(), &ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, "device") })
        .0
}

fn connect(broker: &Broker) -> (Client, Client) {
    let mut device = device(broker);
    device.subscribe("command", QoS::AtLeastOnce);
    (Client::connect(broker.tcp(), Version::V311, "backend"), device)
}

fn packet_id(received: &Received) -> PacketId {
    let Packet::Publish(publish) = received.packet() else { panic!("unexpected: {received:?}") };
    publish.packet_id.expect("QoS 1")
}

/// Passes one message from publisher to subscriber. Both acknowledgements are sent.
fn relay((publisher, subscriber): &mut (Client, Client)) {
    publisher.publish("command", b"consumed", QoS::AtLeastOnce, false);
    let id = packet_id(&subscriber.recv());
    subscriber.ack(AckKind::PubAck, id);
    assert!(matches!(publisher.recv().packet(), Packet::PubAck(_)));
}

/// A broker whose last message was not written.
fn after_a_spared_write() -> (Broker, (Client, Client)) {
    let broker = Broker::start(2, "[store]\nack_wait_ms = 50\n");
    let mut clients = connect(&broker);
    let is_spared = |_| {
        relay(&mut clients);
        broker.metric(SPARED) > 0.0
    };
    assert!((0..100).any(is_spared), "every message is written");
    (broker, clients)
}

#[test]
fn no_older_message_comes_back_after_one_that_was_not_written() {
    let (broker, _clients) = after_a_spared_write();
    device(&broker.crash().restart()).expect_silence();
}

#[test]
fn a_message_that_the_subscriber_ignores_is_written_before_its_puback() {
    let (broker, (mut publisher, _subscriber)) = after_a_spared_write();
    publisher.publish_acked("command", b"ignored");
    let broker = broker.crash().restart();
    let received = device(&broker).recv();
    assert!(matches!(received.packet(), Packet::Publish(it) if it.payload == b"ignored"), "{received:?}");
}

#[test]
fn without_a_wait_every_message_is_written() {
    let broker = Broker::start(1, "[store]\nack_wait_ms = 0\n");
    let mut clients = connect(&broker);
    (0..50).for_each(|_| relay(&mut clients));
    assert!(broker.metric(SPARED) < 1.0);
}

#[test]
fn a_late_acknowledgement_of_a_message_that_a_crash_has_lost_consumes_no_other() {
    let (broker, (mut publisher, mut subscriber)) = after_a_spared_write();
    publisher.publish("command", b"lost", QoS::AtLeastOnce, false);
    let lost = packet_id(&subscriber.recv());
    let broker = broker.crash().restart();
    let (mut subscriber, mut publisher) = (device(&broker), Client::connect(broker.tcp(), Version::V311, "backend"));
    // `after_a_spared_write` has used at most 100 identifiers.
    (0..110).for_each(|_| _ = publisher.publish_acked("command", b"new"));
    let receive_all = |client: &mut Client| {
        // If the message was written after all, it comes again. `recv` panics if a new one is missing.
        (0..110).for_each(|_| while super::payload(&client.recv()) != "new" {});
    };
    receive_all(&mut subscriber);
    subscriber.ack(AckKind::PubAck, lost);
    subscriber.disconnect();
    receive_all(&mut device(&broker));
}
