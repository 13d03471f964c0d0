//! With `sender_properties`, subscribers can trust who has sent a message.

use super::replication::{replicated_with, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::{Broker, Client, ConnectOptions, Received};
use serde_json::json;

const SETTING: &str = "[tenant_defaults]\nsender_properties = true\n";

fn forged() -> Vec<u8> {
    let mut properties = Vec::new();
    for name in ["bifro-user", "unit", "bifro-client-id", "bifro-time", "Bifro-User"] {
        PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, name, "admin");
    }
    properties
}

/// The user properties. The time must be within a minute of now, and is left out.
fn properties(received: &Received) -> String {
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    let shown = |(name, value): (&str, &str)| match humantime::parse_rfc3339(value) {
        Ok(time) if time.elapsed().unwrap_or_else(|early| early.duration()).as_secs() < 60 => name.to_owned(),
        _ => format!("{name}={value}"),
    };
    Vec::from_iter(publish.properties.all.user_properties().map(shown)).join(" ")
}

#[test]
fn live_queued_and_retained_messages_and_wills_name_their_sender_on_every_node() {
    let mut nodes = replicated_with(3, &format!("connection_grace_s = 0\n{SETTING}"));
    let (mut live, (mut away, _)) = (Client::connect(nodes[1].tcp(), Version::V5, "live"), resume(&nodes[2], "away"));
    assert_eq!([&mut live, &mut away].map(|reader| reader.subscribe("t", QoS::AtLeastOnce)), [1, 1]);
    away.disconnect();
    let will = Some(("t".to_owned(), b"will".to_vec(), QoS::AtLeastOnce, false, forged()));
    let (mut device, _) =
        Client::connect_with(nodes[0].tcp(), &ConnectOptions { will, ..ConnectOptions::new(Version::V5, "d") });
    device.publish_with("t", b"1", QoS::AtLeastOnce, true, &forged());
    device.recv();
    // Another node publishes the will.
    drop(nodes.remove(0).crash());
    let mut received = live.recv_publishes(2);
    received.extend(resume(&nodes[1], "away").0.recv_publishes(2));
    live.subscribe("t", QoS::AtLeastOnce);
    received.push(live.recv_publish());
    assert_eq!(
        Vec::from_iter(received.iter().map(properties)),
        ["unit=admin bifro-time bifro-client-id=d bifro-user="; 5]
    );
}

#[test]
fn only_the_tenant_with_the_setting_gets_the_user_also_from_mqtt_3_and_the_api() {
    let node = Broker::start_with(2, USERS_LISTENER, &[]);
    let api = Api::of(&node);
    let [mut ann, mut bob] = [("acme", "ann"), ("other", "bob")].map(|(tenant, user)| {
        let device = Device::add(&api, tenant, user);
        let mut client = device.connect_with(node.tcp(), ConnectOptions::new(Version::V5, "c")).unwrap();
        client.subscribe("t", QoS::AtMostOnce);
        (device, client)
    });
    api.ctl(&["tenants", "set", "acme", "sender_properties=true"], 0);
    let mut old = ann.0.connect_with(node.tcp(), ConnectOptions::new(Version::V311, "old")).unwrap();
    old.publish("t", b"", QoS::AtMostOnce, false);
    assert_eq!(properties(&ann.1.recv_publish()), "bifro-time bifro-client-id=old bifro-user=ann");
    let claimed = json!({ "user_properties": [{ "name": "bifro-client-id", "value": "old" }] });
    api.ok("POST /publish", &json!({ "tenant": "acme", "topic": "t", "properties": claimed }));
    let of_api = properties(&ann.1.recv_publish());
    assert!(of_api.starts_with("bifro-time bifro-client-id=$"), "{of_api}");
    bob.1.publish_with("t", b"", QoS::AtMostOnce, false, &forged());
    assert_eq!(properties(&bob.1.recv_publish()).matches("=admin").count(), 5);
}

#[test]
fn a_worker_gets_each_property_once_and_none_that_is_forged() {
    for setting in [SETTING, ""] {
        check_worker(&Broker::start(1, setting));
    }
}

fn check_worker(node: &Broker) {
    Api::of(node).ok("PUT /queue", &json!({ "name": "jobs", "filters": ["t"] }));
    let mut worker = Client::connect(node.tcp(), Version::V5, "worker");
    worker.subscribe("$share/$queue:jobs/#", QoS::AtLeastOnce);
    let mut forged = Vec::new();
    for name in ["bifro-id", "Bifro-User", "bifro-client-id", "bifro-time", "bifro-delivery"] {
        PropertyWriter::new(&mut forged).pair(PropertyId::UserProperty, name, "admin");
    }
    let mut device = Client::connect(node.tcp(), Version::V5, "d");
    device.publish_with("t", b"", QoS::AtLeastOnce, false, &forged);
    let all = properties(&worker.recv_publish());
    let after_id = all.strip_prefix("bifro-id=").and_then(|rest| rest.split_once(' ')).map(|(_, rest)| rest);
    assert_eq!(after_id, Some("bifro-time bifro-client-id=d bifro-user= bifro-delivery=1"), "{all}");
}
