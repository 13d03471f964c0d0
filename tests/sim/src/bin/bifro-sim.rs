//! The simulator's command line. `bifro-sim --seed S --minutes M [--seeds N] [--nodes N]` simulates Raft groups with
//! seeds S, S+1, …, `bifro-sim services --seed S …` whole brokers, and `bifro-sim control --seed S …` the control
//! plane. Exits with status 1 at the first violation.
#![expect(clippy::print_stdout, reason = "a report on standard output is what the program is for")]

use bifro_sim::services::costs::{Costs, Traffic};
use bifro_sim::{Kind, Options, Report, control, minimise, services, simulate};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand};
use std::fmt::Display;
use std::process::ExitCode;
use std::time::Instant;
use tracing_subscriber::filter::LevelFilter;

/// Simulates whole clusters in virtual time.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    what: Option<What>,
    #[command(flatten)]
    raft: Raft,
}

/// What to simulate, if not Raft groups by themselves.
#[derive(Debug, Subcommand)]
enum What {
    /// The services with their clients, over real membership, Raft groups and hosts
    Services(Services),
    /// The control plane: records, quotas, the deletion of tenants and the choice of readers
    Control(Control),
    /// What a node sends when idle, for a subscription and during a failover
    Costs {
        /// Nodes of the cluster, 3 to 200
        #[arg(value_parser = clap::value_parser!(u64).range(3..=200))]
        nodes: u64,
    },
}

#[derive(Debug, Args)]
struct Raft {
    #[command(flatten)]
    seeds: Seeds,
    /// Virtual minutes of each
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Nodes of the cluster, 1 to 64
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=64))]
    nodes: u64,
    /// Kinds of fault to leave out
    #[arg(long, value_delimiter = ',', value_parser = one_of(&Kind::ALL))]
    without: Vec<Kind>,
}

#[derive(Debug, Args)]
struct Services {
    #[command(flatten)]
    seeds: Seeds,
    /// Episodes of each. An episode has 40 virtual seconds of faults, then the recovery
    #[arg(long, default_value_t = 1)]
    episodes: u64,
    /// Nodes of the cluster, 1 to 200. More than 5 are in three zones, and join after the first 5
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=200))]
    nodes: u64,
    /// Kinds of fault to leave out
    #[arg(long, value_delimiter = ',', value_parser = one_of(&services::Kind::ALL))]
    without: Vec<services::Kind>,
    /// A scenario to run instead of random episodes
    #[arg(long, value_parser = one_of(&services::Script::ALL))]
    script: Option<services::Script>,
    /// Add a queue with its readers. By seed, it has room, refuses publishers when full, or drops its oldest entries
    #[arg(long, conflicts_with = "script")]
    queue: bool,
    /// Go on after a violation, and count them
    #[arg(long)]
    go_on: bool,
    /// A mistake to plant in the broker, the services or the queue, by its name in their `mutation.rs`
    #[cfg(feature = "mutations")]
    #[arg(long)]
    plant: Option<String>,
}

#[derive(Debug, Args)]
struct Control {
    #[command(flatten)]
    seeds: Seeds,
    /// Virtual minutes of each
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Nodes of the cluster, 1 to 16
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=16))]
    nodes: u64,
    /// Kinds of fault to leave out
    #[arg(long, value_delimiter = ',', value_parser = one_of(&control::Kind::ALL))]
    without: Vec<control::Kind>,
    /// A mistake to plant in the protocols, by its name in their `mutation.rs`
    #[cfg(feature = "mutations")]
    #[arg(long)]
    plant: Option<String>,
}

#[derive(Clone, Copy, Debug, Args)]
struct Seeds {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Seeds to run
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Tell everything that happens from this virtual second on, on standard error
    #[arg(long, value_name = "SECOND")]
    narrate_from: Option<u64>,
}

impl Seeds {
    const fn all(self) -> std::ops::Range<u64> {
        self.seed..self.seed.saturating_add(self.seeds)
    }
}

/// Parses one of these names. The help lists them.
fn one_of<K: Copy + Send + Sync>(all: &'static [(K, &'static str)]) -> impl TypedValueParser<Value = K> {
    PossibleValuesParser::new(all.iter().map(|(_, name)| *name))
        .map(move |name| all.iter().find(|(_, known)| *known == name).expect("the parser has checked it").0)
}

fn main() -> ExitCode {
    let Arguments { what, raft } = Arguments::parse();
    if let Some(What::Costs { nodes }) = what {
        print_costs(nodes as usize);
        return ExitCode::SUCCESS;
    }
    // Silence panics: violations are printed below, and minimising a failure causes more of them.
    std::panic::set_hook(Box::new(|_| {}));
    match what {
        Some(What::Services(services)) => run_services(services),
        Some(What::Control(control)) => run_control(control),
        _ => run_raft(raft),
    }
}

