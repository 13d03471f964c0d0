//! A subscriber without a persistent session gets every acknowledged message, or is disconnected.

use super::partitions::Network;
use super::replication::until_replicated;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::PATIENCE;
use bifro_tests::client::Client;
use bifro_tests::cluster::{cluster_on, wait_for};

fn subscribed(mut client: Client) -> Client {
    client.subscribe("news", QoS::AtLeastOnce);
    client
}

#[test]
fn a_node_that_was_frozen_disconnects_its_subscribers_and_the_others_keep_theirs() {
    let nodes = cluster_on(3, 2);
    until_replicated(&nodes);
    let client = |node: usize, id: &str| Client::connect(nodes[node].tcp(), Version::V5, id);
    let (mut publisher, mut healthy) = (client(0, "publisher"), subscribed(client(1, "healthy")));
    let mut frozen = ["a", "b", "c", "d"].map(|id| subscribed(client(2, id)));
    nodes[2].signal(libc::SIGSTOP);
    nodes[..2].iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    assert_eq!(publisher.publish_acked("news", b"during"), Reason::SUCCESS);
    healthy.recv_publish();
    nodes[2].signal(libc::SIGCONT);
    frozen.iter_mut().for_each(expect_end);
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    until_replicated(&nodes);
    assert_eq!(publisher.publish_acked("news", b"after"), Reason::SUCCESS);
    healthy.recv_publish();
}

#[test]
fn a_node_that_stays_cut_off_disconnects_its_subscribers_and_the_others_keep_theirs() {
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    let [mut healthy, mut cut_off] = [1, 3].map(|node| subscribed(network.client(node, "subscriber")));
    let mut unheard = network.client(3, "publisher");
    network.cut(&[3], &[1, 2]);
    network.wait_for(|node| if node == 3 { 1 } else { 2 }, |node| if node == 3 { 2 } else { 1 });
    unheard.publish("other", b"never acknowledged", QoS::AtLeastOnce, false);
    expect_end(&mut cut_off);
    network.script(&["heal"]);
    network.wait_for(|_| 3, |_| 0);
    network.wait_for_replicas();
    assert_eq!(network.client(2, "publisher").publish_acked("news", b"after"), Reason::SUCCESS);
    healthy.recv_publish();
}

fn expect_end(client: &mut Client) {
    let received = client.recv_within(2 * PATIENCE).flatten().expect("a DISCONNECT");
    assert!(matches!(received.packet(), Packet::Disconnect(_)), "{received:?}");
}
