//! What becomes a row, and what becomes a dead letter.

use super::server::Server;
use super::{NAME, connector};
use crate::connectors::nodes::{self, dead_letters, publish, reconfigure, until_empty, until_queue};
use bifro_tests::api::Api;
use serde_json::json;

/// The smallest configuration creates its tables from all partitions at once, and stores any topic and payload.
#[test]
fn the_smallest_configuration_keeps_every_byte() {
    let Some(server) = Server::new() else { return };
    let node = nodes::one(&connector(&server.url("admin"), "paused = true"), &[]);
    let (topic, bytes) = ("t/'); DROP TABLE mqtt_messages; --/../\"ü\\", Vec::from_iter(0..=255_u8));
    publish(&node, [(topic, &bytes[..]), ("t/empty", &[]), ("t/large", &[7; 200_000])]);
    publish(&node, (0..40).map(|number| (format!("t/{number}"), "x")));
    reconfigure(&node, "paused = true", "");
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);

    let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let row = "SELECT tenant, client_id, topic, qos, retain, payload, now() - time < '10 min' FROM mqtt_messages";
    let expected = format!("default|publisher|{topic}|1|f|\\x{hex}|t");
    assert_eq!(server.sql(&format!("{row} WHERE length(payload) = 256")), expected);
    assert_eq!(server.sql("SELECT count(DISTINCT id), sum(length(payload)) FROM mqtt_messages"), "43|200296");
    assert_eq!(server.sql("SELECT table_name, count(*) FROM bifro_positions GROUP BY 1"), "public.mqtt_messages|4");
    assert!(!node.log_lines().iter().any(|line| line.contains("SQLSTATE")), "{:?}", node.log_lines());
}

