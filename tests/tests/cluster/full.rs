//! Persistent sessions that are full, and what publishers and operators see of them.

use super::replication::{replicated_with, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Packet, Publish, PublishProperties};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, ConnectOptions, http, until};
use serde_json::json;
use std::time::Duration;

const LIMIT: u8 = 10;
const SETTINGS: &str = "[limits]\npublish_deadline_ms = 1000\n[tenant_defaults]\ninbox_messages_max = 10\n";

fn leave(node: &Broker, id: &str, filter: &str) {
    let mut client = resume(node, id).0;
    client.subscribe(filter, QoS::AtLeastOnce);
    client.disconnect();
}

fn first_bytes(client: &mut Client, count: u8) -> Vec<u8> {
    let first = |packet: Packet<'_>| match packet {
        Packet::Publish(publish) => publish.payload[0],
        other => panic!("not a PUBLISH: {other:?}"),
    };
    client.recv_publishes(count.into()).iter().map(|received| first(received.packet())).collect()
}

/// Returns a publisher that has just filled the session `forgotten`, and a subscriber that has got its messages.
fn fill(nodes: &[Broker]) -> (Client, Client) {
    leave(&nodes[0], "forgotten", "#");
    let mut connected = Client::connect(nodes[1].tcp(), Version::V5, "connected");
    connected.subscribe("t", QoS::AtLeastOnce);
    let mut publisher = Client::connect(nodes[2].tcp(), Version::V5, "publisher");
    for number in 0..LIMIT {
        assert_eq!(publisher.publish_acked("t", &[number]), Reason::SUCCESS);
    }
    assert_eq!(first_bytes(&mut connected, LIMIT), Vec::from_iter(0..LIMIT));
    (publisher, connected)
}

#[test]
fn a_forgotten_session_refuses_and_is_named_until_one_command_ends_it() {
    let nodes = replicated_with(3, SETTINGS);
    let (mut publisher, mut connected) = fill(&nodes);
    leave(&nodes[0], "returning", "t");
    assert_eq!(publisher.publish_acked("t", &[LIMIT]), Reason::QUOTA_EXCEEDED);
    assert_eq!(first_bytes(&mut connected, 1), [LIMIT]);

    let api = Api::of(&nodes[0]);
    let status = api.until("GET /status", &json!({}), |status| status["sessions"][0]["is_refusing"] == true);
    assert_eq!(
        (&status["sessions"][0]["client_id"], &status["sessions"][0]["percent"]),
        (&json!("forgotten"), &json!(100))
    );
    let series = "bifro_session_refusing{tenant=\"default\",client_id=\"forgotten\",user=\"\"} 1";
    assert!(nodes.iter().any(|node| http::get(node.address("admin"), "/metrics").body.contains(series)));

    api.ctl(&["sessions", "end", "forgotten", "--tenant", "default"], 0);
    assert_eq!(publisher.publish_acked("t", &[LIMIT + 1]), Reason::SUCCESS);
    assert_eq!(first_bytes(&mut resume(&nodes[1], "returning").0, 2), [LIMIT, LIMIT + 1]);
    api.until("GET /status", &json!({}), |status| status["sessions"] == json!([]));
    let sum = |name| nodes.iter().map(|node| node.metric(name)).sum::<f64>();
    until("the deleted messages are counted", || sum("bifro_dropped_session_ended_total") == f64::from(LIMIT));
    assert_eq!(["bifro_inbox_refused_total", "bifro_dropped_queue_full_total"].map(sum), [1.0, 0.0]);
}

#[test]
fn an_mqtt_3_client_that_resends_a_refused_message_waits_for_room_instead_of_reconnecting() {
    let nodes = replicated_with(3, SETTINGS);
    let _others = fill(&nodes);
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, "device") };
    let publish = |dup| {
        let mut device = Client::connect_with(nodes[2].tcp(), &options).0;
        let (qos, packet_id, properties) = (QoS::AtLeastOnce, Some(device.packet_id()), PublishProperties::default());
        device.send(&Packet::Publish(Publish {
            dup,
            qos,
            retain: false,
            topic: "u",
            packet_id,
            properties,
            payload: &[LIMIT],
        }));
        device
    };
    publish(false).expect_closed();
    // All nodes learn of the full session within two of their looks.
    std::thread::sleep(Duration::from_secs(3));
    let mut waiting = publish(true);
    assert!(waiting.recv_within(Duration::from_secs(4)).is_none(), "it is neither answered nor closed");

    let mut returned = resume(&nodes[0], "forgotten").0;
    assert_eq!(first_bytes(&mut returned, LIMIT), Vec::from_iter(0..LIMIT));
    waiting.expect_closed();
    assert!(matches!(publish(true).recv().packet(), Packet::PubAck(_)));
    assert_eq!(first_bytes(&mut returned, 1), [LIMIT]);
}
