//! Copying retained messages, from a real mosquitto and between nodes.

use super::{Outcome, Site, free_addresses, has_mosquitto};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::client::AckKind;
use bifro_tests::{Broker, Client};
use std::net::SocketAddr;

const ALL_QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// Retains `payload` on `t/0`, `t/1`, … with QoS 0, 1 and 2 in turn.
fn fill(address: SocketAddr, version: Version, count: usize, payload: &[u8], properties: &[u8]) {
    let mut client = Client::connect(address, version, "filler");
    for (index, qos) in (0..count).zip(ALL_QOS.into_iter().cycle()) {
        let Some(id) = client.publish_with(&format!("t/{index}"), payload, qos, true, properties) else { continue };
        if matches!(client.recv().packet(), Packet::PubRec(_)) {
            client.ack(AckKind::PubRel, id);
            client.recv();
        }
    }
    client.expect_silence();
}

fn copy(site: &Site, from: SocketAddr, to: &Broker, flags: &str) -> Outcome {
    site.bifroctl(&format!("copy retained --idle-ms 200 --from mqtt://{from} --to mqtt://{} {flags}", to.tcp()))
}

fn open_site(address: SocketAddr, options: &str) -> Site {
    let conf = format!("listener {} 127.0.0.1\nallow_anonymous true\n{options}\n", address.port());
    Site::new(&[("mosquitto.conf", &conf)])
}

#[test]
fn qos_and_properties_are_copied_over_tls() {
    if !has_mosquitto() {
        return;
    }
    let [plain, tls] = free_addresses();
    let options = "password_file passwd\ncertfile server.pem\nkeyfile server.key";
    let site = open_site(plain, &format!("listener {} 127.0.0.1\n{options}", tls.port()));
    site.write_certificates();
    site.write_passwords(&["ann"]);
    site.write("secret", "secret\n");
    let (_mosquitto, node, mut properties) = (site.start_mosquitto(), Broker::start(1, ""), Vec::new());
    PropertyWriter::new(&mut properties).str(PropertyId::ContentType, "raw").pair(PropertyId::UserProperty, "a", "b");
    let forwarded = properties.clone();
    PropertyWriter::new(&mut properties).u32(PropertyId::MessageExpiryInterval, 600);
    fill(plain, Version::V5, 3, b"\0\xff", &properties);
    let login = "--from-cafile ca.pem --from-username ann";
    copy(&site, tls, &node, &format!("{login} --from-password wrong")).assert(false, &["refused the connection"]);
    copy(&site, tls, &node, &format!("{login} --from-password-file secret --expect 3"))
        .assert(true, &["(MQTT 5): 3 retained\n", "0 retained before, 3 now", "\n3 copied and verified"]);
    let mut client = Client::connect(node.tcp(), Version::V5, "reader");
    for (index, qos) in ALL_QOS.into_iter().enumerate() {
        client.subscribe(&format!("t/{index}"), QoS::ExactlyOnce);
        let received = client.recv_publish();
        let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
        assert_eq!((publish.qos, publish.payload, &*publish.properties.forward()), (qos, &b"\0\xff"[..], &*forwarded));
        assert!(matches!(publish.properties.message_expiry, Some(500..=600)), "{publish:?}");
    }
}

#[test]
fn more_messages_than_the_source_queues_are_copied() {
    if !has_mosquitto() {
        return;
    }
    let [address] = free_addresses();
    let site = open_site(address, "max_queued_messages 10");
    let (_mosquitto, node) = (site.start_mosquitto(), Broker::start(1, ""));
    fill(address, Version::V311, 1_500, b"value", &[]);
    copy(&site, address, &node, "--from-protocol 3.1.1 --expect 1500").assert(true, &["\n1500 copied and verified"]);
    node.wait_for_metric("bifro_retained_messages", |count| count == 1_500.0);
}

#[test]
fn a_list_that_the_source_cuts_off_is_an_error() {
    if !has_mosquitto() {
        return;
    }
    let [address] = free_addresses();
    let site = open_site(address, "max_queued_bytes 1000");
    let (_mosquitto, node) = (site.start_mosquitto(), Broker::start(1, ""));
    fill(address, Version::V5, 30, &[b'x'; 100], &[]);
    copy(&site, address, &node, "").assert(false, &["the source cut its list off", "max_queued_bytes"]);
}

#[test]
fn messages_of_the_target_are_replaced_only_on_request() {
    let (old, new) = (Broker::start(1, "[tenant_defaults]\nmqtt_5_enabled = false"), Broker::start(1, ""));
    fill(old.tcp(), Version::V311, 3, b"old", &[]);
    fill(new.tcp(), Version::V5, 2, b"new", &[]);
    let site = Site::new(&[]);
    let kept = ["(MQTT 3.1.1): 3 retained", "1 copied and verified, 2 already", "another payload on the target: 2"];
    copy(&site, old.tcp(), &new, "").assert(false, &[&kept[..], &["gives no count", "--expect"]].concat());
    copy(&site, old.tcp(), &new, "--expect 3").assert(true, &["3 already on the target"]);
    copy(&site, old.tcp(), &new, "--expect 4").assert(false, &["sent 3 of 4", kept[2]]);
    copy(&site, old.tcp(), &new, "--overwrite -t t/0 -t t/1 --expect 2").assert(true, &["\n2 copied and verified"]);
}

#[test]
fn messages_that_the_target_drops_are_named() {
    let (old, new) = (Broker::start(1, ""), Broker::start(1, "[tenant_defaults]\npayload_bytes_max = 2"));
    fill(old.tcp(), Version::V5, 3, b"long", &[]);
    let expected = ["\"t/0\": the target does not return it", "\"t/2\": the target refused it", "3 failed"];
    copy(&Site::new(&[]), old.tcp(), &new, "").assert(false, &expected);
}

#[test]
fn a_payload_that_is_wrongly_marked_as_text_is_named_and_the_others_are_copied() {
    if !has_mosquitto() {
        return;
    }
    let [address] = free_addresses();
    let site = open_site(address, "");
    let (_mosquitto, node) = (site.start_mosquitto(), Broker::start(1, ""));
    // Payload Format Indicator 1. Only the first of the three has QoS 0.
    fill(address, Version::V5, 3, b"ok", &[1, 1]);
    fill(address, Version::V5, 1, b"21 \xb0C", &[1, 1]);
    copy(&site, address, &node, "")
        .assert(false, &["\"t/0\": its payload is marked as UTF-8", "2 copied and verified"]);
}

#[test]
fn messages_that_the_rules_of_the_source_hide_are_an_error() {
    if !has_mosquitto() {
        return;
    }
    let [address] = free_addresses();
    let site = open_site(address, "sys_interval 1\nacl_file acl");
    site.write("acl", "topic write #\ntopic read t/0\ntopic read $SYS/#\n");
    let (_mosquitto, node) = (site.start_mosquitto(), Broker::start(1, ""));
    fill(address, Version::V5, 3, b"value", &[]);
    let mut watcher = Client::connect(address, Version::V5, "watcher");
    watcher.subscribe("$SYS/broker/retained messages/count", QoS::AtMostOnce);
    // The first count that is made after the messages were stored.
    while matches!(watcher.recv_publish().packet(), Packet::Publish(publish) if publish.retain) {}
    copy(&site, address, &node, "").assert(false, &["1 copied and verified", "but has sent 1", "--expect 1"]);
}
