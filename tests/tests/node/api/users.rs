//! Users and access rules that the API keeps.

use super::{connect, node, node_with, of_user, text};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::ConnectOptions;
use bifro_tests::api::{Api, Device};
use serde_json::{Value, json};

const WRONG: Option<Reason> = Some(Reason::BAD_USER_NAME_OR_PASSWORD);

#[test]
fn a_change_of_a_user_holds_for_connected_clients_and_across_a_kill() {
    let (broker, api) = node();
    let change = |mut fields: Value| {
        (fields["tenant"], fields["user"]) = (json!("acme"), json!("d"));
        api.ok("PATCH /user", &fields)
    };
    let first = Device::add(&api, "acme", "d");
    assert_eq!(api.refusal("POST /users", &json!({ "tenant": "acme", "user": "d" })), (409, "user".to_owned()));
    let mut client = first.connect(broker.tcp()).expect("its secret");
    let _from_the_file = connect(&broker, &of_user("acme/ann", ConnectOptions::new(Version::V5, "a")));

    let second = Device::of(&change(json!({ "generate_secret": true, "keep_old_s": 3_600 })));
    assert!(!client.publish_acked("t", b"x").is_error(), "it stays while the old secret works");
    assert_eq!([&first, &second].map(|device| device.connect(broker.tcp()).err()), [None; 2]);
    change(json!({ "password": "chosen" }));
    client.expect_disconnect(Reason::NOT_AUTHORIZED);
    let third = Device { secret: "chosen".to_owned(), ..first.clone() };
    assert_eq!([&first, &second].map(|device| device.connect(broker.tcp()).err()), [WRONG; 2]);

    let mut client = third.connect(broker.tcp()).expect("its password");
    change(json!({ "disabled": true }));
    client.expect_disconnect(Reason::NOT_AUTHORIZED);
    assert_eq!(third.connect(broker.tcp()).err(), Some(Reason::NOT_AUTHORIZED));
    change(json!({ "disabled": false }));
    let gone = Device::add(&api, "default", "gone");
    api.ok("DELETE /user", &json!({ "user": "gone" }));
    let broker = broker.crash().restart();
    assert_eq!([&third, &gone].map(|device| device.connect(broker.tcp()).err()), [None, WRONG]);
}

#[test]
fn each_kept_password_works_for_the_time_that_was_promised() {
    let (broker, api) = node();
    let rotation = |seconds: u32| json!({ "user": "d", "generate_secret": true, "keep_old_s": seconds });
    let mut devices = vec![Device::add(&api, "default", "d")];
    let mut client = devices[0].connect(broker.tcp()).expect("its secret");
    devices.extend([(); 4].map(|()| Device::of(&api.ok("PATCH /user", &rotation(3_600)))));
    assert_eq!(api.refusal("PATCH /user", &rotation(3_600)), (409, "keep_old_s".to_owned()));
    assert!(!client.publish_acked("t", b"x").is_error());
    assert!(devices.iter().all(|device| device.connect(broker.tcp()).is_ok()));
    api.ok("PATCH /user", &rotation(0));
    client.expect_disconnect(Reason::NOT_AUTHORIZED);
    assert!(devices.iter().all(|device| device.connect(broker.tcp()).err() == WRONG));
}

#[test]
fn the_key_of_a_tenant_manages_its_users_and_cannot_undo_what_the_platform_has_set() {
    let (broker, open) = node();
    let root = open.with_new_key("root", "admin", None);
    let acme = root.with_new_key("a", "admin", Some("acme"));
    let device = Device::of(&acme.ok("POST /users", &json!({ "user": "d" })));
    assert_eq!(
        Device { secret: "old".to_owned(), ..device.clone() }.connect_with(broker.tcp(), super::kept("c")).err(),
        WRONG
    );
    assert!(acme.list("/refusals", &json!({}))[0]["detail"].to_string().contains("another password"));
    assert_eq!(acme.call("POST /users", &json!({ "user": "ann" })).0, 409, "it is in the password file");
    assert_eq!(acme.call("GET /users", &json!({ "with_hashes": true })).0, 403);
    assert!(!acme.ok("GET /users", &json!({})).to_string().contains("$secret$"));

    let (user, ban) =
        (json!({ "tenant": "acme", "user": "d" }), json!({ "tenant": "acme", "kind": "user", "value": "e" }));
    let platform = json!({ "tenant": "acme", "scope": "platform", "rules": ["deny publish #"] });
    root.ok("PATCH /user", &json!({ "tenant": "acme", "user": "d", "disabled": true }));
    root.ok("POST /bans", &ban);
    root.ok("PUT /rules", &platform);
    for (operation, fields) in [
        ("PATCH /user", json!({ "user": "d", "disabled": false })),
        ("POST /users/import", json!({ "csv": "user,disabled\nd,no" })),
        ("DELETE /user", user),
        ("POST /bans", json!({ "kind": "user", "value": "e", "duration_s": 1 })),
        ("DELETE /bans", ban),
        ("PUT /rules", platform),
        ("DELETE /rules", json!({ "scope": "platform" })),
        ("POST /tenant/resume", json!({ "tenant": "acme" })),
    ] {
        assert_eq!(acme.call(operation, &fields).0, 403, "{operation}");
    }
}

