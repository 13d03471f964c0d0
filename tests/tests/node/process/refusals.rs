//! What the log answers to "why not?", and what a node does without descriptors.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client, ConnectOptions, http};

const LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n";

fn logged(broker: &Broker, kind: &str) -> serde_json::Value {
    let line = broker.wait_for_log(kind, |line| line.contains(&format!("\"kind\":\"{kind}\"")));
    serde_json::from_str(&line).expect("an object")
}

#[test]
fn a_refused_login_has_one_line_with_who_where_and_why() {
    let broker = Broker::start_with(1, &format!("{LISTENER}[auth.anonymous]\nignore_credentials = false\n"), &[]);
    let credentials = Some(("bob".into(), "secret".into()));
    let options = ConnectOptions { credentials, ..ConnectOptions::new(Version::V5, "meter-7") };
    let mut client = Client::open(broker.tcp(), Version::V5);
    client.login(&options).expect_err("anonymous clients have no name");
    let line = logged(&broker, "unauthenticated_client");
    assert_eq!((line["client_id"].as_str(), line["user"].as_str()), (Some("meter-7"), Some("bob")));
    assert!(line["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:")), "{line}");
    assert!(line["listener"].as_str().is_some_and(|name| name.starts_with("tcp 127.0.0.1:")), "{line}");
    assert!(line["detail"].as_str().is_some_and(|why| why.contains("ignore_credentials")), "{line}");
    client.expect_closed();
    let about = broker.log_lines().into_iter().filter(|line| line.contains("meter-7")).count();
    assert_eq!(about, 1, "{:?}", broker.log_lines());
    assert!(!broker.log_lines().iter().any(|line| line.contains("secret")));
}

#[test]
fn a_limit_is_named_with_its_line() {
    let broker = Broker::start_with(1, &format!("{LISTENER}connections_max = 1\n"), &[]);
    let _first = Client::connect(broker.tcp(), Version::V311, "first");
    Client::open(broker.tcp(), Version::V311).expect_closed();
    let line = logged(&broker, "connection_refused");
    let config = std::fs::read_to_string(broker.dir.join("node.toml")).expect("it is there");
    let at = 1 + config.lines().position(|line| line.starts_with("connections_max")).expect("it is set");
    let decided_by = line["decided_by"].as_str().expect("a key");
    assert!(decided_by.ends_with(&format!("node.toml:{at}: listener[0].connections_max")), "{decided_by}");
}

/// Enough to pass any limit of 1: clients of both kinds subscribe, before and after messages are published and
/// retained.
fn do_a_bit_of_everything(broker: &Broker) {
    let subscriber = |id: &str, clean, filter: &str| {
        let options = ConnectOptions { clean, ..ConnectOptions::new(Version::V311, id) };
        let mut client = Client::connect_with(broker.tcp(), &options).0;
        client.subscribe(filter, QoS::AtLeastOnce);
        client
    };
    ["a", "b"].into_iter().for_each(|id| subscriber(id, false, "t/+").disconnect());
    let filters = [("c", "t/+"), ("d", "$share/g/t/+"), ("e", "$share/g/t/+"), ("f", "$share/h/t/+")];
    let _connected = filters.map(|(id, filter)| subscriber(id, true, filter));
    let mut publisher = Client::connect(broker.tcp(), Version::V5, "publisher");
    for topic in ["t/1", "t/2"] {
        publisher.publish(topic, b"some bytes", QoS::AtLeastOnce, true);
        publisher.recv();
    }
    subscriber("late", true, "t/+");
}

#[test]
fn whatever_a_tenants_limit_refuses_or_drops_is_logged_with_its_key() {
    for key in [
        "payload_bytes_max",
        "topic_levels_max",
        "inbox_messages_max",
        "group_fanout_max",
        "persistent_fanout_max",
        "shared_group_members_max",
        "retained_matches_max",
        "quota.total_persistent_session_space_bytes",
        "quota.total_transient_subscriptions",
        "quota.total_persistent_subscriptions",
        "quota.total_shared_subscriptions",
        "quota.total_retain_topics",
    ] {
        let broker = Broker::start(1, &format!("[tenant.default]\n{key} = 1\n"));
        do_a_bit_of_everything(&broker);
        let line = broker.wait_for_log(key, |line| line.contains(&format!(": tenant.default.{key}\"")));
        assert!(line.contains("node.toml:") && line.contains("\"tenant\":\"default\""), "{line}");
    }
}

