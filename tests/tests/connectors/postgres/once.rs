//! Each entry makes exactly one row, whatever fails or is repeated.

use super::server::Server;
use super::{NAME, config, connector};
use crate::connectors::nodes::{self, publish, reconfigure, until_empty, until_queue, until_state};
use crate::connectors::outages;
use bifro_core::message::QoS;
use bifro_tests::Broker;
use bifro_tests::api::Api;
use serde_json::json;
use std::ops::Range;

const READINGS: &str = "table = 'readings'\ncolumns.value = '${payload}'";

/// A table whose commits wait until `gate` has a row.
const GATED: &str = "
    CREATE TABLE readings (value int); CREATE TABLE gate ();
    CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN WHILE NOT EXISTS (TABLE gate) LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON readings INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()";

const OPEN_GATE: &str = "INSERT INTO gate DEFAULT VALUES";

const COUNT: &str = "SELECT count(*), count(DISTINCT value) FROM readings";

fn until_waiting(server: &Server, event: &str) {
    server.until_sql(&format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = '{event}'"), "t");
}

fn publish_numbers(node: &Broker, numbers: Range<u32>) {
    publish(node, numbers.map(|number| (format!("t/{}", number % 10), number.to_string())));
}

fn back_up(node: &Broker) -> String {
    let file = node.dir.join("backup").to_string_lossy().into_owned();
    Api::of(node).ctl(&["backup", &file], 0);
    file
}

/// Three nodes lose no message and write none twice, while the server, the network and a node fail.
#[test]
fn outages_lose_and_repeat_nothing() {
    let Some(mut server) = Server::new() else { return };
    server.sql(
        "SET synchronous_commit = on; CREATE TABLE mqtt_messages (arrival serial, id text, time timestamptz,
        tenant text, client_id text, topic text, qos int, retain bool, payload bytea)",
    );
    outages::run(&mut server, QoS::ExactlyOnce);
}

#[test]
fn each_replay_writes_each_row_once_more() {
    let Some(server) = Server::new() else { return };
    server.sql(&format!("{GATED}; {OPEN_GATE}"));
    let node = nodes::one(&connector(&server.url("admin"), &format!("keep_s = 3600\n{READINGS}")), &[]);
    publish_numbers(&node, 0..40);
    until_empty(&node, NAME);
    server.sql("DELETE FROM gate");
    Api::of(&node).ctl(&["queue", "replay", NAME, "--since", "1h"], 0);
    publish_numbers(&node, 40..50);
    until_waiting(&server, "PgSleep");
    let crashed = node.crash();
    server.sql(OPEN_GATE);
    let node = crashed.restart();
    until_empty(&node, NAME);
    assert_eq!(server.sql(COUNT), "90|50");

    let mut second = config(&server.url("admin"), json!({ "table": "readings", "columns": { "value": "${payload}" } }));
    (second["name"], second["partitions"]) = (json!("second"), json!(3));
    Api::of(&node).ok("PUT /connector", &second);
    Api::of(&node).ctl(&["queue", "replay", NAME, "--since", "1h", "--into", "second"], 0);
    until_empty(&node, "second");
    assert_eq!(server.sql(COUNT), "140|50");
}

/// If the answer to a commit is lost, the batch is sent again and makes no second row.
#[test]
fn a_lost_answer_makes_one_row() {
    let Some(server) = Server::new() else { return };
    server.sql(GATED);
    let node = nodes::one(&connector(&server.url("admin"), READINGS), &[]);
    publish_numbers(&node, 0..1);
    until_waiting(&server, "PgSleep");
    server.proxy.cut();
    server.sql(OPEN_GATE);
    server.until_sql(COUNT, "1|1");
    until_queue(&node, NAME, |queue| queue["messages"] == 1);
    server.proxy.close_all();
    server.proxy.mend();
    until_empty(&node, NAME);
    assert_eq!(server.sql(COUNT), "1|1");
    assert_eq!(server.sql("SELECT previous = number FROM bifro_positions"), "t", "the entry was sent twice");
}

