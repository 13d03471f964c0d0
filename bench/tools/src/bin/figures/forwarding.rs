//! QoS 0 throughput between two nodes, per second of their combined CPU time, compared with local delivery.
//!
//! Each node has one shard and its own CPU, which it shares only with the generator. Both cases have the same clients
//! per node and load both nodes at once, so cache and clock interference is the same.

use crate::cpus::{pin, unpin};
use crate::{Row, choose, generator};
use bifro_tests::Broker;
use bifro_tests::cluster::{SECRET, free_address, node, wait_for};
use std::net::SocketAddr;

const PAIRS: &str = "50";
/// Messages in flight of each publisher.
const WINDOWS: [u32; 2] = [10, 100];

pub(crate) fn measure() -> Vec<Row> {
    let seed = free_address();
    let start = |cpu, bind| {
        pin(cpu);
        node(bind, &[seed], "", SECRET)
    };
    let nodes = [start(0, seed), start(1, free_address())];
    unpin();
    for node in &nodes {
        wait_for(node, &["alive"; 2]);
        node.wait_for_metric("bifro_nodes_unheard", |unheard| unheard == 0.0);
    }
    WINDOWS.map(|window| row(&nodes, window)).into()
}

fn row([one, other]: &[Broker; 2], window: u32) -> Row {
    // Pairs subscribe on alternating nodes, and publish to the same node or the other.
    let (both, processes) = ([one.tcp(), other.tcp()], [one.pid(), other.pid()]);
    let within = |_| rate(window, &both, &both, &processes);
    let across = |_| rate(window, &both, &[other.tcp(), one.tcp()], &processes);
    let mut rounds: Vec<(f64, f64)> = (0..choose(7, 2)).map(|round| (across(round), within(round))).collect();
    rounds.sort_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
    let share = |at: usize| 100.0 * rounds[at].0 / rounds[at].1;
    let (across, within) = rounds[rounds.len() / 2];
    Row::new(
        format!(
            "QoS 0 from node to node beside within each node, per CPU-second of both, {PAIRS} pairs, {window} in flight: median [range]"
        ),
        format!(
            "{:.0} % [{:.0} to {:.0}] ({:.2} of {:.2} million)",
            share(rounds.len() / 2),
            share(0),
            share(rounds.len() - 1),
            across / 1e6,
            within / 1e6
        ),
    )
}

/// Messages received per second of these processes' CPU time.
fn rate(window: u32, targets: &[SocketAddr], publish_to: &[SocketAddr], processes: &[u32]) -> f64 {
    let mut line = format!("pair --qos 0 --pairs {PAIRS} --window {window} --duration {}", choose("5", "2"));
    for target in publish_to {
        line += &format!(" --publish-to {target}");
    }
    generator::run(&line, targets, processes)["received_per_cpu_s"].as_f64().expect("a rate")
}
