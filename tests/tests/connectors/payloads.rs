//! CBOR and Protobuf, and declarations that do not fit their messages.

use super::manual::recipe;
use super::nodes::{self, dead_letters, publish, until_empty, until_queue, until_state};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client};
use serde_json::json;

const SCHEMA: &str = "syntax = 'proto3'; message Other {} message Reading { sint32 celsius = 1; uint64 count = 2; }";

/// -3 and the largest number.
const READING: &[u8] = b"\x08\x05\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

fn watcher(node: &Broker) -> impl FnMut() -> String + use<> {
    let mut watcher = Client::connect(node.tcp(), Version::V5, "watcher");
    watcher.subscribe("json/#", QoS::AtLeastOnce);
    move || {
        let received = watcher.recv_publish();
        let Packet::Publish(publish) = received.packet() else { panic!("{received:?}") };
        String::from_utf8(publish.payload.into()).unwrap()
    }
}

#[test]
fn cbor_becomes_json_or_a_dead_letter() {
    let node = nodes::one(recipe("CBOR")[0], &[]);
    let (mut next, deep) = (watcher(&node), [&[0x81; 70][..], &[0]].concat());
    let good = b"\xa2\x01\x1b\xff\xff\xff\xff\xff\xff\xff\xff\x61t\xf9\x4d\x60";
    publish(&node, [&good[..5], &deep, br#"{"t":1}"#, good].map(|payload| ("cbor/a", payload)));
    assert_eq!(next(), r#"{"1":18446744073709551615,"t":21.5}"#);
    assert_eq!(until_empty(&node, "cbor")["dead_letters"], 3);
    assert!(dead_letters(&node, "cbor")[0]["reason"].as_str().unwrap().ends_with("as CBOR: it ends within a value"));
    assert_eq!(node.metric("bifro_api_payloads_too_deep_total"), 1.0);
}

#[test]
fn protobuf_follows_its_schema_file() {
    let toml = format!("{}[tenant_defaults]\npayload_bytes_max = 3000000", recipe("Protobuf")[0]);
    let node = nodes::one(&toml, &[("reading.proto", SCHEMA.as_bytes()), ("sample", READING)]);
    let (mut next, expected) = (watcher(&node), r#"{"celsius":-3,"count":18446744073709551615}"#);
    publish(&node, [&READING.repeat(200_000), READING, b""].map(|payload| ("protobuf/a", payload)));
    assert_eq!([next(), next()], [expected, r#"{"celsius":0,"count":0}"#]);
    node.wait_for_metric("bifro_api_payloads_too_large_total", |count| count == 1.0);
    let sample = node.dir.join("sample");
    let trial = ["connector", "test", "protobuf", "-t", "protobuf/a", "--payload-file", sample.to_str().unwrap()];
    assert!(Api::of(&node).ctl(&trial, 0).contains(expected));

    std::fs::write(node.dir.join("reading.proto"), "syntax = 'proto3';\nimport 'sample';").unwrap();
    nodes::until("the reader has seen the change", || {
        publish(&node, [("protobuf/a", READING)]);
        until_queue(&node, "protobuf", |_| true)["state"] == "held"
    });
    until_state(&node, "protobuf", "held", "only google/protobuf/");
    std::fs::write(node.dir.join("reading.proto"), SCHEMA.replace("celsius", "kelvin")).unwrap();
    assert!(std::iter::repeat_with(next).find(|json| json != expected).unwrap().starts_with(r#"{"kelvin":-3"#));
}

#[test]
fn a_stored_connector_that_is_now_refused_is_held_and_loses_nothing() {
    let Some(previous) = bifro_tests::release::released() else { return };
    let listener = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n";
    let node = Broker::begin_as(&previous, 1, listener, &[]).until_ready();
    let config = json!({
        "name": "c", "kind": "kafka", "url": "kafka://127.0.0.1:1", "filters": ["in/#"], "key": "${json.id}",
        "paused": true,
    });
    Api::of(&node).ok("PUT /connector", &config);
    publish(&node, [("in/a", "1")]);
    Api::of(&node).ctl(&["connector", "resume", "c"], 0);
    let node = node.stop().restart_as(&bifro_tests::process::binaries().join("bifro-uring"));
    until_state(&node, "c", "held", "set partitions = 1");
    let (status, problem) = Api::of(&node).call("PUT /connector", &config);
    assert!(status == 400 && problem.to_string().contains("set partitions = 1"), "{problem}");

    let mut next = watcher(&node);
    let repaired = json!({ "name": "c", "kind": "local", "filters": ["in/#"], "topic": "json/x", "partitions": 1 });
    Api::of(&node).ok("PUT /connector", &repaired);
    assert_eq!(next(), "1");
}

#[test]
fn a_condition_that_never_matches_is_shown_with_a_sample() {
    let nodes = nodes::three(recipe("Only values above 30")[0], &[]);
    publish(&nodes[0], (0..20).map(|at| (format!("sensors/{at}"), r#"{"Temperature":31}"#)));
    for node in &nodes {
        let queue = until_queue(node, "heat", |queue| queue["left_out"] == 20 && queue["notice"].is_string());
        assert_eq!(queue["sample"]["payload"], r#"{"Temperature":31}"#);
    }
    let shown = Api::of(&nodes[1]).ctl(&["connector", "show", "heat"], 0);
    assert!(shown.contains("no message has had json.temperature") && shown.contains("Temperature"), "{shown}");
    publish(&nodes[0], [("sensors/0", r#"{"temperature":31}"#)]);
    until_queue(&nodes[2], "heat", |queue| queue["notice"].is_null() && queue["sample"].is_null());
}
