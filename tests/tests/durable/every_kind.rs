//! This release opens data directories of 0.4 and 0.5 that have every kind of data, both in the key-value store and in
//! the log. It also restores a backup of 0.5.
//!
//! If `tests/fixtures/v0.5/data.tar.gz` is missing, `BIFRO_RECORD=1` makes it with the programs of 0.5.

use super::payload;
use super::recorded::{ENDLESS, endless, publish, run};
use crate::connectors::nodes::{self, dead_letters, until_queue};
use bifro_core::client::Version::V5;
use bifro_core::message::QoS::{AtLeastOnce, ExactlyOnce};
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, USERS_LISTENER};
use bifro_tests::client::AckKind;
use bifro_tests::cluster::{SECRET, free_address_for, table};
use bifro_tests::foreign::checkout;
use bifro_tests::release::released;
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Everything is made twice, under these names: before a stop, and before a kill.
const ROUNDS: [&str; 2] = ["base", "log"];
const PASSWORD: &str = "a recorded password";
/// The file beside the data directory that has the API key.
const KEY_FILE: &str = "key";
const BACKUP_FILE: &str = "backup";
/// So many sessions get a firmware that it is stored as a blob.
const DEVICES: usize = 20;

fn directory() -> PathBuf {
    let (listener, bind) = ("[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n", free_address_for(3));
    let config = format!("{listener}{USERS_LISTENER}{}", table(bind, &[bind], ENDLESS));
    Broker::directory(&config, &[("cluster.secret", SECRET)])
}

fn large() -> String {
    "large ".repeat(50_000)
}

fn session(node: &Broker, client_id: &str) -> Client {
    Client::connect_with(node.tcp(), &endless(V5, client_id)).0
}

fn texts(client: &mut Client, count: usize) -> Vec<String> {
    client.recv_publishes(count).iter().map(payload).collect()
}

fn log_in(node: &Broker, user: &str, client_id: &str) -> Result<Client, Reason> {
    let mut client = Client::open(node.nth_address("tcp", 1), V5);
    let credentials = Some((user.to_owned(), PASSWORD.to_owned()));
    client.login(&ConnectOptions { credentials, ..endless(V5, client_id) }).map(|_| client)
}

fn worker(node: &Broker, queue: &str) -> Client {
    let mut worker = Client::connect(node.tcp(), V5, "worker");
    worker.subscribe(&format!("$queue/{queue}"), AtLeastOnce);
    worker
}

fn leave_accounts(node: &Broker, name: &str) {
    let api = Api::of(node);
    api.ok("POST /users", &json!({ "user": name, "password": PASSWORD }));
    api.ok("PUT /rules", &json!({ "scope": "user", "name": name, "rules": ["deny all secret/#", "allow all #"] }));
    api.ok("PUT /rules", &json!({ "scope": "tenant", "rules": ["allow all #", "allow all $queue/#"] }));
    api.ok("POST /bans", &json!({ "kind": "client_id", "value": format!("{name}-banned") }));
    api.ok("PATCH /plan", &json!({ "plan": name, "settings": { "users_max": 4_321 } }));
    api.ok("PATCH /tenant", &json!({ "tenant": name, "settings": { "plan": name } }));
    api.ok("PUT /traffic", &json!({ "service": "mqtt", "tenants": name, "groups": { "blue": 1 } }));
}

fn find_accounts(node: &Broker, name: &str) {
    let api = Api::of(node);
    let mut user = log_in(node, name, "checks-rules").expect("the user is known");
    assert_eq!(["open", "secret/a"].map(|filter| user.subscribe(filter, AtLeastOnce)), [1, 0x87]);
    assert_eq!(log_in(node, name, &format!("{name}-banned")).err(), Some(Reason::BANNED));
    assert!(api.ok("GET /tenant", &json!({ "tenant": name })).to_string().contains("4321"));
    assert!(api.ok("GET /traffic", &json!({})).to_string().contains(name));
}

