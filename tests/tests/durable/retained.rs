//! When a retained message with QoS 0 reaches the disk. Nobody waits for it, so it causes no sync of its own.

use super::payload;
use bifro_core::client::Version::V5;
use bifro_core::message::QoS::{AtLeastOnce, AtMostOnce};
use bifro_core::timing::RETAINED_POSTPONED_MAX;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client};
use std::time::Instant;

const SYNCS: &str = "bifro_wal_writes_total";

/// Starts a broker, and a client that receives its own messages.
fn start() -> (Broker, Client) {
    let broker = Broker::start(1, "[store]\nranges = 1\n");
    let mut client = Client::connect(broker.tcp(), V5, "sensor");
    client.subscribe("state", AtMostOnce);
    (broker, client)
}

fn report(client: &mut Client, value: &str) {
    client.publish("state", value.as_bytes(), AtMostOnce, true);
    assert_eq!(payload(&client.recv_publish()), value);
}

fn retained(broker: &Broker) -> String {
    let mut reader = Client::connect(broker.tcp(), V5, "reader");
    reader.subscribe("state", AtMostOnce);
    payload(&reader.recv_publish())
}

#[test]
fn values_that_follow_each_other_share_a_sync() {
    let (broker, mut client) = start();
    let (began, before) = (Instant::now(), broker.metric(SYNCS));
    (1..=200).for_each(|n| report(&mut client, &n.to_string()));
    assert_eq!(retained(&broker), "200");
    let syncs = broker.wait_for_metric(SYNCS, |syncs| syncs > before) - before;
    let intervals = began.elapsed().div_duration_f64(RETAINED_POSTPONED_MAX);
    assert!(syncs <= intervals + 3.0, "{syncs} syncs in {intervals} intervals");
}

#[test]
fn the_values_of_all_ranges_share_an_entry_of_the_log() {
    const ENTRIES: &str = "bifro_wal_appended_entries_total";
    let broker = Broker::start(1, "[store]\nranges = 256\n");
    let mut client = Client::connect(broker.tcp(), V5, "sensor");
    let acknowledged = |client: &mut Client| {
        client.publish("last", b"1", AtLeastOnce, true);
        assert!(matches!(client.recv().packet(), Packet::PubAck(_)));
        broker.metric(ENTRIES)
    };
    let (before, began) = (acknowledged(&mut client), Instant::now());
    (0..200).for_each(|n| _ = client.publish(&format!("state/{n}"), b"on", AtMostOnce, true));
    broker.wait_for_metric(ENTRIES, |entries| entries > before);
    let (entries, intervals) =
        (acknowledged(&mut client) - before, began.elapsed().div_duration_f64(RETAINED_POSTPONED_MAX));
    assert!(entries <= intervals + 2.0, "{entries} entries in {intervals} intervals");
}

#[test]
fn a_planned_stop_keeps_the_last_value() {
    let (broker, mut client) = start();
    report(&mut client, "last");
    assert_eq!(retained(&broker.stop().restart()), "last");
}

#[test]
fn an_acknowledged_value_survives_a_crash_also_if_it_equals_one_that_was_not_synced() {
    let (broker, mut client) = start();
    report(&mut client, "on");
    client.unsubscribe("state");
    client.publish("state", b"on", AtLeastOnce, true);
    assert!(matches!(client.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    assert_eq!(retained(&broker.crash().restart()), "on");
}
