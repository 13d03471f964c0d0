//! Messages that move while a backup runs, and what a restore does with connectors and connections.

use super::nodes::{self, dead_letters, items, publish, until_empty, until_queue, until_state};
use super::workers::{JOBS, worker};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Ack, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};

/// The entries of a backup. `meanwhile` runs once, after the first page with an entry of this kind.
fn backup_with(node: &Broker, kind: &str, meanwhile: impl FnOnce()) -> Vec<Value> {
    let (mut entries, mut cursor, mut meanwhile) = (Vec::new(), json!(""), Some(meanwhile));
    while !cursor.is_null() {
        let mut page = Api::of(node).ok("GET /backup", &json!({ "cursor": cursor }));
        entries.extend_from_slice(items(&page["entries"]));
        if let Some(meanwhile) = meanwhile.take_if(|_| entries.iter().any(|entry| entry[kind].is_object())) {
            meanwhile();
        }
        cursor = page["next_cursor"].take();
    }
    assert!(meanwhile.is_none(), "no {kind} in {entries:?}");
    entries
}

fn back_up(node: &Broker) -> String {
    let file = node.dir.join("backup").to_string_lossy().into_owned();
    Api::of(node).ctl(&["backup", &file], 0);
    file
}

/// Returns what `bifroctl` says beside its result.
fn notes_of(node: &Broker, arguments: &[&str]) -> String {
    let output = Api::of(node).command(arguments).output().unwrap();
    let notes = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{notes}");
    notes
}

fn subscribed_and_away(node: &Broker, filter: &str) {
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(V311, "away") };
    let mut client = Client::connect_with(node.tcp(), &options).0;
    client.subscribe(filter, QoS::AtLeastOnce);
    client.disconnect();
}

fn until_queued_for_session(node: &Broker) {
    Api::of(node).until("GET /sessions", &json!({}), |page| page["items"][0]["queued"] == 1);
}

fn local(name: &str, keys: &str) -> String {
    format!("[[connector]]\nname = '{name}'\nkind = 'local'\nfilters = ['in']\ntopic = 'out'\n{keys}")
}

#[test]
fn a_delayed_message_that_falls_due_after_its_session_was_read_is_in_the_backup() {
    let node = nodes::one("", &[]);
    subscribed_and_away(&node, "lamp");
    publish(&node, [("$delayed/2/lamp", "switch off")]);
    let entries = backup_with(&node, "session", || until_queued_for_session(&node));
    assert!(json!(entries).to_string().contains("switch off"), "{entries:?}");
}

#[test]
fn a_message_that_a_local_connector_passes_on_is_in_the_backup() {
    let node = nodes::one(&local("pass", "paused = true"), &[]);
    subscribed_and_away(&node, "out");
    publish(&node, [("in", "order")]);
    let entries = backup_with(&node, "session", || {
        nodes::reconfigure(&node, "paused = true", "");
        until_empty(&node, "pass");
    });
    assert!(entries.iter().any(|entry| entry["queue"]["count"] == 1), "{entries:?}");
}

#[test]
fn a_dead_letter_that_is_replayed_after_its_backlog_was_read_is_in_the_backup() {
    let node = nodes::one(&format!("{JOBS}partitions = 1\nmax_deliveries = 1\n"), &[]);
    publish(&node, [("jobs/a", "refused")]);
    let mut picky = worker(&node, V5, "picky");
    let received = picky.recv();
    let Packet::Publish(job) = received.packet() else { panic!("not a job: {received:?}") };
    let (packet_id, properties) = (job.packet_id.unwrap(), Properties::default());
    picky.send(&Packet::PubAck(Ack { packet_id, reason: Reason::UNSPECIFIED_ERROR, properties }));
    picky.disconnect();
    until_queue(&node, "jobs", |queue| queue["workers"] == 0 && queue["dead_letters"] == 1);
    publish(&node, [("jobs/a", "waiting")]);
    let entries = backup_with(&node, "queue", || {
        Api::of(&node).ok("POST /queue/replay", &json!({ "name": "jobs" }));
        assert!(dead_letters(&node, "jobs").is_empty());
    });
    assert_eq!(entries.iter().filter_map(|entry| entry["queue"]["count"].as_u64()).sum::<u64>(), 2, "{entries:?}");
}

