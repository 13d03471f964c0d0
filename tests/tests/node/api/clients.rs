//! Listing, showing, ranking and disconnecting clients.

use super::{HOSTILE, connect, kept, node, node_with, of_user, text};
use crate::node::auth::login;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::{Client, ConnectOptions, http};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn clients_are_found_by_each_condition_and_once_over_all_pages() {
    let (broker, api) = node();
    let mut ids: Vec<_> = (0..30).map(|n| format!("c{n:02}")).collect();
    let mut clients: Vec<_> = ids.iter().map(|id| Client::connect(broker.tcp(), Version::V5, id)).collect();
    clients[3].subscribe("$share/g/a/+", QoS::AtMostOnce);
    clients.push(connect(&broker, &of_user("acme/ann", ConnectOptions::new(Version::V311, HOSTILE))));
    ids.insert(0, HOSTILE.to_owned());
    for (query, expected) in [
        (json!({ "limit": 7 }), &ids[..]),
        (json!({ "address": "127.0.0.0/8", "node": "n0" }), &ids[..]),
        (json!({ "tenant": "acme" }), &ids[..1]),
        (json!({ "user": "ann" }), &ids[..1]),
        (json!({ "protocol": "3.1.1" }), &ids[..1]),
        (json!({ "client_id": HOSTILE }), &ids[..1]),
        (json!({ "id_prefix": "c1", "limit": 3 }), &ids[11..21]),
        (json!({ "filter": "a/+" }), &ids[4..5]),
        (json!({ "topic": "a/b" }), &ids[4..5]),
        (json!({ "address": "10.0.0.0/8" }), &[]),
        (json!({ "topic": "a/b/c" }), &[]),
    ] {
        assert_eq!(api.column("/clients", &query, "/client_id"), expected, "{query}");
    }
    let lists: Vec<_> = (0..100)
        .map(|_| api.clone())
        .map(|api| std::thread::spawn(move || api.list("/clients", &json!({})).len()))
        .collect();
    assert!(lists.into_iter().all(|list| list.join().ok() == Some(31)), "a hundred at once");
}

#[test]
fn a_mistake_is_a_problem_that_names_its_field() {
    let (_broker, api) = node();
    api.ok("POST /publish/batch", &json!({ "messages": [{ "topic": "a", "payload": "1", "retain": true }, { "topic": "b", "payload": "1", "retain": true }] }));
    let foreign = api.ok("GET /retained", &json!({ "limit": 1 }))["next_cursor"].take();
    for (operation, fields, status, field) in [
        ("GET /clients", json!({ "page": 2 }), 400, "page"),
        ("GET /clients", json!({ "limit": 1001 }), 400, "limit"),
        ("GET /clients", json!({ "address": "here" }), 400, "address"),
        ("GET /clients", json!({ "cursor": foreign }), 400, "cursor"),
        ("GET /client", json!({}), 400, "client_id"),
        ("GET /client", json!({ "client_id": "nobody" }), 404, ""),
        ("POST /clients/disconnect", json!({}), 400, "client_id"),
        ("POST /publish", json!({ "topic": "a/#" }), 400, "topic"),
        ("POST /publish", json!({ "topic": "a", "qos": "1" }), 400, "qos"),
        ("POST /publish", json!({ "topic": "a", "payload": "x".repeat(16 << 20) }), 400, "payload"),
        ("POST /publish", json!({ "topic": "a", "payload": "x".repeat(24 << 20) }), 413, ""),
        (
            "POST /publish/batch",
            json!({ "messages": [{ "topic": "a" }, { "topic": "a", "payload_base64": "?" }] }),
            400,
            "messages[1].payload_base64",
        ),
        ("POST /publish/batch", json!({ "messages": vec![json!({ "topic": "a" }); 1001] }), 400, "messages"),
        ("GET /nothing", json!({}), 404, ""),
        ("PUT /clients", json!({}), 405, ""),
    ] {
        assert_eq!(api.refusal(operation, &fields), (status, field.to_owned()), "{operation}");
    }
}

