//! Wills of clients that have no session: due when the connection ends, also if that is because the broker has.

use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client, ConnectOptions};
use std::collections::BTreeSet;
use std::time::Duration;

/// Longer than a range expects the connections of an earlier process.
const MISSED: Duration = Duration::from_secs(6);

/// A client without a session that leaves word in a retained message if it goes.
fn mourned(id: &str) -> ConnectOptions {
    let will = Some((format!("gone/{id}"), b"unexpectedly".to_vec(), QoS::AtLeastOnce, true, Vec::new()));
    ConnectOptions { will, ..ConnectOptions::new(if id == "old" { V311 } else { V5 }, id) }
}

#[test]
fn the_will_of_a_client_without_a_session_outlives_a_killed_broker() {
    let broker = Broker::start(1, "");
    let clients = ["old", "new"].map(|id| Client::connect_with(broker.tcp(), &mourned(id)).0);
    Client::connect_with(broker.tcp(), &mourned("polite")).0.disconnect();
    let broker = broker.crash().restart();
    drop(clients);
    let mut reader = Client::connect(broker.tcp(), V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    let mut told: Vec<String> = (0..2)
        .map(|_| match reader.recv_publish().packet() {
            Packet::Publish(publish) => publish.topic.to_owned(),
            other => panic!("not a publish: {other:?}"),
        })
        .collect();
    told.sort_unstable();
    assert_eq!(told, ["gone/new", "gone/old"]);
}

#[test]
fn a_kill_while_connections_break_loses_no_will() {
    const CLIENTS: usize = 60;
    let mut broker = Broker::start(2, "");
    let watcher = super::persistent(V311, "watcher");
    let (mut client, _) = Client::connect_with(broker.tcp(), &watcher);
    client.subscribe("gone/#", QoS::AtLeastOnce);
    client.disconnect();
    let mut missing = BTreeSet::new();
    for round in 0..8 {
        let connect = |number| {
            let id = format!("{round}-{number}");
            missing.insert(format!("gone/{id}"));
            let will = Some((format!("gone/{id}"), Vec::new(), QoS::AtLeastOnce, false, Vec::new()));
            let options = ConnectOptions { will, clean: number % 2 == 0, ..ConnectOptions::new(V311, &id) };
            Client::connect_with(broker.tcp(), &options).0
        };
        for client in (0..CLIENTS).map(connect).collect::<Vec<_>>() {
            drop(client);
            std::thread::sleep(Duration::from_micros(100));
        }
        broker = broker.crash().restart();
    }
    let (mut client, _) = Client::connect_with(broker.tcp(), &watcher);
    while !missing.is_empty() {
        let received = client.recv_within(MISSED).flatten().unwrap_or_else(|| panic!("lost: {missing:?}"));
        let Packet::Publish(publish) = received.packet() else { panic!("not a publish: {received:?}") };
        missing.remove(publish.topic);
        client.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
    }
}

#[test]
fn a_will_that_outlives_a_killed_broker_stays_in_its_tenant() {
    let broker = Broker::start(1, "[auth.anonymous]\ntenant = \"guests\"\n");
    let _client = Client::connect_with(broker.tcp(), &mourned("new"));
    let broker = broker.crash().restart();
    broker.wait_for_metric("bifro_retained_messages", |messages| messages == 1.0);
    let mut reader = Client::connect(broker.tcp(), V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    assert!(matches!(reader.recv_publish().packet(), Packet::Publish(publish) if publish.topic == "gone/new"));
}

/// Who is not back after a restart has its will found by those who ask.
#[test]
fn an_orderly_end_publishes_wills_unless_the_operator_does_not_want_that() {
    for (settings, is_published) in [("", true), ("[tenant_defaults]\nno_will_at_shutdown = true\n", false)] {
        let broker = Broker::start(2, settings);
        let clients: Vec<_> = (0..20).map(|n| Client::connect_with(broker.tcp(), &mourned(&n.to_string()))).collect();
        let broker = broker.stop().restart();
        drop(clients);
        let mut reader = Client::connect(broker.tcp(), V5, "reader");
        if !is_published {
            // Nothing tells that nothing happens.
            std::thread::sleep(MISSED);
        }
        reader.subscribe("gone/+", QoS::AtLeastOnce);
        assert_eq!(reader.recv_publishes(if is_published { 20 } else { 0 }).len(), if is_published { 20 } else { 0 });
        reader.expect_silence();
    }
}
