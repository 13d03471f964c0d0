//! Clients spread out again.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::cluster::cluster_on;
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};
use std::time::Duration;

const DEVICES: usize = 90;

fn connect(node: &Broker, number: usize) -> Client {
    let will = Some(("wills".to_owned(), b"gone".to_vec(), QoS::AtLeastOnce, true, Vec::new()));
    let options = ConnectOptions { will, ..ConnectOptions::new(Version::V311, &format!("device-{number}")) };
    Client::connect_with(node.tcp(), &options).0
}

/// All devices begin on the first node, and reconnect where `balancer` says. Returns the outcome, and how often each
/// device has moved.
fn rebalance(nodes: &[Broker], mut balancer: impl FnMut() -> usize) -> (Value, [usize; DEVICES]) {
    let (api, mut moves) = (Api::of(&nodes[1]), [0; DEVICES]);
    let mut devices = Vec::from_iter((0..DEVICES).map(|number| connect(&nodes[0], number)));
    api.until("GET /status", &json!({}), |status| status["cluster"]["is_rebalance_due"] == true);
    let mut progress = api.ok("POST /nodes/rebalance", &json!({}));
    while progress["state"] == "running" {
        for (number, device) in devices.iter_mut().enumerate() {
            if device.recv_within(Duration::from_millis(1)).is_some() {
                (*device, moves[number]) = (connect(&nodes[balancer()], number), moves[number] + 1);
            }
        }
        progress = api.ok("GET /nodes/rebalance", &json!({}));
    }
    assert_eq!(api.list("/retained", &json!({})), [] as [Value; 0], "no will is published");
    (progress, moves)
}

#[test]
fn clients_behind_a_load_balancer_spread_out_and_no_more_are_disturbed_than_must() {
    let (nodes, mut turns) = (cluster_on(3, 2), (0..3).cycle());
    let (outcome, moves) = rebalance(&nodes, || turns.next().expect("it has no end"));
    let counts = Vec::from_iter(outcome["connections"].as_object().expect("counts").values().filter_map(Value::as_u64));
    assert!(outcome["state"] == "done" && counts.iter().all(|count| (27..=33).contains(count)), "{outcome}");
    let disturbed = moves.iter().filter(|moves| **moves > 0).count();
    // Those that have come back three times make room for others.
    assert!((60..=66).contains(&disturbed), "{disturbed}");
}

#[test]
fn a_rebalance_gives_up_if_clients_know_only_one_node() {
    let nodes = cluster_on(3, 1);
    let (outcome, moves) = rebalance(&nodes, || 0);
    assert!(outcome["state"] == "stopped" && outcome.to_string().contains("load balancer"), "{outcome}");
    assert!(moves.iter().all(|moves| *moves <= 3));
}

#[test]
fn one_rebalance_runs_at_a_time_and_any_node_cancels_it() {
    let nodes = cluster_on(2, 1);
    let (first, second) = (Api::of(&nodes[0]), Api::of(&nodes[1]));
    assert!(first.ctl(&["cluster", "rebalance", "--cancel"], 3).contains("no running node has led"));
    assert!(first.ctl(&["cluster", "rebalance"], 0).starts_with("0 connections closed"));
    let _devices = Vec::from_iter((0..20).map(|number| connect(&nodes[0], number)));
    let begun = [&first, &second].map(|api| api.ok("POST /nodes/rebalance", &json!({}))["began_at"].take());
    assert_eq!(begun[0], begun[1]);
    nodes[0].wait_for_metric("bifro_api_clients_rebalanced_total", |moved| moved == 10.0);
    assert!(second.ctl(&["cluster", "rebalance", "--cancel"], 0).contains("cancelled"));
    assert_eq!(first.ok("GET /nodes/rebalance", &json!({}))["state"], "stopped");
}
