//! Queues between releases: the upgrade, the way back, and stored queues that every later release must open.
//!
//! `BIFRO_RECORD=1` records `tests/fixtures/v0.3/queue.tar.gz`. Never replace a recording after its release.

use super::nodes::{self, dead_letters, publish, until_queue};
use super::workers::{declaration, jobs, work, worker};
use bifro_core::client::Version;
use bifro_tests::api::Api;
use bifro_tests::foreign::{checkout, has};
use bifro_tests::process::binaries;
use bifro_tests::{Broker, release};
use serde_json::json;
use std::process::Command;

#[test]
fn a_queue_keeps_its_messages_through_an_upgrade_and_the_way_back() {
    let Some(previous) = release::released() else { return };
    let (mut nodes, this) = (release::three(&previous), binaries().join("bifro-uring"));
    Api::of(&nodes[0]).ok("PUT /queue", &declaration());
    for program in [&this, &this, &this, &previous, &previous, &previous] {
        publish(&nodes[0], jobs(0..20));
        let node = nodes.remove(0).stop().restart_as(program);
        nodes.push(node);
        release::until_served(&nodes);
        let mut workers = [worker(&nodes[2], Version::V5, "worker")];
        work(&mut workers, 20);
        drop(workers);
        until_queue(&nodes[2], "jobs", |queue| queue["workers"] == 0);
        Api::of(&nodes[2]).until("DELETE /queue/messages", &json!({ "name": "jobs" }), |_| true);
    }
}

fn tar(arguments: &[&str], node: &std::path::Path) {
    let archive = checkout().join("tests/fixtures/v0.3/queue.tar.gz");
    let mut tar = Command::new("tar");
    assert!(tar.args(arguments).arg(archive).arg("data").current_dir(node).status().unwrap().success());
}

/// Leaves a queue with a dead letter, and with messages in the base and in the log.
fn record() {
    let (node, far_side) = (nodes::one("", &[]), nodes::one("", &[]));
    let (api, url) = (Api::of(&node), format!("mqtt://{}", far_side.tcp()));
    let mut bridge = json!({ "name": "out", "kind": "mqtt", "filters": ["text"], "url": url, "body": "${json.a}" });
    api.ok("PUT /connector", &bridge);
    publish(&node, [("text", "no JSON")]);
    until_queue(&node, "out", |queue| queue["dead_letters"] == 1);
    bridge["paused"] = json!(true);
    api.ok("PUT /connector", &bridge);
    api.ok("PUT /queue", &declaration());
    publish(&node, jobs(0..10));
    let node = node.stop().restart();
    publish(&node, jobs(10..20));
    tar(&["--exclude=LOCK", "--exclude=audit.log", "-czSf"], &node.crash().dir);
}

#[test]
fn recorded_queues_open_whole() {
    if !has(&["tar", "gzip"]) {
        return;
    }
    if std::env::var_os("BIFRO_RECORD").is_some() {
        record();
    }
    let dir = Broker::directory("[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n", &[]);
    tar(&["-xzf"], &dir);
    let node = Broker::start_in(2, dir);
    until_queue(&node, "out", |queue| queue["state"] == "paused" && queue["connector"] == "mqtt");
    let letter = &dead_letters(&node, "out")[0];
    assert!(letter["message"]["payload"] == "no JSON" && letter["client_id"] == "publisher", "{letter}");
    publish(&node, jobs(20..30));
    assert_eq!(work(&mut [worker(&node, Version::V5, "worker")], 30), [30]);
}