#[test]
fn a_client_is_shown_with_its_traffic_its_session_and_its_last_refusal() {
    let (broker, api) = node_with("", "[acl]\nfile = \"acl\"\n", &[("acl", b"deny publish secret\nallow all #\n")]);
    let mut client = connect(&broker, &of_user("alice", kept("c")));
    client.subscribe("t", QoS::AtLeastOnce);
    assert_eq!(client.publish_acked("secret", b"x"), Reason::NOT_AUTHORIZED);
    api.ok("POST /publish", &json!({ "topic": "t", "payload": "x", "qos": 1 }));
    client.recv();
    let shown = api.ok("GET /client", &json!({ "client_id": "c" }));
    let counts =
        ["messages_received", "messages_sent", "in_flight", "subscriptions", "keep_alive_s", "session_expiry_s"];
    assert_eq!(counts.map(|name| shown["connection"][name].as_u64()), [1, 1, 1, 1, 60, 3600].map(Some), "{shown}");
    assert_eq!((&shown["session"]["queued"], &shown["last_refusal"]["topic"]), (&json!(1), &json!("secret")));
    assert!(shown["last_refusal"]["decided_by"].as_str().is_some_and(|rule| rule.contains("acl:1")), "{shown}");
    assert!(login(broker.tcp(), Version::V5, "never", Some(("alice", "wrong"))).is_err());
    let shown = api.ok("GET /client", &json!({ "client_id": "never" }));
    assert_eq!(
        (&shown["connection"], &shown["last_refusal"]["kind"]),
        (&Value::Null, &json!("unauthenticated_client"))
    );
    assert_eq!(api.column("/refusals", &json!({}), "/client_id"), ["c", "never"]);
    let metrics = http::get(api.address, "/metrics").body;
    for line in [
        "bifro_connect_seconds_count 1",
        "bifro_connect_seconds_bucket{le=\"+Inf\"} 1",
        "bifro_tenant_publishes_received_total{tenant=\"default\"} 1",
        "bifro_tenant_publishes_sent_total{tenant=\"default\"} 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}");
    }
    client.publish_acked("nobody", b"x");
    assert!(
        broker.metric("bifro_wal_sync_seconds_count") >= 1.0 && broker.metric("bifro_publish_ack_seconds_count") == 1.0
    );
}

#[test]
fn clients_are_disconnected_with_a_reason_and_with_or_without_their_wills() {
    let (broker, api) = node();
    let mut mourner = Client::connect(broker.tcp(), Version::V5, "mourner");
    mourner.subscribe("gone/#", QoS::AtMostOnce);
    let with_will = |id: &str| {
        let will = Some((format!("gone/{id}"), b"x".to_vec(), QoS::AtMostOnce, false, Vec::new()));
        connect(&broker, &ConnectOptions { will, ..ConnectOptions::new(Version::V5, id) })
    };
    let (mut quiet, mut loud) = (with_will("quiet"), with_will("loud"));
    api.ok(
        "POST /clients/disconnect",
        &json!({ "client_id": "quiet", "will": false, "reason": "moving", "server_reference": "b:1883" }),
    );
    let received = quiet.recv();
    let Packet::Disconnect(end) = received.packet() else { panic!("{received:?}") };
    let told = (end.reason, end.properties.reason_string(), end.properties.server_reference());
    assert_eq!(told, (Reason::USE_ANOTHER_SERVER, Some("moving"), Some("b:1883")));
    api.ok("POST /clients/disconnect", &json!({ "client_id": "loud" }));
    loud.expect_disconnect(Reason::ADMINISTRATIVE_ACTION);
    assert_eq!(text(&mourner.recv_publish()), "gone/loud=x");
    let _others = ["a", "b"].map(|id| connect(&broker, &of_user("acme/ann", kept(id))));
    assert_eq!(api.ok("POST /clients/disconnect", &json!({ "tenant": "acme", "all": true }))["count"], 2);
    assert_eq!(api.column("/clients", &json!({}), "/client_id"), ["mourner"]);
}

#[test]
fn the_loudest_and_the_slowest_client_lead_their_rankings() {
    let (broker, api) = node();
    let [mut loud, mut slow, mut earlier] =
        ["loud", "slow", "earlier"].map(|id| Client::connect(broker.tcp(), Version::V5, id));
    slow.subscribe("once", QoS::AtLeastOnce);
    earlier.publish_acked("once", b"x");
    let is_over = AtomicBool::new(false);
    let top = |by: &str| api.column("/clients/top", &json!({ "by": by }), "/client/client_id");
    let publishers = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                loud.publish_acked("nobody", b"x");
            }
        });
        let found = scope.spawn(|| top("messages_received")).join();
        is_over.store(true, Ordering::Relaxed);
        found.expect("a ranking")
    });
    assert_eq!((publishers, top("backlog")), (vec!["loud".to_owned()], vec!["slow".to_owned()]));
}
