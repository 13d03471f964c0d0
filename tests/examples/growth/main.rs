//! What a unit costs at 1, 10 and 100 times the usual size: `scripts/growth.sh` builds and runs this.
//!
//! `growth [NAME…]` runs all cases by default. For each step and size it prints the broker's CPU time and memory per
//! unit, and the longest turn. It fails if a unit costs more than twice as much at the largest size as at the smallest,
//! or if a client waits more than 50 ms. It measures CPU time, so other load on the machine matters little.

#![expect(clippy::print_stdout, reason = "a report on standard output is what the program is for")]

mod cases;
mod meter;

use cases::CASES;
use meter::{Cost, Step};
use std::process::ExitCode;
use std::time::Duration;

/// Multiples of the typical size.
const FACTORS: [usize; 3] = [1, 10, 100];

/// The longest allowed wait for other clients, in CPU time.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Differences per unit below these thresholds are noise.
const CPU_NOISE: Duration = Duration::from_micros(3);
const BYTES_NOISE: f64 = 256.0;

fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let mut faults = Vec::new();
    for (name, usual, run) in CASES {
        if !wanted.is_empty() && !wanted.iter().any(|one| one == name) {
            continue;
        }
        let sizes = FACTORS.map(|factor| run(usual * factor));
        for (at, Step { what, .. }) in sizes[0].iter().enumerate() {
            let costs = [0, 1, 2].map(|size: usize| &sizes[size][at].cost);
            println!("{name}: {what}\n    {}", costs.map(ToString::to_string).join("\n    "));
            faults.extend(grown(costs).map(|fault| format!("{name}: {what}: {fault}")));
        }
    }
    for fault in &faults {
        eprintln!("FAILED: {fault}");
    }
    if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Describes a cost that grows faster than the size, if there is one.
fn grown([small, _, large]: [&Cost; 3]) -> Option<String> {
    if large.cpu_each() > 2 * small.cpu_each() + CPU_NOISE {
        return Some(format!("{:?} of processor time each, with few {:?}", large.cpu_each(), small.cpu_each()));
    }
    if large.bytes_each() > 2.0 * small.bytes_each().max(0.0) + BYTES_NOISE {
        return Some(format!("{:.0} bytes each, with few {:.0}", large.bytes_each(), small.bytes_each()));
    }
    (large.pause > PAUSE_MAX).then(|| format!("others wait for {:?}", large.pause))
}
