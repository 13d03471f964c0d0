//! A fleet that comes from another broker: its user file, its weak hashes, and the trial of a login.

use super::{node, node_with};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device};
use bifro_tests::process::binaries;
use bifro_tests::{Broker, ConnectOptions};
use ring::digest::{SHA256, digest};
use serde_json::json;
use std::fs::File;
use std::process::Command;

const SALT: &str = "00112233445566778899aabbccddeeff";
const PASSWORD: &str = "hunter2";

pub(super) fn sha256(parts: [&str; 2]) -> String {
    digest(&SHA256, parts.concat().as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// EMQX's file with the user `meter`.
fn user_file() -> String {
    format!("user_id,password_hash,salt,is_superuser\nmeter,{},{SALT},false\n", sha256([SALT, PASSWORD]))
}

fn device(login: &str) -> Device {
    Device { login: login.to_owned(), secret: PASSWORD.to_owned() }
}

/// Runs `bifroctl users` with the file `input`, which is also its standard input. Returns all that it prints.
fn users(broker: &Broker, arguments: &str, input: &str, code: i32) -> String {
    let path = broker.dir.join("input");
    std::fs::write(&path, input).expect("a file");
    let mut command = Api::of(broker).command(&["users"]);
    command.args(arguments.split(' ')).current_dir(&broker.dir).stdin(File::open(path).expect("it was written"));
    let output = command.output().expect("bifroctl runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments}: {text}");
    text
}

#[test]
fn users_of_emqx_keep_their_passwords_namespaces_and_rights() {
    let (broker, api) = node();
    assert!(users(&broker, "import input", &user_file(), 0).contains("sha256:prefix is assumed"));
    let hash = sha256([PASSWORD, SALT]);
    let list = json!([
        { "user_id": "boss", "password_hash": hash, "salt": SALT, "is_superuser": true },
        { "user_id": "boss", "password_hash": hash.to_uppercase(), "salt": SALT, "namespace": "acme" },
    ]);
    let list = format!("{list:#}");
    assert!(users(&broker, "import input --tenant zenith", &list, 1).contains("input:8: the namespace is not"));
    assert!(users(&broker, "import input --hash md5", &list, 1).contains("input:2: password_hash: not a"));
    assert!(users(&broker, "import input --hash sha256:suffix", &list, 0).contains("added: 2"));
    users(&broker, "import input --hash plain", &format!("user_id,password_hash,salt\nclear,x{PASSWORD},x"), 0);
    assert_eq!(api.ok("GET /user", &json!({ "user": "clear" }))["weak_hash"], false);
    api.ctl(&["rules", "set", "--role", "superuser", "allow all #"], 0);

    let broker = broker.crash().restart();
    let [mut meter, mut boss, ..] =
        ["meter", "boss", "acme/boss", "clear"].map(|login| device(login).connect(broker.tcp()).expect(login));
    let with_the_hash = Device { secret: hash, ..device("boss") };
    assert_eq!(with_the_hash.connect(broker.tcp()).err(), Some(Reason::BAD_USER_NAME_OR_PASSWORD));
    assert_eq!([&mut meter, &mut boss].map(|client| client.publish_acked("t", b"").is_error()), [true, false]);
    users(&broker, "roles boss superuser other", "", 0);
    users(&broker, "import input", "user_id,is_superuser\nboss,false", 0);
    assert_eq!(Api::of(&broker).ok("GET /user", &json!({ "user": "boss" }))["roles"], json!(["other"]));
}

#[test]
fn a_weak_hash_is_replaced_while_its_client_stays_connected() {
    let (broker, api) = node_with("", "[auth]\nreplace_weak_hashes = true\n", &[]);
    users(&broker, "import input", &user_file(), 0);
    assert!(Device { secret: "wrong".to_owned(), ..device("meter") }.connect(broker.tcp()).is_err());
    assert_eq!(api.ok("GET /user", &json!({ "user": "meter" }))["weak_hash"], true);
    let mut client =
        device("meter").connect_with(broker.tcp(), ConnectOptions::new(Version::V5, "m")).expect("imported");
    broker.wait_for_metric("bifro_api_weak_hashes_replaced_total", |count| count == 1.0);
    assert!(users(&broker, "import input", &user_file(), 0).contains("changed: 0"));
    assert!(!client.publish_acked("t", b"").is_error());

    let broker = broker.crash().restart();
    assert!(users(&broker, "export --with-hashes", "", 0).contains("$argon2id$"));
    let mut client = device("meter").connect(broker.tcp()).expect("the same password");
    users(&broker, "password meter", "", 0);
    client.expect_disconnect(Reason::NOT_AUTHORIZED);
}

#[test]
fn a_repeated_import_disconnects_only_if_the_password_has_changed() {
    let (broker, api) = node_with("", "[auth]\nreplace_weak_hashes = true\n", &[]);
    let file = |password| {
        format!("user,password,password_hash,salt\nplain,{password},,\nshort,,{},ab\n", sha256(["ab", password]))
    };
    users(&broker, "import input", &file(PASSWORD), 0);
    let mut clients = ["plain", "short"]
        .map(|name| device(name).connect_with(broker.tcp(), ConnectOptions::new(Version::V5, name)).expect(name));
    broker.wait_for_metric("bifro_api_weak_hashes_replaced_total", |count| count == 1.0);
    assert!(users(&broker, "import input", &file(PASSWORD), 0).contains("changed: 0"));
    assert_eq!(api.ok("POST /users/import", &json!({ "csv": file(PASSWORD) }))["changed"], 0);
    clients.iter_mut().for_each(|client| assert!(!client.publish_acked("t", b"").is_error()));

    assert!(users(&broker, "import input", &file("another"), 0).contains("changed: 2"));
    clients.iter_mut().for_each(|client| client.expect_disconnect(Reason::NOT_AUTHORIZED));
    assert_eq!(api.ok("POST /users/import", &json!({ "csv": file(PASSWORD) }))["changed"], 2);
}

#[test]
fn a_name_with_a_slash_works_where_the_tenant_is_clear() {
    let listener = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\nauth = ['users']\n";
    let broker = Broker::start_with(1, &format!("{listener}{listener}tenant = 'default'\n"), &[]);
    let [open, fixed] = [0, 1].map(|index| broker.nth_address("tcp", index));
    let said = users(&broker, "import input", &user_file().replace("meter", "site/7"), 0);
    assert!(said.contains("a listener that sets `tenant`"), "{said}");
    assert_eq!(device("site/7").connect(open).err(), Some(Reason::BAD_USER_NAME_OR_PASSWORD));
    let mut clients = [("site/7", fixed), ("default/site/7", open)]
        .map(|(name, address)| device(name).connect_with(address, ConnectOptions::new(Version::V5, name)).expect(name));
    Api::of(&broker).ctl(&["rules", "set", "--user", "site/7", "allow all own"], 0);
    assert_eq!(["own", "other"].map(|topic| clients[0].publish_acked(topic, b"").is_error()), [false, true]);
    users(&broker, "delete site/7", "", 0);
    clients.iter_mut().for_each(|client| client.expect_disconnect(Reason::NOT_AUTHORIZED));
}

#[test]
fn a_trial_names_the_provider_and_the_cause_but_no_secret() {
    let (broker, api) = node();
    api.ok("POST /users/import", &json!({ "csv": user_file() }));
    api.ok("POST /bans", &json!({ "tenant": "zenith", "kind": "user", "value": "zoe" }));
    assert!(!users(&broker, "try --help", "", 0).contains("--tenant"));
    let mut written = String::new();
    for (arguments, password, code, expected) in [
        ("meter", PASSWORD, 0, "users: accepted\nuser \"meter\" of the tenant \"default\"\n"),
        ("meter", "hunter22", 4, "users: refused: has another password"),
        ("acme/ann", "acme/ann-password", 0, "users: passed on: has no such user\npassword_file: accepted\n"),
        ("zenith/zoe", "zenith/zoe-password", 4, "ban"),
        ("nobody", PASSWORD, 4, "no provider of the listener knows the client"),
        ("--address 10.0.0.7", "", 4, "anonymous: refused: loopback_only"),
        (&format!("--address ::1 --listener {}", broker.tcp().port()), "", 0, "anonymous: accepted"),
        ("meter --tenant acme", PASSWORD, 1, "--tenant does not apply"),
        ("--listener 1", "", 1, &broker.tcp().to_string()),
    ] {
        let text = users(&broker, &format!("try --password-stdin {arguments}"), password, code);
        assert!(text.contains(expected), "{arguments}: {text}");
        written += &text;
    }
    written += &std::fs::read_to_string(broker.dir.join("data/audit.log")).expect("the audit log");
    written += &[broker.log_lines().concat(), api.ok("GET /changes", &json!({})).to_string()].concat();
    for secret in [PASSWORD, SALT, &sha256([SALT, PASSWORD]), "$sha256"] {
        assert!(!written.contains(secret), "{written}");
    }
    let customer = api.with_new_key("root", "admin", None).with_new_key("a", "admin", Some("acme"));
    assert_eq!(customer.call("POST /users/try", &json!({})).0, 403);
}

#[test]
fn the_command_that_an_import_advises_changes_only_the_rights_of_its_superusers() {
    const TENANT: &str = "o'neill&co";
    let (broker, api) = node();
    let file = format!("{}boss,{},{SALT},true\n", user_file(), sha256([SALT, PASSWORD]));
    users(&broker, "import input", &file, 0);
    let advice = || {
        let said = users(&broker, &format!("import input --hash sha256:prefix --tenant {TENANT}"), &file, 0);
        said.split('`').nth(1).map(str::to_owned)
    };
    assert_eq!(advice(), None, "rules for the role would close the tenant");
    api.ctl(&["rules", "set", "--tenant", TENANT, "allow all own"], 0);
    let line = format!("./{}", advice().expect("a command"));
    let pasted = Command::new("sh").args(["-c", &line]).current_dir(binaries()).output();
    assert!(pasted.as_ref().is_ok_and(|it| it.status.success() && it.stderr.is_empty()), "{pasted:?}");
    for (tenant, user, may_do_all) in [("default", "meter", true), (TENANT, "meter", false), (TENANT, "boss", true)] {
        let mut client = device(&format!("{tenant}/{user}")).connect(broker.tcp()).expect(user);
        assert_eq!(["own", "other"].map(|topic| !client.publish_acked(topic, b"").is_error()), [true, may_do_all]);
    }
    assert_eq!(advice(), None, "it would replace the rules of the role");
}

#[test]
fn the_manuals_rule_for_everything_keeps_queues_closed() {
    let (broker, api) = node();
    let row = include_str!("../../../../docs/from-emqx.md").lines().find(|line| line.contains("{allow, all}"));
    let cell = row.and_then(|row| row.split('|').nth(2)).expect("a row of the table");
    let rules = Vec::from_iter(cell.split('`').skip(1).step_by(2));
    assert_eq!(api.ok("PUT /rules", &json!({ "scope": "tenant", "rules": rules }))["warnings"], json!([]));
    users(&broker, "import input", &user_file(), 0);
    let mut meter = device("meter").connect(broker.tcp()).expect("admitted");
    assert_eq!(["$queue/orders", "$other", "#"].map(|it| meter.subscribe(it, QoS::AtLeastOnce)), [0x87, 1, 1]);
}
