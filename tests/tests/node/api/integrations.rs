//! `$SYS` topics, and the webhooks with the mock of the docs.

use super::{connect, kept, node_with, of_user, text};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device};
use bifro_tests::foreign::has;
use bifro_tests::{Client, ConnectOptions, PATIENCE};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

#[test]
fn sys_topics_are_for_the_tenants_that_have_them_and_behind_the_access_rules() {
    let admin = "sys_interval_s = 1\nsys_tenants = [\"default\", \"ac*\"]\nsys_client_events = true";
    let acl = b"deny subscribe client=nosy $SYS/#\nallow subscribe $SYS/#\nallow all #\n";
    let (broker, _) = node_with(admin, "[acl]\nfile = \"acl\"\n", &[("acl", acl)]);
    let [mut alice, mut ann, mut zoe] =
        ["alice", "acme/ann", "zenith/zoe"].map(|user| connect(&broker, &of_user(user, kept("c"))));
    let mut nosy = Client::connect(broker.tcp(), Version::V5, "nosy");
    assert_eq!([nosy.subscribe("$SYS/#", QoS::AtMostOnce), nosy.subscribe("#", QoS::AtMostOnce)], [0x87, 0]);
    zoe.subscribe("$SYS/#", QoS::AtMostOnce);
    for (client, count) in [(&mut alice, 4), (&mut ann, 1)] {
        client.subscribe("$SYS/broker/clients/connected", QoS::AtMostOnce);
        for _ in 0..2 {
            assert_eq!(text(&client.recv_publish()), format!("$SYS/broker/clients/connected={count}"));
        }
    }
    let mut watcher = Client::connect(broker.tcp(), Version::V5, "watcher");
    watcher.subscribe("$SYS/brokers/+/clients/+/disconnected", QoS::AtMostOnce);
    Client::connect(broker.tcp(), Version::V311, "a/b").disconnect();
    let found = text(&watcher.recv_publish());
    assert!(
        found.starts_with("$SYS/brokers/n0/clients/a%2Fb/disconnected={") && found.contains("\"clientid\":\"a/b\""),
        "{found}"
    );
    zoe.expect_silence();
    nosy.expect_silence();
}

#[test]
fn client_events_have_the_fields_of_emqx() {
    let (broker, _) = node_with("sys_client_events = true", bifro_tests::api::USERS_LISTENER, &[]);
    let mut watcher = Client::connect(broker.tcp(), Version::V5, "watcher");
    watcher.subscribe("$SYS/brokers/+/clients/c/+", QoS::AtMostOnce);
    let mut next = || serde_json::from_str::<Value>(text(&watcher.recv_publish()).split_once('=').unwrap().1).unwrap();
    let (device, door) = (Device::add(&Api::of(&broker), "default", "d"), broker.nth_address("tcp", 1));
    device.connect_with(door, ConnectOptions { keep_alive: 77, ..kept("c") }).unwrap().disconnect();
    let (connected, disconnected) = (next(), next());
    let with_common = |mut own: Value| {
        let common = json!({
            "clientid": "c", "username": "d", "ipaddress": "127.0.0.1", "sockport": door.port(), "protocol": "mqtt",
            "proto_name": "MQTT", "proto_ver": 5, "connected_at": connected["connected_at"].as_u64().unwrap(),
        });
        own.as_object_mut().unwrap().extend(common.as_object().unwrap().clone());
        own
    };
    let [began, ended] = [&connected, &disconnected].map(|event| event["ts"].as_u64().unwrap());
    let terms = json!({ "keepalive": 77, "clean_start": false, "expiry_interval": 3_600, "connack": 0, "ts": began });
    assert_eq!(connected, with_common(terms));
    assert_eq!(disconnected, with_common(json!({ "reason": "normal", "disconnected_at": ended, "ts": ended })));

    let _first = Client::connect(broker.tcp(), Version::V31, "c");
    let old = next();
    assert_eq!(json!([old["proto_name"], old["username"], old["clean_start"]]), json!(["MQIsdp", "undefined", true]));
    drop(Client::connect(broker.tcp(), Version::V5, "c"));
    let reasons = [(); 3].map(|()| next()["reason"].clone());
    assert!(reasons.contains(&json!("takenover")) && reasons.contains(&json!("tcp_closed")), "{reasons:?}");
}

#[test]
fn no_rule_lets_a_client_publish_on_the_topics_of_the_broker() {
    for acl in ["", "[acl]\nfile = \"acl\"\n"] {
        let (broker, _) = node_with("sys_interval_s = 0", acl, &[("acl", b"allow all $SYS/#\n")]);
        let [mut watcher, mut client] = ["watcher", "$api"].map(|id| Client::connect(broker.tcp(), Version::V5, id));
        watcher.subscribe("$SYS/#", QoS::AtMostOnce);
        for topic in ["$SYS/broker/uptime", "$SYS/brokers/n0/clients/c/disconnected", "$SYS/presence/c"] {
            assert_eq!(client.publish_acked(topic, b"false"), Reason::NOT_AUTHORIZED, "{topic}");
            let will = Some((topic.to_owned(), Vec::new(), QoS::AtMostOnce, false, Vec::new()));
            let answer = Client::open(broker.tcp(), Version::V5).login(&ConnectOptions { will, ..kept("c") });
            assert_eq!(answer.err(), Some(Reason::NOT_AUTHORIZED), "{topic}");
        }
        for topic in ["$SYS/broker/connection/bridge/state", "$SYS/own"] {
            client.publish_acked(topic, b"1");
            assert_eq!(text(&watcher.recv_publish()), format!("{topic}=1"));
        }
    }
}

/// `docs/webhook_mock.py`, and the lines that it prints.
struct Mock(Child, mpsc::Receiver<String>);

