//! Data that goes to the previous release and back, and the step that closes this way.

use crate::durable::backlogs::{drain, leave, numbers, publish};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::cluster::{free_address, id};
use bifro_tests::process::binaries;
use bifro_tests::release::{self, Release, released, three, until_served};
use bifro_tests::{Broker, Client};
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// Release 0.3 changes the queues, but not the summaries that 0.4 has written.
#[test]
fn a_backlog_that_0_3_has_changed_is_counted_again_once() {
    let Some((oldest, older)) = Release::V0_3.broker().zip(Release::V0_4.broker()) else { return };
    let config = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n[store]\nranges = 1\n";
    let broker = Broker::begin_as(&oldest, 1, config, &[]).until_ready().stop().restart_as(&older);
    ["early", "late"].iter().for_each(|id| leave(&broker, id, "t"));
    publish(&broker, 0..200, |_| "t".into(), false);
    let broker = broker.stop().restart_as(&oldest);
    drain(&broker, "early", 0..200);
    publish(&broker, 200..210, |_| "t".into(), false);
    let broker = broker.stop().restart();
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [220.0, 1.0]);
    publish(&broker, 210..211, |_| "t".into(), false);
    let broker = broker.crash().restart();
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [222.0, 0.0]);
    drain(&broker, "early", 200..211);
    drain(&broker, "late", 0..211);
}

fn assert_retained(broker: &Broker, count: usize) {
    let mut reader = Client::connect(broker.tcp(), Version::V5, "reader");
    reader.subscribe("r/+", QoS::AtLeastOnce);
    let mut found = numbers(&mut reader, count);
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(0..count));
}

/// Whether `bifroctl cluster` succeeds, and what it prints.
fn cluster(node: &Broker, arguments: &[&str]) -> (bool, String) {
    let mut command = Command::new(binaries().join("bifroctl"));
    let run = command.arg("cluster").args(arguments).args(["--url", &node.address("admin").to_string()]).output();
    let run = run.expect("bifroctl runs");
    (run.status.success(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

fn bytes_in(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return path.metadata().map_or(0, |file| file.len()) };
    entries.flatten().map(|entry| bytes_in(&entry.path())).sum()
}

#[test]
fn a_conversion_survives_kills_and_frees_the_old_records() {
    let Some(previous) = Release::V0_3.broker() else { return };
    let config = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n[store]\nranges = 1\ncheckpoint_mib = 16\n";
    let older = Broker::begin_as(&previous, 1, config, &[]).until_ready();
    publish(&older, 0..600, |n| format!("r/{n:03}"), true);
    let mut broker = older.stop().restart();
    for _ in 0..2 {
        broker.wait_for_metric("bifro_wal_write_bytes_total", |bytes| bytes > 1e6);
        broker = broker.crash().restart();
    }
    assert_retained(&broker, 600);
    broker.wait_for_metric("bifro_ranges_unconverted", |ranges| ranges == 0.0);
    assert!(!cluster(&broker, &[]).1.contains("upgrade"));
    let stopped = broker.stop();
    assert!(bytes_in(&stopped.dir.join("data/kv/keyspaces")) < 600 * 55_000, "the old records are still there");

    let refused = Broker::launch(Command::new(&previous), 1, stopped.copy().dir);
    refused.wait_for_log("the refusal", |line| line.contains("has format 3"));
    let broker = stopped.restart();
    assert_eq!(["bifro_data_format", "bifro_ranges_unconverted"].map(|name| broker.metric(name)), [3.0, 0.0]);
    assert_retained(&broker, 600);
}

#[test]
fn an_upgrade_is_finished_only_when_all_nodes_run_this_release() {
    let Some(previous) = released() else { return };
    let mut nodes = three(&previous);
    publish(&nodes[0], 0..20, |n| format!("r/{n:03}"), true);
    for (said, times) in [("an older release", 2), ("an older release", 1), ("finish-upgrade", 1)] {
        let node = nodes.remove(0).stop().restart();
        nodes.push(node);
        until_served(&nodes);
        Api::of(&nodes[2])
            .until("GET /ranges", &json!({}), |page| page["upgrade"].to_string().matches(said).count() == times);
        assert_eq!(cluster(&nodes[2], &["finish-upgrade"]).0, said == "finish-upgrade");
    }
    for node in &nodes {
        until_finished(node);
        assert_retained(node, 20);
    }
    assert_refuses(&nodes[0], &previous);
}

fn until_upgrade_says(node: &Broker, wanted: &str) {
    Api::of(node).until("GET /ranges", &json!({}), |page| page["upgrade"].to_string().contains(wanted));
}

fn until_finished(node: &Broker) {
    Api::of(node).until("GET /ranges", &json!({}), |page| page["upgrade"].is_null());
}

/// A new node with this program cannot join, and both sides say why.
fn assert_refuses(member: &Broker, program: &Path) {
    let newcomer = release::begin(program, free_address(), member.address("cluster"));
    member.wait_for_log("the refusal", |line| line.contains("only until the cluster's upgrade is finished"));
    newcomer.wait_for_log("the refusal", |line| line.contains("no protocol version in common"));
}

#[test]
fn a_cluster_that_began_with_this_release_has_nothing_to_finish() {
    let Some(previous) = released() else { return };
    let nodes = three(&binaries().join("bifro-uring"));
    nodes.iter().for_each(until_finished);
    assert_refuses(&nodes[2], &previous);
}

#[test]
fn a_node_that_went_back_holds_up_the_finish_even_while_it_is_stopped() {
    let Some(previous) = released() else { return };
    let restart_all = |nodes: Vec<Broker>| Vec::from_iter(nodes.into_iter().map(|node| node.stop().restart()));
    let mut nodes = restart_all(three(&previous));
    until_upgrade_says(&nodes[0], "finish-upgrade");
    let older = nodes.remove(2).stop().restart_as(&previous);
    let name = id(&older);
    until_upgrade_says(&nodes[0], &format!("{name} runs an older release"));

    let stopped = older.stop();
    let mut nodes = restart_all(nodes);
    for node in &nodes {
        let (is_finished, said) = cluster(node, &["finish-upgrade"]);
        assert!(!is_finished && said.contains(&format!("{name} is down, and last ran an older release")), "{said}");
    }

    let stopped = stopped.restart().stop();
    until_upgrade_says(&nodes[0], "finish-upgrade");
    assert!(cluster(&nodes[0], &["finish-upgrade"]).0);
    nodes.push(stopped.restart());
    until_served(&nodes);
    nodes.iter().for_each(until_finished);
}