/// A session with a login and a backlog, a shared group, retained messages, a QoS 2 exchange and a delayed will.
fn leave_messages(node: &Broker, name: &str) {
    let [own, shared] = ["own", "shared"].map(|level| format!("{name}/{level}"));
    let user = log_in(node, name, name).expect("the user is known");
    for (mut client, filter) in [(user, own.clone()), (session(node, &shared), format!("$share/group/{shared}"))] {
        client.subscribe(&filter, ExactlyOnce);
        client.disconnect();
    }
    let mut options = endless(V5, &format!("{name}-publisher"));
    let mut delay = Vec::new();
    PropertyWriter::new(&mut delay).u32(PropertyId::WillDelayInterval, u32::MAX);
    let mut publisher = Client::connect_with(node.tcp(), &options).0;
    publisher.publish(&own, b"not released", ExactlyOnce, false);
    assert!(matches!(publisher.recv().packet(), Packet::PubRec(ack) if ack.packet_id == PacketId::MIN));
    options.client_id = format!("{name}-dying");
    options.will = Some((own.clone(), b"will".to_vec(), AtLeastOnce, false, delay));
    drop(Client::connect_with(node.tcp(), &options));

    publish(&mut publisher, &own, &large(), false);
    publish(&mut publisher, &shared, "for the group", false);
    for (level, text) in [("large", &*large()), ("small", "small"), ("cleared", "for a while"), ("cleared", "")] {
        publish(&mut publisher, &format!("{name}/retained/{level}"), text, true);
    }
}

fn find_messages(node: &Broker, name: &str) {
    let mut publisher = session(node, &format!("{name}-publisher"));
    publisher.ack(AckKind::PubRel, PacketId::MIN);
    assert!(matches!(publisher.recv().packet(), Packet::PubComp(ack) if !ack.reason.is_error()));
    assert_eq!(texts(&mut session(node, &format!("{name}/shared")), 1), ["for the group"]);

    let mut user = log_in(node, name, name).expect("the user is known");
    assert!(texts(&mut user, 2) == ["not released", &large()]);
    // The end of its session makes a delayed will due.
    Client::connect(node.tcp(), V5, &format!("{name}-dying")).disconnect();
    assert_eq!(texts(&mut user, 1), ["will"]);

    user.subscribe(&format!("{name}/retained/+"), AtLeastOnce);
    let mut retained = texts(&mut user, 2);
    retained.sort_unstable();
    assert!(retained == [&large(), "small"]);
    user.expect_silence();
}

/// A queue with a kept and a waiting message, and a paused connector with a dead letter.
fn leave_queues(node: &Broker, name: &str) {
    let (api, topic, far_side) = (Api::of(node), format!("{name}/job"), nodes::one("", &[]));
    api.ok("PUT /queue", &json!({ "name": name, "filters": [topic], "keep_s": u32::MAX }));
    let (out, url) = (format!("{name}-out"), format!("mqtt://{}", far_side.tcp()));
    let mut bridge = json!({ "name": out, "kind": "mqtt", "filters": [topic], "url": url, "body": "${json.a}" });
    api.ok("PUT /connector", &bridge);
    nodes::publish(node, [(&topic, "done")]);
    let mut worker = worker(node, name);
    assert_eq!(texts(&mut worker, 1), ["done"]);
    until_queue(node, name, |queue| queue["messages"] == 0);
    worker.disconnect();
    until_queue(node, &out, |queue| queue["dead_letters"] == 1);
    bridge["paused"] = json!(true);
    api.ok("PUT /connector", &bridge);
    until_queue(node, &out, |queue| queue["state"] == "paused");
    nodes::publish(node, [(&topic, "waiting")]);
}

fn find_queues(node: &Broker, name: &str) {
    let out = format!("{name}-out");
    until_queue(node, &out, |queue| queue["state"] == "paused" && queue["messages"] == 1);
    assert_eq!(dead_letters(node, &out)[0]["message"]["payload"], "done");
    Api::of(node).ok("POST /queue/replay/kept", &json!({ "name": name, "since": "2000-01-01T00:00:00Z" }));
    assert_eq!(texts(&mut worker(node, name), 2), ["done", "waiting"]);
}

fn firmware(name: &str) -> String {
    name.repeat(250_000)
}

/// A blob that sessions share with a retained message, and a delayed message.
fn leave_blob_and_delayed(node: &Broker, name: &str) {
    let topic = format!("{name}/firmware");
    for number in 0..DEVICES {
        let mut device = session(node, &format!("{topic}/{number}"));
        device.subscribe(&topic, AtLeastOnce);
        device.disconnect();
    }
    let mut publisher = Client::connect(node.tcp(), V5, "");
    publish(&mut publisher, &topic, &firmware(name), true);
    publish(&mut publisher, &format!("$delayed/42949669/{name}/later"), "delayed", false);
}

