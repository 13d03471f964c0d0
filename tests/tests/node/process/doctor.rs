//! `bifroctl doctor`.

use super::command_line::Dir;
use super::container::under;
use super::environment::LISTENER;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::foreign::has;
use bifro_tests::seccomp::{self, Action, IO_URING};
use bifro_tests::{Broker, Client};
use serde_json::json;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The report on the `node.toml` in `dir`, which must end with `exit_code`.
#[track_caller]
pub(super) fn doctor(mut bifroctl: Command, dir: &Path, exit_code: i32) -> String {
    let output = bifroctl.args(["doctor", "--config", "node.toml"]).current_dir(dir).output().expect("it runs");
    // Some systems keep their temporary files in memory.
    let is_in_memory = String::from_utf8_lossy(&output.stdout).contains("FAIL  file system");
    assert_eq!(output.status.code(), Some(if is_in_memory { 1 } else { exit_code }), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
pub(super) fn assert_line(report: &str, start: &str, text: &str) {
    assert!(report.lines().any(|line| line.starts_with(start) && line.contains(text)), "{start} {text}:\n{report}");
}

fn with(variable: &str) -> Command {
    under(&["env", variable], "bifroctl")
}

#[test]
fn a_good_machine_passes_and_nothing_is_left_behind() {
    let dir = Dir(Broker::directory(&format!("{LISTENER}[[listener]]\nprotocol = \"unix\"\npath = \"s\""), &[]));
    let report = doctor(with("BIFRO_STORE__DISK_RESERVE_MIB=16777216"), &dir.0, 0);
    assert_line(&report, "ok    data directory", "will be created");
    assert_line(&report, "warn  disk space", "make room");
    assert!(report.contains("median"), "{report}");
    assert_eq!(std::fs::read_dir(&dir.0).expect("a directory").count(), 1);
}

#[test]
fn without_the_broker_of_its_release_the_doctor_says_what_it_has_not_checked() {
    let dir = Dir(Broker::directory(LISTENER, &[]));
    let copy = |to: &str| {
        // A copy that this process writes could be busy while another test forks.
        let original = bifro_tests::process::binaries().join("bifroctl");
        assert!(Command::new("cp").arg(original).arg(dir.0.join(to)).status().expect("cp runs").success());
    };
    let report = || doctor(Command::new(dir.0.join("bifroctl")), &dir.0, 0);
    copy("bifroctl");
    assert_line(&report(), "warn  configuration", "bifro-uring cannot be run");
    std::os::unix::fs::symlink("/bin/true", dir.0.join("bifro-uring")).expect("a link");
    assert_line(&report(), "warn  configuration", "bifro-uring is of another release");
}

#[test]
fn what_stops_a_node_fails_and_a_fallback_only_warns() {
    if !has(&["prlimit"]) {
        return;
    }
    let dir = Dir(Broker::directory(LISTENER, &[]));
    for (mode, exit_code, start) in [("auto", 0, "warn  back end"), ("io_uring", 1, "FAIL  back end")] {
        let mut command = with(&format!("BIFRO_NODE__IO={mode}"));
        seccomp::refuse(&mut command, &IO_URING, Action::Kill);
        assert_line(&doctor(command, &dir.0, exit_code), start, "io_uring_setup is refused");
    }
    for (command, start, text) in [
        (with("BIFRO_NODE_IO=epoll"), "FAIL  configuration", "did you mean BIFRO_NODE__IO?"),
        (with("BIFRO_ACL__FILE=absent"), "FAIL  configuration", "cannot be read"),
        (with("BIFRO_NODE__DATA_DIR=node.toml/data"), "FAIL  data directory", "is not a directory"),
        (under(&["prlimit", "--nofile=64"], "bifroctl"), "FAIL  descriptors", "LimitNOFILE="),
    ] {
        assert_line(&doctor(command, &dir.0, 1), start, text);
    }
    let small_files = under(&["prlimit", "--fsize=10000000"], "bifroctl");
    assert_line(&doctor(small_files, &dir.0, 0), "warn  other limits", "LimitFSIZE=");
}

#[test]
fn a_running_node_holds_its_ports_and_directory_and_answers_as_a_seed() {
    let config = format!("{LISTENER}[cluster]\nbind = \"127.0.0.1:0\"\n");
    let broker = Broker::start_with(1, &config, &[]);
    let mut command = with(&format!("BIFRO_LISTENER__0__BIND={}", broker.tcp()));
    command.env("BIFRO_CLUSTER__BIND", broker.address("cluster").to_string());
    let report = doctor(command, &broker.dir, 1);
    assert_line(&report, "FAIL  listener", "another process");
    assert_line(&report, "FAIL  cluster ports", "another process");
    assert_line(&report, "FAIL  data directory", &format!("in use by process {}", broker.pid()));

    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let (live, silent) = (broker.address("cluster"), socket.local_addr().expect("it is bound"));
    let dir = Dir(Broker::directory(&config, &[]));
    let report = doctor(with(&format!("BIFRO_CLUSTER__SEEDS=['{live}', '{silent}']")), &dir.0, 0);
    assert_line(&report, "ok    seed", &format!("{live} answers"));
    assert_line(&report, "warn  seed", &format!("{silent} does not answer"));
}

#[test]
fn an_interrupted_wait_for_a_seed_goes_on() {
    let seed = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    seed.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    let dir = Dir(Broker::directory(&format!("{LISTENER}[cluster]\nbind = \"127.0.0.1:0\"\n"), &[]));
    let mut command = with(&format!("BIFRO_CLUSTER__SEEDS=['{}']", seed.local_addr().expect("it is bound")));
    command.args(["doctor", "--config", "node.toml"]).current_dir(&dir.0).stdout(Stdio::piped());
    let bifroctl = command.spawn().expect("it runs");
    seed.recv(&mut [0]).expect("a probe");
    for signal in [libc::SIGSTOP, libc::SIGCONT].repeat(5) {
        // SAFETY: the process is a child that nobody has waited for, so the id is still its own.
        unsafe { libc::kill(bifroctl.id().cast_signed(), signal) };
        std::thread::sleep(Duration::from_millis(20));
    }
    let report = bifroctl.wait_with_output().expect("it ends").stdout;
    assert_line(&String::from_utf8_lossy(&report), "warn  seed", "does not answer (timed out)");
}

#[test]
fn a_limit_of_the_address_space_is_named_and_the_budget_follows() {
    if !has(&["prlimit"]) {
        return;
    }
    let dir = Dir(Broker::directory(LISTENER, &[]));
    let report = doctor(under(&["prlimit", "--as=2097152000"], "bifroctl"), &dir.0, 0);
    assert_line(&report, "warn  other limits", "RLIMIT_AS or RLIMIT_DATA is 2000 MiB");
    assert_line(&report, "ok    memory", "a budget of 1200 MiB");
    assert_line(&doctor(with("A=b"), &dir.0, 0), "ok    other limits", "");
}

#[test]
fn a_data_directory_in_memory_fails() {
    let dir = Dir(Broker::directory(LISTENER, &[]));
    let report = doctor(with("BIFRO_NODE__DATA_DIR=/dev/shm/bifro-absent"), &dir.0, 1);
    assert_line(&report, "FAIL  file system", "a reboot loses");
}

#[test]
fn a_setting_without_effect_stops_the_doctor_and_the_node() {
    let config = format!("{LISTENER}[auth.password_file]\npath = \"passwords\"\n");
    let dir = Broker::directory(&config, &[("passwords", b"")]);
    assert_line(&doctor(with("A=b"), &dir, 1), "FAIL  configuration", "checks no client");
    let mut broker = Broker::launch(under(&["env"], "bifro-uring"), 1, dir);
    assert_eq!(broker.wait(bifro_tests::PATIENCE).code(), Some(1));
}

#[test]
fn a_node_of_the_previous_release_is_asked_what_an_upgrade_would_refuse() {
    let Some(previous) = bifro_tests::release::released() else { return };
    let node = Broker::begin_as(&previous, 1, LISTENER, &[]).until_ready();
    let (api, dir) = (Api::of(&node), Dir(Broker::directory(LISTENER, &[])));
    let examine = || {
        let mut command = api.command(&["doctor", "--config", "node.toml"]);
        command.args(["--url", &node.address("admin").to_string()]).current_dir(&dir.0);
        String::from_utf8(command.output().expect("it runs").stdout).expect("text")
    };
    assert_line(&examine(), "ok    upgrade", "shows nothing");

    let connector = json!({ "name": "c", "kind": "kafka", "url": "kafka://127.0.0.1:1", "filters": ["in/#"],
        "key": "${json.id}", "paused": true });
    api.ok("PUT /connector", &connector);
    let rules = ["allow subscribe $queue/named", "allow all dollar #"];
    api.ok("PUT /rules", &json!({ "scope": "tenant", "rules": rules }));
    let _workers = [("named", QoS::AtMostOnce), ("broad", QoS::AtLeastOnce)].map(|(name, qos)| {
        api.ok("PUT /queue", &json!({ "name": name, "filters": [name] }));
        let mut worker = Client::connect(node.tcp(), Version::V5, name);
        assert_eq!(worker.subscribe(&format!("$queue/{name}"), qos), qos as u8);
        worker
    });
    std::fs::write(dir.0.join("node.toml"), "[admin]\nmetrics_need_key = false\n").expect("it is writable");
    let report = examine();
    assert_line(&report, "FAIL  configuration", "no longer exists");
    assert_line(&report, "FAIL  connector", "set partitions = 1. Do that before the upgrade");
    assert_line(&report, "FAIL  worker", "\"named\" of \"default\" would get no jobs");
    assert_line(&report, "FAIL  worker", "\"broad\" of \"default\" would be denied");
    assert_eq!(report.matches("FAIL  worker").count(), 2, "{report}");
}

#[test]
fn a_removed_key_hides_no_warning_about_logins() {
    let broker = Broker::start(1, "");
    let file = broker.dir.join("old.toml");
    let config = "[admin]\nmetrics_need_key = true\n[auth.jwt]\nsecret_file = 'key'\n[auth.database]\n\
                  url = 'postgres://127.0.0.1:1/users'\nuser_query = 'SELECT * FROM u WHERE n = ${username}'";
    std::fs::write(&file, config).expect("a file");
    let mut bifroctl = Command::new(bifro_tests::process::binaries().join("bifroctl"));
    bifroctl.args(["doctor", "--url", &broker.address("admin").to_string(), "--config"]).arg(&file);
    let report = String::from_utf8(bifroctl.output().expect("it runs").stdout).expect("text");
    assert_line(&report, "FAIL  configuration", "metrics_need_key");
    assert_line(&report, "warn  logins", "audience");
    assert_line(&report, "warn  logins", "bans and rules of another spelling");
}

#[test]
fn a_tenant_whose_plan_is_missing_is_named() {
    let broker = Broker::start(1, "[tenant.acme]\nplan = 'small'");
    let mut bifroctl = Command::new(bifro_tests::process::binaries().join("bifroctl"));
    bifroctl.args(["doctor", "--url", &broker.address("admin").to_string()]).current_dir(&broker.dir);
    let report = String::from_utf8(bifroctl.output().expect("it runs").stdout).expect("text");
    assert_line(&report, "FAIL  plan", "no plan \"small\"");
}
