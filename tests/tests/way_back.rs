//! Data that goes to the previous release and back, and the step that closes this way.

use crate::durable::backlogs::{drain, leave, numbers, publish};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::process::binaries;
use bifro_tests::release::{in_first_format, released, three, until_served};
use bifro_tests::{Broker, Client};
use std::path::Path;
use std::process::Command;

/// The previous release reads tables that have skipped the journal. It changes the queues, but not their summaries.
#[test]
fn a_backlog_outlasts_the_way_back_and_is_counted_again_once() {
    let Some(previous) = released() else { return };
    let broker = in_first_format(Broker::start(1, "[store]\nranges = 1\ncheckpoint_mib = 16\n"));
    ["early", "late"].iter().for_each(|id| leave(&broker, id, "t"));
    publish(&broker, 0..200, |_| "t".into(), false);
    publish(&broker, 0..600, |n| format!("r/{n:03}"), true);
    broker.wait_for_metric("bifro_kv_checkpoints_total", |checkpoints| checkpoints > 2.0);
    let broker = broker.crash().restart_as(&previous);
    assert_retained(&broker, 600);
    drain(&broker, "early", 0..200);
    publish(&broker, 200..210, |_| "t".into(), false);
    let broker = broker.stop().restart_as(&binaries().join("bifro-uring"));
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
    let Some(previous) = released() else { return };
    let older =
        in_first_format(Broker::start(1, "[store]\nranges = 1\ncheckpoint_mib = 16\n")).stop().restart_as(&previous);
    publish(&older, 0..600, |n| format!("r/{n:03}"), true);
    let mut broker = older.stop().restart();
    assert!(cluster(&broker, &[]).1.contains("run `bifroctl cluster finish-upgrade`"));
    assert!(cluster(&broker, &["finish-upgrade"]).0);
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
    refused.wait_for_log("the refusal", |line| line.contains("has format 2"));
    let broker = stopped.restart();
    assert_eq!(["bifro_data_format", "bifro_ranges_unconverted"].map(|name| broker.metric(name)), [2.0, 0.0]);
    assert_retained(&broker, 600);
}

#[test]
fn an_upgrade_is_finished_only_when_all_nodes_run_this_release() {
    let Some(previous) = released() else { return };
    let mut nodes = three(&previous);
    publish(&nodes[0], 0..20, |n| format!("r/{n:03}"), true);
    for (said, format) in [("older release", 1.0), ("older release", 1.0), ("finish-upgrade", 2.0)] {
        let node = nodes.remove(0).stop().restart();
        nodes.push(node);
        until_served(&nodes);
        let shown = cluster(&nodes[2], &[]).1;
        assert!(shown.contains(said), "{shown}");
        assert_eq!(
            (cluster(&nodes[2], &["finish-upgrade"]).0, nodes[2].metric("bifro_data_format")),
            (format > 1.0, format)
        );
    }
    for node in &nodes {
        node.wait_for_metric("bifro_ranges_unconverted", |ranges| ranges == 0.0);
        assert_retained(node, 20);
    }
}
