//! What a unit costs at 1, 10 and 100 times the usual size: `scripts/growth.sh` builds and runs this.
//!
//! `growth [--cluster] [--short] [NAME…]` runs all cases by default: on one node, and on three nodes with two shards
//! each. For each step and size it prints the CPU time and memory of all nodes per unit, and the longest turn. It fails
//! if a unit costs more than twice as much at the largest size as at the smallest, or if a client waits more than
//! 50 ms. It measures CPU time, so other load on the machine matters little.
//!
//! `--cluster` leaves out the single node. `--short` compares only the CPU time, at 1 and 30 times the usual size. It
//! alternates between the two sizes, and judges each step by the round with the median growth.

#![expect(clippy::print_stdout, reason = "a report on standard output is what the program is for")]

mod cases;
mod meter;
mod site;

use cases::CASES;
use meter::{Cost, Step};
use site::Shape;
use std::process::ExitCode;
use std::time::Duration;

/// Multiples of the typical size.
const FACTORS: &[usize] = &[1, 10, 100];
const SHORT_FACTORS: &[usize] = &[1, 30];

/// A step at the usual size takes milliseconds, and the speed of a shared machine can halve within seconds.
const SHORT_ROUNDS: usize = 7;

/// The longest allowed wait for other clients, in CPU time.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Differences per unit below these thresholds are noise.
const CPU_NOISE: Duration = Duration::from_micros(3);
const BYTES_NOISE: f64 = 256.0;

fn main() -> ExitCode {
    let mut wanted: Vec<String> = std::env::args().skip(1).collect();
    let mut has_flag = |flag: &str| wanted.extract_if(.., |one| one == flag).count() > 0;
    let shapes: &[Shape] = if has_flag("--cluster") { &[Shape::Cluster] } else { &[Shape::Alone, Shape::Cluster] };
    let is_short = has_flag("--short");
    if let Some(unknown) = wanted.iter().find(|one| CASES.iter().all(|(name, ..)| name != one)) {
        eprintln!("there is no case {unknown}; the cases are {}", CASES.map(|(name, ..)| name).join(", "));
        return ExitCode::from(2);
    }
    let mut faults = Vec::new();
    for (name, usual, run) in
        CASES.iter().filter(|(name, ..)| wanted.is_empty() || wanted.iter().any(|one| one == name))
    {
        for &shape in shapes {
            let (factors, rounds) = if is_short { (SHORT_FACTORS, SHORT_ROUNDS) } else { (FACTORS, 1) };
            let round = |_| factors.iter().map(|factor| run(shape, usual * factor)).collect();
            let rounds: Vec<Vec<_>> = (0..rounds).map(round).collect();
            for (at, Step { what, .. }) in rounds[0][0].iter().enumerate() {
                println!("{name}, {shape:?}: {what}");
                let costs = median_costs(&rounds, at);
                costs.iter().for_each(|cost| println!("    {cost}"));
                let (small, large) = (costs[0], costs[costs.len() - 1]);
                let fault = cpu_grown(small, large).or_else(|| rest_grown(small, large).filter(|_| !is_short));
                faults.extend(fault.map(|fault| format!("{name}, {shape:?}: {what}: {fault}")));
            }
        }
    }
    for fault in &faults {
        eprintln!("FAILED: {fault}");
    }
    if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The costs of one step at each size, from the round in which its CPU time has the median growth.
fn median_costs(rounds: &[Vec<Vec<Step>>], step: usize) -> Vec<&Cost> {
    let mut costs: Vec<Vec<_>> =
        rounds.iter().map(|sizes| sizes.iter().map(|steps| &steps[step].cost).collect()).collect();
    let growth = |sizes: &[&Cost]| sizes[sizes.len() - 1].cpu_each().div_duration_f64(sizes[0].cpu_each());
    costs.sort_by(|one, other| growth(one).total_cmp(&growth(other)));
    costs.swap_remove(costs.len() / 2)
}

/// Describes the CPU time, if it grows faster than the size.
fn cpu_grown(small: &Cost, large: &Cost) -> Option<String> {
    (large.cpu_each() > 2 * small.cpu_each() + CPU_NOISE)
        .then(|| format!("{:?} of processor time each, with few {:?}", large.cpu_each(), small.cpu_each()))
}

/// Describes the memory if it grows faster than the size, or a wait that is too long.
fn rest_grown(small: &Cost, large: &Cost) -> Option<String> {
    if large.bytes_each() > 2.0 * small.bytes_each().max(0.0) + BYTES_NOISE {
        return Some(format!("{:.0} bytes each, with few {:.0}", large.bytes_each(), small.bytes_each()));
    }
    (large.pause > PAUSE_MAX).then(|| format!("others wait for {:?}", large.pause))
}
