//! Plans, suspension, export, and what one tenant leaves to the others.

use super::{kept, node, node_with, text};
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device};
use bifro_tests::{PATIENCE, http};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::sync::mpsc::{self, RecvTimeoutError};

fn setting(api: &Api, tenant: &str, key: &str) -> Value {
    let mut details = api.ok("GET /tenant", &json!({ "tenant": tenant }));
    let all = details["settings"].as_array_mut().expect("a list");
    all.iter().find(|one| one["key"] == key).map(|one| json!([one["value"], one["source"]])).expect("a key")
}

#[test]
fn a_plan_lies_between_the_defaults_and_the_tenants_own_settings() {
    let (broker, api) = node_with("", "[tenant_defaults]\nmaximum_qos = 0\n[tenant.acme]\ntopic_alias_max = 3\n", &[]);
    assert!(api.ctl(&["tenants", "set", "acme", "plan=10"], 1).contains("there is no plan"));
    api.ctl(&["plans", "set", "10", "maximum_qos=1", "topic_alias_max=5", "quota.total_connections=1"], 0);
    api.ctl(&["tenants", "set", "acme", "plan=10"], 0);
    assert_eq!(
        ["maximum_qos", "topic_alias_max"].map(|key| setting(&api, "acme", key)),
        [json!([1, "plan"]), json!([3, "tenant"])]
    );
    let device = Device::add(&api, "acme", "d");
    let _first = device.connect(broker.tcp()).expect("there is room");
    assert_eq!(device.connect(broker.tcp()).err(), Some(Reason::QUOTA_EXCEEDED));
    api.ctl(&["plans", "set", "10", "quota.total_connections=2"], 0);
    assert_eq!(device.connect(broker.tcp()).err(), None);
    assert!(api.ctl(&["plans", "delete", "10"], 1).contains("acme"));
    assert!(api.ctl(&["plans", "set", "10", "suspended=true"], 1).contains("suspended"));
    let broker = broker.crash().restart();
    assert_eq!(setting(&Api::of(&broker), "acme", "quota.total_connections"), json!([2, "plan"]));
}

#[test]
fn a_suspension_stops_clients_and_keys_and_keeps_the_data() {
    let (broker, open) = node();
    let (root, name) = (open.with_new_key("root", "admin", None), json!({ "tenant": "Acme Inc: east" }));
    assert_eq!(root.call("POST /tenant/suspend", &name).0, 404);
    assert_eq!([(); 2].map(|()| root.call("POST /tenants", &name).0), [200, 409]);
    let (key, device) =
        (root.with_new_key("k", "admin", Some("Acme Inc: east")), Device::add(&root, "Acme Inc: east", "d"));
    let mut client = device.connect_with(broker.tcp(), kept("c")).expect("it is active");
    client.subscribe("t", QoS::AtLeastOnce);
    let mut stream = key.stream("/streams/tail", &json!({ "filter": "none" }));
    root.ok("POST /tenant/suspend", &name);
    client.expect_disconnect(Reason::ADMINISTRATIVE_ACTION);
    assert_eq!(stream.within(2 * PATIENCE), Err(RecvTimeoutError::Disconnected));
    root.ok("POST /publish", &json!({ "tenant": name["tenant"], "topic": "t", "payload": "kept", "qos": 1 }));
    let broker = broker.crash().restart();
    let [root, key] = [root, key].map(|api| Api { key: api.key, ..Api::of(&broker) });
    assert_eq!(
        (device.connect(broker.tcp()).err(), key.call("GET /whoami", &json!({})).0),
        (Some(Reason::BANNED), 403)
    );
    root.ok("POST /tenant/resume", &name);
    assert_eq!(text(&device.connect_with(broker.tcp(), kept("c")).expect("it is back").recv_publish()), "t=kept");
    key.ok("GET /whoami", &json!({}));
}

