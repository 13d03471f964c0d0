//! A rate slows publishers down, on any node. They lose neither messages nor their connections.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::cluster::cluster_with;
use bifro_tests::{Broker, Client, ConnectOptions, until};
use serde_json::json;

#[test]
fn a_client_that_is_slowed_beyond_its_keep_alive_stays_and_gets_only_what_it_has_asked_for() {
    for limit in ["inbound_bytes_per_s_max", "quota.total_inbound_bytes_per_second"] {
        let broker = Broker::start(1, &format!("[tenant_defaults]\nkeep_alive_min_s = 0\n{limit} = 2000\n"));
        let options = ConnectOptions { keep_alive: 2, ..ConnectOptions::new(Version::V5, "c") };
        let mut client = Client::connect_with(broker.tcp(), &options).0;
        // That takes four seconds.
        (0..100).for_each(|_| _ = client.publish("t", &[0; 100], QoS::AtMostOnce, false));
        client.publish("t", b"last", QoS::AtLeastOnce, false);
        assert!(matches!(client.recv().packet(), Packet::PubAck(_)), "{limit}");
    }
}

#[test]
fn a_publisher_waits_for_the_fan_out_on_another_node_and_loses_nothing() {
    let nodes = cluster_with(2, "");
    bifro_tests::release::until_served(&nodes);
    let api = Api::of(&nodes[1]);
    for (kind, clean) in [("transient", true), ("persistent", false)] {
        let key = format!("quota.total_{kind}_fan_out_bytes_per_second");
        let set = |rate: u64| api.ok("PATCH /tenant", &json!({ "tenant": "default", "settings": { &key: rate } }));
        let mut subscribers = Vec::from_iter((0..100).map(|number| {
            let options = ConnectOptions { clean, ..ConnectOptions::new(Version::V311, &format!("{kind}{number}")) };
            let mut subscriber = Client::connect_with(nodes[0].tcp(), &options).0;
            subscriber.subscribe(kind, QoS::AtLeastOnce);
            subscriber
        }));
        set(10_000);
        let (mut publisher, mut sent) = (Client::connect(nodes[1].tcp(), Version::V5, "publisher"), 0);
        let slowed = || nodes[1].metric("bifro_clients_slowed_total");
        let before = slowed();
        // The publisher itself stays within the rate. But its first message, times 100, takes over a minute.
        until("the publisher is slowed down", || {
            publisher.publish(kind, &vec![0; if sent == 0 { 8_000 } else { 0 }], QoS::AtLeastOnce, false);
            sent += 1;
            slowed() > before
        });
        let is_refused = |node| Api::of(node).call("POST /publish", &json!({ "topic": "t", "payload": "" })).0 != 200;
        assert!(nodes.iter().any(is_refused), "the API cannot be slowed down");
        set(0);
        for _ in 0..sent {
            assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{kind}");
        }
        subscribers.iter_mut().for_each(|subscriber| _ = subscriber.recv_publishes(sent));
    }
}
