//! What the import of a tenant does to its usage, its quotas and its rules.

use super::fleet::sha256;
use super::{kept, node, node_with};
use bifro_core::message::QoS;
use bifro_tests::Broker;
use bifro_tests::api::{Api, Device};
use serde_json::{Value, json};

fn retained(topic: &str) -> Value {
    json!({ "tenant": "acme", "topic": topic, "payload": "x", "qos": 1, "retain": true })
}

fn export(broker: &Broker) -> String {
    let file = broker.dir.join("acme.jsonl").display().to_string();
    Api::of(broker).ctl(&["tenants", "export", "acme", &file, "--force"], 0);
    file
}

/// A node whose tenant has a user, a rule, three retained messages, and three sessions that have queued them.
fn filled() -> (Broker, Api) {
    let (broker, api) = node();
    api.ctl(&["rules", "set", "--tenant", "acme", "allow all +"], 0);
    let device = Device::add(&api, "acme", "d");
    for id in ["a", "b", "c"] {
        let mut client = device.connect_with(broker.tcp(), kept(id)).expect("its secret");
        client.subscribe("+", QoS::AtLeastOnce);
        client.disconnect();
    }
    ["a", "b", "c"].iter().for_each(|topic| _ = api.ok("POST /publish", &retained(topic)));
    (broker, api)
}

#[test]
fn usage_adds_up_across_deletions_and_never_counts_twice() {
    let (broker, api) = node();
    let (acme, mut sent) = (json!({ "tenant": "acme" }), 0);
    let mut publish = || {
        api.ok("POST /publish", &retained("t"));
        sent += 1;
        sent
    };
    let until_billed = |count: u64| {
        api.until("GET /usage", &acme, |usage| {
            let days = usage["items"].as_array().expect("a list").iter();
            days.filter_map(|day| day["messages_received"].as_u64()).sum::<u64>() == count
        });
        api.until("GET /tenant", &acme, |tenant| tenant["figures"]["messages_received"] == count);
    };
    until_billed(publish());
    for is_used_meanwhile in [false, true] {
        let file = export(&broker);
        let import = || api.ctl(&["tenants", "import", &file, "--force"], 0);
        api.ctl(&["tenants", "delete", "acme", "--yes"], 0);
        if is_used_meanwhile {
            api.ctl(&["tenants", "create", "acme"], 0);
            publish();
            until_billed(1);
        }
        import();
        import();
        until_billed(publish());
    }
    api.ctl(&["tenants", "import", &export(&broker), "--force"], 0);
    until_billed(publish());
}

#[test]
fn all_data_comes_back_whatever_sets_the_quota_and_the_quota_holds_afterwards() {
    let (source, api) = filled();
    let plan = ["plans", "set", "small", "quota.total_retain_topics=1", "quota.total_persistent_subscriptions=1"];
    api.ctl(&plan, 0);
    api.ctl(&["tenants", "set", "acme", "plan=small", "quota.total_persistent_session_space_bytes=1"], 0);
    let (file, acme) = (export(&source), json!({ "tenant": "acme" }));
    let (_target, api) = node_with("", "[tenant_defaults.quota]\ntotal_persistent_sessions = 1\n", &[]);
    api.ctl(&plan, 0);
    // The second import meets the tenant's own quota too.
    for _ in 0..2 {
        api.ctl(&["tenants", "import", &file, "--force"], 0);
        assert_eq!(["/retained", "/subscriptions", "/users"].map(|list| api.list(list, &acme).len()), [3, 3, 1]);
        assert_eq!(Vec::from_iter(api.list("/sessions", &acme).iter().map(|it| it["queued"].as_u64())), [Some(3); 3]);
    }
    api.call("POST /publish", &retained("one/more"));
    assert_eq!(api.list("/retained", &acme).len(), 3);
}

#[test]
fn an_import_that_stops_leaves_no_data_without_its_rules() {
    let (source, _) = filled();
    let file = export(&source);
    // The file stays whole, but the node refuses one of its sessions.
    let text = std::fs::read_to_string(&file).expect("it was written");
    let (mut changed, mut checksum) = (String::new(), String::new());
    for line in text.replace(r#""client_id":"c""#, r#""client_id":"\u0000""#).lines() {
        let mut line: Value = serde_json::from_str(line).expect("JSON");
        checksum = sha256([&checksum, &line["data"].to_string()]);
        line["sha256"] = json!(checksum);
        changed += &format!("{line}\n");
    }
    std::fs::write(&file, changed).expect("a file");
    let (_target, api) = node();
    let problem = api.ctl(&["tenants", "import", &file], 1);
    assert!(problem.contains("the restore is incomplete"), "{problem}");
    assert_eq!(api.list("/rules", &json!({ "tenant": "acme" })).len(), 1);
}

#[test]
fn a_revoked_member_of_a_group_stays_revoked_after_an_import() {
    const MESSAGES: usize = 20;
    let (source, api) = node();
    let [_, heir] = ["stolen", "heir"].map(|name| {
        let device = Device::add(&api, "acme", name);
        let mut client = device.connect_with(source.tcp(), kept(name)).expect("its secret");
        client.subscribe("$share/g/work", QoS::AtLeastOnce);
        client.disconnect();
        device
    });
    api.ok("PATCH /user", &json!({ "tenant": "acme", "user": "stolen", "generate_secret": true }));
    let (target, api) = node();
    api.ctl(&["tenants", "import", &export(&source)], 0);
    (0..MESSAGES).for_each(|_| _ = api.ok("POST /publish", &json!({ "tenant": "acme", "topic": "work", "qos": 1 })));
    let mut heir = heir.connect_with(target.tcp(), kept("heir")).expect("its secret");
    assert_eq!(heir.recv_publishes(MESSAGES).len(), MESSAGES);
}
