//! Presence, traces and tails.

use super::{HOSTILE, connect, kept, node, of_user};
use crate::node::auth::login;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::{Client, PATIENCE};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;

#[test]
fn presence_pairs_each_connection_and_is_resumed_by_id() {
    let (broker, api) = node();
    let mut events = api.stream("/streams/presence", &json!({}));
    let _replaced = Client::connect(broker.tcp(), Version::V5, HOSTILE);
    let first = events.take();
    let resumed = Api { headers: format!("Last-Event-ID: {}\r\n", events.last_id), ..api.clone() };
    drop(events);
    Client::connect(broker.tcp(), Version::V311, HOSTILE).disconnect();
    let mut events = resumed.stream("/streams/presence", &json!({}));
    let [taken_over, second, left] = [(); 3].map(|()| events.take());
    assert_eq!(
        [&first["client_id"], &taken_over["reason"], &second["event"], &left["reason"]],
        [HOSTILE, "session_taken_over", "connected", "client"]
    );
    assert!(
        first["connection"] == taken_over["connection"]
            && second["connection"] == left["connection"]
            && first["connection"] != left["connection"]
    );
    let foreign = Api { headers: "Last-Event-ID: 1-1\r\n".to_owned(), ..api };
    assert_eq!(foreign.stream("/streams/presence", &json!({})).take()["event"], "dropped");
}

#[test]
fn a_trace_has_the_packets_and_refusals_of_one_client_but_no_password() {
    let (broker, api) = node();
    let mut trace = api.stream("/streams/trace", &json!({ "client_id": "c" }));
    assert!(login(broker.tcp(), Version::V5, "c", Some(("alice", "wrong"))).is_err());
    Client::connect(broker.tcp(), Version::V5, "other").publish_acked("t", b"x");
    let mut client = connect(&broker, &of_user("alice", kept("c")));
    client.subscribe("in", QoS::AtMostOnce);
    client.publish_acked("out", b"hello");
    client.disconnect();
    let events = trace.through(|event| event["packet"]["type"] == "DISCONNECT");
    let packets: Vec<_> = events.iter().filter_map(|event| event["packet"]["type"].as_str()).collect();
    assert_eq!(packets, ["CONNECT", "CONNECT", "CONNACK", "SUBSCRIBE", "SUBACK", "PUBLISH", "PUBACK", "DISCONNECT"]);
    assert_eq!(events[1]["kind"], "unauthenticated_client");
    let all = Value::from(events).to_string();
    assert!(all.contains("\"payload\":\"hello\"") && !all.contains("alice-password"), "{all}");
}

#[test]
fn a_flooded_tail_is_sampled_and_counts_what_it_leaves_out() {
    const SENT: u64 = 20_000;
    let (broker, api) = node();
    let mut tail = api.stream("/streams/tail", &json!({ "filter": "t/+" }));
    let mut client = Client::connect(broker.tcp(), Version::V5, "c");
    client.publish("elsewhere", b"x", QoS::AtMostOnce, false);
    (0..SENT).for_each(|_| _ = client.publish("t/a", &[0xff], QoS::AtMostOnce, false));
    let (mut shown, mut dropped) = (0, 0);
    while shown + dropped < SENT {
        let event = tail.take();
        dropped += event["count"].as_u64().unwrap_or(0);
        shown += u64::from(event["message"]["payload_base64"] == "/w==" && event["client_id"] == "c");
    }
    assert!(shown >= 250 && dropped > 0 && shown + dropped == SENT, "{shown} and {dropped}");
}

#[test]
fn streams_are_limited_and_readers_that_stall_hinder_nobody() {
    let (broker, api) = node();
    let tail = json!({ "filter": "#" });
    let stall = |_| {
        let mut socket = TcpStream::connect(api.address).expect("it listens");
        socket.write_all(api.request("GET /streams/tail", &tail).as_bytes()).expect("it takes a request");
        socket
    };
    let (stalled, mut reading): (Vec<_>, _) = ((0..63).map(stall).collect(), api.stream("/streams/tail", &tail));
    broker.wait_for_metric("bifro_api_streams", |open| open == 64.0);
    assert_eq!((api.call("GET /streams/tail", &tail).0, broker.metric("bifro_api_streams_refused_total")), (429, 1.0));
    let messages = vec![json!({ "topic": "t", "payload": "x".repeat(4_000) }); 200];
    api.ok("POST /publish/batch", &json!({ "messages": messages }));
    assert!((0..200).all(|_| reading.within(PATIENCE).is_ok_and(|event| event["event"] == "published")));
    drop((stalled, reading));
    broker.wait_for_metric("bifro_api_streams", |open| open == 0.0);
}
