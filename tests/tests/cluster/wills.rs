//! Wills of clients that have no session, when their node stops.

use super::replication::replicated;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::client::{Client, ConnectOptions};

#[test]
fn another_node_publishes_the_wills_of_clients_without_sessions_whose_node_is_dead() {
    let mut nodes = replicated(3);
    let mut reader = Client::connect(nodes[1].tcp(), Version::V5, "reader");
    reader.subscribe("gone/#", QoS::AtLeastOnce);
    let doomed = nodes.remove(0);
    let mourned = |n: u32| {
        let will = Some((format!("gone/{n}"), b"with its node".to_vec(), QoS::AtLeastOnce, false, Vec::new()));
        ConnectOptions { will, ..ConnectOptions::new(Version::V311, &format!("c{n}")) }
    };
    let clients: Vec<_> = (0..8).map(|n| Client::connect_with(doomed.tcp(), &mourned(n))).collect();
    drop(doomed.crash());
    let mut told: Vec<String> = (reader.recv_publishes(8).iter())
        .map(|received| match received.packet() {
            Packet::Publish(publish) => publish.topic.to_owned(),
            other => panic!("not a publish: {other:?}"),
        })
        .collect();
    told.sort_unstable();
    assert_eq!(told, (0..8).map(|n| format!("gone/{n}")).collect::<Vec<_>>());
    reader.expect_silence();
    drop(clients);
}
