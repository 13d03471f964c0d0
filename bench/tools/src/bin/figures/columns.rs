//! How fast JSON becomes rows with many columns, also if some rows are bad, and how fast Sparkplug becomes rows.
//!
//! `BIFRO_POSTGRES_URL` names a database in which `psql` may replace the tables `bifro_wide` and `sparkplug_metrics`.

use crate::connectors::{ROUNDS, queue, row, until};
use crate::cpus::cpu_of;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::sparkplug::Edge;
use bifro_tests::{Broker, Client, PATIENCE};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Instant;

const COLUMNS: usize = 60;

/// One of them may be faulty.
const DEVICES: u64 = 50;

pub(crate) fn sql(url: &str, statements: &str) -> String {
    let output = Command::new("psql").args(["-XAtq", "-c", statements, url]).output().expect("psql is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn names() -> impl Iterator<Item = String> {
    (0..COLUMNS).map(|at| format!("field_{at:02}"))
}

fn publish(broker: &Broker, count: u64, bad_value: Option<&Value>) {
    let mut payload = Value::from_iter(names().map(|name| (name, 21.25)));
    let good = payload.to_string();
    if let Some(value) = bad_value {
        payload["field_30"] = value.clone();
    }
    let (odd, mut client) = (payload.to_string(), Client::connect(broker.tcp(), Version::V5, "devices"));
    for _ in 0..count / DEVICES {
        for device in 0..DEVICES {
            let payload = if device == 0 { &odd } else { &good };
            client.publish(&format!("telemetry/{device}"), payload.as_bytes(), QoS::AtLeastOnce, false);
        }
        (0..DEVICES).for_each(|_| _ = client.recv());
    }
}

/// Rows per second of the broker's CPU time, and of real time.
fn drain(url: &str, count: u64, bad_value: Option<&Value>) -> [f64; 2] {
    let columns = String::from_iter(names().map(|name| format!("{name} float8, ")));
    sql(url, &format!("DROP TABLE IF EXISTS bifro_wide; CREATE TABLE bifro_wide ({columns} CHECK (field_30 > 0))"));
    let columns = Value::from_iter(names().map(|name| (name.clone(), format!("${{json.{name}}}"))));
    let broker = Broker::start(1, DEFAULT_RANGES);
    let declare = |paused: bool| {
        let config = json!({ "name": "out", "kind": "postgres", "url": url, "filters": ["telemetry/#"],
            "table": "bifro_wide", "columns": columns, "paused": paused });
        Api::of(&broker).ok("PUT /connector", &config);
    };
    declare(true);
    publish(&broker, count, bad_value);
    let (cpu, began) = (cpu_of(broker.pid()), Instant::now());
    declare(false);
    until("the backlog is written", 30 * PATIENCE, || queue(&broker, "messages") == 0);
    let times = [cpu_of(broker.pid()).saturating_sub(cpu), began.elapsed()];
    let bad = bad_value.map_or(0, |_| count / DEVICES);
    assert_eq!(queue(&broker, "dead_letters"), bad);
    assert_eq!(sql(url, "SELECT count(*) FROM bifro_wide"), (count - bad).to_string());
    times.map(|time| (count - bad) as f64 / time.as_secs_f64())
}

pub(crate) fn measure() -> Vec<Row> {
    let Ok(url) = std::env::var("BIFRO_POSTGRES_URL") else { return Vec::new() };
    let cases = [
        ("60 columns from 1 kB of JSON", None),
        ("the same, 2 % have text for a number", Some(json!("unavailable"))),
        ("the same, 2 % violate a constraint", Some(json!(-1))),
    ];
    let rounds = |bad: Option<Value>| (0..ROUNDS).map(|_| drain(&url, choose(200_000, 5_000), bad.as_ref())).collect();
    cases.map(|(what, bad)| row(what, rounds(bad))).into()
}

/// Metrics per second of the broker's CPU time and of real time, from the first publish until the last row.
fn plant(url: &str, metrics: u64, per_message: u64) -> [f64; 2] {
    sql(url, "DROP TABLE IF EXISTS sparkplug_metrics");
    let keys = "name = 'out'\nkind = 'postgres'\nfilters = ['spBv1.0/#']\ndecode = 'sparkplug'";
    let broker = Broker::start(1, &format!("{DEFAULT_RANGES}[[connector]]\n{keys}\nurl = '{url}'\n"));
    let (mut edges, names) = (Vec::from_iter((0..DEVICES).map(Edge::new)), Vec::from_iter(names()));
    let (values, rounds) =
        (Vec::from_iter((0..per_message).map(|alias| (alias, -87))), metrics / per_message / DEVICES);
    let mut client = Client::connect(broker.tcp(), Version::V5, "devices");
    let (cpu, began) = (cpu_of(broker.pid()), Instant::now());
    for round in 0..=rounds {
        for edge in &mut edges {
            let (topic, payload) = if round == 0 { edge.birth(&names) } else { edge.data(&values) };
            client.publish(&topic, &payload, QoS::AtLeastOnce, false);
        }
        (0..DEVICES).for_each(|_| _ = client.recv());
    }
    until("all is written", 30 * PATIENCE, || queue(&broker, "messages") == 0);
    let times = [cpu_of(broker.pid()).saturating_sub(cpu), began.elapsed()];
    assert_eq!(sql(url, "SELECT count(*) FROM sparkplug_metrics WHERE number = -87"), metrics.to_string());
    times.map(|time| metrics as f64 / time.as_secs_f64())
}

pub(crate) fn sparkplug() -> Vec<Row> {
    let Ok(url) = std::env::var("BIFRO_POSTGRES_URL") else { return Vec::new() };
    let rounds = |count| (0..ROUNDS).map(|_| plant(&url, choose(500_000, 10_000), count)).collect();
    [20, 1].map(|count| row(&format!("Sparkplug, {count} metrics in a message"), rounds(count))).into()
}
