//! Simulates the control plane with a few seeds, as part of every test run. `scripts/ci.sh` runs more.

use bifro_sim::control::{Options, Report, simulate};

/// Runs these seeds; all must pass.
fn run(seeds: std::ops::Range<u64>, options: &Options) -> Report {
    let mut total = Report::default();
    for seed in seeds {
        match simulate(seed, options) {
            Ok(passed) => total.add(&passed.report),
            Err(failure) => panic!("{failure}"),
        }
    }
    total
}

#[test]
fn three_nodes_stay_right_and_everything_that_can_happen_does() {
    let never = Vec::from_iter(run(0..8, &Options::new(3, 4)).counts().into_iter().filter(|(_, count)| *count == 0));
    assert_eq!(never, [], "the faults and the work that were meant to happen");
}

#[test]
fn other_numbers_of_nodes_stay_right() {
    for nodes in [1, 2, 5] {
        assert!(run(0..2, &Options::new(nodes, 3)).deletions > 0);
    }
}

#[test]
fn equal_seeds_give_equal_traces() {
    let passed = |seed| simulate(seed, &Options::new(3, 2)).expect("no violation");
    assert_eq!(passed(1), passed(1));
    assert_ne!(passed(1).trace, passed(2).trace);
}
