//! What firmware that was written for other brokers relies on.

use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::json;

const CONFIG: &str = r#"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
[acl]
file = "acl"
[tenant_defaults]
auto_subscribe = [{ topic = "to/${clientid}/#", qos = 1 }, { topic = "secret" }, { topic = "all", qos = 1 }]
response_information = "replies/%t/%c"
"#;

fn start() -> Broker {
    Broker::start_with(2, CONFIG, &[("acl", b"deny subscribe secret\nallow all #\n")])
}

/// Returns when the subscriptions are in force, because a publish waits for them.
fn subscribed(broker: &Broker, options: &ConnectOptions) -> Client {
    let mut client = Client::connect_with(broker.tcp(), options).0;
    client.publish_acked("hello", b"");
    client
}

fn publish(broker: &Broker, topic: &str, retain: bool) {
    Api::of(broker).ok("POST /publish", &json!({ "topic": topic, "payload": "x", "qos": 1, "retain": retain }));
}

#[track_caller]
fn expect(client: &mut Client, topic: &str) {
    let received = client.recv_publish();
    let is_it = matches!(received.packet(), Packet::Publish(it) if (it.topic, it.qos) == (topic, QoS::AtLeastOnce));
    assert!(is_it, "{received:?}");
}

#[test]
fn a_client_that_never_subscribes_gets_its_messages_also_after_a_crash() {
    let broker = start();
    publish(&broker, "to/clean/config", true);
    let mut clean = Client::connect(broker.tcp(), V5, "clean");
    expect(&mut clean, "to/clean/config");
    let kept = ConnectOptions { clean: false, ..ConnectOptions::new(V311, "kept") };
    subscribed(&broker, &kept).disconnect();
    ["secret", "to/kept/1", "to/clean/1"].into_iter().for_each(|topic| publish(&broker, topic, false));
    expect(&mut clean, "to/clean/1");
    clean.expect_silence();

    let broker = broker.crash().restart();
    publish(&broker, "to/kept/2", false);
    let mut kept = Client::connect_with(broker.tcp(), &kept).0;
    publish(&broker, "all", false);
    ["to/kept/1", "to/kept/2", "all"].into_iter().for_each(|topic| expect(&mut kept, topic));
    kept.expect_silence();
}

#[test]
fn a_client_id_never_acts_as_a_wildcard() {
    let broker = start();
    let clients = ["+", "#", "ann/phone"].map(|id| subscribed(&broker, &ConnectOptions::new(V311, id)));
    ["to/ann/phone/1", "all"].into_iter().for_each(|topic| publish(&broker, topic, false));
    clients.into_iter().for_each(|mut client| expect(&mut client, "all"));
    broker.wait_for_log("the cause", |line| line.contains("left out") && line.contains("auto_subscribe"));
}

#[test]
fn the_api_sets_the_subscriptions_and_refuses_wrong_ones() {
    let broker = start();
    let api = Api::of(&broker);
    api.ctl(&["tenants", "set", "default", "auto_subscribe=[{topic='$share/g/new/%c',qos=1}]"], 0);
    let mut client = subscribed(&broker, &ConnectOptions::new(V5, "c"));
    ["all", "new/c"].into_iter().for_each(|topic| publish(&broker, topic, false));
    expect(&mut client, "new/c");
    for (key, value) in [
        ("auto_subscribe", json!([{ "topic": "a/#/b" }])),
        ("auto_subscribe", json!([{ "topic": "a/${host}" }])),
        ("auto_subscribe", json!([{ "topic": "a", "qos": 3 }])),
        ("auto_subscribe", json!([{ "topic": "$share/g/a", "no_local": true }])),
        ("auto_subscribe", json!([{ "qos": 1 }])),
        ("response_information", json!("replies/+")),
    ] {
        let refusal = api.refusal("PATCH /tenant", &json!({ "tenant": "default", "settings": { key: value } }));
        assert_eq!(refusal, (400, format!("settings.{key}")), "{value}");
    }
}

#[test]
fn response_information_has_the_names_of_a_client_that_asks() {
    let broker = start();
    for (id, asks, expected) in [("ann", 1, Some("replies/default/ann")), ("bob", 0, None), ("#", 1, None)] {
        let options = ConnectOptions { properties: vec![0x19, asks], ..ConnectOptions::new(V5, id) };
        let (_, received) = Client::connect_with(broker.tcp(), &options);
        let Packet::ConnAck(ack) = received.packet() else { panic!("{received:?}") };
        assert_eq!(ack.properties.response_information(), expected);
    }
}

#[test]
fn a_subscription_at_connect_takes_the_keys_of_emqx_and_lowers_no_qos() {
    let broker =
        Broker::start(1, "[tenant_defaults]\nauto_subscribe = [{ topic = 'a', qos = 0, nl = 1, rap = 0, rh = 0 }]");
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(V311, "device") };
    let (mut device, _) = Client::connect_with(broker.tcp(), &options);
    device.publish_acked("a", b"its own");
    device.expect_silence();
    assert_eq!(device.subscribe("a", QoS::AtLeastOnce), 1);
    device.disconnect();
    let (mut device, _) = Client::connect_with(broker.tcp(), &options);
    device.publish_acked("other", b"");
    Client::connect(broker.tcp(), V5, "back end").publish_acked("a", b"");
    assert!(matches!(device.recv_publish().packet(), Packet::Publish(publish) if publish.qos == QoS::AtLeastOnce));
}