#[test]
fn each_rate_that_slows_publishers_down_is_logged_with_its_key_and_loses_nothing() {
    for (rate, limit, clean) in [
        ("inbound_bytes", 1_000, true),
        ("transient_fan_out_bytes", 1_000, true),
        ("persistent_fan_out_bytes", 1_000, false),
        ("retained_bytes", 1_000, true),
        ("retained_messages", 1, true),
    ] {
        let key = format!("quota.total_{rate}_per_second");
        let broker = Broker::start(1, &format!("[tenant.default]\n{key} = {limit}\n"));
        let options = ConnectOptions { clean, ..ConnectOptions::new(Version::V311, "subscriber") };
        let mut subscriber = Client::connect_with(broker.tcp(), &options).0;
        subscriber.subscribe("t", QoS::AtLeastOnce);
        let mut publisher = Client::connect(broker.tcp(), Version::V5, "publisher");
        for _ in 0..2 {
            publisher.publish("t", &[b'x'; 1_200], QoS::AtLeastOnce, true);
            assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{key}");
            subscriber.recv_publish();
        }
        broker.wait_for_log(&key, |line| line.contains("slowed down") && line.contains(&format!("default.{key}\"")));
    }
}

#[test]
fn above_the_rate_of_retained_lookups_a_subscriber_waits_and_gets_its_message() {
    let broker = Broker::start(1, "[tenant.default.quota]\ntotal_retain_match_bytes_per_second = 1000\n");
    let mut client = Client::connect(broker.tcp(), Version::V5, "c");
    client.publish("t", &[b'x'; 1_200], QoS::AtLeastOnce, true);
    client.recv();
    for _ in 0..2 {
        assert_eq!(client.subscribe("t", QoS::AtMostOnce), 0);
        client.recv_publish();
    }
    assert!(broker.metric("bifro_clients_slowed_total") > 0.0);
}

#[test]
fn a_message_that_is_not_retained_and_a_will_that_is_refused_name_what_has_decided() {
    let config = format!("{LISTENER}[tenant.default]\nretain_enabled = false\n[acl]\nfile = \"acl\"\n");
    let broker = Broker::start_with(1, &config, &[("acl", b"allow all open/#\ndeny publish secret/#\n")]);
    Client::connect(broker.tcp(), Version::V311, "old").publish("open/t", b"x", QoS::AtMostOnce, true);
    let line = logged(&broker, "msg_retained_error");
    assert!(line["decided_by"].as_str().is_some_and(|key| key.ends_with("tenant.default.retain_enabled")), "{line}");
    let will = Some(("secret/will".into(), Vec::new(), QoS::AtMostOnce, false, Vec::new()));
    let options = ConnectOptions { will, ..ConnectOptions::new(Version::V5, "testator") };
    Client::open(broker.tcp(), Version::V5).login(&options).expect_err("its will is denied");
    let line = logged(&broker, "not_authorized_client");
    assert!(line["decided_by"].as_str().is_some_and(|rule| rule.contains("acl:2")), "{line}");
}

/// The log of a node that stores messages has to open its next file, and whoever supervises it has to see that it
/// lives.
#[test]
fn without_descriptors_clients_wait_and_the_node_goes_on() {
    let limited = ["sh", "-c", "ulimit -n 400 && exec \"$0\" \"$@\""];
    let broker = Broker::start_under(&limited, 1, LISTENER);
    let connect = |index: usize| {
        let mut client = Client::open(broker.tcp(), Version::V311);
        client.send_bytes(&ConnectOptions::new(Version::V311, &format!("c{index}")).encode());
        client
    };
    let mut clients: Vec<Client> = (0..300).map(connect).collect();
    let line = logged(&broker, "listener_paused");
    assert!(line["detail"].as_str().is_some_and(|why| why.contains("LimitNOFILE")), "{line}");
    assert_eq!(http::get(broker.address("admin"), "/healthz").status, 200);
    assert!(broker.metric("process_open_fds") < 400.0);
    let last = clients.split_off(200);
    drop(clients);
    for mut client in last {
        assert!(matches!(client.recv().packet(), Packet::ConnAck(ack) if !ack.reason.is_error()), "it has waited");
    }
}
