//! The import of mosquitto's dynamic security plugin.

use super::matrix::await_response;
use super::{Outcome, Site, assert_contains, free_addresses, has_mosquitto, run_short};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::foreign::{has, is_here};
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const PLUGIN: &str = "plugin /lib/mosquitto_dynamic_security.so\nplugin_opt_config_file security.json";

/// A hash of `secret`.
const ARGON2: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$OikoYUH1wSzM/nE5Sy0BXg$un2VIc3vnMKwQgYX7DNNm/gtARaOIzxcTqobjG2K8o4";

/// Commands of `mosquitto_ctrl dynsec`.
const SETUP: &str = "\
createRole writer; addRoleACL writer publishClientSend # allow 0; addRoleACL writer publishClientSend home/safe deny 5
createRole feeder; addRoleACL feeder publishClientSend home/safe allow 0
addRoleACL feeder publishClientSend $SYS/# allow 0
createRole home; addRoleACL home subscribePattern home/# allow 1; addRoleACL home subscribePattern home/safe deny 2
addRoleACL home publishClientReceive home/+ allow 0; addRoleACL home subscribeLiteral plant/+ allow -1
createRole quiet; addRoleACL quiet publishClientReceive +/power deny 0; addRoleACL quiet publishClientSend home/# deny 0
createRole tie; addRoleACL tie publishClientSend +/power deny 3; addRoleACL tie publishClientSend home/+ allow 3
createRole news; addRoleACL news subscribePattern news allow 0; addRoleACL news publishClientReceive # allow 0
addRoleACL news publishClientSend users/%u allow 0
createGroup family; addGroupRole family home 1; addGroupRole family writer 1
createGroup guests; addGroupRole guests news 1; addGroupRole guests quiet 2; setAnonymousGroup guests
createClient source -p secret; addClientRole source writer 1; addClientRole source feeder 2
createClient ann -p secret; addGroupClient family ann 5; addGroupClient guests ann 1
createClient bob -p secret; addGroupClient family bob 1; addGroupClient guests bob 5
createClient eve -p secret; addClientRole eve tie -1; addGroupClient guests eve 9; addGroupClient family eve 9
createClient meter -c m7 -p secret; addGroupClient family meter 1
createClient gone -p secret; addClientRole gone writer 1; disableClient gone
createRole jobs; addRoleACL jobs subscribePattern $share/g/home/# allow 0
addRoleACL jobs publishClientReceive # allow 0; addRoleACL jobs subscribePattern +/g/home/a/# deny 1
addRoleACL jobs subscribePattern $share/+/home/safe deny 1; addRoleACL jobs subscribeLiteral $share/h/news allow 0
createClient worker -p secret; addClientRole worker jobs 1
createClient plain -p secret";

const TOPICS: [&str; 9] =
    ["home", "home/power", "home/safe", "home/a/b", "plant/power", "plant/heat", "news", "users/ann", "$SYS/fake"];

/// Client id, user and password.
const LOGINS: [(&str, &str, &str); 12] = [
    ("worker", "worker", "secret"),
    ("source", "source", "secret"),
    ("ann", "ann", "secret"),
    ("bob", "bob", "secret"),
    ("eve", "eve", "secret"),
    ("m7", "meter", "secret"),
    ("m8", "meter", "secret"),
    ("gone", "gone", "secret"),
    ("plain", "plain", "secret"),
    ("guest", "", ""),
    ("guesser", "ann", "wrong"),
    ("stranger", "nobody", "secret"),
];

fn connect(address: SocketAddr, (id, user, password): (&str, &str, &str)) -> Option<Client> {
    let credentials = (!user.is_empty()).then(|| (user.to_owned(), password.to_owned()));
    let mut client = Client::open(address, Version::V5);
    client.login(&ConnectOptions { credentials, ..ConnectOptions::new(Version::V5, id) }).ok().map(|_| client)
}

/// Notes in which groups a client gets a message, as their only member.
fn observe_groups(id: &str, client: &mut Client, source: &mut Client, seen: &mut BTreeSet<String>) {
    for (group, topic) in
        [("g", "home/a/b"), ("g", "home/power"), ("h", "home/power"), ("g", "home/safe"), ("g", "news"), ("h", "news")]
    {
        let filter = format!("$share/{group}/{topic}");
        if client.subscribe(&filter, QoS::AtMostOnce) == 0 {
            source.publish_acked(topic, filter.as_bytes());
            client.send(&Packet::PingReq);
            await_response(id, client, seen);
            client.unsubscribe(&filter);
        }
    }
}