#[test]
fn the_next_user_of_a_name_inherits_nothing_and_a_delayed_will_obeys_later_rules() {
    let (broker, api) = node();
    let [deleted, denied, allowed] = ["deleted", "denied", "allowed"].map(|user| Device::add(&api, "acme", user));
    let mut watcher = connect(&broker, &of_user("acme/ann", ConnectOptions::new(Version::V5, "a")));
    watcher.subscribe("will", QoS::AtMostOnce);
    for (device, delay_s) in [(&deleted, 3), (&denied, 3), (&allowed, 4)] {
        let will = Some((
            "will".to_owned(),
            device.login.clone().into(),
            QoS::AtMostOnce,
            false,
            vec![0x18, 0, 0, 0, delay_s],
        ));
        let mut client =
            device.connect_with(broker.tcp(), ConnectOptions { will, ..super::kept("c") }).expect("its secret");
        client.subscribe("#", QoS::AtLeastOnce);
    }
    api.until("GET /tenant", &json!({ "tenant": "acme" }), |tenant| tenant["figures"]["clients"] == 1);
    set_rules(&api, "platform", None, &["deny publish user=denied will"]);
    api.ok("DELETE /user", &json!({ "tenant": "acme", "user": "deleted" }));
    assert_eq!(api.column("/sessions", &json!({ "tenant": "acme" }), "/user"), ["allowed", "denied"]);
    assert_eq!(text(&watcher.recv_publish()), "will=acme/allowed");
    watcher.expect_silence();
}

