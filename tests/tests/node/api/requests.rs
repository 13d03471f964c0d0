//! Requests that wait for a device's reply, on one node.

use super::{connect, kept, node, of_user, text};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, ConnectOptions, Received};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

fn device(broker: &Broker, options: &ConnectOptions) -> Client {
    let mut client = connect(broker, options);
    client.subscribe("cmd/#", QoS::AtLeastOnce);
    client
}

/// Runs `meanwhile` while a request waits. Returns its status and answer.
fn request(api: &Api, fields: &Value, meanwhile: impl FnOnce()) -> (u16, Value) {
    std::thread::scope(|scope| {
        let call = scope.spawn(|| api.call("POST /request", fields));
        meanwhile();
        call.join().expect("an answer")
    })
}

fn correlated(id: &[u8]) -> Vec<u8> {
    [&[0x09, 0, id.len() as u8], id].concat()
}

/// The Response Topic and the Correlation Data.
fn way_back(command: &Received) -> (String, Vec<u8>) {
    let Packet::Publish(publish) = command.packet() else { panic!("not a publish: {command:?}") };
    let (topic, id) = (publish.properties.all.response_topic(), publish.properties.all.correlation_data());
    (topic.expect("a Response Topic").to_owned(), id.expect("Correlation Data").to_vec())
}

#[test]
fn an_mqtt_5_device_answers_by_response_topic_and_correlation_data() {
    let (broker, api) = node();
    let mut lamp = device(&broker, &ConnectOptions::new(V5, "lamp"));
    let fields = json!({ "topic": "cmd/lamp", "payload": "state?", "reply_topic": "answers" });
    let (status, answer) = request(&api, &fields, || {
        let (topic, id) = way_back(&lamp.recv_publish());
        lamp.publish(&topic, b"without an id", QoS::AtMostOnce, false);
        lamp.publish_with(&topic, b"for another", QoS::AtMostOnce, false, &correlated(b"7"));
        lamp.publish_with(&topic, b"on", QoS::AtMostOnce, false, &correlated(&id));
    });
    assert_eq!((status, &answer["reply"]["payload"]), (200, &json!("on")));
    std::thread::scope(|scope| {
        let printed = scope.spawn(|| api.ctl(&["request", "-t", "cmd/lamp", "-m", "state?"], 0));
        let (topic, _) = way_back(&lamp.recv_publish());
        lamp.publish(&topic, b"off", QoS::AtMostOnce, false);
        assert_eq!(printed.join().expect("it ends").trim(), "off");
    });
}

