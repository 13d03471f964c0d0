//! The acknowledgements that publishers receive, and what they guarantee.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{cluster_with, wait_for};
use bifro_tests::process::Crashed;
use bifro_tests::stream::Stream;
use std::time::Duration;

/// [MQTT-4.8.0-2]
#[test]
fn an_old_client_whose_publish_is_not_taken_over_is_closed_so_that_it_publishes_it_again() {
    let mut nodes = cluster_with(3, "[limits]\npublish_deadline_ms = 1000");
    let mut subscriber = Client::connect(nodes[0].tcp(), Version::V5, "s");
    subscriber.subscribe("t", QoS::AtLeastOnce);
    // Nobody new is let in without a majority.
    let publishers = [(Version::V311, "old"), (Version::V5, "new")]
        .map(|(version, id)| (version, Client::connect(nodes[0].tcp(), version, id)));
    let crashed: Vec<_> = nodes.drain(1..).map(Broker::crash).collect();
    wait_for(&nodes[0], &["alive", "dead", "dead"]);
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled > 0.0);
    for (version, mut publisher) in publishers {
        publisher.publish("t", b"lost", QoS::AtLeastOnce, false);
        if version == Version::V311 {
            publisher.expect_closed();
        } else {
            let received = publisher.recv();
            let Packet::PubAck(ack) = received.packet() else { panic!("not a PUBACK: {received:?}") };
            assert_eq!(ack.reason, Reason::IMPLEMENTATION_SPECIFIC_ERROR);
        }
    }
    nodes.extend(crashed.into_iter().map(Crashed::restart));
    wait_for(&nodes[0], &["alive"; 3]);
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V311, "old");
    assert_eq!(publisher.publish_acked("t", b"again"), Reason::SUCCESS);
}

#[test]
fn the_largest_payload_that_a_node_accepts_goes_to_the_others() {
    let nodes = cluster_with(2, "[tenant_defaults]\npayload_bytes_max = 15728640");
    let larger = serde_json::json!({ "tenant": "default", "settings": { "payload_bytes_max": 16 << 20 } });
    assert_eq!(bifro_tests::api::Api::of(&nodes[0]).refusal("PATCH /tenant", &larger).0, 400);
    let plan = serde_json::json!({ "plan": "large", "settings": larger["settings"] });
    assert_eq!(bifro_tests::api::Api::of(&nodes[0]).refusal("PATCH /plan", &plan).0, 400);
    let mut subscriber = Client::connect(nodes[1].tcp(), Version::V5, "s");
    subscriber.subscribe("t", QoS::AtLeastOnce);
    let (mut publisher, connack) = Client::connect_with(nodes[0].tcp(), &ConnectOptions::new(Version::V5, "p"));
    let Packet::ConnAck(connack) = connack.packet() else { panic!("not a CONNACK") };
    let announced = connack.properties.maximum_packet_size().expect("it is bounded");
    let payload = vec![7; 15 << 20];
    assert!((payload.len()..payload.len() + (1 << 18)).contains(&(announced as usize)), "{announced}");
    assert_eq!(publisher.publish_acked("t", &payload), Reason::SUCCESS);
    let received = subscriber.recv_publish();
    assert!(matches!(received.packet(), Packet::Publish(publish) if publish.payload == payload));
}

#[test]
fn publishers_go_at_the_pace_of_a_subscriber_on_another_node() {
    let nodes = cluster_with(2, "[tenant_defaults]\ninbox_messages_max = 200");
    for (qos, persistent) in [(QoS::AtLeastOnce, false), (QoS::ExactlyOnce, false), (QoS::AtLeastOnce, true)] {
        let (topic, rest) = (format!("paced-{}-{persistent}", qos as u8), Duration::from_millis(5));
        let stream = Stream { topic, version: Version::V5, qos, persistent, messages: 2_000, rest };
        stream.run(nodes[0].tcp(), nodes[1].tcp());
    }
    let dropped: f64 = nodes.iter().map(|node| node.metric("bifro_dropped_queue_full_total")).sum();
    assert_eq!(dropped, 0.0);
}