#[test]
fn restored_connectors_send_nothing_until_they_are_resumed() {
    let (live, spare) = (nodes::one(&local("filed", "paused = true"), &[]), nodes::three(&local("filed", ""), &[]));
    let config = json!({ "name": "set", "kind": "local", "filters": ["in"], "topic": "out" });
    let mut paused = config.clone();
    paused["paused"] = true.into();
    Api::of(&live).ok("PUT /connector", &paused);
    publish(&live, [("in", "old order")]);
    let mut target = Client::connect(spare[0].tcp(), V5, "target");
    target.subscribe("out", QoS::AtLeastOnce);
    until_empty(&spare[0], "filed");

    let notes = notes_of(&spare[1], &["restore", &back_up(&live)]);
    assert!(notes.contains("bifroctl connector resume --all"), "{notes}");
    let api = Api::of(&spare[2]);
    assert!(api.ok("PUT /connector", &config)["notice"].as_str().unwrap().contains("stays paused"));
    for name in ["filed", "set"] {
        assert_eq!(until_state(&spare[0], name, "paused", "a restore")["messages"], 1);
    }
    let alerts = || spare.iter().any(|node| node.metric("bifro_queue_awaits_resume") > 0.0);
    nodes::until("the alert fires", alerts);
    target.expect_silence();

    api.ctl(&["connector", "resume", "filed"], 0);
    target.recv_publish();
    target.expect_silence();
    assert!(api.ctl(&["connector", "resume", "--all"], 0).contains("resumed: 1"));
    target.recv_publish();
    nodes::until("the alert ends", || !alerts());
}

#[test]
fn a_restore_ends_the_connections_of_the_backup_unless_their_clients_are_back() {
    let (live, spare) = (nodes::one("", &[]), nodes::three("", &[]));
    Api::of(&live).ok("PUT /queue", &json!({ "name": "jobs", "filters": ["$SYS/presence/#"] }));
    let device = |node: &Broker, id: &str, clean| {
        let will = Some((format!("status/{id}"), b"offline".to_vec(), QoS::AtLeastOnce, true, Vec::new()));
        let mut device =
            Client::connect_with(node.tcp(), &ConnectOptions { will, clean, ..ConnectOptions::new(V311, id) }).0;
        device.publish(&format!("status/{id}"), b"online", QoS::AtLeastOnce, true);
        device.recv();
        device
    };
    let _devices = [("clean", true), ("kept", false), ("back", true)].map(|(id, clean)| device(&live, id, clean));
    until_queue(&live, "jobs", |queue| queue["messages"] == 3);
    let _back = device(&spare[0], "back", true);
    let api = Api::of(&spare[1]);
    api.ctl(&["restore", &back_up(&live), "--force"], 0);
    let statuses = ["clean", "kept", "back"].map(|id| api.ctl(&["retained", "get", &format!("status/{id}")], 0));
    assert_eq!(statuses, ["offline", "offline", "online"]);
    let events = api.column("/queue/messages", &json!({ "name": "jobs" }), "/message/payload");
    let events = Vec::from_iter(events.iter().map(|event| serde_json::from_str::<Value>(event).unwrap()));
    for (id, expected) in [("clean", 2), ("kept", 2), ("back", 1)] {
        let own = Vec::from_iter(events.iter().filter(|event| event["client_id"] == id));
        assert!(own.len() == expected && own.iter().all(|it| it["connection"] == own[0]["connection"]), "{own:?}");
        assert!(own[1..].iter().all(|event| event["reason"] == "node_lost"), "{own:?}");
    }
}