/// A reader that freezes while it has the lock does not hold up a second reader of the same entries.
#[test]
fn a_frozen_reader_does_not_block_another() {
    let Some(server) = Server::new() else { return };
    server.sql(GATED);
    let toml = connector(&server.url("admin"), &format!("timeout_s = 600\npartitions = 1\n{READINGS}"));
    let (old, new) = (nodes::one(&toml, &[]), nodes::one(&toml, &[]));
    publish_numbers(&old, 0..20);
    until_waiting(&server, "PgSleep");
    let backup = back_up(&old);
    old.signal(libc::SIGSTOP);
    Api::of(&new).ctl(&["restore", &backup], 0);
    Api::of(&new).ctl(&["connector", "resume", "--all"], 0);
    until_waiting(&server, "transactionid");
    server.sql(OPEN_GATE);
    until_empty(&new, NAME);
    assert_eq!(server.sql(COUNT), "20|20");
    old.signal(libc::SIGCONT);
    until_empty(&old, NAME);
    assert_eq!(server.sql(COUNT), "20|20");
}

/// A server that takes too long for a batch gets smaller ones, and publishers are not slowed down meanwhile.
#[test]
fn a_slow_server_gets_smaller_batches() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (value int, slow text DEFAULT pg_sleep(0.1))");
    let keys = format!("paused = true\ntimeout_s = 1\npartitions = 1\n{READINGS}");
    let node = nodes::one(&connector(&server.url("admin"), &keys), &[]);
    publish_numbers(&node, 0..12);
    reconfigure(&node, "paused = true", "");
    until_state(&node, NAME, "retrying", "PostgreSQL");
    publish_numbers(&node, 12..14);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
    assert_eq!(server.sql(COUNT), "14|14");
}

/// A restored backlog that was already written makes no row, and no new message is taken for an old one.
#[test]
fn a_restored_backup_repeats_and_skips_nothing() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (value int)");
    let toml = connector(&server.url("admin"), &format!("paused = true\n{READINGS}"));
    let old = nodes::one(&toml, &[]);
    publish_numbers(&old, 0..50);
    let backup = back_up(&old);
    publish_numbers(&old, 50..70);
    reconfigure(&old, "paused = true", "");
    until_empty(&old, NAME);
    assert_eq!(server.sql(COUNT), "70|70");

    // Its batches have the old entries once, with new ones behind them.
    let new = nodes::one(&toml, &[]);
    Api::of(&new).ctl(&["restore", &backup], 0);
    publish_numbers(&new, 70..80);
    Api::of(&new).ctl(&["restore", &backup, "--force"], 0);
    Api::of(&new).ctl(&["connector", "resume", "--all"], 0);
    publish_numbers(&new, 80..90);
    until_queue(&new, NAME, |queue| queue["messages"] == 70);
    reconfigure(&new, "paused = true", "");
    until_empty(&new, NAME);
    assert_eq!(server.sql(COUNT), "90|90");
    new.wait_for_metric("bifro_api_rows_skipped_total", |skipped| skipped == 50.0);
}

/// The positions of a deleted connector do not hide the messages of a new one with the same name.
#[test]
fn a_recreated_connector_is_not_skipped() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (value int)");
    let node = nodes::one("", &[]);
    let config = config(&server.url("admin"), json!({ "table": "readings", "columns": { "value": "${payload}" } }));
    for numbers in [0..30, 30..40] {
        Api::of(&node).ok("PUT /connector", &config);
        publish_numbers(&node, numbers);
        until_empty(&node, NAME);
        Api::of(&node).ok("DELETE /connector", &json!({ "name": NAME }));
    }
    assert_eq!(server.sql(COUNT), "40|40");
    server.until_sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'bifro-uring db'", "0");
}

#[test]
fn a_copied_cluster_starts_paused_and_hides_no_row_of_its_original() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (value int)");
    let stopped = nodes::one(&connector(&server.url("admin"), READINGS), &[]).stop();
    let copy = stopped.copy().begin_with(&["--as-new-cluster", "trial"]).until_ready();
    let original = stopped.restart();
    reconfigure(&original, "table =", "paused = true\ntable =");
    until_state(&original, NAME, "paused", "");
    publish_numbers(&original, 0..30);

    publish_numbers(&copy, 30..70);
    let copy = copy.crash().restart();
    assert_eq!(until_state(&copy, NAME, "paused", "a copy")["messages"], 40);
    Api::of(&copy).ctl(&["connector", "resume", NAME], 0);
    until_empty(&copy, NAME);
    reconfigure(&original, "paused = true", "");
    until_empty(&original, NAME);
    assert_eq!(server.sql(COUNT), "70|70");

    let copy_of_copy = copy.stop().begin_with(&["--as-new-cluster", "second"]).until_ready();
    until_state(&copy_of_copy, NAME, "paused", "a copy");
}

