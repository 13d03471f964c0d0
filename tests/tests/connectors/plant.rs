//! Thirty edge nodes of npm's `sparkplug-client`, three brokers and PostgreSQL, declared as in the manual.
//!
//! `BIFRO_CUT_SECONDS=60` makes the outage of the database longer than its 3 s.

use super::manual;
use super::nodes::{self, number, until_empty, until_queue};
use super::outages::{Target, cut};
use super::postgres::server::Server;
use bifro_tests::foreign::{checkout, has, is_here};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

const EDGE_NODES: usize = 30;
const ROWS: &str = "FROM sparkplug_metrics WHERE device = 'press'";

/// It ends when its standard input is closed.
struct Plant(Child);

impl Plant {
    /// Returns the number of values that it has sent.
    fn order(&mut self, command: &str) -> String {
        writeln!(self.0.stdin.as_mut().unwrap(), "{command}").unwrap();
        BufReader::new(self.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
    }
}

#[test]
fn no_row_is_wrong_and_only_a_kill_loses_some() {
    let dir = checkout().join("tests/js");
    let has_client = is_here("npm ci in tests/js", dir.join("node_modules/sparkplug-client").exists());
    let Some(mut server) = Server::new().filter(|_| has_client && has(&["node"])) else { return };
    let toml = manual::configuration("Sparkplug B", "postgres://bifro:change-me@127.0.0.1/iot", &server.url("admin"));
    let mut nodes = nodes::three(&toml, &[]);
    let mut node = Command::new("node");
    node.arg(dir.join("plant.js")).arg(EDGE_NODES.to_string()).args(nodes.iter().map(|it| it.tcp().port().to_string()));
    let mut plant = Plant(node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    until_queue(&nodes[0], "plant", |queue| queue["received"] == 2 * EDGE_NODES && queue["messages"] == 0);

    plant.order("go");
    server.kill();
    for _ in 0..3 {
        std::thread::sleep(cut() / 3);
        plant.order("reborn");
    }
    server.start();
    let sent = plant.order("stop");
    until_empty(&nodes[0], "plant");
    server.until_sql(&format!("SELECT count(*) {ROWS}"), &sent);
    assert_eq!(until_empty(&nodes[0], "plant")["dead_letters"], 0);

    plant.order("go");
    plant.order("reborn");
    drop(nodes.remove(0).crash());
    plant.order("reborn");
    // Each edge node delivers again, also those whose births were lost.
    std::thread::sleep(cut().min(bifro_tests::PATIENCE));
    let recent = format!("SELECT count(DISTINCT node) {ROWS} AND time > '{}'", server.sql("SELECT now()"));
    server.until_sql(&recent, &EDGE_NODES.to_string());
    let sent_in_all = plant.order("stop");
    let dead_letters = number(&until_empty(&nodes[0], "plant"), "dead_letters");
    let is_wrong = "(name <> 'm' || -number::bigint % 10 OR value::float8 <> number)";
    assert_eq!(server.sql(&format!("SELECT * {ROWS} AND {is_wrong} IS NOT FALSE")), "");
    let rows = server.sql(&format!("SELECT count(*) {ROWS}"));
    eprintln!("{sent} values before the kill; then {rows} rows of {sent_in_all}, and {dead_letters} dead letters");
    drop(plant.0.stdin.take());
    assert!(plant.0.wait().unwrap().success());
}