fn run_raft(Raft { seeds, minutes, nodes, without }: Raft) -> ExitCode {
    let options = Options { without, narrate_from: seeds.narrate_from, ..Options::new(nodes as usize, minutes) };
    let (begin, mut total, mut traces) = (Instant::now(), Report::default(), 0_u64);
    for seed in seeds.all() {
        match simulate(seed, &options) {
            Ok(passed) => {
                total.add(&passed.report);
                traces = traces.rotate_left(1) ^ passed.trace;
            }
            Err(failure) => {
                print_failure(&*failure, options.narrate_from.is_none().then(|| minimise(&failure)));
                return ExitCode::FAILURE;
            }
        }
    }
    print!("{total}");
    conclude(seeds, traces, seeds.seeds * minutes * 60, begin);
    ExitCode::SUCCESS
}

fn run_services(arguments: Services) -> ExitCode {
    let Services { seeds, episodes, nodes, without, script, queue, go_on, .. } = arguments;
    if seeds.narrate_from.is_some() {
        // Interleave the services' log with the narration.
        tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG).without_time().with_writer(std::io::stderr).init();
    }
    let mut options = services::Options::new(nodes as usize, episodes);
    (options.without, options.script, options.narrate_from) = (without, script, seeds.narrate_from);
    options.has_queue = queue;
    #[cfg(feature = "mutations")]
    if let Some(name) = arguments.plant.filter(|name| !options.plant(name)) {
        eprintln!("there is no such mistake: {name}");
        return ExitCode::from(2);
    }
    let (begin, mut total, mut traces) = (Instant::now(), services::Report::default(), 0_u64);
    let (mut of_queue, mut seconds, mut failures) = (services::QueueReport::default(), 0, 0);
    for seed in seeds.all() {
        match services::simulate(seed, &options) {
            Ok(passed) => {
                total.add(&passed.report);
                traces = traces.rotate_left(1) ^ passed.trace;
                of_queue.add(&passed.queue);
                seconds += passed.seconds;
            }
            Err(failure) if go_on => {
                failures += 1;
                println!("{failure}");
            }
            Err(failure) => {
                print_failure(&*failure, options.narrate_from.is_none().then(|| services::minimise(&failure)));
                return ExitCode::FAILURE;
            }
        }
    }
    print!("{total}");
    if queue {
        print!("{of_queue}");
    }
    conclude(seeds, traces, seconds, begin);
    if failures > 0 {
        println!("{failures} violations");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_control(arguments: Control) -> ExitCode {
    let Control { seeds, minutes, nodes, without, .. } = arguments;
    let mut options = control::Options::new(nodes as usize, minutes);
    (options.without, options.narrate_from) = (without, seeds.narrate_from);
    #[cfg(feature = "mutations")]
    if let Some(name) = arguments.plant.filter(|name| !options.plant(name)) {
        eprintln!("there is no such mistake: {name}");
        return ExitCode::from(2);
    }
    let (begin, mut total, mut traces, mut seconds) = (Instant::now(), control::Report::default(), 0_u64, 0);
    for seed in seeds.all() {
        match control::simulate(seed, &options) {
            Ok(passed) => {
                total.add(&passed.report);
                traces = traces.rotate_left(1) ^ passed.trace;
                seconds += passed.seconds;
            }
            Err(failure) => {
                print_failure(&*failure, options.narrate_from.is_none().then(|| control::minimise(&failure)));
                return ExitCode::FAILURE;
            }
        }
    }
    print!("{total}");
    conclude(seeds, traces, seconds, begin);
    ExitCode::SUCCESS
}

fn print_costs(nodes: usize) {
    let Costs { idle, subscription, node, zone } = services::costs::measure(0, nodes);
    let text = |Traffic { messages, bytes }| format!("{messages:.0} messages, {:.1} KB", bytes / 1e3);
    println!("an idle node, each second: {}", text(idle));
    println!("a subscription, all nodes: {}", text(subscription));
    for (what, (took, sent)) in [("a node", node), ("a zone", zone)] {
        println!("{what} is killed: all ranges have leaders after {took:.2?}; each survivor: {}", text(sent));
    }
}

fn print_failure<F: Display>(failure: &F, least: Option<F>) {
    println!("{failure}");
    if let Some(least) = least {
        println!("leaving out what it does not need:\n{least}");
    }
}

fn conclude(seeds: Seeds, traces: u64, seconds: u64, begin: Instant) {
    let real = begin.elapsed().as_secs_f64();
    println!("{traces:>#12x} trace");
    println!(
        "{} seeds, {} virtual minutes in {real:.1} s: {:.0} times real time",
        seeds.seeds,
        seconds / 60,
        seconds as f64 / real
    );
}
