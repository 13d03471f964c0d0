//! A persistent session has as many messages in flight as `send_maximum` says.

use super::replication::{replicated_with, resume};
use crate::connectors::nodes::publish;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client};
use serde_json::json;

const WINDOW: usize = 1_000;

fn start() -> Vec<Broker> {
    replicated_with(3, &format!("[tenant_defaults]\nsend_maximum = {WINDOW}\n"))
}

/// The packet identifiers and numbers of the next messages, which are not acknowledged.
fn take(client: &mut Client, count: usize) -> Vec<(PacketId, usize)> {
    let next = |_| {
        let received = client.recv();
        let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
        (publish.packet_id.unwrap(), str::from_utf8(publish.payload).unwrap().parse().unwrap())
    };
    (0..count).map(next).collect()
}

#[test]
fn a_reader_that_acknowledges_in_batches_gets_whole_windows() {
    let nodes = start();
    let (mut reader, _) = resume(&nodes[0], "reader");
    reader.subscribe("t", QoS::AtLeastOnce);
    reader.disconnect();
    publish(&nodes[1], (0..3 * WINDOW).map(|number| ("t", number.to_string())));
    for (round, node) in nodes.iter().enumerate() {
        let (mut reader, _) = resume(node, "reader");
        let (ids, numbers): (Vec<_>, Vec<_>) = take(&mut reader, WINDOW).into_iter().unzip();
        assert_eq!(numbers, Vec::from_iter(round * WINDOW..(round + 1) * WINDOW));
        reader.expect_silence();
        let shown = Api::of(node).list("/clients", &json!({}));
        assert!(json!(shown).to_string().contains("the tenant's send_maximum is 1000"), "{shown:?}");
        ids.into_iter().for_each(|id| reader.ack(AckKind::PubAck, id));
        let next_window = take(&mut reader, if round < 2 { WINDOW } else { 0 });
        assert!(next_window.iter().zip((round + 1) * WINDOW..).all(|((_, number), expected)| *number == expected));
        reader.disconnect();
    }
}

/// A client finds the duplicates of QoS 2 by their packet identifiers.
#[test]
fn a_wide_window_keeps_its_packet_identifiers_through_a_crash_of_all_nodes() {
    let nodes = start();
    let (mut reader, _) = resume(&nodes[0], "reader");
    reader.subscribe("t", QoS::ExactlyOnce);
    let (mut publisher, _) = resume(&nodes[1], "publisher");
    for number in 0..400 {
        assert!(!publisher.publish_exactly_once("t", number.to_string().as_bytes()).is_error());
    }
    let before = take(&mut reader, 400);
    let crashed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let begun = Vec::from_iter(crashed.into_iter().map(|node| node.begin_again()));
    let nodes = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
    assert_eq!(take(&mut resume(&nodes[2], "reader").0, 400), before);
}