/// Every client subscribes and publishes to every topic. Returns what succeeds.
fn observe(address: SocketAddr) -> BTreeSet<String> {
    let mut clients: Vec<_> = LOGINS.iter().filter_map(|login| Some((login.0, connect(address, *login)?))).collect();
    let mut seen: BTreeSet<_> = clients.iter().map(|(id, _)| format!("{id} connects")).collect();
    if let Some(mut source) = connect(address, ("feeder", "source", "secret")) {
        clients.iter_mut().for_each(|(id, client)| observe_groups(id, client, &mut source, &mut seen));
    }
    for (_, client) in &mut clients {
        for filter in TOPICS.iter().chain(&["plant/+"]) {
            client.subscribe(filter, QoS::AtMostOnce);
        }
    }
    for (id, client) in &mut clients {
        for topic in TOPICS {
            client.publish(topic, id.as_bytes(), QoS::AtLeastOnce, false);
            if !await_response(id, client, &mut seen).is_error() {
                seen.insert(format!("{id} publishes {topic}"));
            }
        }
    }
    for (id, client) in &mut clients {
        client.send(&Packet::PingReq);
        await_response(id, client, &mut seen);
    }
    seen
}

/// Starts a node with the imported files, but on other ports.
fn start_node(site: &Site) -> Broker {
    let mut config: toml::Table = site.read("out/node.toml").parse().expect("it is TOML");
    config.remove("admin");
    config["listener"][0]["bind"] = "127.0.0.1:0".into();
    Broker::start_with(1, &config.to_string(), &[("acl.conf", site.read("out/acl.conf").as_bytes())])
}

/// Runs the commands that the import has printed.
fn follow_steps(site: &Site, import: &Outcome, node: &Broker) {
    let steps = import.text.lines().filter_map(|line| line.strip_prefix("  bifroctl ")?.split_once(" --url "));
    let steps: Vec<_> = steps.map(|(command, _)| command).collect();
    assert_eq!(steps, ["rules import out/rules.jsonl", "users import out/users.csv"], "{}", import.text);
    for command in steps {
        site.bifroctl(&format!("{command} --url {}", node.address("admin"))).assert(true, &[]);
    }
}

#[test]
fn clients_get_the_same_results_as_with_the_plugin() {
    let directories = [&format!("/usr/lib/{ARCH}-linux-gnu"), "/usr/lib", "/usr/lib64", "/usr/local/lib"];
    let libraries = directories.map(|directory| format!("{directory}/mosquitto_dynamic_security.so"));
    let library = libraries.iter().find(|path| Path::new(path).exists());
    let is_installed = has_mosquitto()
        && has(&["mosquitto_ctrl"])
        && is_here("mosquitto's dynamic security plugin", library.is_some());
    let Some(library) = library.filter(|_| is_installed) else { return };
    let [old] = free_addresses();
    let listener = format!("listener {} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true", old.port());
    let conf = format!("{listener}\nplugin {library}\nplugin_opt_config_file security.json\n");
    let site = Site::new(&[("mosquitto.conf", &conf)]);
    let control = |arguments: &str| {
        run_short(Command::new("mosquitto_ctrl").args(arguments.split_whitespace()).current_dir(&site.0), b"");
    };
    let login = format!("-h 127.0.0.1 -p {} -u admin -P secret", old.port());
    control("dynsec init security.json admin secret");
    let mosquitto = site.start_mosquitto();
    SETUP.split(['\n', ';']).for_each(|command| control(&format!("{login} dynsec {command}")));
    drop(mosquitto);
    let mut file: Value = serde_json::from_str(&site.read("security.json")).expect("mosquitto writes JSON");
    for (change, allow, expected, absent) in [
        ("unsubscribe", true, "ann gets home/power from source", "bob gets home/power from source"),
        ("publishClientReceive", false, "m7 gets home/power from source", "m7 gets plant/heat from source"),
        ("subscribe", true, "guest gets users/ann from source", "plain gets news from source"),
        ("publishClientReceive", true, "plain gets home/safe from source", "ann gets home/safe from source"),
        ("publishClientSend", true, "plain publishes home/safe", "guest publishes home"),
    ] {
        // `mosquitto_ctrl dynsec setDefaultACLAccess` has no effect in mosquitto 2.0.11.
        file["defaultACLAccess"][change] = allow.into();
        site.write("security.json", &file.to_string());
        site.write("mosquitto.conf", &conf);
        let _mosquitto = site.start_mosquitto();
        let import = site.import();
        import.assert(true, &["listeners: 1,", "users with a clientid (1,"]);
        let node = start_node(&site);
        assert_eq!(observe(node.tcp()), BTreeSet::from(["guest connects".to_owned()]), "before the rules are there");
        follow_steps(&site, &import, &node);
        let (theirs, ours) = (observe(old), observe(node.tcp()));
        let (lost, gained) = (Vec::from_iter(&theirs - &ours), Vec::from_iter(&ours - &theirs));
        assert!(lost.is_empty() && gained == ["m8 connects"], "{change}: lost {lost:#?}, gained {gained:#?}");
        assert!(ours.contains("worker gets news from $share/h/news"), "{change}: {ours:#?}");
        assert!(ours.contains(expected) && !ours.contains(absent), "{change}: {ours:#?}");
        std::fs::remove_dir_all(site.0.join("out")).expect("the import has created it");
    }
}

