//! Many requests wait at once on one node of three. Their device is on another.

use crate::failures::three_nodes;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::Client;
use bifro_tests::api::Api;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

pub(crate) fn measure() -> Vec<Row> {
    let (count, nodes) = (choose(10_000, 1_000), three_nodes());
    let (api, mut device) = (Api::of(&nodes[0]), Client::connect(nodes[1].tcp(), Version::V5, "device"));
    device.subscribe("cmd/+", QoS::AtLeastOnce);
    let (before, began) = (nodes[0].resident_bytes(), Instant::now());
    let call = |n: usize| {
        let mut caller = TcpStream::connect(api.address).expect("a connection: see `ulimit -n`");
        let fields = json!({ "topic": format!("cmd/{n}"), "timeout_s": 60 });
        caller.write_all(api.request("POST /request", &fields).as_bytes()).expect("the node reads");
        caller
    };
    let (callers, commands) = std::thread::scope(|scope| {
        let commands = scope.spawn(|| device.recv_publishes(count));
        (Vec::from_iter((0..count).map(call)), commands.join().expect("all commands come"))
    });
    let (sent, grown, began) =
        (began.elapsed(), nodes[0].resident_bytes().saturating_sub(before) >> 20, Instant::now());
    api.ok("GET /clients", &json!({}));
    let other = began.elapsed();
    assert_eq!(nodes[0].metric("bifro_api_replies_awaited"), count as f64);
    let began = Instant::now();
    for received in commands.iter().rev() {
        let Packet::Publish(command) = received.packet() else { panic!("not a publish: {received:?}") };
        let topic = command.properties.all.response_topic().expect("a Response Topic");
        device.publish(topic, command.topic.as_bytes(), QoS::AtMostOnce, false);
    }
    for (n, mut caller) in callers.into_iter().enumerate() {
        let mut answer = String::new();
        caller.read_to_string(&mut answer).expect("an answer");
        assert!(answer.contains(&format!("\"payload\":\"cmd/{n}\"")), "{n}: {answer}");
    }
    let what = format!("{count} requests wait at once: all sent; memory; another route; all have their own answers");
    vec![Row::new(what, format!("{sent:.1?}; {grown} MiB; {other:.1?}; {:.1?}", began.elapsed()))]
}
