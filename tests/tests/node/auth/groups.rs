//! Rules for shared groups and for `$` topics.

use super::access::{may_publish, may_subscribe};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::json;

fn start(rules: &[&str]) -> (Broker, Api, Device) {
    let broker = Broker::start_with(1, USERS_LISTENER, &[]);
    let api = Api::of(&broker);
    let device = Device::add(&api, "default", "ann");
    api.ctl(&[&["rules", "set"], rules].concat(), 0);
    (broker, api, device)
}

fn connect(broker: &Broker, device: &Device, id: &str) -> Client {
    let expiry = vec![0x11, 0, 0, 1, 0];
    let options = ConnectOptions { clean: false, properties: expiry, ..ConnectOptions::new(Version::V5, id) };
    device.connect_with(broker.tcp(), options).expect("it is admitted")
}

fn publish(api: &Api, topics: &[&str]) {
    topics.iter().for_each(|topic| _ = api.ok("POST /publish", &json!({ "topic": topic, "qos": 1 })));
}

#[track_caller]
fn expect(client: &mut Client, topics: &[&str]) {
    for topic in topics {
        let received = client.recv_publish();
        assert!(matches!(received.packet(), Packet::Publish(publish) if publish.topic == *topic), "{topic}");
    }
}

#[test]
fn a_check_gives_the_answer_that_a_client_gets() {
    let (broker, api, device) = start(&[
        "allow subscribe group=\"\" plain",
        "allow subscribe group=%u own",
        "allow subscribe group=$oshare/g ordered",
        "deny subscribe group=back #",
        "allow subscribe group=+ shared",
        "allow subscribe dollar +/state",
        "# literal",
        "allow subscribe ${tenant}/a",
        "allow publish d/${cert_common_name}",
    ]);
    let mut ann = connect(&broker, &device, "c");
    let allowed = "plain $share/ann/own $oshare/g/ordered $oshare/$g/shared $aws/state $share/g/a/state ${tenant}/a";
    let denied = "$share/g/plain own $share/g/own $oshare/ann/own $share/g/ordered shared $share/back/shared default/a";
    for (filters, is_allowed) in [(allowed, true), (denied, false)] {
        for filter in filters.split(' ') {
            assert_eq!(may_subscribe(&mut ann, filter), is_allowed, "{filter}");
            api.ctl(&["access", "check", "subscribe", filter, "--user", "ann"], if is_allowed { 0 } else { 4 });
        }
    }
    for (topic, is_unknown) in [("d/ann", true), ("e/ann", false)] {
        let said = api.command(&["access", "check", "publish", topic, "--user", "ann"]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&said.stdout).contains("\nunknown"), is_unknown, "{said:?}");
    }
}

#[test]
fn the_right_to_a_group_gives_only_the_messages_of_that_group() {
    let (broker, api, device) = start(&["allow subscribe group=g job", "allow subscribe group=\"\" end"]);
    let mut ann = connect(&broker, &device, "c");
    assert_eq!(ann.subscribe("#", QoS::AtLeastOnce), 1);
    publish(&api, &["job", "end"]);
    expect(&mut ann, &["end"]);
    assert_eq!(ann.subscribe("$share/g/job", QoS::AtLeastOnce), 1);
    publish(&api, &["job", "end"]);
    expect(&mut ann, &["job", "end"]);

    ann.disconnect();
    publish(&api, &["job", "end"]);
    let mut ann = connect(&broker, &device, "c");
    expect(&mut ann, &["job", "end"]);

    ann.disconnect();
    publish(&api, &["job", "end"]);
    api.ctl(&["rules", "set", "allow subscribe group=other job", "allow subscribe end"], 0);
    expect(&mut connect(&broker, &device, "c"), &["end"]);
}

#[test]
fn a_partly_allowed_group_opens_nothing_for_an_overlapping_subscription() {
    for is_clean in [true, false] {
        let (broker, api, device) =
            start(&["deny subscribe a/secret", "allow subscribe group=g a/#", "allow subscribe group=\"\" a/end"]);
        api.ok("POST /publish", &json!({ "topic": "a/kept", "payload": "1", "qos": 1, "retain": true }));
        let clean = || device.connect_with(broker.tcp(), ConnectOptions::new(Version::V5, "c")).unwrap();
        let mut ann = if is_clean { clean() } else { connect(&broker, &device, "c") };
        assert_eq!(["$share/g/a/#", "a/#"].map(|filter| ann.subscribe(filter, QoS::AtLeastOnce)), [1, 1]);
        publish(&api, &["a/job", "a/end"]);
        expect(&mut ann, &["a/job", "a/end"]);
    }
}

#[test]
fn an_absent_member_gets_no_copy_for_a_subscription_whose_right_has_ended() {
    let (broker, api, device) = start(&["allow subscribe #"]);
    let mut ann = connect(&broker, &device, "c");
    assert_eq!(["$share/g/job", "#"].map(|filter| ann.subscribe(filter, QoS::AtLeastOnce)), [1, 1]);
    ann.disconnect();
    api.until("GET /session", &json!({ "tenant": "default", "client_id": "c" }), |it| it["connected"] == false);
    api.ctl(&["rules", "set", "allow subscribe group=g job", "allow subscribe end"], 0);
    publish(&api, &["job", "end"]);
    expect(&mut connect(&broker, &device, "c"), &["job", "end"]);
}

#[test]
fn only_allowed_messages_outlast_a_partly_allowed_subscription() {
    let (broker, api, device) = start(&["allow subscribe group=\"\" own/#", "allow subscribe group=g job"]);
    let one_at_a_time = vec![0x11, 0, 0, 1, 0, 0x21, 0, 1];
    let options = ConnectOptions { clean: false, properties: one_at_a_time, ..ConnectOptions::new(Version::V5, "c") };
    let mut ann = device.connect_with(broker.tcp(), options).expect("it is admitted");
    assert_eq!(ann.subscribe("#", QoS::AtLeastOnce), 1);
    publish(&api, &["own/1", "job", "own/2"]);
    assert!(matches!(ann.recv().packet(), Packet::Publish(_)));
    ann.unsubscribe("#");
    ann.disconnect();
    expect(&mut connect(&broker, &device, "c"), &["own/1", "own/2"]);
}

#[test]
fn a_superuser_stays_within_its_tenant() {
    let (broker, api, device) = start(&["allow all dollar #"]);
    let mut root = connect(&broker, &device, "c");
    assert_eq!(["$aws/a", "$SYS/broker/uptime"].map(|topic| may_publish(&mut root, topic)), [true, false]);
    assert_eq!(root.subscribe("$aws/#", QoS::AtLeastOnce), 1);
    assert!(may_publish(&mut connect(&broker, &Device::add(&api, "acme", "bob"), "c"), "$aws/foreign"));
    publish(&api, &["$aws/own"]);
    expect(&mut root, &["$aws/own"]);
}