#[test]
fn no_password_reaches_an_answer_or_a_log() {
    let (broker, api) = node();
    let mut written = String::new();
    for (operation, fields) in [
        ("POST /users", json!({ "user": "a", "password": "hunter2" })),
        ("POST /users", json!({ "user": "b", "passwd": "hunter2" })),
        ("POST /users", json!({ "user": "b", "password_hash": "hunter2" })),
        ("PATCH /user?password=hunter2", json!({ "user": "a" })),
        ("POST /users/import", json!({ "users": ["c:hunter2"] })),
        ("POST /users/import", json!({ "csv": "user,password\nc,hunter2,3" })),
    ] {
        written += &api.call(operation, &fields).1.to_string();
    }
    let device = Device::add(&api, "default", "d");
    let audit = std::fs::read_to_string(broker.dir.join("data/audit.log")).expect("the audit log");
    assert!(audit.lines().count() == 7 && audit.contains(r#""user":"d""#), "{audit}");
    written += &[audit, broker.log_lines().concat(), api.ok("GET /changes", &json!({})).to_string()].concat();
    assert!(!written.contains("hunter2") && !written.contains(&device.secret), "{written}");
}

fn set_rules(api: &Api, scope: &str, name: Option<&str>, rules: &[&str]) {
    api.ok("PUT /rules", &json!({ "tenant": "acme", "scope": scope, "name": name, "rules": rules }));
}

#[test]
fn rules_are_checked_in_order_and_apply_to_connected_clients() {
    let (broker, api) =
        node_with("", "[acl]\nfile = \"acl\"\n", &[("acl", b"deny all secret/#\nallow all public/#\n")]);
    let device = Device::of(&api.ok("POST /users", &json!({ "tenant": "acme", "user": "d", "roles": ["meter"] })));
    set_rules(&api, "platform", None, &["deny all d/firmware"]);
    set_rules(&api, "user", Some("d"), &["# its own", "deny publish meters/d/x", "allow all %u/#"]);
    set_rules(&api, "role", Some("meter"), &["allow all meters/%u/#"]);
    set_rules(&api, "tenant", None, &["allow all secret/a", "deny all public/b"]);
    let mut client = device.connect(broker.tcp()).expect("its secret");
    for (topic, is_allowed, decided_by) in [
        ("d/firmware", false, "the platform's rules, line 1"),
        ("d/a", true, "the user \"d\", line 3: allow all %u/#"),
        ("meters/d/x", false, "the user \"d\", line 2"),
        ("meters/d/y", true, "the role \"meter\", line 1"),
        ("secret/a", false, "acl:1"),
        ("public/a", true, "acl:2"),
        ("public/b", false, "the tenant's rules, line 2"),
        ("other", false, "no rule"),
    ] {
        let answer =
            api.ok("GET /access/check", &json!({ "tenant": "acme", "user": "d", "action": "publish", "topic": topic }));
        assert!(
            answer["allowed"] == is_allowed
                && answer["decided_by"].as_str().is_some_and(|rule| rule.contains(decided_by)),
            "{topic}: {answer}"
        );
        assert_eq!(client.publish_acked(topic, b"x") != Reason::NOT_AUTHORIZED, is_allowed, "{topic}");
    }
    assert_eq!(["d/#", "meters/d/y"].map(|filter| client.subscribe(filter, QoS::AtMostOnce)), [0, 0]);
    api.ok("PATCH /user", &json!({ "tenant": "acme", "user": "d", "roles": [] }));
    for topic in ["d/firmware", "meters/d/y", "d/a"] {
        api.ok("POST /publish", &json!({ "tenant": "acme", "topic": topic, "payload": "x" }));
    }
    assert_eq!(text(&client.recv_publish()), "d/a=x");
    assert_eq!(client.publish_acked("meters/d/y", b"x"), Reason::NOT_AUTHORIZED);
    broker.reload();
    api.ctl(&["access", "check", "subscribe", "d/a", "--tenant", "acme", "--user", "d"], 0);
    api.ctl(&["access", "check", "subscribe", "d/a", "--tenant", "acme", "--user", "e"], 4);
    assert!(api.ctl(&["rules", "set", "allow all a", "allow b"], 1).contains("line 2"));
    assert!(api.ctl(&["rules", "set", "deny all user=ann", "--tenant", "acme"], 1).contains("last word"));

    let (file, exported) =
        (broker.dir.join("rules").display().to_string(), api.ctl(&["rules", "--tenant", "acme", "--json"], 0));
    std::fs::write(&file, exported.repeat(2)).expect("a file");
    assert!(api.ctl(&["rules", "import", &file], 1).contains("rules:5: this list is in line 1 too"));
    std::fs::write(&file, exported).expect("a file");
    assert_eq!(api.ctl(&["rules", "import", &file], 0), "lists set: 4\n");
    assert_eq!(api.list("/rules", &json!({})), [] as [Value; 0], "they are for acme, not for the default tenant");
}

#[test]
fn an_import_is_whole_or_nothing_and_an_export_comes_back_as_it_was() {
    let (broker, api) = node();
    let path = |name: &str| broker.dir.join(name).display().to_string();
    let import = |text: &str, more: &[&str], code| {
        std::fs::write(path("users.csv"), text).expect("a file");
        api.ctl(&[&["users", "import", &path("users.csv")], more].concat(), code)
    };
    let many = (0..25_000).fold("user;password\n=1+1;chosen\n".to_owned(), |table, n| table + &format!("{n:06};\n"));
    assert!(import(&many, &[], 1).contains("users.csv:3: a new user needs a password"));
    let generating = ["--generate-secrets", &path("secrets.csv")];
    assert!(import(&format!("{many}a\u{7}b;\n"), &generating, 1).contains("users.csv:25003: user"));
    api.ctl(&["tenants", "set", "default", "users_max=25000"], 0);
    assert!(import(&many, &generating, 1).contains("users_max"));
    assert_eq!(broker.metric("bifro_api_users"), 0.0);
    api.ctl(&["tenants", "set", "default", "users_max=25001"], 0);
    assert_eq!(import(&many, &generating, 0), "users added: 25001, changed: 0\n");
    assert_eq!(api.call("POST /users", &json!({ "user": "one more" })).0, 409);
    assert_eq!(broker.metric("bifro_api_records_refused_total"), 1.0);

    let exported = api.ctl(&["users", "export", "--with-hashes"], 0);
    import(&exported, &["--tenant", "copy"], 0);
    assert_eq!(api.ctl(&["users", "export", "--with-hashes", "--tenant", "copy"], 0), exported);
    let secrets = std::fs::read_to_string(path("secrets.csv")).expect("it was written");
    for (user, secret) in
        [("=1+1", "chosen"), secrets.lines().nth(8).and_then(|row| row.split_once(',')).expect("a row")]
    {
        assert_eq!(
            Device { login: format!("copy/{user}"), secret: secret.to_owned() }.connect(broker.tcp()).err(),
            None,
            "{user}"
        );
    }
}

#[test]
fn wrong_passwords_count_against_the_rate_before_they_are_checked() {
    let (broker, api) = node_with("", "[tenant.acme.quota]\ntotal_connect_per_second = 1\n", &[]);
    let wrong = Device { login: "acme/ann".to_owned(), secret: "old".to_owned() };
    let refusals = [(); 20].map(|()| wrong.connect(broker.tcp()).err());
    assert!(refusals[0] == WRONG && refusals.iter().filter(|&&refusal| refusal != WRONG).count() > 10, "{refusals:?}");
    assert_eq!(Device::add(&api, "acme", "d").connect(broker.tcp()).err(), None, "a secret needs no slow check");
}
