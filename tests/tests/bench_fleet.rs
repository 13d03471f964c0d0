//! Runs `bifro-bench fleet` briefly against the real broker.

use bifro_tests::process::{Broker, binaries};
use serde_json::Value;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Runs a small fleet with the words of `line`. The broker stands for two nodes. Returns exit code, result and page.
fn fleet(line: &str) -> (Option<i32>, Value, String) {
    let broker = Broker::start(2, "");
    // A driver that answers with the number of its calls.
    let driver = broker.dir.join("count");
    std::fs::write(&driver, "#!/bin/sh\necho >> calls\nwc -l < calls\n").expect("it is written");
    std::fs::set_permissions(&driver, Permissions::from_mode(0o755)).expect("it exists");
    let target = broker.tcp();
    let common = format!("fleet --devices 60 --connected 20 --watch 1 --target {target} --target {target}");
    let output = Command::new(binaries().join("bifro-bench"))
        .args(common.split(' ').chain(line.split(' ')))
        .args(["--target-pid", &broker.pid().to_string(), "--json", "fleet.json", "--html", "fleet.html"])
        .current_dir(&broker.dir)
        .output()
        .expect("the generator runs");
    let read = |name| std::fs::read_to_string(broker.dir.join(name)).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), serde_json::from_str(&read("fleet.json")).expect("JSON"), read("fleet.html"))
}

#[test]
fn every_group_is_checked_and_the_devices_of_a_failed_node_are_counted_apart() {
    let (code, result, page) = fleet("--driver true freeze:2");
    assert_eq!(code, Some(0), "{result}");
    assert_eq!(result["cost"]["subscriptions"], 180);
    for group in &result["groups"].as_array().expect("groups")[1..] {
        assert!(group["acknowledged"].as_u64() > Some(0), "{group}");
    }
    let (calm, freeze) = (&result["events"][0], &result["events"][1]);
    assert!(calm["commands_s"].is_f64() && calm["stranded_commands_s"].is_null(), "{calm}");
    assert!(freeze["commands_s"].is_f64() && freeze["stranded_commands_s"].is_f64(), "{freeze}");
    assert_eq!(page.matches(">freeze:2</text>").count(), 8, "two plots for each group have the mark");
}

#[test]
fn the_driver_counts_the_elections_of_each_event() {
    let (code, result, _) = fleet("--driver ./count --elections wait:0");
    assert_eq!(code, Some(0), "{result}");
    assert_eq!([&result["events"][0]["elections"], &result["events"][1]["elections"]], [2, 3]);
}

#[test]
fn an_event_that_does_not_happen_ends_the_run_as_a_failure() {
    let (code, result, _) = fleet("--driver false kill:2 start:2");
    assert_eq!(code, Some(1), "{result}");
    assert_eq!(result["failure"], "kill:2: the driver failed: exit status: 1");
    assert_eq!(result["events"].as_array().map(Vec::len), Some(2));
}

#[test]
fn a_fault_is_measured_for_each_group_and_no_device_uses_its_node() {
    let (code, result, _) = fleet("--driver true --fault 2 --settle 1 sick:spin:2 cure:spin:2 freeze:2");
    assert_eq!(code, Some(0), "{result}");
    let (sick, freeze) = (&result["events"][1], &result["events"][3]);
    assert!((0..4).all(|group| sick["waits"][group]["p99_ms"].is_f64()), "{sick}");
    assert!(freeze["stranded_commands_s"].is_null(), "{freeze}");
}

#[test]
fn maintenance_checks_every_kind_of_packet_and_fails_for_a_long_wait() {
    for (wait_max, expected) in [(5_000, 0), (0, 1)] {
        let (code, result, _) = fleet(&format!("--maintenance --wait-max {wait_max} --driver true stop:2"));
        let groups = &result["maintenance"]["groups"];
        assert_eq!(code, Some(expected), "{result}");
        for kind in ["connect", "subscribe", "qos0", "qos1", "qos2", "shared", "broadcasts", "wills"] {
            assert!(groups[kind]["checked"].as_u64() > Some(0) && groups[kind]["lost"] == 0, "{kind}: {groups}");
        }
    }
}

#[test]
fn a_broadcast_reaches_connected_and_absent_receivers() {
    let (code, result, _) = fleet("--receivers 5 --absent 5 --expect broadcast:lost<=0 broadcast:1 collect:5 load:1");
    assert_eq!(code, Some(0), "{result}");
    let (code, result, _) = fleet("--absent 5 --patience 2 collect:3");
    assert_eq!(code, Some(1), "{result}");
    assert_eq!(result["failure"], "collect:3: 3 receivers lack the broadcast, and 0 copies were damaged");
}

/// The driver does nothing, so the wills that a kill would cause are missing.
#[test]
fn a_missed_target_fails_the_run() {
    let targets = "--expect pause:wills<=0 --expect kill:missing_wills<=0";
    let (code, result, _) =
        fleet(&format!("--all-kinds --rate 20 --patience 3 {targets} --driver true pause:1:1 kill:2"));
    assert_eq!(code, Some(1), "{result}");
    assert_eq!([0, 1].map(|nth| &result["targets"][nth]["is_met"]), [true, false]);
    assert_eq!(result["targets"][1]["worst"], 11.0, "ten devices and an idle client");
}