#[test]
fn mqtt_3_firmware_returns_the_id_in_the_topic_or_in_json() {
    let (broker, api) = node();
    let mut lamp = device(&broker, &ConnectOptions::new(V311, "lamp"));
    let (_, answer) = request(&api, &json!({ "topic": "cmd/${id}", "reply_topic": "res/+/${id}" }), || {
        let command = text(&lamp.recv_publish());
        lamp.publish("res/200/7", b"for another", QoS::AtMostOnce, false);
        lamp.publish(&format!("res/200/{}", &command[4..command.len() - 1]), b"on", QoS::AtMostOnce, false);
    });
    assert_eq!(answer["reply"]["payload"], "on", "{answer}");
    // Command and reply share a topic, and both have the id.
    let fields = json!({ "topic": "cmd/a", "payload": r#"{"id":${id}}"#, "reply_topic": "cmd/a", "id_field": "id" });
    let (_, answer) = request(&api, &fields, || {
        let command = text(&lamp.recv_publish());
        for reply in ["{", r#"{"id":7}"#, &command["cmd/a=".len()..].replace('}', r#","on":true}"#)] {
            lamp.publish("cmd/a", reply.as_bytes(), QoS::AtMostOnce, false);
        }
    });
    assert_eq!(answer["reply"]["payload"], format!(r#"{{"id":{},"on":true}}"#, answer["id"].as_str().expect("an id")));
}

#[test]
fn nobody_listens_differs_from_no_answer_and_the_command_expires_with_the_call() {
    let (broker, api) = node();
    let fields = json!({ "topic": "cmd/lamp", "timeout_s": 1 });
    assert_eq!(api.call("POST /request", &fields).0, 404);
    assert_eq!(api.call("POST /request", &json!({ "topic": "cmd/lamp", "reply_topic": "cmd/+" })).0, 404);
    // It has lost its network, and the broker does not know that yet.
    let deaf = device(&broker, &kept("lamp"));
    assert_eq!(api.call("POST /request", &fields).0, 504);
    drop(deaf);
    api.until("GET /overview", &json!({}), |all| all["figures"]["sessions_connected"] == 0);
    for qos in [0, 1] {
        assert_eq!(api.call("POST /request", &json!({ "topic": "cmd/lamp", "timeout_s": 1, "qos": qos })).0, 504);
    }
    connect(&broker, &kept("lamp")).expect_silence();
    assert_eq!(broker.metric("bifro_api_replies_missed_total"), 3.0);
}

#[test]
fn bifroctl_does_not_repeat_a_command_when_its_connection_breaks() {
    let proxy = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let api = Api { address: proxy.local_addr().expect("its address"), key: None, headers: String::new() };
    let said = std::thread::scope(|scope| {
        scope.spawn(|| proxy.accept().and_then(|(mut caller, _)| caller.read(&mut [0; 4_096])));
        api.ctl(&["request", "-t", "cmd", "-m", "open"], 1)
    });
    assert!(said.contains("may have taken effect"), "{said}");
    proxy.set_nonblocking(true).expect("a socket");
    assert!(proxy.accept().is_err(), "it has called again");
}

#[test]
fn a_retained_or_late_reply_is_not_the_answer() {
    let (broker, api) = node();
    let mut lamp = device(&broker, &ConnectOptions::new(V5, "lamp"));
    lamp.publish("replies/own", b"retained", QoS::AtLeastOnce, true);
    lamp.recv();
    assert_eq!(api.call("POST /request", &json!({ "topic": "cmd/lamp", "id": "own", "timeout_s": 1 })).0, 504);
    let (late, _) = way_back(&lamp.recv_publish());
    let (_, answer) = request(&api, &json!({ "topic": "cmd/lamp" }), || {
        let (topic, _) = way_back(&lamp.recv_publish());
        lamp.publish(&late, b"late", QoS::AtMostOnce, false);
        lamp.publish(&topic, b"right", QoS::AtMostOnce, false);
    });
    assert_eq!(answer["reply"]["payload"], "right");
}

#[test]
fn another_tenant_neither_sees_nor_answers_a_request() {
    let (broker, open) = node();
    let root = open.with_new_key("root", "admin", None);
    let [acme, zenith] = ["acme", "zenith"].map(|tenant| root.with_new_key(tenant, "operator", Some(tenant)));
    let [mut ann, mut zoe] =
        ["acme/ann", "zenith/zoe"].map(|user| device(&broker, &of_user(user, ConnectOptions::new(V5, "lamp"))));
    let fields = json!({ "topic": "cmd/lamp", "id": "1" });
    let (_, answer) = request(&acme, &fields, || {
        ann.recv_publish();
        zoe.expect_silence();
        assert_eq!(acme.refusal("POST /request", &fields), (409, "id".to_owned()));
        let (_, own) = request(&zenith, &fields, || {
            zoe.recv_publish();
            zoe.publish("replies/1", b"of zenith", QoS::AtMostOnce, false);
        });
        assert_eq!(own["reply"]["payload"], "of zenith");
        ann.publish("replies/1", b"of acme", QoS::AtMostOnce, false);
    });
    assert_eq!(answer["reply"]["payload"], "of acme");
    assert_eq!(zenith.call("POST /request", &json!({ "tenant": "acme", "topic": "cmd/lamp" })).0, 403);
}

#[test]
fn waiting_requests_have_a_limit_leave_the_api_free_and_end_with_their_callers() {
    let (broker, api) = node();
    device(&broker, &kept("lamp")).disconnect();
    let mut zoe = device(&broker, &of_user("zenith/zoe", ConnectOptions::new(V5, "lamp")));
    let routes = broker.metric("bifro_routes");
    // A large command counts as several.
    let large = json!({ "topic": "cmd/lamp", "timeout_s": 60, "qos": 0, "payload": "x".repeat(250_000) });
    let mut callers = Vec::new();
    while broker.metric("bifro_api_replies_refused_total") == 0.0 {
        assert!(callers.len() < 700, "there is no limit");
        for _ in 0..25 {
            let mut caller = TcpStream::connect(api.address).expect("the admin listens");
            caller.write_all(api.request("POST /request", &large).as_bytes()).expect("it reads");
            callers.push(caller);
        }
        let seen = || ["awaited", "refused_total"].map(|name| broker.metric(&format!("bifro_api_replies_{name}")));
        bifro_tests::until("all are taken or refused", || seen().iter().sum::<f64>() == callers.len() as f64);
    }
    let (status, problem) = api.call("POST /request", &large);
    assert!(status == 429 && problem["detail"].as_str().is_some_and(|it| it.contains("10000")), "{problem}");
    api.ok("POST /publish", &json!({ "topic": "free" }));
    let (status, _) = request(&api, &json!({ "tenant": "zenith", "topic": "cmd/lamp", "id": "1" }), || {
        zoe.recv_publish();
        zoe.publish("replies/1", b"", QoS::AtMostOnce, false);
    });
    assert_eq!(status, 200);
    drop(callers);
    broker.wait_for_metric("bifro_api_replies_awaited", |count| count == 0.0);
    broker.wait_for_metric("bifro_routes", |count| count == routes);
}

#[test]
fn a_request_that_cannot_get_an_answer_is_refused() {
    let (_broker, api) = node();
    for (field, value) in [
        ("timeout_s", json!(0)),
        ("timeout_s", json!(61)),
        ("topic", json!("$delayed/5/cmd")),
        ("topic", json!("cmd/+")),
        ("reply_topic", json!("a/#/b")),
        ("reply_topic", json!("${id}/${id}")),
        ("reply_topic", json!("$delayed/5/a")),
        ("id", json!("a/b")),
        ("id_field", json!("id")),
        ("properties", json!({ "response_topic": "a" })),
    ] {
        let mut fields = json!({ "topic": "cmd" });
        fields[field] = value;
        assert_eq!(api.refusal("POST /request", &fields), (400, field.to_owned()), "{fields}");
    }
}
