//! Traffic rules, which assign tenants to groups of nodes. They can be set on any node and survive failures.

use super::departures::bifroctl;
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{SECRET, begin, free_address, wait_for};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, PATIENCE};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// `bifroctl service`, told to one node.
fn service(by: &Broker, arguments: &[&str]) -> String {
    let admin = by.address("admin").to_string();
    let (is_done, told) = bifroctl(&[&["service"], arguments, &["--admin", &admin]].concat());
    assert!(is_done, "{told}");
    told
}

/// Tries to be served. Where to go instead, if it is told; nothing if it is not.
fn enter(at: SocketAddr, version: Version, id: &str) -> Result<Client, Option<SocketAddr>> {
    let mut client = Client::open(at, version);
    client.send_bytes(&ConnectOptions::new(version, id).encode());
    let answer = client.recv();
    let Packet::ConnAck(connack) = answer.packet() else { panic!("not a CONNACK: {answer:?}") };
    if connack.reason == Reason::SUCCESS {
        return Ok(client);
    }
    let expected = if version == Version::V5 { Reason::USE_ANOTHER_SERVER } else { Reason(3) };
    assert_eq!(connack.reason, expected);
    let reference = connack.properties.server_reference().map(|reference| reference.parse().expect("an address"));
    client.expect_closed();
    Err(reference)
}

/// Says where its clients reach a node, which is known only now, without a restart.
fn announce(node: &Broker) {
    let path = node.dir.join("node.toml");
    let config = std::fs::read_to_string(&path).expect("its configuration");
    let place = format!("server_reference = \"{}\"\ngroups = ", node.tcp());
    std::fs::write(&path, config.replace("groups = ", &place)).expect("it can be written");
    let told = node.reload();
    assert!(told.contains("reload done"), "{told}");
}

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn clients_are_served_by_the_groups_that_an_operator_names_while_one_has_a_node() {
    let addresses: Vec<SocketAddr> = (0..3).map(|_| free_address()).collect();
    let node = |(address, group): (&SocketAddr, &str)| {
        begin(*address, &addresses[..1], &format!("groups = [\"{group}\"]"), SECRET).until_ready()
    };
    let nodes: Vec<Broker> = addresses.iter().zip(["blue", "blue", "green"]).map(node).collect();
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    nodes.iter().for_each(announce);
    let green = nodes[2].tcp();
    until("all know where clients reach the others", || {
        nodes.iter().all(|node| service(node, &["traffic"]).contains(&green.to_string()))
    });

    let mut before = Client::connect(nodes[0].tcp(), Version::V5, "before");
    let told = service(&nodes[1], &["direct", "mqtt", "green=2", "red", "--tenants", "def"]);
    assert_eq!(told, "mqtt: tenants def* are served by green=2 red=1; no live node belongs to red yet\n");
    before.expect_disconnect(Reason::USE_ANOTHER_SERVER);
    for n in 0..8 {
        let id = format!("c{n}");
        assert_eq!(enter(nodes[n % 2].tcp(), Version::V5, &id).err(), Some(Some(green)));
        enter(green, Version::V5, &id).expect("it is served there").disconnect();
    }
    assert_eq!(enter(nodes[0].tcp(), Version::V311, "old").err(), Some(None), "MQTT 3 has no words for where");
    enter(green, Version::V311, "old").expect("it is served there").disconnect();

    // The whole cluster is started again.
    let stopped: Vec<_> = nodes.into_iter().map(Broker::stop).collect();
    let begun: Vec<_> = stopped.into_iter().map(Crashed::begin_again).collect();
    let mut nodes: Vec<_> = begun.into_iter().map(Broker::until_ready).collect();
    until("the rule is remembered", || service(&nodes[0], &["traffic"]).contains("green=2 red=1"));
    until("green has a node", || enter(nodes[0].tcp(), Version::V5, "c").is_err());
    drop(nodes.remove(2).crash());
    until("any node serves whom no group can", || enter(nodes[0].tcp(), Version::V5, "c").is_ok());

    let one = &nodes[0];
    let told = service(one, &["undirect", "mqtt", "--tenants", "def"]);
    assert_eq!(told, "mqtt: tenants def* now follow the other rules, or are served by any node\n");
    let admin = one.address("admin").to_string();
    let (is_done, told) = bifroctl(&["service", "undirect", "mqtt", "--tenants", "def", "--admin", &admin]);
    assert!(!is_done && told.contains("there is no such rule for tenants def*"), "{told}");
}
