//! Stops and drains that are asked for at the same time.

use super::departures::{bifroctl, node};
use super::replication::{replicated, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::cluster::{id, wait_for};
use bifro_tests::{Broker, Client};

const RESERVE: [&str; 2] = ["can-stop", "--reserve"];

/// Gives each node a command about itself, all at once. Returns the one node whose command has succeeded.
fn only_winner(nodes: &[Broker], commands: &[[&'static str; 2]]) -> usize {
    let start = |(node, &[command, flag]): (&Broker, &[&'static str; 2])| {
        let admin = node.address("admin").to_string();
        std::thread::spawn(move || bifroctl(&["node", command, flag, "--admin", &admin]))
    };
    let running: Vec<_> = nodes.iter().zip(commands).map(start).collect();
    let told: Vec<_> = running.into_iter().map(|command| command.join().expect("it ends")).collect();
    assert_eq!(told.iter().filter(|(is_done, _)| *is_done).count(), 1, "{told:?}");
    told.iter().position(|(is_done, _)| *is_done).expect("just counted")
}

#[test]
fn one_of_three_stops_is_reserved_until_it_is_cancelled_or_done() {
    let mut nodes = replicated(3);
    let winner = only_winner(&nodes, &[RESERVE; 3]);
    let (reserved, other) = (id(&nodes[winner]), &nodes[(winner + 1) % 3]);
    let mut client = Client::connect(other.tcp(), Version::V5, "stays");
    for command in ["can-stop", "drain"] {
        let (is_done, told) = node(other, command, &id(other));
        assert!(!is_done && told.contains("reserved for a stop"), "{told}");
    }
    client.subscribe("topic", QoS::AtLeastOnce);
    assert!(node(other, "can-stop", &reserved).0, "refused requests leave nothing behind");
    assert!(node(other, "undrain", &reserved).0);
    assert!(node(other, "can-stop", &id(other)).0);

    let restarted = nodes.remove(only_winner(&nodes, &[RESERVE; 3])).stop().restart();
    nodes.push(restarted);
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    until_replicated(&nodes);
    only_winner(&nodes, &[RESERVE, ["drain", "--no-wait"]]);
}