/// A trigger sees each element once and in order. After a restore, nothing is applied again and no dead letter is lost.
#[test]
fn each_record_of_an_upsert_takes_effect_once() {
    let Some(server) = Server::new() else { return };
    server.sql(
        r#"CREATE TABLE latest (source text, "it's\" int CHECK ("it's\" > 0));
        CREATE TABLE history (n serial, new text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO history VALUES (DEFAULT, NEW::text); RETURN NULL; END';
        CREATE TRIGGER note AFTER INSERT OR UPDATE ON latest FOR EACH ROW EXECUTE FUNCTION note()"#,
    );
    let keys = r#"table = 'latest'
        upsert = ['source']
        partitions = 1
        each = 'json'
        columns = { source = '${item.0}', "it's\\" = '${item.1}' }"#;
    let toml = connector(&server.url("admin"), keys);
    let old = nodes::one(&toml, &[]);
    let payloads = [r#"[["a",1],["b",2],["a",3]]"#, r#"[["b",4],["b",-5]]"#, "[[null,6]]"];
    publish(&old, payloads.map(|payload| ("t/a", payload)));
    until_state(&old, NAME, "held", "create a unique index");
    let backup = back_up(&old);
    server.sql("CREATE UNIQUE INDEX ON latest (source)");
    assert_eq!(until_empty(&old, NAME)["dead_letters"], 2);
    for payload in [r#"[["a",7]]"#, r#"[["a",8],["a",9]]"#] {
        publish(&old, [("t/a", payload)]);
        until_empty(&old, NAME);
    }

    let new = nodes::one(&toml, &[]);
    Api::of(&new).ctl(&["restore", &backup], 0);
    Api::of(&new).ctl(&["connector", "resume", "--all"], 0);
    until_queue(&new, NAME, |queue| queue["dead_letters"] == 2 && queue["messages"] == 0);
    assert_eq!(server.sql("TABLE latest ORDER BY 1"), "a|9\nb|4");
    server.sql(r#"ALTER TABLE latest DROP CONSTRAINT "latest_it's\_check""#);
    assert!(Api::of(&new).ctl(&["queue", "replay", NAME], 1).contains("would replace a newer row"));
    Api::of(&new).ctl(&["queue", "replay", NAME, "--overwrite-newer"], 0);
    server.until_sql("SELECT string_agg(new, '' ORDER BY n) FROM history", "(a,1)(b,2)(a,3)(b,4)(a,7)(a,8)(a,9)(b,-5)");
}

#[test]
fn a_position_that_went_back_is_reported() {
    let Some(server) = Server::new() else { return };
    let node = nodes::one(&connector(&server.url("admin"), "partitions = 1"), &[]);
    publish_numbers(&node, 0..10);
    until_empty(&node, NAME);
    server.sql("UPDATE bifro_positions SET number = number - 3");
    server.proxy.close_all();
    publish_numbers(&node, 10..11);
    node.wait_for_metric("bifro_api_records_missed_total", |missed| missed == 3.0);
    node.wait_for_log("the cause", |line| line.contains("has lost committed messages"));
}

#[test]
fn old_refusals_are_deleted_and_old_positions_stay() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (value int)");
    let node = nodes::one(&connector(&server.url("admin"), READINGS), &[]);
    publish_numbers(&node, 0..1);
    until_empty(&node, NAME);
    server.sql("INSERT INTO bifro_positions VALUES ('t', 'a', 2, 1, '2001-01-01'), ('t', 'a-1', 1, -1, '2001-01-01')");
    publish(&node, [("t/a", "text")]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 1);
    assert_eq!(server.sql("SELECT incarnation FROM bifro_positions WHERE table_name = 't'"), "a");
    assert_eq!(server.sql("SELECT count(*) FROM bifro_positions WHERE incarnation LIKE '%-%'"), "1");
}
