//! The manual's everyday jobs for PostgreSQL.

use super::server::Server;
use crate::connectors::manual;
use crate::connectors::nodes::{self, dead_letters, publish, until_empty};
use bifro_tests::Broker;
use bifro_tests::api::Api;
use serde_json::json;

fn start(server: &Server, heading: &str) -> Broker {
    nodes::one(&manual::configuration(heading, "postgres://bifro:change-me@127.0.0.1/iot", &server.url("admin")), &[])
}

/// The replay of a dead letter adds only the row that was refused.
#[test]
fn one_row_for_each_element() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE power (device text, phase int, watts int CONSTRAINT drawn CHECK (watts >= 0))");
    let node = start(&server, "One row for each element of an array");
    publish(
        &node,
        [("meters/m", "\u{feff}{\"pf\":NaN,\"phases\":[{\"watts\":40},{\"watts\":-5},{\"watts\":21.0}]}\0")],
    );
    until_empty(&node, "phases");
    assert_eq!(server.sql("SELECT * FROM power ORDER BY phase"), "m|0|40\nm|2|21");
    assert!(dead_letters(&node, "phases")[0]["reason"].as_str().unwrap().starts_with("element 1: "));
    server.sql("ALTER TABLE power DROP CONSTRAINT drawn");
    Api::of(&node).ok("POST /queue/replay", &json!({ "name": "phases" }));
    assert_eq!(until_empty(&node, "phases")["dead_letters"], 0);
    assert_eq!(server.sql("SELECT * FROM power ORDER BY phase"), "m|0|40\nm|1|-5\nm|2|21");
}

#[test]
fn the_last_value_of_each_device() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE latest (device text PRIMARY KEY, temperature float8)");
    let node = start(&server, "The last value of each device");
    publish(&node, (0..40).map(|n| (format!("sensors/d{}", n % 2), json!({ "temperature": n }).to_string())));
    until_empty(&node, "latest");
    assert_eq!(server.sql("SELECT * FROM latest ORDER BY device"), "d0|38\nd1|39");
}

#[test]
fn a_missing_field_can_keep_its_old_value() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE latest (device text PRIMARY KEY, a int, b int)");
    let keys = "table = 'latest'\nupsert = ['device']\nkeep_old_values = true\npartition_by = 'topic.2'\n\
                columns = { device = '${topic.2}', a = '${json.a?}', b = '${json.b?}' }";
    let node = nodes::one(&super::connector(&server.url("admin"), keys), &[]);
    publish(&node, [("t/x", r#"{"a":1}"#), ("t/x", r#"{"b":2}"#), ("t/x", r#"{"a":3}"#), ("t/y", r#"{"b":4}"#)]);
    until_empty(&node, super::NAME);
    assert_eq!(server.sql("SELECT * FROM latest ORDER BY device"), "x|3|2\ny||4");
}
