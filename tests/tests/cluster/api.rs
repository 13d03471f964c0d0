//! The management API across nodes.

use super::replication::{kept, replicated, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::cluster::{id, wait_for};
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

#[test]
fn any_node_sees_and_steers_the_clients_of_all_and_names_a_node_that_is_missing() {
    let mut nodes = replicated(3);
    let api = Api::of(&nodes[0]);
    let ids: Vec<_> = (0..24).map(|n| format!("c{n:02}")).collect();
    let mut trace = api.stream("/streams/trace", &json!({ "client_id": "c02" }));
    let mut tail = Api::of(&nodes[1]).stream("/streams/tail", &json!({ "filter": "#" }));
    let mut clients: Vec<_> = ids.iter().zip(nodes.iter().cycle()).map(|(id, node)| resume(node, id).0).collect();
    assert_eq!(trace.take()["node"], id(&nodes[2]));
    for id in &ids {
        api.ok("POST /subscriptions", &json!({ "client_id": id, "filter": "t", "qos": 1 }));
    }
    let mut transient = Client::connect(nodes[1].tcp(), Version::V5, "transient");
    transient.subscribe("t", QoS::AtMostOnce);
    assert_eq!(
        api.ok("POST /publish", &json!({ "topic": "t", "payload": "x", "qos": 1, "retain": true }))["receivers"],
        25
    );
    clients.iter_mut().chain([&mut transient]).for_each(|client| drop(client.recv_publish()));
    assert_eq!(tail.take()["message"]["payload"], "x");
    assert_eq!(api.ok("POST /clients/disconnect", &json!({ "client_id": "transient" }))["count"], 1);
    // For some seconds after a node has joined, the session dict may be incomplete, and all connections are scanned.
    let (scans, deadline) = (|| nodes[0].metric("bifro_api_client_scans_total"), Instant::now() + 2 * PATIENCE);
    loop {
        let before = scans();
        assert_eq!(api.ok("GET /client", &json!({ "client_id": "c02" }))["connection"]["node"], id(&nodes[2]));
        assert_eq!(api.call("GET /client", &json!({ "client_id": "nobody" })).0, 404);
        if scans() == before {
            break;
        }
        assert!(Instant::now() < deadline, "the session dict is not used");
        std::thread::sleep(Duration::from_millis(200));
    }
    for operation in ["POST /subscriptions", "DELETE /subscriptions"] {
        api.ok(operation, &json!({ "client_id": "c01", "filter": "other" }));
    }
    let _kicked = Client::connect(nodes[2].tcp(), Version::V5, "kicked");
    assert_eq!(api.ok("POST /clients/disconnect", &json!({ "client_id": "kicked" }))["count"], 1);
    for route in ["/clients", "/sessions", "/subscriptions"] {
        assert_eq!(api.column(route, &json!({ "limit": 5 }), "/client_id"), ids, "{route}");
    }
    assert_eq!(api.list("/clients", &json!({ "node": id(&nodes[1]) })).len(), 8);
    let figures =
        api.until("GET /overview", &json!({}), |overview| overview["figures"]["subscriptions"] == 24)["figures"].take();
    assert_eq!(["clients", "sessions", "sessions_connected", "retained"].map(|name| &figures[name]), [24, 24, 24, 1]);
    clients[1].subscribe("$SYS/broker/clients/connected", QoS::AtMostOnce);
    assert!(matches!(clients[1].recv_publish().packet(), Packet::Publish(publish) if publish.payload == b"24"));

    let mut page = api.ok("GET /sessions", &json!({ "limit": 10 }));
    let (lost, _crashed) = (id(&nodes[2]), nodes.remove(2).crash());
    let other = Api::of(&nodes[1]);
    let rest = other.until("GET /sessions", &json!({ "cursor": page["next_cursor"].take() }), |rest| {
        rest["unanswered"] == json!([])
    });
    let mut listed: Vec<_> = [&page, &rest]
        .into_iter()
        .flat_map(|page| page["items"].as_array().expect("a list"))
        .map(|one| &one["client_id"])
        .collect();
    listed.sort_by_key(|id| id.as_str());
    assert_eq!(listed, ids.iter().collect::<Vec<_>>(), "a cursor works on another node, and under other leaders");
    let page = api.ok("GET /clients", &json!({}));
    assert_eq!((page["items"].as_array().map(Vec::len), &page["unanswered"][0]["node"]), (Some(16), &json!(lost)));
    assert!(api.ctl(&["clients"], 5).contains(&lost));
    for id in &ids {
        api.until("DELETE /session", &json!({ "client_id": id }), |_| true);
    }
    assert_eq!(other.list("/sessions", &json!({})), [] as [Value; 0]);
}

#[test]
fn a_node_that_was_away_has_the_new_bans_keys_and_settings_before_its_first_client() {
    let mut nodes = replicated(3);
    let admin = Api::of(&nodes[0]).with_new_key("root", "admin", None);
    let doomed = admin.with_new_key("doomed", "viewer", None);
    let on = |api: &Api, node: &Broker| Api { key: api.key.clone(), ..Api::of(node) };
    let doomed_id = on(&doomed, &nodes[2]).ok("GET /whoami", &json!({}))["id"].take();
    let (mut banned, away) = (Client::connect(nodes[1].tcp(), Version::V5, "banned"), nodes.remove(2).crash());
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    assert_eq!(
        admin.ok("POST /bans", &json!({ "kind": "client_id", "value": "banned" }))["unanswered"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    banned.expect_disconnect(Reason::ADMINISTRATIVE_ACTION);
    admin.ok("DELETE /keys", &json!({ "id": doomed_id }));
    on(&admin, &nodes[1]).ok("PATCH /tenant", &json!({ "tenant": "default", "settings": { "maximum_qos": 0 } }));
    let back = away.restart();
    assert_eq!(
        Client::open(back.tcp(), Version::V5).login(&ConnectOptions::new(Version::V5, "banned")).err(),
        Some(Reason::BANNED)
    );
    assert_eq!([&doomed, &admin].map(|api| on(api, &back).call("GET /whoami", &json!({})).0), [401, 200]);
    assert_eq!(Client::connect_with(back.tcp(), &kept("c")).0.subscribe("t", QoS::AtLeastOnce), 0);
}

#[test]
fn a_node_that_was_frozen_refuses_a_key_that_was_revoked_meanwhile() {
    let nodes = replicated(3);
    let admin = Api::of(&nodes[0]).with_new_key("root", "admin", None);
    let doomed = Api { key: admin.with_new_key("doomed", "admin", None).key, ..Api::of(&nodes[2]) };
    let doomed_id = doomed.ok("GET /whoami", &json!({}))["id"].take();
    nodes[2].signal(libc::SIGSTOP);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    admin.ok("DELETE /keys", &json!({ "id": doomed_id }));
    nodes[2].signal(libc::SIGCONT);
    assert_eq!(doomed.call("POST /keys", &json!({ "name": "heir", "role": "admin" })).0, 401);
}

#[test]
fn a_node_that_was_frozen_admits_no_client_that_was_banned_meanwhile() {
    let nodes = replicated(3);
    nodes[2].signal(libc::SIGSTOP);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    Api::of(&nodes[0]).ok("POST /bans", &json!({ "kind": "client_id", "value": "stolen" }));
    nodes[2].signal(libc::SIGCONT);
    let options = ConnectOptions::new(Version::V5, "stolen");
    let mut attempts = std::iter::repeat_with(|| Client::open(nodes[2].tcp(), Version::V5).login(&options).err());
    // The node may first refuse for other reasons, but it never admits the client.
    let decided = attempts.by_ref().take(10_000).find(|refusal| refusal.is_none_or(|reason| reason == Reason::BANNED));
    assert_eq!(decided, Some(Some(Reason::BANNED)));
}

#[test]
fn a_node_that_restarts_without_the_others_names_them_and_makes_no_key() {
    let mut nodes = replicated(3);
    let away = nodes.remove(2).crash();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    let root = Api::of(&nodes[0]).with_new_key("root", "admin", None);
    let others = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let back = away.restart();
    let (keyless, new_key) = (Api::of(&back), json!({ "name": "second", "role": "admin" }));
    let (status, problem) = keyless.call("POST /keys", &new_key);
    assert_eq!(status, 503, "{problem}: {:#?}", back.log_lines());
    let banned = keyless.ok("POST /bans", &json!({ "kind": "client_id", "value": "c" }));
    assert_eq!(banned["unanswered"].as_array().map(Vec::len), Some(2));
    let _others = Vec::from_iter(others.into_iter().map(|node| node.begin_again()));
    wait_for(&back, &["alive"; 3]);
    Api { key: root.key, ..Api::of(&back) }.until("GET /whoami", &json!({}), |who| who["name"] == "root");
    assert_eq!(keyless.call("POST /keys", &new_key).0, 401);
}

#[test]
fn nodes_ranges_and_traffic_are_steered_through_the_api() {
    let nodes = replicated(3);
    let (api, last, none) = (Api::of(&nodes[0]), id(&nodes[2]), json!({}));
    assert_eq!(api.list("/listeners", &none).len(), 3);
    assert_eq!(api.call("GET /clients", &json!({ "node": "n5" })).0, 404);
    let range = |answer: &Value| answer["ranges"][0].clone();
    api.until("POST /ranges/lead", &json!({ "range": "inbox:0", "node": last }), |_| true);
    assert_eq!(range(&api.ok("GET /ranges", &none))["leader"], last);
    assert_eq!(api.call("POST /ranges/recover", &json!({ "range": "inbox:0", "accept_loss": true })).0, 409);
    for groups in [json!({ "blue": 9, "green": 1 }), json!({})] {
        api.ok("PUT /traffic", &json!({ "service": "mqtt", "tenants": "ac", "groups": groups }));
        api.until("GET /traffic", &none, |traffic| *traffic.pointer("/rules/0/groups").unwrap_or(&none) == groups);
    }
    assert_eq!(api.call("POST /nodes/remove", &json!({ "node": last })).0, 409, "it is not drained");
    for (operation, draining) in [("POST /nodes/drain", 1), ("POST /nodes/undrain", 0)] {
        api.ok(operation, &json!({ "node": last }));
        api.until("GET /nodes", &none, |page| {
            page["nodes"].as_array().into_iter().flatten().filter(|node| node["draining"] == true).count() == draining
        });
    }
}
