//! Soak test: runs real brokers for minutes or hours under gigabytes of uneven load, with all kinds of restart,
//! changing core counts, clock jumps and, in a cluster, long outages of one node. A model of each session tracks the
//! acknowledged messages.
//!
//! `soak [--minutes M] [--cluster] [--shards N] [--seed S] [--releases]`, as `scripts/soak.sh` builds and runs it. It
//! prints a line per restart and fails if anything was lost, duplicated or reordered, if a start was refused, or if
//! memory, disk, open files, the time to start or the longest pause grow without bound.

mod clients;
mod model;
mod nodes;

use bifro_tests::curve;
use clients::Fleet;
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str = "soak [--minutes M] [--cluster] [--shards N] [--seed S] [--releases]";

/// The command-line options.
#[derive(Clone, Copy, Debug)]
struct Plan {
    time: Duration,
    nodes: usize,
    /// Without it, a node has one or two shards, chosen anew at each restart.
    shards: Option<u16>,
    seed: u64,
    /// After an orderly stop, a node often returns with the previous release.
    changes_releases: bool,
}

impl Plan {
    fn of(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let seed = u64::from(std::process::id());
        let mut plan = Self { time: Duration::from_secs(180), nodes: 1, shards: None, seed, changes_releases: false };
        while let Some(argument) = arguments.next() {
            let mut number = || {
                let text = arguments.next().unwrap_or_default();
                text.parse::<u64>().map_err(|_| format!("{argument} wants a number, and got \"{text}\""))
            };
            match argument.as_str() {
                "--minutes" => plan.time = Duration::from_secs(60 * number()?),
                "--seed" => plan.seed = number()?,
                "--shards" => plan.shards = Some(u16::try_from(number()?).map_err(|_| "too many shards")?),
                "--cluster" => plan.nodes = 3,
                "--releases" => plan.changes_releases = true,
                _ => return Err(format!("unknown: {argument}; {USAGE}")),
            }
        }
        Ok(plan)
    }
}

fn main() -> ExitCode {
    match Plan::of(std::env::args().skip(1)).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            eprintln!("FAILED: {fault}");
            ExitCode::FAILURE
        }
    }
}

fn run(plan: Plan) -> Result<(), String> {
    eprintln!("seed {}; the order of events also depends on time", plan.seed);
    let fleet = Fleet::new(plan.nodes);
    let (clients, weather) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| clients::run(&fleet, plan.seed));
        // A panic here prints the log of the broker that failed to start. Catch it, so that the clients stop waiting.
        let weather = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| nodes::weather(&fleet, plan)));
        if !matches!(weather, Ok(Ok(_))) {
            fleet.give_up();
        }
        (clients.join(), weather)
    });
    let curve = weather.map_err(|_| "a broker did what it must not, see above".to_owned())??;
    let totals = clients.map_err(|_| "the clients panicked, see above".to_owned())??;
    curve::say(format_args!("{totals}; {} restarts", curve.restarts()));
    match curve.growth() {
        Some(growth) => Err(growth),
        None => Ok(()),
    }
}
