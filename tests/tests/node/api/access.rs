//! Keys, roles and tenants, tried on every operation of the OpenAPI description.

use super::{connect, kept, node, node_with, of_user};
use base64::Engine;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::{PATIENCE, http};
use serde_json::{Map, Value, json};
use std::sync::mpsc::RecvTimeoutError;

/// Every operation, with the fields that it requires, and with `tenant` if it takes one.
fn operations(api: &Api, tenant: Option<&str>) -> Vec<(String, Value)> {
    let description = api.ok("GET /openapi.json", &json!({}));
    let sample = |name: &str| match name {
        "tenant" => json!(tenant.unwrap_or("zenith")),
        "kind" => json!("client_id"),
        "role" => json!("viewer"),
        "messages" => json!([{ "topic": "zenith-secret", "tenant": tenant }]),
        "settings" | "groups" => json!({}),
        "entries" => json!([]),
        "filters" => json!(["zenith-secret"]),
        "scope" => json!("tenant"),
        "action" => json!("publish"),
        "rules" => json!([]),
        "since" => json!("2026-01-01T00:00:00Z"),
        "format" => json!(1),
        "accept_loss" => json!(true),
        _ => json!("zenith-secret"),
    };
    let mut all = Vec::new();
    for (path, methods) in description["paths"].as_object().expect("paths") {
        for (method, operation) in methods.as_object().expect("methods") {
            let body = operation.pointer("/requestBody/content/application~1json/schema/$ref").and_then(Value::as_str);
            let schema = body.and_then(|reference| description.pointer(&reference[1..])).unwrap_or(&Value::Null);
            let is_required =
                |name: &String| schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
            let in_body = schema["properties"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, _)| (name.as_str(), is_required(name)));
            let in_query = operation["parameters"].as_array().into_iter().flatten();
            let names =
                in_query.map(|one| (one["name"].as_str().expect("a name"), one["required"] == true)).chain(in_body);
            let wanted = names.filter(|&(name, is_required)| is_required || name == "tenant" && tenant.is_some());
            let fields: Map<_, _> = wanted.map(|(name, _)| (name.to_owned(), sample(name))).collect();
            all.push((format!("{} {}", method.to_uppercase(), &path["/api/v1".len()..]), fields.into()));
        }
    }
    assert!(all.len() > 40, "{all:?}");
    all
}

#[test]
fn no_operation_works_with_a_wrong_key_and_no_viewer_writes() {
    let (_broker, open) = node();
    assert_eq!(open.refusal("POST /keys", &json!({ "name": "first", "role": "viewer" })), (409, "role".to_owned()));
    let admin = open.with_new_key("root", "admin", None);
    let [viewer, operator, revoked] = ["viewer", "operator", "admin"].map(|role| admin.with_new_key(role, role, None));
    let mut stream = revoked.stream("/streams/presence", &json!({}));
    admin.ok("DELETE /keys", &json!({ "id": revoked.ok("GET /whoami", &json!({}))["id"] }));
    let forged = Api { key: admin.key.as_ref().map(|key| format!("{key}0")), ..admin.clone() };
    for (operation, mut fields) in operations(&admin, None) {
        assert_eq!([&open, &revoked, &forged].map(|api| api.call(&operation, &fields).0), [401; 3], "{operation}");
        let is_write = !operation.starts_with("GET") && !operation.ends_with("/login");
        let names = |parts: &[&str]| parts.iter().any(|part| operation.contains(part));
        let is_for_admins = names(&["/keys", "/backup", "/restore", "/ranges/", "PUT /traffic"])
            || is_write && names(&["/nodes/"])
            || is_write && names(&["/tenant", "/plan", "/user", "/rules", "/connector", "PUT /queue", "DELETE /queue"]);
        let is_for_operators = is_write || operation == "GET /queue/messages";
        fields["unknown"] = 1.into();
        let has_no_body = names(&["POST /login", "/finish-upgrade", "POST /nodes/rebalance"]);
        let operation = if has_no_body { operation + "?unknown=1" } else { operation };
        let expected = [is_for_operators || is_for_admins, is_for_admins, false]
            .map(|is_denied| if is_denied { 403 } else { 400 });
        assert_eq!([&viewer, &operator, &admin].map(|api| api.call(&operation, &fields).0), expected, "{operation}");
    }
    assert_eq!(stream.within(2 * PATIENCE), Err(RecvTimeoutError::Disconnected), "a stream ends with its key");
    assert_eq!(
        admin.call("DELETE /keys", &json!({ "id": admin.ok("GET /whoami", &json!({}))["id"] })).0,
        409,
        "the last admin"
    );
}

