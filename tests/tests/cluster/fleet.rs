//! A cluster of several nodes and shards with many sessions in it.

use super::replication::replicated;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::wait_for;
use std::net::SocketAddr;

/// With [`BROADCASTS`], several times what a shard stores before it waits for its log.
const DEVICES: usize = 2_000;
const BROADCASTS: u8 = 64;
/// Devices that subscribe together, so that they share a sync.
const AT_ONCE: usize = 60;

fn device(node: SocketAddr, n: usize) -> Client {
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &format!("device-{n}")) };
    Client::connect_with(node, &options).0
}

fn payload_of(client: &mut Client) -> Vec<u8> {
    let received = client.recv_publish();
    let Packet::Publish(publish) = received.packet() else { panic!("not a PUBLISH: {received:?}") };
    publish.payload.to_vec()
}

#[test]
fn a_burst_of_broadcasts_is_stored_in_order_for_all_absent_sessions_and_outlives_a_node() {
    let mut nodes = replicated(3);
    std::thread::scope(|scope| {
        for (first, node) in nodes.iter().map(Broker::tcp).cycle().take(AT_ONCE).enumerate() {
            scope.spawn(move || {
                for n in (first..DEVICES).step_by(AT_ONCE) {
                    let mut device = device(node, n);
                    assert_eq!(device.subscribe("all", QoS::AtLeastOnce), 1);
                    device.disconnect();
                }
            });
        }
    });
    let mut publisher = Client::connect(nodes[1].tcp(), Version::V5, "p");
    (0..BROADCASTS).for_each(|n| _ = publisher.publish("all", &[n], QoS::AtLeastOnce, false));
    for _ in 0..BROADCASTS {
        let received = publisher.recv();
        assert!(matches!(received.packet(), Packet::PubAck(ack) if ack.reason == Reason::SUCCESS), "{received:?}");
    }

    drop(nodes.remove(0).crash());
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    for n in (0..DEVICES).step_by(97) {
        let mut device = device(nodes[n % 2].tcp(), n);
        let mut next = 0;
        while next < BROADCASTS {
            // A change of leader may have repeated some.
            let got = payload_of(&mut device)[0];
            assert!(got <= next, "device {n} got {got} before {next}");
            next += u8::from(got == next);
        }
    }
}

#[test]
fn qos_0_goes_on_while_no_range_has_a_leader() {
    let mut nodes = replicated(3);
    let mut subscriber = Client::connect(nodes[0].tcp(), Version::V5, "s");
    subscriber.subscribe("talk/#", QoS::AtLeastOnce);
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "p");
    let _crashed: Vec<_> = nodes.drain(1..).map(Broker::crash).collect();
    wait_for(&nodes[0], &["alive", "dead", "dead"]);
    nodes[0].wait_for_metric("bifro_ranges_led", |led| led == 0.0);

    publisher.publish("talk/1", b"waits", QoS::AtLeastOnce, false);
    for topic in ["talk/1", "talk/2"] {
        publisher.publish(topic, topic.as_bytes(), QoS::AtMostOnce, false);
        assert_eq!(payload_of(&mut subscriber), topic.as_bytes());
    }
    nodes[0].wait_for_metric("bifro_publishes_unled_total", |unled| unled >= 2.0);
}