/// The server converts values to the types of their columns, and names and values stay data.
#[test]
fn values_get_the_types_of_their_columns() {
    let Some(server) = Server::new() else { return };
    server.sql(
        r#"CREATE SCHEMA "My"; CREATE TYPE "My".mood AS ENUM ('calm');
        CREATE TABLE "My"."a""b;" ("we""ird" text, f float8, n numeric, i int, b bool, at timestamptz, u uuid,
            mood "My".mood, texts text[], grid int[], pair text[], whole jsonb, string jsonb, built json, c char(3),
            missing int, commits text DEFAULT current_setting('synchronous_commit'))"#,
    );
    let fields =
        ["f", "n", "i", "b", "at", "u", "mood", "texts", "grid", "c"].map(|it| format!("{it} = '${{json.{it}}}'\n"));
    let keys = r#"table = 'My.a"b;'
        [connector.columns]
        'we"ird' = "${topic.2}"
        pair = "[${topic.1}, ${topic.2}]"
        whole = "${payload}"
        string = "${json.c}"
        built = '{"level":"${topic.2}"}'
        missing = "${json.missing?}"
    "#;
    let node = nodes::one(&connector(&server.url("admin"), &format!("{keys}{}", fields.concat())), &[]);
    let payload = r#"{"f":21.5,"n":12345678901234567890.10,"i":-3,"b":true,"at":"2026-01-02T04:04:05+01:00","c":"abc",
        "u":"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11","mood":"calm","texts":["\",\\",null,"NULL"],"grid":[[1],[2]]}"#;
    publish(&node, [("t/x\",'y", payload)]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0, "{:?}", dead_letters(&node, NAME));
    for (columns, expected) in [
        ("f, n, i, b, at", "21.5|12345678901234567890.10|-3|t|2026-01-02 03:04:05+00"),
        ("u, mood, c, missing IS NULL, commits", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|calm|abc|t|on"),
        ("texts[1], texts[2] IS NULL, texts[3], grid", "\",\\|t|NULL|{{1},{2}}"),
        ("whole->'i', string", "-3|\"abc\""),
        (r#""we""ird", pair[2], built->>'level'"#, "x\",'y|x\",'y|x\",'y"),
    ] {
        assert_eq!(server.sql(&format!(r#"SELECT {columns} FROM "My"."a""b;""#)), expected);
    }
}

/// Each bad message of a batch becomes one dead letter, the others are written in order, and a replay writes it.
#[test]
fn a_bad_message_does_not_stop_its_batch() {
    let Some(server) = Server::new() else { return };
    server.sql(
        "CREATE DOMAIN code AS varchar(3);
        CREATE TABLE readings (arrival serial, n int NOT NULL UNIQUE DEFERRABLE INITIALLY DEFERRED CHECK (n >= 0),
            short varchar(3), code code, words tsvector, indexed text UNIQUE, raw text)",
    );
    let fields = ["n", "short", "code", "words", "indexed"].map(|it| format!("{it} = '${{json.{it}?}}'\n")).concat();
    let keys = format!("paused = true\ntable = 'readings'\n[connector.columns]\nraw = '${{payload}}'\n{fields}");
    let node = nodes::one(&connector(&server.url("admin"), &keys), &[]);
    let noise = String::from_iter((1..2_000_u64).map(|it| format!("{:x}", it.wrapping_mul(0x9e37_79b9_7f4a_7c15))));
    let large = json!({ "n": 99, "indexed": noise }).to_string();
    let bad: [(&[u8], &str); 11] = [
        (br#"{"n":-1}"#, "violates check constraint"),
        (br#"{"n":0}"#, "duplicate key"),
        (br#"{"n":"1x"}"#, "column \"n\": PostgreSQL: invalid input syntax"),
        (b"{}", "not-null constraint"),
        (br#"{"n":99,"short":"abcd"}"#, "column \"short\": PostgreSQL: value too long"),
        (br#"{"n":99,"code":"abcd"}"#, "column \"code\": PostgreSQL: value too long"),
        (br#"{"n":99,"words":"'open"}"#, "tsvector"),
        (br#"{"n":99,"short":"\u0000"}"#, "NUL"),
        (b"\"\xff\"", "not JSON"),
        (b"text", "not JSON"),
        (large.as_bytes(), "index row"),
    ];
    let good = |n: usize| json!({ "n": n }).to_string().into_bytes();
    let payloads = bad.iter().enumerate().flat_map(|(at, (bad, _))| [good(2 * at), bad.to_vec(), good(2 * at + 1)]);
    publish(&node, payloads.map(|payload| ("t/a", payload)));
    reconfigure(&node, "paused = true", "");
    until_empty(&node, NAME);

    let written = Vec::from_iter((0..2 * bad.len()).map(|n| n.to_string())).join("\n");
    assert_eq!(server.sql("SELECT n FROM readings ORDER BY arrival"), written);
    let letters = dead_letters(&node, NAME);
    assert_eq!(letters.len(), bad.len());
    for (letter, (_, cause)) in letters.iter().zip(bad) {
        assert!(letter["reason"].as_str().unwrap().contains(cause), "{cause}: {}", letter["reason"]);
    }

    server.sql("ALTER TABLE readings DROP CONSTRAINT readings_n_check");
    Api::of(&node).ok("POST /queue/replay", &json!({ "name": NAME }));
    until_queue(&node, NAME, |queue| queue["messages"] == 0 && queue["dead_letters"] == bad.len() - 1);
    assert_eq!(server.sql("SELECT n FROM readings ORDER BY arrival"), format!("{written}\n-1"));
}

/// A trial tries its sample against the types and constraints of the table, and leaves no row.
#[test]
fn a_trial_finds_a_value_that_does_not_fit() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE readings (celsius float8 CHECK (celsius < 100))");
    let keys = json!({ "table": "readings", "columns": { "celsius": "${payload}" } });
    let (node, config) = (nodes::one("", &[]), super::config(&server.url("admin"), keys));
    for (payload, fits) in [("21.5", true), ("21,5", false), ("200", false)] {
        let trial = json!({ "config": config, "message": { "topic": "t/a", "payload": payload } });
        let result = Api::of(&node).ok("POST /connector/test", &trial);
        assert!(result["target_problem"].is_null() && result["sample_problem"].is_null() == fits, "{result}");
    }
    assert_eq!(server.sql("SELECT count(*) FROM readings"), "0");
}

#[test]
fn a_number_in_a_column_for_times_is_a_unix_time_or_a_dead_letter() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE times (n serial, zoned timestamptz, plain timestamp, day date, list timestamptz[])");
    let keys = "table = 'times'\n\
                columns = { zoned = '${json.t}', plain = '${json.t}', day = '${json.t}', list = '[${json.t}]' }";
    let node = nodes::one(&connector(&server.url("admin"), keys), &[]);
    let good = [
        ("1800000102", "08:01:42"),
        ("\"1800000102\"", "08:01:42"),
        ("1800000102.25", "08:01:42.25"),
        ("1.800000102e9", "08:01:42"),
        ("1800000102003", "08:01:42.003"),
        ("1800000102000004", "08:01:42.000004"),
        ("1800000102000005000", "08:01:42.000005"),
        ("20270115", "00:00:00"),
    ];
    let bad = ["0", "120304", "86400101", "-180000010", "202701150801"];
    publish(&node, good.iter().map(|it| it.0).chain(bad).map(|time| ("t/1", format!("{{\"t\":{time}}}"))));
    assert_eq!(until_empty(&node, NAME)["dead_letters"], bad.len());
    let rows = server.sql("SELECT plain, day, zoned = plain AT TIME ZONE 'UTC', list[1] = zoned FROM times ORDER BY n");
    assert_eq!(rows, good.map(|(_, time)| format!("2027-01-15 {time}|2027-01-15|t|t")).join("\n"));
}

#[test]
fn a_unix_time_inside_text_or_a_nested_type_is_never_read_as_a_date() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE DOMAIN moment AS timestamp; CREATE TABLE times (one moment, list moment[], span tsrange)");
    let keys = "table = 'times'\ncolumns = { one = '${json.one?}', list = '${json.list?}', span = '${json.span?}' }";
    let node = nodes::one(&connector(&server.url("admin"), keys), &[]);
    let good = r#"{"one":"20270115T080142.250000000","list":[1800000102],"span":"[2027-01-15,)"}"#;
    let bad = [
        r#"{"one":"1800000102Z"}"#,
        r#"{"one":"@1800000102"}"#,
        r#"{"list":"{1800000102}"}"#,
        r#"{"span":[1800000102,1800000103]}"#,
    ];
    publish(&node, bad.into_iter().chain([good]).map(|payload| ("t/1", payload.to_owned())));
    assert_eq!(until_empty(&node, NAME)["dead_letters"], bad.len());
    let rows = server.sql("SELECT one, list[1], lower(span) FROM times");
    assert_eq!(rows, "2027-01-15 08:01:42.25|2027-01-15 08:01:42|2027-01-15 00:00:00");
}

#[test]
fn a_whole_number_fits_an_integer_in_any_notation() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE counts (one bigint, list int8[])");
    let keys = "table = 'counts'\ncolumns = { one = '${json.0}', list = '${json}' }";
    let node = nodes::one(&connector(&server.url("admin"), keys), &[]);
    publish(&node, ["[21.0,3e2]", "[21.5]", "[\"off\"]", "[9007199254740993.0]"].map(|payload| ("t/a", payload)));
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 2);
    assert_eq!(server.sql("TABLE counts ORDER BY 1"), "21|{21,300}\n9007199254740993|{9007199254740993}");
}

#[test]
fn a_row_without_a_table_partition_is_blamed_only_when_most_others_pass() {
    let Some(server) = Server::new() else { return };
    server
        .sql("CREATE TABLE days (day int) PARTITION BY LIST (day); CREATE TABLE d PARTITION OF days FOR VALUES IN (1)");
    let keys = "paused = true\ntable = 'days'\ncolumns.day = '${payload}'";
    let node = nodes::one(&connector(&server.url("admin"), keys), &[]);
    publish(&node, ["1", "2", "1", "2"].map(|day| ("t/a", day)));
    reconfigure(&node, "paused = true", "");
    assert_eq!(nodes::until_state(&node, NAME, "held", "no partition")["dead_letters"], 0);
    assert_eq!(server.sql("SELECT count(*) FROM days"), "1");
    publish(&node, [("t/a", "1"); 2]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 2);
    assert_eq!(server.sql("SELECT count(*) FROM days"), "4");
}