#[test]
fn the_key_of_a_tenant_neither_sees_nor_touches_another() {
    let (broker, open) = node();
    let admin = open.with_new_key("root", "admin", None);
    let (acme, _) =
        (admin.with_new_key("a", "admin", Some("acme")), admin.with_new_key("zenith-secret", "admin", Some("zenith")));
    let mut streams = [
        ("presence", json!({})),
        ("trace", json!({ "client_id": "zenith-secret" })),
        ("tail", json!({ "filter": "#" })),
    ]
    .map(|(name, query)| acme.stream(&format!("/streams/{name}"), &query));
    let mut zoe = connect(&broker, &of_user("zenith/zoe", kept("zenith-secret")));
    zoe.subscribe("zenith-secret", QoS::AtLeastOnce);
    admin.ok(
        "POST /publish",
        &json!({ "tenant": "zenith", "topic": "zenith-secret", "payload": "zenith", "retain": true, "qos": 1 }),
    );
    admin.ok("POST /bans", &json!({ "tenant": "zenith", "kind": "user", "value": "zenith-secret" }));
    assert!(
        crate::node::auth::login(broker.tcp(), zoe.version, "zenith-secret", Some(("zenith/zoe", "wrong"))).is_err()
    );
    zoe.recv();
    admin.ok("POST /users", &json!({ "tenant": "zenith", "user": "zenith-secret" }));
    admin.ok("PUT /rules", &json!({ "tenant": "zenith", "scope": "tenant", "rules": ["allow all zenith-secret"] }));
    assert!(
        admin.ctl(&["usage", "--csv"], 0).contains("zenith") && !acme.ctl(&["usage", "--csv"], 0).contains("zenith")
    );
    for (operation, fields) in operations(&admin, Some("zenith")) {
        if fields.to_string().contains("\"tenant\"") {
            assert_eq!(acme.call(&operation, &fields).0, 403, "{operation}");
        }
    }
    let reads = operations(&admin, None).into_iter().filter(|(operation, _)| {
        operation.starts_with("GET") && !operation.contains("/streams") && !operation.ends_with(".csv")
    });
    for (operation, fields) in reads {
        let (status, answer) = acme.call(&operation, &fields);
        assert!(status != 200 || !answer.to_string().contains("zenith"), "{operation}: {answer}");
        let is_of_cluster = ["/nodes", "/ranges", "/traffic", "/listeners", "/backup", "/blob", "/history", "/plans"]
            .iter()
            .any(|route| operation.ends_with(route))
            || ["/connector", "/nodes/"].iter().any(|route| operation.contains(route));
        assert_eq!(status == 403, is_of_cluster, "{operation}");
    }
    let overview = acme.ok("GET /overview", &json!({}));
    assert!(
        overview["totals"].is_null()
            && overview["figures"].as_object().is_some_and(|all| all.values().all(|figure| figure == 0))
    );
    assert!(streams.iter_mut().all(|stream| stream.within(PATIENCE / 20).is_err()));
    let before = admin.ok("GET /overview", &json!({ "tenant": "zenith" }))["figures"].take();
    for (operation, fields) in
        operations(&admin, None).into_iter().filter(|(operation, _)| !operation.starts_with("GET"))
    {
        acme.call(&operation, &fields);
    }
    assert_eq!(admin.ok("GET /overview", &json!({ "tenant": "zenith" }))["figures"], before);
    let of_zenith = json!({ "tenant": "zenith" });
    assert_eq!(["/users", "/rules"].map(|route| admin.list(route, &of_zenith).len()), [1, 1]);
    assert_eq!(admin.column("/keys", &json!({}), "/name"), ["a", "root", "zenith-secret", "zenith-secret"]);
    let foreign = admin.list("/keys", &json!({})).into_iter().filter(|key| key["tenant"] != "acme");
    assert_eq!(
        foreign.map(|key| acme.call("DELETE /keys", &json!({ "id": key["id"] })).0).collect::<Vec<_>>(),
        [404; 2]
    );
}