#[test]
fn an_export_moves_one_tenant_and_a_backup_has_all() {
    let (broker, api) = node();
    api.ctl(&["plans", "set", "small", "maximum_qos=1"], 0);
    let [device, other] = ["acme", "acme2"].map(|tenant| {
        api.ctl(&["tenants", "set", tenant, "plan=small"], 0);
        api.ctl(&["rules", "set", "--tenant", tenant, "allow all t"], 0);
        let device = Device::add(&api, tenant, "d");
        let mut client = device.connect_with(broker.tcp(), kept("c")).expect("its secret");
        client.subscribe("t", QoS::AtLeastOnce);
        client.disconnect();
        api.ok(
            "POST /publish",
            &json!({ "tenant": tenant, "topic": "t", "payload": tenant, "qos": 1, "retain": true }),
        );
        device
    });
    let [one, all] = ["one", "all"].map(|name| broker.dir.join(name).display().to_string());
    api.ctl(&["tenants", "export", "acme", &one], 0);
    assert!(!std::fs::read_to_string(&one).expect("it was written").contains("acme2"));
    assert!(api.ctl(&["backup", &all], 0).contains("2 users, 2 lists of rules"));
    assert!(api.ctl(&["tenants", "import", &one], 1).contains("--force"));

    let (target, api) = node();
    api.ok("POST /publish", &json!({ "topic": "t", "payload": "of another tenant", "retain": true }));
    assert!(api.ctl(&["tenants", "import", &all], 1).contains("whole cluster"));
    api.ctl(&["tenants", "import", &one], 0);
    assert_eq!(device.connect(target.tcp()).err(), Some(Reason::NOT_AUTHORIZED), "its plan is missing");
    api.ctl(&["plans", "set", "small", "maximum_qos=1"], 0);
    let mut client = device.connect_with(target.tcp(), kept("c")).expect("it has moved");
    assert_eq!(text(&client.recv_publish()), "t=acme");
    assert_eq!((client.publish_acked("u", b"x"), other.connect(target.tcp()).is_ok()), (Reason::NOT_AUTHORIZED, false));
    assert_eq!(api.list("/usage", &json!({ "tenant": "acme" }))[0]["messages_received"], 1);

    let (target, api) = node();
    api.ctl(&["restore", &all], 0);
    assert_eq!((other.connect(target.tcp()).err(), setting(&api, "acme2", "maximum_qos")), (None, json!([1, "plan"])));
}

#[test]
fn a_wrong_value_from_the_web_service_costs_only_its_key_and_a_restart_forgets_nothing() {
    let (service, (answers, next)) =
        (std::net::TcpListener::bind("127.0.0.1:0").expect("a port"), mpsc::channel::<Value>());
    let url = format!("http://{}/", service.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for (answer, socket) in next.iter().zip(service.incoming()) {
            let (mut socket, body) = (socket.expect("a connection"), json!({ "tenants": answer }).to_string());
            _ = socket.read(&mut [0; 4_096]);
            _ = write!(socket, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        }
    });
    answers.send(json!({ "acme": { "maximum_qos": 1 } })).expect("it runs");
    answers.send(json!({ "acme": { "maximum_qos": 7, "suspended": true }, "a/b": {} })).expect("it runs");
    drop(answers);
    let admin = format!("tenants_url = \"{url}\"\ntenants_interval_s = 1\nwebhook_secret_file = \"secret\"");
    let (broker, _) = node_with(&admin, "", &[("secret", b"a-secret-of-both-ends")]);
    broker.wait_for_log("the wrong name", |line| line.contains("admin.tenants_url") && line.contains("its name"));
    let broker = broker.crash().restart();
    let api = Api::of(&broker);
    assert_eq!(
        ["maximum_qos", "suspended"].map(|key| setting(&api, "acme", key)),
        [json!([1, "webhook"]), json!([true, "webhook"])]
    );
    assert_eq!(api.call("POST /tenant/resume", &json!({ "tenant": "acme" })).0, 409);
}

#[test]
fn ten_tenants_that_take_all_the_streams_they_can_get_leave_some_to_others() {
    let (_broker, open) = node();
    let root = open.with_new_key("root", "admin", None);
    let streams = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map(|n| {
        let key = root.with_new_key("k", "viewer", Some(&format!("t{n}")));
        let open = || {
            let (mut socket, mut head) = (std::net::TcpStream::connect(key.address).expect("it listens"), [0; 12]);
            socket.write_all(key.request("GET /streams/presence", &json!({})).as_bytes()).expect("it reads");
            socket.read_exact(&mut head).expect("it answers");
            head.ends_with(b"200").then_some(socket)
        };
        Vec::from_iter(std::iter::from_fn(open))
    });
    assert_eq!(streams.each_ref().map(Vec::len), [8, 8, 7, 5, 4, 4, 3, 2, 2, 1]);
    let _platform = [(); 16].map(|()| root.stream("/streams/presence", &json!({})));
}

