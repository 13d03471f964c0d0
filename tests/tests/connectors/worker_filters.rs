//! Workers whose library passes on only the messages that match the subscribed filter.

use super::nodes::{self, publish, until_empty, until_queue};
use super::workers::{JOBS, job, jobs, work};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS::AtLeastOnce;
use bifro_tests::api::Api;
use bifro_tests::{Client, ConnectOptions};
use serde_json::json;

const WIDE: &str = "$share/$queue:jobs/#";
const EXACT: &str = "$share/$queue:jobs/jobs/#";

#[test]
fn a_worker_gets_each_job_once_and_no_other_message_also_when_it_returns_elsewhere() {
    let nodes = nodes::three(JOBS, &[]);
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(V311, "worker") };
    let mut first = Client::connect_with(nodes[0].tcp(), &options).0;
    assert_eq!([WIDE, EXACT].map(|filter| first.subscribe(filter, AtLeastOnce)), [1, 1]);
    first.disconnect();
    publish(&nodes[1], [("other", "no job")]);
    publish(&nodes[1], jobs(0..50));
    let mut worker = [Client::connect_with(nodes[2].tcp(), &options).0];
    assert_eq!(work(&mut worker, 50), [50]);
    until_empty(&nodes[0], "jobs");
    until_queue(&nodes[0], "jobs", |queue| queue["workers"] == 1);
    [WIDE, EXACT].iter().for_each(|filter| _ = worker[0].unsubscribe(filter));
    until_queue(&nodes[0], "jobs", |queue| queue["workers"] == 0);
}

#[test]
fn it_needs_the_right_to_the_queue_and_a_filter_that_covers_it() {
    let node = nodes::one(JOBS, &[]);
    let api = Api::of(&node);
    api.ctl(&["rules", "set", "allow all client=worker $queue/jobs", "allow all dollar #"], 0);
    let [mut worker, mut device] = ["worker", "device"].map(|id| Client::connect(node.tcp(), V5, id));
    assert_eq!([WIDE, EXACT, "$queue:jobs/#"].map(|filter| device.subscribe(filter, AtLeastOnce)), [0x87; 3]);
    api.ctl(&["access", "check", "subscribe", WIDE], 4);
    let filters = ["$share/$queue:jobs/jobs/+", "$share/$queue:jobs/", "$share/g/$queue:jobs/#", EXACT];
    assert_eq!(filters.map(|filter| worker.subscribe(filter, AtLeastOnce)), [0x8F, 0x8F, 0x8F, 1]);
    until_queue(&node, "jobs", |queue| queue["workers"] == 1);
    api.ctl(&["rules", "set", "allow all #"], 0);
    until_queue(&node, "jobs", |queue| queue["workers"] == 0);
}

#[test]
fn a_rule_of_the_platform_closes_the_queues_that_no_rule_names() {
    let node = nodes::one(JOBS, &[]);
    Api::of(&node).ctl(&["rules", "set", "--platform", "allow all client=worker $queue/jobs", "deny all jobs/#"], 0);
    let [mut worker, mut device] = ["worker", "device"].map(|id| Client::connect(node.tcp(), V5, id));
    assert_eq!([WIDE, "$queue/jobs", "other"].map(|filter| device.subscribe(filter, AtLeastOnce)), [0x87, 0x87, 1]);
    assert_eq!(worker.subscribe(WIDE, AtLeastOnce), 1);
}

#[test]
fn a_change_of_the_queue_never_sends_it_a_job_that_it_would_drop() {
    let node = nodes::one("", &[]);
    let declare = |filters: &[&str]| {
        Api::of(&node).ok("PUT /queue", &json!({ "name": "jobs", "filters": filters, "max_deliveries": 1 }))
    };
    let mut worker = Client::connect(node.tcp(), V5, "worker");
    assert_eq!(worker.subscribe(EXACT, AtLeastOnce), 1);
    declare(&["jobs/#", "old"]);
    publish(&node, [("old", "0"), ("jobs/a", "1")]);
    node.wait_for_log("the reason", |line| line.contains("does not cover"));
    worker.expect_silence();

    declare(&["jobs/#"]);
    assert_eq!(job(&worker.recv_publish()).0, "jobs/a");
    until_queue(&node, "jobs", |queue| queue["dead_letters"] == 1 && queue["messages"] == 0);
    worker.expect_silence();
}
