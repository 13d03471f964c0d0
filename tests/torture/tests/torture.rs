//! A few lives of a few seconds, with the program itself: what `cargo test` runs of the torture.

use bifro_torture::scenario::Scenario;
use clap::ValueEnum;
use std::process::Command;

fn assert_clean(arguments: &[&str]) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_bifro-torture"));
    command.args(arguments).args(["--minutes", "0.1", "--lives", "1", "--dir"]).arg(dir.path());
    let run = command.output().expect("the program runs");
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
}

/// Whatever ends a process, the next one has all that was acknowledged.
#[test]
fn nothing_acknowledged_is_lost_whatever_ends_the_process() {
    // The second goes through the services.
    for seed in ["2", "3"] {
        assert_clean(&["--seed", seed]);
    }
}

#[test]
fn every_scenario_passes() {
    for scenario in Scenario::value_variants().iter().filter_map(Scenario::to_possible_value) {
        assert_clean(&["--seed", "1", "--scenario", scenario.get_name()]);
    }
}

#[test]
fn three_nodes_outlast_one_bad_disk_and_power_cuts_of_all() {
    assert_clean(&["--seed", "1", "--nodes", "3", "--aim", "any", "--damage"]);
    assert_clean(&["--seed", "1", "--nodes", "3", "--power-cuts", "100"]);
}

/// The seed cuts the power before the first checkpoint, on a file system that forgets unsynced names.
#[test]
fn a_new_base_outlasts_a_power_cut() {
    assert_clean(&["--seed", "101", "--scenario", "torn-purge", "--strict"]);
}