fn find_blob(node: &Broker, name: &str) {
    let (topic, expected) = (format!("{name}/firmware"), [firmware(name)]);
    for number in 0..DEVICES {
        assert!(texts(&mut session(node, &format!("{topic}/{number}")), 1) == expected, "device {number}");
    }
    let mut newcomer = Client::connect(node.tcp(), V5, "");
    newcomer.subscribe(&topic, AtLeastOnce);
    assert!(texts(&mut newcomer, 1) == expected);
}

/// The longest delay is 497 days. Once the recorded messages are overdue, each start publishes them.
fn find_delayed(node: &Broker) {
    bifro_tests::until("each delayed message waits, or is published", || {
        let waiting = Api::of(node).column("/delayed", &json!({}), "/message/payload");
        assert!(waiting.iter().all(|payload| payload == "delayed"), "{waiting:?}");
        waiting.len() + node.metric("bifro_delayed_published_total") as usize == ROUNDS.len()
    });
}

fn record(archive: &Path) {
    let program = released().expect("the broker that is to leave the data");
    let mut node = Broker::launch(Command::new(&program), 2, directory()).until_ready();
    for name in ROUNDS {
        node = node.stop().restart_as(&program);
        leave_accounts(&node, name);
        leave_queues(&node, name);
        leave_messages(&node, name);
        leave_blob_and_delayed(&node, name);
    }
    assert!(node.dir.join("data/blobs").is_dir());
    let (mut bifroctl, admin) = (Command::new(program.with_file_name("bifroctl")), node.address("admin").to_string());
    run(bifroctl.args(["backup", BACKUP_FILE, "--url", &admin]).current_dir(&node.dir));
    let key = Api::of(&node).with_new_key("recorded", "admin", None).key.expect("it was just made");
    let dir = node.crash().dir;
    std::fs::write(dir.join(KEY_FILE), key).expect("the directory is ours");
    let mut tar = Command::new("tar");
    run(tar.args(["--exclude=LOCK", "-czSf"]).arg(archive).args(["data", KEY_FILE, BACKUP_FILE]).current_dir(dir));
}

fn archive(release: &str) -> PathBuf {
    checkout().join(format!("tests/fixtures/{release}/data.tar.gz"))
}

fn unpacked(release: &str) -> Option<PathBuf> {
    let dir = bifro_tests::foreign::has(&["tar", "gzip"]).then(directory)?;
    run(Command::new("tar").arg("-xzf").arg(archive(release)).current_dir(&dir));
    Some(dir)
}

/// Starts a node on a recorded directory, and checks what all releases have left in it.
fn opened_whole(dir: PathBuf) -> Broker {
    let key = std::fs::read_to_string(dir.join(KEY_FILE)).ok();
    let node = Broker::start_in(3, dir);
    assert_eq!(Api::of(&node).refusal("GET /keys", &json!({})).0, 401);
    let api = Api { key, ..Api::of(&node) };
    api.ok("DELETE /keys", &json!({ "id": api.column("/keys", &json!({}), "/id")[0] }));
    assert_eq!(node.metric("bifro_data_format"), 3.0);
    for name in ROUNDS {
        find_accounts(&node, name);
        find_queues(&node, name);
        find_messages(&node, name);
    }
    node
}

#[test]
fn all_data_of_0_4_is_there() {
    let Some(dir) = unpacked("v0.4") else { return };
    opened_whole(dir);
}

#[test]
fn all_data_of_0_5_is_there() {
    if std::env::var_os("BIFRO_RECORD").is_some() && !archive("v0.5").exists() {
        record(&archive("v0.5"));
    }
    let Some(dir) = unpacked("v0.5") else { return };
    let node = opened_whole(dir);
    ROUNDS.iter().for_each(|name| find_blob(&node, name));
    find_delayed(&node);
}

#[test]
fn a_backup_of_0_5_is_restored_with_its_blobs() {
    let Some(dir) = unpacked("v0.5") else { return };
    let node = Broker::start_in(2, directory());
    Api::of(&node).ctl(&["restore", &dir.join(BACKUP_FILE).to_string_lossy()], 0);
    for name in ROUNDS {
        find_blob(&node, name);
        let mut user = log_in(&node, name, name).expect("the user is known");
        assert!(texts(&mut user, 2) == ["not released", &large()]);
        assert_eq!(texts(&mut worker(&node, name), 1), ["waiting"]);
        until_queue(&node, &format!("{name}-out"), |queue| queue["state"] == "paused" && queue["messages"] == 1);
    }
    find_delayed(&node);
}
