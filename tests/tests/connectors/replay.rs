//! Kept messages, and their replay.

use super::http::service::Service;
use super::nodes::{self, number, publish, until_empty, until_queue};
use super::workers::{JOBS, declaration, jobs, work, worker};
use bifro_core::client::Version;
use bifro_tests::api::Api;
use bifro_tests::{Broker, cluster};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ROUTE: &str = "POST /queue/replay/kept";
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

fn hook(name: &str, service: &Service) -> Value {
    let url = format!("http://{}", service.address);
    json!({ "tenant": "default", "name": name, "kind": "http", "filters": ["jobs/#"], "url": url, "keep_s": 3600 })
}

/// Returns the number of messages.
fn replay(node: &Broker, flags: &[&str]) -> u64 {
    let output = Api::of(node).ctl(&[&["queue", "replay", "jobs"], flags].concat(), 0);
    let (_, count) = output.split_once("messages replayed: ").unwrap();
    count.split([',', '\n']).next().unwrap().parse().unwrap()
}

fn waiting(node: &Broker, name: &str) -> Vec<Value> {
    Api::of(node).list("/queue/messages", &json!({ "name": name }))
}

fn large_jobs(count: u32) -> impl Iterator<Item = (String, String)> {
    jobs(0..count).map(|(topic, number)| (topic, format!("{number:0>20000}")))
}

#[test]
fn workers_get_their_jobs_again_from_a_point_in_time() {
    let node = nodes::one("", &[]);
    Api::of(&node).ctl(&["queue", "set", "jobs", "--filter", "jobs/#", "--keep-s", "1d"], 0);
    publish(&node, jobs(0..30));
    let node = node.crash().restart();
    publish(&node, jobs(30..50));
    let mut times =
        Vec::from_iter(waiting(&node, "jobs").iter().map(|it| it["received_at"].as_str().unwrap().to_owned()));
    times.sort();
    let mut workers = [worker(&node, Version::V5, "worker")];
    work(&mut workers, 50);
    until_queue(&node, "jobs", |queue| queue["kept"] == 50);

    let node = node.crash().restart();
    let mut workers = [worker(&node, Version::V5, "worker")];
    for (since, count) in [(&*times[30], 20), ("1h", 50)] {
        assert_eq!(replay(&node, &["--since", since]), count as u64);
        assert_eq!(work(&mut workers, count), [count]);
        until_queue(&node, "jobs", |queue| queue["kept"] == 50 && queue["messages"] == 0);
    }
    Api::of(&node).ok("PUT /queue", &json!({ "name": "few", "filters": ["jobs/1", "jobs/2"], "partitions": 1 }));
    assert_eq!(replay(&node, &["--since", "1h", "--until", &times[30], "--into", "few"]), 6);
    assert_eq!(waiting(&node, "few").len(), 6);
    Api::of(&node).ctl(&["queue", "delete", "jobs"], 0);
    assert_eq!(Api::of(&node).refusal("GET /queue", &json!({ "name": "jobs" })).0, 404);
}

#[test]
fn a_replay_that_is_repeated_after_a_failover_takes_effect_once() {
    let (mut nodes, service) = (nodes::three("", &[]), Service::new());
    Api::of(&nodes[0]).ok("PUT /connector", &hook("jobs", &service));
    publish(&nodes[0], jobs(0..60));
    let leader = until_queue(&nodes[0], "jobs", |queue| queue["kept"] == 60)["partitions"][0]["node"].clone();
    Api::of(&nodes[0]).ok("PUT /queue", &json!({ "name": "copy", "filters": ["#"], "partitions": 7 }));
    let replay_both = |node: &Broker| {
        assert_eq!(replay(node, &["--since", "1h", "--id", "a"]), 60);
        assert_eq!(replay(node, &["--since", "1h", "--id", "b", "--into", "copy"]), 60);
    };
    service.set_frozen(true);
    let doomed = nodes.remove(nodes.iter().position(|node| leader == cluster::id(node)).unwrap());
    replay_both(&doomed);
    let _crashed = doomed.crash();
    service.set_frozen(false);
    until_empty(&nodes[0], "jobs");
    replay_both(&nodes[0]);
    until_empty(&nodes[0], "jobs");
    let ids = BTreeSet::from_iter(service.messages().iter().map(|message| message["id"].to_string()));
    assert_eq!((ids.len(), waiting(&nodes[1], "copy").len()), (120, 60));
}