impl Mock {
    fn start(port: &str, secret: &str) -> Self {
        let mut command = Command::new("python3");
        command
            .args(["-u", concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/webhook_mock.py"), port])
            .env("WEBHOOK_SECRET", secret);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("Python runs");
        let (lines, (sender, received)) =
            (BufReader::new(child.stdout.take().expect("it is piped")).lines(), mpsc::channel());
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self(child, received)
    }

    fn line(&self) -> String {
        self.1.recv_timeout(4 * PATIENCE).expect("the mock prints")
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        // Both fail only if it is gone already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn events_are_signed_and_repeated_until_they_are_taken_and_settings_are_fetched() {
    if !has(&["python3"]) {
        return;
    }
    const SECRET: &str = "a-secret-of-both-ends";
    let suspicious = Mock::start("0", "another-secret-than-that");
    let url = suspicious.line().rsplit(' ').next().expect("its URL").to_owned();
    let admin = format!(
        "events_url = \"{url}/events\"\nevents = [\"connected\", \"disconnected\", \"unauthenticated_client\"]\n\
         tenants_url = \"{url}/tenants\"\ntenants_interval_s = 1\nwebhook_secret_file = \"secret\""
    );
    let (broker, api) = node_with(&admin, "", &[("secret", SECRET.as_bytes())]);
    // Too large for the service, and it must not hold the others up.
    let _unreported = Client::connect(broker.tcp(), Version::V5, &"x".repeat(60_000));
    Client::connect(broker.tcp(), Version::V5, "c").disconnect();
    assert!(crate::node::auth::login(broker.tcp(), Version::V5, "d", Some(("alice", "wrong"))).is_err());
    broker.wait_for_log("a refused batch", |line| {
        line.contains("admin.events_url did not accept") && line.contains("401")
    });
    drop(suspicious);
    let mock = Mock::start(url.rsplit(':').next().expect("its port"), SECRET);
    mock.line();
    let events = [(); 3].map(|()| serde_json::from_str::<Value>(&mock.line()).expect("an event"));
    let expected = [json!(["connected", "c"]), json!(["disconnected", "c"]), json!(["logged", "d"])];
    assert_eq!(events.map(|event| json!([event["event"], event["client_id"]])), expected);
    let fetched = json!({ "key": "maximum_qos", "value": 1, "source": "webhook" });
    api.until("GET /tenant", &json!({ "tenant": "acme" }), |tenant| {
        tenant["settings"].as_array().is_some_and(|all| all.contains(&fetched))
    });
    assert_eq!(connect(&broker, &of_user("acme/ann", kept("a"))).subscribe("t", QoS::ExactlyOnce), 1);
}

#[test]
fn a_service_rules_on_topics_filters_and_wills_and_its_absence_loses_no_message() {
    if !has(&["python3"]) {
        return;
    }
    const SECRET: &str = "a-secret-of-both-ends";
    let mock = Mock::start("0", SECRET);
    let url = mock.line().rsplit(' ').next().expect("its URL").to_owned();
    let admin = format!("authorization_url = \"{url}/authorize\"\nwebhook_secret_file = \"secret\"");
    let (broker, _) = node_with(&admin, "", &[("secret", SECRET.as_bytes())]);
    let with_will = |id: &str, topic: &str| {
        let will = Some((topic.to_owned(), b"gone".to_vec(), QoS::AtMostOnce, false, Vec::new()));
        ConnectOptions { will, ..ConnectOptions::new(Version::V5, id) }
    };
    assert_eq!(
        Client::open(broker.tcp(), Version::V5).login(&with_will("a", "devices/b/x")).err(),
        Some(Reason::NOT_AUTHORIZED)
    );
    let (mut reader, mut client) =
        (Client::connect(broker.tcp(), Version::V5, "b"), connect(&broker, &with_will("a", "public/a")));
    let filters = ["#", "public/#", "$share/g/devices/b/#", "$share/g/devices/a/#"];
    assert_eq!(filters.map(|filter| reader.subscribe(filter, QoS::AtMostOnce)), [0x87, 0, 0, 0x87]);
    let mut hasty = connect(&broker, &with_will("hasty", "public/will"));
    let publish = |(id, topic): (u8, &str)| {
        [&[0x32, topic.len() as u8 + 6, 0, topic.len() as u8], topic.as_bytes(), &[0, id, 0, b'x']].concat()
    };
    let burst = (1..).zip(["public/1", "devices/b/x", "public/2", "public/1"]).flat_map(publish);
    hasty.send_bytes(&burst.chain([0xe0, 0]).collect::<Vec<_>>());
    drop(hasty);
    let mut delivered: Vec<_> = reader.recv_publishes(3).iter().map(text).collect();
    delivered.sort_unstable();
    assert_eq!(delivered, ["public/1=x", "public/1=x", "public/2=x"]);
    for topic in ["devices/b/x", ""] {
        client.publish_with(topic, b"x", QoS::AtLeastOnce, false, &[0x23, 0, 1]);
        assert!(
            matches!(client.recv().packet(), Packet::PubAck(ack) if ack.reason == Reason::NOT_AUTHORIZED),
            "also by its alias"
        );
    }
    assert_eq!(broker.metric("bifro_api_authorization_requests_total"), 11.0, "each topic once for each connection");
    drop(mock);
    broker.reload();
    assert_eq!(client.publish_acked("devices/b/x", b"x"), Reason::NOT_AUTHORIZED);
    client.publish("public/new", b"x", QoS::AtLeastOnce, false);
    client.expect_disconnect(Reason::SERVER_BUSY);
    assert_eq!(text(&reader.recv_publish()), "public/a=gone");
}