#[test]
fn only_operators_see_the_names_of_tenants_and_queues_in_the_metrics() {
    let (broker, open) = node();
    let root = open.with_new_key("root", "admin", None);
    let zenith = root.with_new_key("k", "admin", Some("zenith"));
    root.ok("PUT /queue", &json!({ "tenant": "acme", "name": "orders", "filters": ["t"], "partitions": 1 }));
    let _client = ann().connect(broker.tcp()).expect("her password");
    let get = |headers: &str| http::send(root.address, format!("GET /metrics HTTP/1.0\r\n{headers}\r\n").as_bytes());
    let began = std::time::Instant::now();
    while !get("").body.contains("queue=\"orders\"") {
        assert!(began.elapsed() < 3 * PATIENCE, "the queue has no metrics");
        std::thread::sleep(bifro_tests::POLL);
    }
    let afar = "X-Real-Ip: 10.0.0.1\r\n";
    let with_key = |key: &Option<String>| format!("{afar}Authorization: Bearer {}\r\n", key.as_ref().expect("a key"));
    assert!(get(&with_key(&root.key)).body.contains("tenant=\"acme\""));
    for headers in [afar, &with_key(&zenith.key), "Host: evil.example\r\n"] {
        let page = get(headers).body;
        assert!(!page.contains("acme") && !page.contains("\"orders\""), "{headers}");
        assert!(page.contains("bifro_queue_held{tenant=\"other\",queue=\"hidden-"), "alerts still work: {page}");
    }
    assert_eq!(get(&with_key(&Some("wrong".to_owned()))).status, 401);
}

/// A user of the password file, which no deletion removes.
fn ann() -> Device {
    Device { login: "acme/ann".into(), secret: "acme/ann-password".into() }
}

#[test]
fn a_deleted_tenant_stays_closed_until_it_is_created_again() {
    let (broker, api) = node();
    api.ctl(&["tenants", "create", "acme"], 0);
    api.ctl(&["tenants", "delete", "acme", "--yes"], 0);
    let broker = broker.crash().restart();
    let api = Api::of(&broker);
    assert_eq!(ann().connect(broker.tcp()).err(), Some(Reason::BANNED));
    assert!(!api.ctl(&["tenants"], 0).contains("acme"));
    assert_eq!(api.ok("GET /tenant", &json!({ "tenant": "acme" }))["state"], "deleted");
    let changes: [&[&str]; 4] = [
        &["tenants", "resume", "acme"],
        &["tenants", "set", "acme", "maximum_qos=1"],
        &["users", "add", "u", "--tenant", "acme"],
        &["rules", "set", "--tenant", "acme", "allow all #"],
    ];
    changes.iter().for_each(|change| assert!(api.ctl(change, 1).contains("tenants create"), "{change:?}"));
    api.ctl(&["tenants", "create", "acme", "suspended=true"], 0);
    assert_eq!(ann().connect(broker.tcp()).err(), Some(Reason::BANNED));
    api.ctl(&["tenants", "resume", "acme"], 0);
    assert!(ann().connect(broker.tcp()).is_ok());
}

#[test]
fn a_setting_that_would_have_no_effect_is_refused() {
    let (_broker, api) = node();
    assert!(api.ctl(&["tenants", "set", "acme", "resend_times_max=9"], 1).contains("without resend_timeout_s"));
    assert!(api.ctl(&["plans", "set", "p", "resend_times_max=9"], 1).contains("without resend_timeout_s"));
    api.ctl(&["plans", "set", "p", "resend_timeout_s=5"], 0);
    api.ctl(&["tenants", "set", "acme", "plan=p"], 0);
    api.ctl(&["tenants", "set", "acme", "resend_times_max=9"], 0);
}
