//! A file whose queues cannot have effect yet, or not safely.

use super::nodes::{self, publish, reconfigure, until_queue};
use super::workers::{JOBS, jobs};
use bifro_tests::cluster::{self, SECRET};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, PATIENCE};
use std::path::Path;

fn edit(dir: &Path, old: &str, new: &str) {
    let file = dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(old), "{old} is not in {text}");
    std::fs::write(file, text.replace(old, new)).unwrap();
}

fn assert_reload_refused(node: &Broker, old: &str, new: &str, remedy: &str) {
    edit(&node.dir, old, new);
    let line = node.reload();
    assert!(line.contains("reload refused") && line.contains(remedy), "{line}");
}

#[test]
fn the_partitions_of_a_queue_that_takes_messages_do_not_change() {
    let node = nodes::one(JOBS, &[]);
    assert_reload_refused(&node, JOBS, &format!("{JOBS}partitions = 2\n"), "has partitions = 4");
    let mut node = node.stop().begin_again();
    node.wait_for_log("the refusal", |line| line.contains("cannot start") && line.contains("has partitions = 4"));
    assert!(!node.wait(PATIENCE).success());
}

#[test]
fn a_second_change_of_partitions_is_refused_until_the_first_is_done() {
    let (node, second) = (nodes::one(JOBS, &[]), format!("{JOBS}partitions = 2\n"));
    let withdraw = |declared: &str| {
        reconfigure(&node, declared, "# none\n");
        until_queue(&node, "jobs", |queue| queue["declared_in"] == "nowhere");
    };
    publish(&node, jobs(0..20));
    withdraw(JOBS);
    reconfigure(&node, "# none\n", &second);
    until_queue(&node, "jobs", |queue| queue["declared_in"] == "file");
    withdraw(&second);
    assert_reload_refused(&node, "# none\n", &format!("{JOBS}partitions = 3\n"), "keep partitions = 2");
    reconfigure(&node, "partitions = 3", "partitions = 2");
}

#[test]
fn only_a_new_queue_keeps_a_node_from_starting_without_leaders() {
    let addresses = [(); 3].map(|()| cluster::free_address());
    let toml = format!("{JOBS}# none\n");
    let all = Vec::from(addresses.map(|address| cluster::node(address, &addresses[..1], &toml, SECRET)));
    nodes::until_replicated(&all);
    let mut down = Vec::from_iter(all.into_iter().map(Broker::crash));
    let alone = down.remove(0).restart().crash();

    edit(&alone.dir, "# none\n", &JOBS.replace("jobs", "new"));
    let is_waiting = |line: &str| line.contains("a new queue waits");
    let alone = alone.begin_again();
    alone.wait_for_log("the wait", is_waiting);
    // The queue is declared now, and still new.
    let alone = alone.crash().begin_again();
    alone.wait_for_log("the second wait", is_waiting);
    let _others = Vec::from_iter(down.into_iter().map(Crashed::begin_again));
    let node = alone.until_ready();
    publish(&node, [("new/a", "1")]);
    until_queue(&node, "new", |queue| queue["messages"] == 1);
}