#[test]
fn a_message_comes_once_in_a_replay_however_often_it_was_a_dead_letter() {
    let (node, service) = (nodes::one("", &[]), Service::new());
    service.answer(|request| if request.json()["payload"] == "2" { 422 } else { 200 });
    Api::of(&node).ok("PUT /connector", &hook("jobs", &service));
    publish(&node, ["1", "2", "3"].map(|payload| ("jobs/a", payload)));
    for status in [422, 200] {
        assert_eq!(until_empty(&node, "jobs")["dead_letters"], 1);
        service.answer(move |_| status);
        Api::of(&node).ok("POST /queue/replay", &json!({ "name": "jobs" }));
    }
    until_empty(&node, "jobs");
    assert_eq!(replay(&node, &["--since", "1h"]), 3);
    until_empty(&node, "jobs");
    assert_eq!(service.payloads(), ["1", "3", "2", "1", "2", "3"]);
    Api::of(&node).ok("PUT /queue", &json!({ "name": "copy", "filters": ["#"] }));
    assert_eq!(replay(&node, &["--since", "1h", "--into", "copy"]), 3);
}

#[test]
fn a_copy_that_is_larger_than_its_target_waits_for_the_delivery() {
    let (node, service) = (nodes::one(JOBS, &[]), Service::new());
    publish(&node, large_jobs(120));
    let (api, mut small) = (Api::of(&node), hook("small", &service));
    (small["max_mib"], small["paused"]) = (json!(1), json!(true));
    api.ok("PUT /connector", &small);
    let flags = ["--since", "1h", "--into", "small", "--id", "a"];
    assert!(api.ctl(&[&["queue", "replay", "jobs"], &flags[..]].concat(), 1).contains("has no room"));
    api.ctl(&["connector", "resume", "small"], 0);
    until_empty(&node, "small");
    assert_eq!(replay(&node, &flags), 120);
    until_queue(&node, "small", |it| it["messages"] == 0 && number(it, "kept_bytes") < 1 << 20 && it["refused"] == 0);
    let mut numbers = Vec::from_iter(service.payloads().iter().map(|payload| payload.parse::<u32>().unwrap()));
    numbers.sort_by_key(|number| number % 10);
    assert_eq!(numbers, Vec::from_iter((0..10).flat_map(|key| (key..120).step_by(10))));
}

#[test]
fn kept_messages_end_with_their_time_and_before_the_disk_is_full() {
    let probe = nodes::one(JOBS, &[]);
    let reserve_mib = (probe.metric("bifro_wal_space_free_bytes") as u64 >> 20) * 7 / 10;
    for keys in
        ["keep_s = 1".to_owned(), format!("keep_s = 3600\n[store]\nranges = 4\ndisk_reserve_mib = {reserve_mib}")]
    {
        let node = nodes::one(&format!("{JOBS}{keys}\n"), &[]);
        publish(&node, jobs(0..10));
        let mut workers = [worker(&node, Version::V5, "worker")];
        work(&mut workers, 10);
        until_queue(&node, "jobs", |queue| queue["messages"] == 0 && queue["kept"] == 0);
        assert_eq!(replay(&node, &["--since", "1h"]), 0);
    }
}

#[test]
fn a_replay_needs_the_right_to_change_its_receiver_and_clear_words() {
    let (node, service) = (nodes::one("", &[]), Service::new());
    let admin = Api::of(&node).with_new_key("root", "admin", None);
    let [own, other] = ["default", "other"].map(|tenant| admin.with_new_key(tenant, "admin", Some(tenant)));
    let viewer = admin.with_new_key("viewer", "viewer", None);
    admin.ok("PUT /connector", &hook("hook", &service));
    publish(&node, jobs(0..5));
    own.ok("PUT /queue", &declaration());
    let request = |name: &str, key: &str, value: &str| json!({ "name": name, "since": LONG_AGO, key: value });
    for (key, request, status) in [
        (&viewer, request("hook", "into", "jobs"), 403),
        (&own, request("hook", "into", "hook"), 403),
        (&own, request("jobs", "into", "hook"), 403),
        (&other, request("hook", "tenant", "default"), 403),
        (&other, request("hook", "into", "jobs"), 404),
        (&own, request("jobs", "id", "keeps nothing"), 409),
        (&admin, request("hook", "into", "unknown"), 404),
        (&admin, request("hook", "since", "2999-01-01T00:00:00Z"), 400),
        (&admin, request("hook", "until", "2021-01-01T00:00:00Z"), 400),
    ] {
        assert_eq!(key.refusal(ROUTE, &request).0, status, "{request}");
    }
    assert!(own.ctl(&["queue", "replay", "hook", "--since", "1h", "--into", "jobs"], 0).contains("replayed: 5"));
}
