//! The kind `local`.

use super::manual::recipe;
use super::nodes::{self, dead_letters, publish, until_empty, until_queue};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Packet, Publish};
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client};
use serde_json::json;

fn local(name: &str, filter: &str, topic: &str) -> String {
    format!(
        "[[connector]]\nname = '{name}'\nkind = 'local'\nfilters = ['{filter}']\ntopic = '{topic}'\npartitions = 1\n"
    )
}

fn reasons(node: &Broker, name: &str, count: u64) -> String {
    until_queue(node, name, |queue| queue["dead_letters"] == count);
    dead_letters(node, name).iter().map(|letter| letter["reason"].to_string()).collect()
}

#[test]
fn only_values_above_30() {
    let node = nodes::one(recipe("Only values above 30")[0], &[]);
    let mut watcher = Client::connect(node.tcp(), Version::V5, "watcher");
    watcher.subscribe("alarms/#", QoS::AtLeastOnce);
    let payloads = ["30", "null", "\"off\"", "30.5"].map(|value| format!("{{\"temperature\":{value}}}"));
    publish(&node, payloads.iter().map(|payload| ("sensors/attic", payload)));
    let received = watcher.recv_publish();
    let Packet::Publish(alarm) = received.packet() else { panic!("{received:?}") };
    assert_eq!((alarm.topic, alarm.payload), ("alarms/attic", payloads[3].as_bytes()));
    assert_eq!(until_empty(&node, "heat")["left_out"], 2);
    assert!(reasons(&node, "heat", 1).contains("json.temperature is `off`"));
}

#[test]
fn no_message_goes_round() {
    let chain = String::from_iter((0..5).map(|n| local(&format!("c{n}"), &format!("c/{n}"), &format!("c/{}", n + 1))));
    let toml = [local("own", "own/#", "own/again"), local("ping", "a", "b"), local("pong", "b", "a"), chain];
    let node = nodes::one(&toml.concat(), &[]);
    publish(&node, [("own/first", "1"), ("a", "1"), ("c/0", "1")]);
    assert!(reasons(&node, "ping", 1).contains("this is a loop"));
    assert!(reasons(&node, "c4", 1).contains("has passed 4 connectors"));
    assert_eq!(["own", "ping", "pong"].map(|name| until_empty(&node, name)["received"].clone()), [1, 2, 1]);
}

#[test]
fn a_publisher_cannot_choose_a_topic_that_it_must_not_use() {
    let node = nodes::one(&local("out", "in", "${payload}/x"), &[]);
    publish(&node, ["$SYS", "a/b", "#", &"x".repeat(70_000), "fine"].map(|payload| ("in", payload)));
    assert_eq!(until_empty(&node, "out")["dead_letters"], 4);
}

#[test]
fn messages_stay_in_the_tenant() {
    let node = nodes::one("", &[]);
    let api = Api::of(&node);
    for tenant in ["acme", "default"] {
        api.ok("PUT /queue", &json!({ "tenant": tenant, "name": "seen", "filters": ["out"] }));
    }
    api.ok(
        "PUT /connector",
        &json!({ "tenant": "acme", "name": "c", "kind": "local", "filters": ["in"], "topic": "out" }),
    );
    // These send the configuration back as it is shown.
    for command in ["pause", "resume"] {
        api.ctl(&["connector", command, "c", "--tenant", "acme"], 0);
    }
    api.ok("POST /publish", &json!({ "tenant": "acme", "topic": "in", "payload": "1", "qos": 1 }));
    api.until("GET /queue", &json!({ "tenant": "acme", "name": "seen" }), |queue| queue["messages"] == 1);
    assert_eq!(until_queue(&node, "seen", |_| true)["received"], 0);
}

#[test]
fn a_trial_shows_each_record_and_what_is_left_out() {
    let keys = "each = 'json'\nwhen = 'user == \"ann\" && item > 1'";
    let node = nodes::one(&(local("c", "in", "out/${index}") + keys), &[]);
    let trial = |user, payload, code| {
        Api::of(&node).ctl(&["connector", "test", "c", "-t", "in", "--from-user", user, "--payload", payload], code)
    };
    let shown = trial("ann", "[5,1,7]", 0);
    assert_eq!(["out/0", "out/1", "out/2"].map(|topic| shown.contains(topic)), [true, false, true], "{shown}");
    assert!(trial("bob", "[5]", 0).contains("would be left out"));
    assert!(trial("ann", "[5,\"x\"]", 1).contains("the test failed"));
}

#[test]
fn a_message_keeps_its_expiry_and_its_properties() {
    let node =
        nodes::one(&[local("same", "in", "out/same"), local("new", "in", "out/new") + "body = 'x'"].concat(), &[]);
    let (mut client, mut properties) = (Client::connect(node.tcp(), Version::V5, "client"), Vec::new());
    client.subscribe("out/#", QoS::AtLeastOnce);
    PropertyWriter::new(&mut properties)
        .u32(PropertyId::MessageExpiryInterval, 100)
        .str(PropertyId::ContentType, "text/csv")
        .str(PropertyId::ResponseTopic, "reply")
        .pair(PropertyId::UserProperty, "unit", "C");
    client.publish_with("in", b"1", QoS::AtMostOnce, false, &properties);
    for received in client.recv_publishes(2) {
        let Packet::Publish(Publish { topic, properties, .. }) = received.packet() else { panic!("{received:?}") };
        assert!(matches!(properties.message_expiry, Some(80..=100)), "{received:?}");
        assert_eq!(properties.all.content_type(), (topic == "out/same").then_some("text/csv"));
        assert_eq!(properties.all.response_topic(), Some("reply"));
        assert_eq!(properties.all.user_properties().next(), Some(("unit", "C")));
    }
}

#[test]
fn a_copy_of_a_command_is_no_reply_but_a_copy_of_the_reply_is() {
    let toml = [local("audit", "cmd", "copy"), local("again", "copy", "res/copy"), local("back", "raw", "res/device")];
    let node = nodes::one(&toml.concat(), &[]);
    let mut device = Client::connect(node.tcp(), Version::V5, "device");
    device.subscribe("res/copy", QoS::AtMostOnce);
    let (api, request) = (Api::of(&node), json!({ "topic": "cmd", "payload": "on", "reply_topic": "res/+" }));
    let answer = std::thread::scope(|scope| {
        scope.spawn(move || {
            let received = device.recv_publish();
            let Packet::Publish(copy) = received.packet() else { panic!("{received:?}") };
            let mut properties = Vec::new();
            let mut writer = PropertyWriter::new(&mut properties);
            writer.binary(PropertyId::CorrelationData, copy.properties.all.correlation_data().unwrap());
            for (name, value) in copy.properties.all.user_properties() {
                writer.pair(PropertyId::UserProperty, name, value);
            }
            device.publish_with("raw", b"done", QoS::AtLeastOnce, false, &properties);
            device.recv();
        });
        api.ok("POST /request", &request)
    });
    assert_eq!([&answer["reply"]["topic"], &answer["reply"]["payload"]], ["res/device", "done"]);
}