#[test]
fn without_a_key_only_this_machine_is_answered() {
    let (_broker, local) = node();
    let remote = Api { headers: "X-Forwarded-For: 192.0.2.1\r\n".to_owned(), ..local.clone() };
    let nodes = |headers: &str| {
        http::send(local.address, format!("GET /api/v1/nodes HTTP/1.0\r\n{headers}\r\n").as_bytes()).status
    };
    assert_eq!([&local, &remote].map(|api| api.call("GET /clients", &json!({})).0), [200, 401]);
    assert_eq!(remote.call("POST /nodes/drain", &json!({ "node": "n1" })).0, 401);
    let older = format!("POST /cluster/nodes/n1/drain HTTP/1.0\r\n{}\r\n", remote.headers);
    assert_eq!(http::send(local.address, older.as_bytes()).status, 404);
    for header in ["Origin: https://evil.example\r\n", "Host: evil.example\r\n"] {
        assert_eq!(
            Api { headers: header.to_owned(), ..local.clone() }.call("POST /publish", &json!({ "topic": "t" })).0,
            403
        );
    }
    let key = local.with_new_key("root", "admin", None).key.expect("a key");
    let basic = format!(
        "{}Authorization: Basic {}\r\n",
        remote.headers,
        base64::engine::general_purpose::STANDARD.encode(format!("any:{key}"))
    );
    assert_eq!([nodes(""), nodes(&remote.headers), nodes(&basic)], [401, 401, 200]);
    Api { key: Some(key), ..local.clone() }.ctl(&["keys", "revoke", "root"], 0);
    assert_eq!([nodes(""), nodes(&remote.headers), nodes(&basic)], [200, 401, 401], "it stays closed without keys");
    assert_eq!(
        http::send(local.address, format!("GET /metrics HTTP/1.0\r\n{}\r\n", remote.headers).as_bytes()).status,
        200
    );
}

#[test]
fn every_write_is_audited_and_no_secret_or_payload_is_kept() {
    const KEY: &str = "a-key-from-a-file";
    let (broker, open) = node_with("key_file = \"key\"", "", &[("key", format!("\u{feff}{KEY}\r\n").as_bytes())]);
    assert_eq!(open.call("GET /clients", &json!({})).0, 401);
    let viewer = Api { key: Some(KEY.to_owned()), ..open }.with_new_key("eve", "viewer", None);
    viewer.ok("GET /clients", &json!({}));
    viewer.call("POST /publish", &json!({ "topic": "t\n", "payload": "private" }));
    let read =
        |name: &str| std::fs::read_to_string(broker.dir.join("data").join(name)).expect("it is in the data directory");
    let lines: Vec<Value> = read("audit.log").lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let summary = |line: &Value| json!([line["key"], line["request"], line["status"], line["body"]["topic"]]);
    let expected =
        [json!(["admin.key_file", "POST /api/v1/keys", 200, null]), json!(["eve", "POST /api/v1/publish", 403, "t\n"])];
    assert_eq!(lines.iter().map(summary).collect::<Vec<_>>(), expected);
    assert!(lines[1]["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:")));
    broker.wait_for_log("the audit", |line| line.contains("bifro::audit") && line.contains("publish"));
    let kept = [read("audit.log"), read("admin.jsonl"), broker.log_lines().concat()].concat();
    assert!([KEY, "private", viewer.key.as_deref().expect("a key")].iter().all(|secret| !kept.contains(secret)));
}

#[test]
fn a_restore_does_not_bring_back_a_key_that_was_revoked_here() {
    let (broker, local) = node();
    let admin = local.with_new_key("root", "admin", None);
    let leaver = admin.with_new_key("leaver", "admin", None);
    let file = broker.dir.join("backup").to_string_lossy().into_owned();
    admin.ctl(&["backup", &file], 0);
    admin.ctl(&["keys", "revoke", "leaver"], 0);
    admin.ctl(&["restore", &file, "--force"], 0);
    assert_eq!([&admin, &leaver].map(|api| api.call("GET /whoami", &json!({})).0), [200, 401]);
}