fn site(conf: &str, json: &str) -> Site {
    Site::new(&[("mosquitto.conf", &format!("listener 1883 127.0.0.1\n{conf}\n")), ("security.json", json)])
}

fn acl(kind: &str, topic: &str, allow: bool) -> Value {
    json!({ "acltype": kind, "topic": topic, "allow": allow })
}

/// The rules of the list with this name.
fn rules(site: &Site, name: &str) -> Value {
    let lists = site.read("out/rules.jsonl");
    let mut lists = lists.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    lists.find(|list| list["name"] == name).map_or(Value::Null, |list| list["rules"].clone())
}

#[test]
fn a_file_of_mosquitto_2_1_keeps_its_passwords_and_placeholders() {
    let file = json!({
        "changeIndex": 4,
        "defaultACLAccess": { "publishClientReceive": true, "unsubscribe": true },
        "clients": [
            { "username": "=ann, 007", "encoded_password": ARGON2, "roles": [{ "rolename": "own topics" }] },
            { "username": "keyless", "encoded_password": null, "roles": [{ "rolename": "deleted" }] },
        ],
        "roles": [{
            "rolename": "own topics",
            "acls": [acl("publishClientSend", "d/%c/#", true), acl("subscribePattern", "u/%u/#", true)],
        }],
    });
    let site = site(&format!("global_{PLUGIN}"), &format!("{file:#}"));
    let import = site.import();
    import.assert(true, &["renamed to \"own_topics\"", "user \"keyless\" gets no password"]);
    assert_contains(&site.read("out/node.toml"), &["auth = [\"users\"]\n"]);
    assert_eq!(site.0.join("out/users.csv").metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
    let node = start_node(&site);
    follow_steps(&site, &import, &node);
    let node = node.stop().restart();
    assert!(connect(node.tcp(), ("k", "keyless", "")).is_none());
    let mut ann = connect(node.tcp(), ("phone", "=ann, 007", "secret")).expect("the password is kept");
    assert_eq!(["d/phone/a", "d/tv/a"].map(|topic| ann.publish_acked(topic, b"").is_error()), [false, true]);
    assert_eq!(["u/=ann, 007/+", "u/bob", "#"].map(|filter| ann.subscribe(filter, QoS::AtMostOnce)), [0, 0x87, 0x87]);
    let shared = ["$share/g/u/=ann, 007/+", "$share/g/u/bob"];
    assert_eq!(shared.map(|filter| ann.subscribe(filter, QoS::AtMostOnce)), [0x87, 0x87]);
}

#[test]
fn what_cannot_be_translated_is_denied_and_reported() {
    let [send, pattern, literal] = ["publishClientSend", "subscribePattern", "subscribeLiteral"];
    for (acls, wildcards, expected, note) in [
        (vec![acl(send, "a/x%u", true), acl(send, "b", true)], true, json!(["allow publish b"]), "left out: its `%`"),
        (vec![acl(send, "a/%t/b", false)], true, json!(["deny publish a/+/b"]), "widened"),
        (vec![acl(literal, "a/%u", true)], true, Value::Null, "left out: its `%`"),
        (vec![acl(pattern, "a/#", true), acl(literal, "#", false)], true, json!(["deny subscribe #"]), "withholds"),
        (
            vec![acl(pattern, "a/#", true), acl(pattern, "b", true)],
            false,
            json!(["allow subscribe group=\"\" b"]),
            "wildcards",
        ),
        (vec![acl(literal, "$share/+/a", true)], true, Value::Null, "left out"),
        (
            vec![acl(pattern, "$share/+/a", false), acl(pattern, "$share/#", true)],
            true,
            json!(["deny subscribe group=+ a", "allow subscribe group=+ #"]),
            "withholds",
        ),
        (vec![acl(send, "$CONTROL/#", true)], true, Value::Null, "no $CONTROL topics"),
        (vec![acl("unsubscribePattern", "#", false)], true, Value::Null, "every client may unsubscribe"),
        (vec![acl("publish", "#", true)], true, Value::Null, "ignores its acltype"),
        (
            vec![acl(send, "#", false), acl(send, "$app", true)],
            true,
            json!(["deny publish #", "allow publish $app"]),
            "overrides later permissions",
        ),
        (
            vec![
                acl(pattern, "a/all", true),
                acl("publishClientReceive", "a/%u", true),
                acl("publishClientReceive", "#", false),
            ],
            true,
            json!(["deny subscribe #"]),
            "depends on %c or %u",
        ),
    ] {
        let role = json!({ "rolename": "r", "allowwildcardsubs": wildcards, "acls": acls });
        let defaults = json!({ "publishClientReceive": true, "unsubscribe": true });
        let site =
            site(PLUGIN, &json!({ "changeIndex": 1, "defaultACLAccess": defaults, "roles": [role] }).to_string());
        site.import().assert(true, &["security.json:1: ", note]);
        assert_eq!(rules(&site, "r"), expected, "{role}");
    }
}

#[test]
fn users_that_the_node_would_refuse_do_not_stop_the_others() {
    let roles: Vec<_> = (0..33).map(|number| json!({ "rolename": format!("r{number}") })).collect();
    let slow = format!("$7$900000${}${}", "A".repeat(16), "A".repeat(86));
    let clients = json!([
        { "username": "site/ann" },
        { "username": "slow", "encoded_password": slow },
        { "username": "clear", "encoded_password": "hunter2" },
        { "username": "busy", "roles": roles },
    ]);
    let site = site(PLUGIN, &format!("{:#}", json!({ "clients": clients, "roles": roles })));
    let import = site.import();
    import
        .assert(true, &["json:4: user \"site/ann\" has a '/'", "takes too long", "\"clear\" gets no", "are too many"]);
    assert!(!(site.read("out/users.csv") + &import.text).contains("hunter2"));
    let node = start_node(&site);
    site.bifroctl(&format!("users import out/users.csv --url {}", node.address("admin"))).assert(true, &["added: 4,"]);
}

#[test]
fn the_plugin_is_imported_only_where_it_decides_alone() {
    let open = r#"{"defaultACLAccess": {"publishClientSend": true}}"#;
    for other in ["acl_file empty", "password_file empty", "plugin other.so"] {
        let site = site(&format!("{PLUGIN}\n{other}"), open);
        site.write("empty", "");
        site.import().assert(true, &["listeners locked"]);
        assert!(!site.0.join("out/users.csv").exists(), "{other}");
    }
    let tls = "certfile server.pem\nkeyfile server.key\ncafile ca.pem\nrequire_certificate true";
    for (second, note) in [
        ("allow_anonymous true".to_owned(), "the users and rules of dynamic security would apply"),
        (format!("plugin_use d\n{tls}\nuse_identity_as_username true"), "certificates that name no user"),
    ] {
        let site =
            site(&format!("{}\nplugin_use d\nlistener 1884\n{second}", PLUGIN.replacen(' ', "_load d ", 1)), open);
        site.write_certificates();
        site.import().assert(true, &["listeners: 1,", note]);
    }
}

#[test]
fn bad_json_is_named_and_nothing_is_written() {
    for (json, expected) in [
        ("", "json:1: EOF while parsing"),
        ("[]", "json:1: invalid type"),
        ("{\"clients\": [\n{\"username\": \"a\"},\n]}", "json:3: trailing comma"),
        ("{\"clients\": [\n{\"username\": 7}]}", "json:2: expected text in double quotes"),
        ("{\"clients\": [\n{\"username\": \"a\", \"disabled\": \"yes\"}]}", "json:2: invalid type"),
        ("{\"clients\": [{\"username\": \"a\",\n\"Disabled\": true}]}", "json:2: write the key \"Disabled\""),
        ("{\"clients\": [{\"username\": \"a\"},\n{\"username\": \"a\"}]}", "json:2: client \"a\" is also on line 1"),
        (
            "{\"roles\": [{\"rolename\": \"r\", \"acls\": [\n\
             {\"acltype\": \"publishClientSend\", \"topic\": \"#/a\"}]}]}",
            "json:2: \"#/a\" is not a topic filter",
        ),
    ] {
        let site = site(PLUGIN, json);
        site.import().assert(false, &[expected]);
        assert!(!site.0.join("out").exists(), "{json}");
    }
}

#[test]
fn a_byte_order_mark_and_crlf_change_nothing() {
    let role = json!({ "rolename": "r", "acls": [acl("subscribePattern", "a b", false)] });
    let file = format!("{:#}", json!({ "defaultACLAccess": { "publishClientReceive": true }, "roles": [role] }));
    let [clean, saved] = [file.clone(), format!("\u{feff}{}\r\n", file.replace('\n', "\r\n"))].map(|json| {
        let site = site(PLUGIN, &json);
        (site.import().text.replace(&*site.0.to_string_lossy(), ""), rules(&site, "r"))
    });
    assert_eq!(saved, clean);
    assert_eq!(clean.1, json!(["deny subscribe group=\"\" \"a b\""]));
}
