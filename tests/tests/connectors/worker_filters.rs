//! The subscriptions of workers: their QoS, and filters for libraries that pass on only the messages that match.

use super::nodes::{self, publish, until_empty, until_queue};
use super::workers::{JOBS, declaration, job, jobs, work};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS::{AtLeastOnce, AtMostOnce};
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

#[test]
fn a_look_with_qos_0_is_refused_with_the_remedy_and_takes_no_job() {
    let node = nodes::one(&format!("{JOBS}[tenant_defaults]\nauto_subscribe = [{{ topic = '$queue/jobs' }}]\n"), &[]);
    let api = Api::of(&node);
    publish(&node, jobs(0..20));
    for (version, refusal) in [(V5, 0x8F), (V311, 0x80)] {
        let mut curious = Client::connect(node.tcp(), version, "curious");
        let filters = [WIDE, "$queue/jobs", "$share/$queue:later/#", "$queue/other"];
        assert_eq!(filters.map(|filter| curious.subscribe(filter, AtMostOnce)), [refusal, refusal, refusal, 0]);
    }
    let mut sub = api.command(&["sub", "--host", &node.tcp().to_string(), "-t", WIDE, "-C", "1"]);
    let said = String::from_utf8(sub.output().unwrap().stderr).unwrap();
    assert!(said.contains("subscribe with QoS 1"), "{said}");
    Client::connect_with(node.tcp(), &ConnectOptions { clean: false, ..ConnectOptions::new(V311, "away") })
        .0
        .disconnect();
    let subscription = json!({ "client_id": "away", "filter": WIDE, "qos": 0 });
    assert_eq!(api.refusal("POST /subscriptions", &subscription), (400, "qos".to_owned()));
    assert_eq!(until_queue(&node, "jobs", |queue| queue["state"] == "waiting")["messages"], 20);
}

/// A session of an earlier release may have such a subscription too.
#[test]
fn a_subscription_with_qos_0_that_is_older_than_its_queue_gets_no_job() {
    let node = nodes::one("", &[]);
    let options = ConnectOptions { clean: false, ..ConnectOptions::new(V311, "early") };
    let mut early = Client::connect_with(node.tcp(), &options).0;
    assert_eq!(early.subscribe("$queue/jobs", AtMostOnce), 0);
    Api::of(&node).ok("PUT /queue", &declaration());
    publish(&node, jobs(0..20));
    node.wait_for_log("the remedy", |line| line.contains("subscribe with QoS 1"));
    early.disconnect();
    let mut resumed = Client::connect_with(node.tcp(), &options).0;
    resumed.expect_silence();
    assert_eq!(resumed.subscribe("$queue/jobs", AtLeastOnce), 1);
    assert_eq!(work(&mut [resumed], 20), [20]);
}

#[test]
fn a_tenant_without_qos_1_gets_no_queue_for_workers() {
    let node = nodes::one("[tenant_defaults]\nmaximum_qos = 0\n", &[]);
    let (status, answer) = Api::of(&node).call("PUT /queue", &declaration());
    assert!(status == 409 && answer.to_string().contains("maximum_qos"), "{answer}");
}
