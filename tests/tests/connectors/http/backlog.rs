//! A target that is away or slow, as publishers and other clients see it.

use super::{HOOK, Service, hook, url};
use crate::connectors::nodes::{self, number, publish, until_empty, until_queue};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::Client;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use serde_json::json;

/// The backlog grows to its bound and survives a kill. Then publishers are refused, and never acknowledged, until the
/// target is back and has got exactly what was acknowledged.
#[test]
fn a_full_backlog_refuses_publishers_and_loses_nothing() {
    let mut service = Service::new();
    service.kill();
    let node = nodes::one(&hook(&url(service.address), "partitions = 1\nmax_mib = 1"), &[]);
    let (mut client, payload) = (Client::connect(node.tcp(), Version::V5, "new"), |n: usize| format!("{n:010000}"));
    let mut answers = (0..200).map(|n| (n, client.publish_acked("telemetry/a", payload(n).as_bytes())));
    let (taken, reason) = answers.find(|(_, reason)| reason.is_error()).expect("2 MB do not fit");
    assert!((100..110).contains(&taken) && reason == Reason::QUOTA_EXCEEDED, "{taken} {reason}");
    assert_eq!(client.publish_exactly_once("telemetry/a", b"refused"), Reason::QUOTA_EXCEEDED);
    assert!(!client.publish_acked("elsewhere", b"taken").is_error());
    let queue = until_queue(&node, HOOK, |queue| queue["state"] == "retrying" && number(queue, "refused") >= 2);
    assert!(queue["messages"] == taken && number(&queue, "full_percent") >= 100, "{queue}");

    let node = node.crash().restart();
    until_queue(&node, HOOK, |queue| queue["state"] == "retrying" && queue["messages"] == taken);
    for (version, qos) in
        [(Version::V311, QoS::AtLeastOnce), (Version::V311, QoS::ExactlyOnce), (Version::V31, QoS::AtLeastOnce)]
    {
        let mut client = Client::connect(node.tcp(), version, "old");
        client.publish("telemetry/a", b"refused", qos, false);
        client.expect_closed();
    }
    service.start();
    assert_eq!(until_empty(&node, HOOK)["dropped"], 0);
    publish(&node, [("telemetry/a", payload(taken))]);
    until_empty(&node, HOOK);
    assert!(service.payloads().into_iter().eq((0..=taken).map(payload)), "{} arrived", service.payloads().len());
}

/// A target that does not answer delays neither its own publishers, nor other topics, tenants and connectors.
#[test]
fn nobody_else_notices_a_slow_target() {
    let (slow, quick) = (Service::new(), Service::new());
    slow.set_frozen(true);
    let node = nodes::one(&format!("{USERS_LISTENER}{}", hook(&url(slow.address), "timeout_s = 600")), &[]);
    let api = Api::of(&node);
    api.ok("POST /tenants", &json!({ "tenant": "acme" }));
    let config = json!({
        "name": HOOK, "tenant": "acme", "kind": "http", "filters": ["telemetry/#"], "url": url(quick.address),
    });
    api.ok("PUT /connector", &config);
    publish(&node, (0..200).map(|n| (format!("telemetry/{n}"), "waits")));

    let neighbour = Client::connect(node.tcp(), Version::V5, "neighbour");
    let foreigner = Device::add(&api, "acme", "meter").connect(node.nth_address("tcp", 1)).unwrap();
    for (mut client, topic) in [(neighbour, "elsewhere"), (foreigner, "telemetry/a")] {
        client.subscribe(topic, QoS::AtMostOnce);
        for _ in 0..20 {
            client.publish(topic, b"passes", QoS::AtLeastOnce, false);
            let is_refusal = |packet: Packet<'_>| matches!(packet, Packet::PubAck(ack) if ack.reason.is_error());
            assert!(![client.recv(), client.recv()].iter().any(|received| is_refusal(received.packet())));
        }
    }
    nodes::until("the other connector has delivered", || quick.payloads() == ["passes"; 20]);
    until_queue(&node, HOOK, |queue| queue["messages"] == 200 && number(queue, "lag_ms") > 0);
    slow.set_frozen(false);
    until_empty(&node, HOOK);
    assert_eq!(slow.payloads(), ["waits"; 200]);
}
