//! Configuration by environment variables, and the configuration of the container image.

use super::command_line::Dir;
use crate::node::auth::{login, password_file};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::{Broker, Client, process};
use std::path::PathBuf;
use toml::{Table, Value};

pub(super) const LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";

/// Starts a broker with two shards and these variables.
pub(super) fn launch(dir: PathBuf, variables: &[(&str, &str)]) -> Broker {
    let mut command = process::broker_command();
    command.envs(variables.iter().copied());
    Broker::launch(command, 2, dir)
}

/// The output of `--print-config` with single blanks, or its errors. An empty `file` is none.
fn print(file: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<String, String> {
    let dir = Dir::new();
    let mut command = process::broker_command();
    command.current_dir(&dir.0).env_clear().envs(variables.iter().copied()).arg("--print-config").args(flags);
    if !file.is_empty() {
        dir.write("node.toml", file);
        command.args(["--config", "node.toml"]);
    }
    let output = command.output().expect("it runs");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
}

fn values(file: &str, variables: &[(&str, &str)]) -> Table {
    print(file, variables, &[]).expect("a valid configuration").parse().expect("TOML")
}

fn flatten(name: &str, value: &Value, variables: &mut Vec<(String, String)>) {
    match value {
        Value::Table(table) => {
            table.iter().for_each(|(key, value)| flatten(&format!("{name}__{key}"), value, variables));
        }
        Value::Array(array) if array.iter().any(Value::is_table) => {
            array.iter().enumerate().for_each(|(index, value)| flatten(&format!("{name}__{index}"), value, variables));
        }
        Value::String(text) => variables.push((name.to_uppercase(), text.clone())),
        other => variables.push((name.to_uppercase(), other.to_string())),
    }
}

#[test]
fn every_key_of_the_reference_can_be_set_by_a_variable() {
    let reference = include_str!("../../../../cmd/node.toml").replace("Authorization", "authorization");
    let reference = reference.replace("X-Site", "x-site");
    let lines =
        reference.lines().map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line));
    let from_file = values(&lines.collect::<Vec<_>>().join("\n"), &[]);
    let mut variables = Vec::new();
    from_file.iter().for_each(|(table, value)| flatten(&format!("BIFRO_{table}"), value, &mut variables));
    assert!(variables.len() > 200);
    let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(values("", &variables), from_file);
    assert!(print("", &[("BIFRO_AUTH__JWT__SECRET_FILE", "secret")], &[]).is_ok(), "shown as an alternative");
}

#[test]
fn a_flag_wins_over_a_variable_and_that_over_the_file_and_each_is_named() {
    let file = "[node]\ncores = 1\nspin_us = 1\npin = false\n[tenant.Acme-EU]\nmaximum_qos = 0\n";
    let variables = [
        ("BIFRO_NODE__CORES", "2"),
        ("BIFRO_NODE__SPIN_US", "2"),
        ("BIFRO_NODE__DATA_DIR", "2026"),
        ("BIFRO_ADMIN__HOSTS", "['a', 'b']"),
        ("BIFRO_TENANT__ACME_EU__MAXIMUM_QOS", "1"),
        ("BIFRO_TENANT_DEFAULTS__SEND_MAXIMUM", "5"),
    ];
    let printed = print(file, &variables, &["--cores", "3"]).expect("valid");
    for (expected, count) in [
        ("cores = 3 # --cores", 1),
        ("spin_us = 2 # BIFRO_NODE__SPIN_US", 1),
        ("pin = false # node.toml:4", 1),
        ("drain_per_s = 1000 # default", 1),
        ("data_dir = \"2026\" # BIFRO_NODE__DATA_DIR", 1),
        ("hosts = [\"a\", \"b\"] # BIFRO_ADMIN__HOSTS", 1),
        ("maximum_qos = 1 # BIFRO_TENANT__ACME_EU__MAXIMUM_QOS", 1),
        ("send_maximum = 5 # BIFRO_TENANT_DEFAULTS__SEND_MAXIMUM", 2),
    ] {
        assert_eq!(printed.lines().filter(|line| *line == expected).count(), count, "{expected} in\n{printed}");
    }
}

#[test]
fn lists_are_replaced_and_tables_are_merged() {
    let variables = [
        ("BIFRO_LISTENER", "[{ protocol = 'unix', path = 's' }]"),
        ("BIFRO_LISTENER__0__MODE", "0o600"),
        ("BIFRO_TENANT", "{ 'a.b' = { maximum_qos = 1 } }"),
    ];
    let tenant = "[tenant.'a.b']\nsend_maximum = 3\n";
    let expected = format!("{tenant}maximum_qos = 1\n[[listener]]\nprotocol = 'unix'\npath = 's'\nmode = 0o600");
    assert_eq!(values(&format!("{LISTENER}{LISTENER}{tenant}"), &variables), values(&expected, &[]));
    let seed = [("BIFRO_CLUSTER", "{}"), ("BIFRO_ROLES__MQTT", "false")];
    assert_eq!(values("", &seed), values("[cluster]\n[roles]\nmqtt = false", &[]));
}

#[test]
fn a_mistake_names_the_variable_and_the_remedy() {
    for (name, value, expected) in [
        ("BIFRO_NODE_DATA_DIR", "x", "two underscores: did you mean BIFRO_NODE__DATA_DIR?"),
        ("BIFRO__NODE__DATA__DIR", "x", "did you mean BIFRO_NODE__DATA_DIR?"),
        ("BIFRO_AUTH_PASSWORD_FILE", "x", "did you mean BIFRO_AUTH__PASSWORD_FILE__PATH?"),
        ("BIFRO_NODE__DATA_DIR", "\"/x\"", "remove the quotes"),
        ("BIFRO_NODE__DATA_DIR", "'data'", "remove the quotes"),
        ("BIFRO_NODE__DATA_DIR", "data\r", "ends with a carriage return"),
        ("BIFRO_NODE__CORES", "010", "octal is written 0o660"),
        ("BIFRO_NODE__COERS", "1", "unknown key: did you mean BIFRO_NODE__CORES?"),
        ("BIFRO_LISTENER_1_BIND", "x", "did you mean BIFRO_LISTENER__1__BIND?"),
        ("BIFRO_LISTENER__BIND", "x", "did you mean BIFRO_LISTENER__0__BIND?"),
        ("BIFRO_TENANT__ACME__MAXIMUM_QSO", "1", "did you mean BIFRO_TENANT__ACME__MAXIMUM_QOS?"),
        ("BIFRO_CLUSTER__SECRET", "hunter2", "did you mean BIFRO_CLUSTER__SECRET_FILE?"),
        ("BIFRO_LISTENER__0__PORT", "1", "unknown key"),
        ("BIFRO_NODE__CORES", "5000", "node.cores: 5000 is out of range"),
        ("BIFRO_NODE__CORES", "", "expected a whole number"),
        ("BIFRO_NODE__PIN", "yes", "expected true or false"),
        ("BIFRO_LOG__LEVEL", "loud", "log.level: unknown variant `loud`"),
        ("BIFRO_CLUSTER__SEEDS", "a:1,b:1", "expected a TOML list"),
        ("BIFRO_LISTENER__7__BIND", ":1", "the next one is 2"),
        ("BIFRO_LISTENER__2__BIND", ":1", "listener[2]: missing field `protocol`"),
        ("BIFRO_LISTENER__0", "{ bnid = 1 }", "listener[0].bnid: unknown field"),
        ("BIFRO_LISTENER__0__AUTH", "['configured', 'anonymous']", "cannot be combined"),
        ("BIFRO_AUTH__HTTP__HEADERS", "hunter2", "expected a TOML table"),
        ("BIFRO_AUTH__HTTP__HEADERS__X_FILE", "absent", "absent: cannot be read"),
    ] {
        let error = print("", &[(name, value)], &[]).expect_err(name);
        assert!(error.starts_with(&format!("bifro-uring: {name}: ")) && error.contains(expected), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
    let public = print("", &[("BIFRO_LISTENER__0__BIND", ":1883")], &[]).expect_err("it must state its auth");
    assert!(public.contains("listener[0].auth: missing"), "{public}");
}

#[test]
fn variables_of_other_programs_are_ignored() {
    let names =
        ["BIFRO_SEED", "BIFRO_CLUSTER", "BIFRO_URING_SERVICE_HOST", "BIFRO_ADMIN_PORT", "BIFRO_A__B_PORT_1_TCP"];
    assert_eq!(values("", &names.map(|name| (name, "1"))), values("", &[]));
}

#[test]
fn a_reload_keeps_the_variables_and_reads_secret_files_again() {
    let variables = [
        ("BIFRO_TENANT_DEFAULTS__MAXIMUM_QOS", "1"),
        ("BIFRO_LISTENER__0__AUTH", "['anonymous', 'http']"),
        ("BIFRO_AUTH__HTTP__URL", "http://127.0.0.1:0/unused"),
        ("BIFRO_AUTH__HTTP__HEADERS__X_API_KEY_FILE", "token"),
    ];
    let broker = launch(Broker::directory(LISTENER, &[("token", b"secret\n")]), &variables).until_ready();
    assert!(broker.reload().contains("reload done"));
    assert_eq!(Client::connect(broker.tcp(), Version::V5, "c").subscribe("t", QoS::ExactlyOnce), 1);
    std::fs::remove_file(broker.dir.join("token")).expect("it exists");
    assert!(broker.reload().contains("X_API_KEY_FILE: token: cannot be read"));
}

#[test]
fn the_image_refuses_clients_until_one_of_two_variables_is_set() {
    let image = include_str!("../../../../scripts/package/image/node.toml");
    assert_eq!(values(image, &[])["listener"][0]["bind"].as_str(), Some("0.0.0.0:1883"));
    let users = ("BIFRO_AUTH__PASSWORD_FILE__PATH", "passwords");
    let everybody = ("BIFRO_AUTH__ANONYMOUS__LOOPBACK_ONLY", "false");
    let passwords = password_file(&["alice"]);
    for (setting, expected) in [(None, [false; 3]), (Some(users), [false, true, false]), (Some(everybody), [true; 3])] {
        let dir = Broker::directory("", &[("passwords", &passwords)]);
        std::fs::write(dir.join("node.toml"), image).expect("a file");
        let binds = ["BIFRO_LISTENER__0__BIND", "BIFRO_LISTENER__1__BIND", "BIFRO_ADMIN__BIND"];
        let mut variables = binds.map(|name| (name, "127.0.0.1:0")).to_vec();
        variables.extend([
            ("BIFRO_NODE__DATA_DIR", "data"),
            ("BIFRO_STORE__RANGES", "2"),
            ("BIFRO_LOG__FORMAT", "json"),
        ]);
        variables.extend(setting);
        let broker = launch(dir, &variables).until_ready();
        let clients = [None, Some(("alice", "alice-password")), Some(("alice", "wrong"))];
        assert_eq!(clients.map(|client| login(broker.tcp(), Version::V5, "visitor", client).is_ok()), expected);
        for about in ["all clients of", "visitor"].iter().filter(|_| setting.is_none()) {
            broker.wait_for_log(about, |line| [about, users.0, everybody.0].iter().all(|part| line.contains(part)));
        }
    }
}
