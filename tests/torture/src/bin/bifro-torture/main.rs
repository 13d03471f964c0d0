//! `bifro-torture --minutes M [--seed S]` runs seeds S, S+1, … At the first violation it prints a command that
//! reproduces it, and exits with 1.
#![expect(clippy::print_stdout, reason = "a report on standard output is what the program is for")]

mod symbols;

use bifro_torture::life::{Tally, live};
use bifro_torture::plan::{Life, Options};
use bifro_torture::scenario::Scenario;
use bifro_torture::step;
use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

/// Tests the real storage under crashes, power cuts, and full or broken disks, and verifies all data after each start.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    what: Option<What>,
    /// For how long
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// The first seed; by the clock if absent
    #[arg(long)]
    seed: Option<u64>,
    /// The maximum number of seeds, each with a directory of its own. Leaves out the scenarios, unless one is named
    #[arg(long)]
    lives: Option<u64>,
    /// Where directories are made; several hundred MB are needed. Memory (/dev/shm) will do: power cuts are simulated
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    #[command(flatten)]
    options: Options,
    /// Go on after a violation, and count them
    #[arg(long)]
    go_on: bool,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Run one process in an existing directory, to examine a violation
    Step(Step),
}

#[derive(Debug, Args)]
struct Step {
    /// The seed of the life
    #[arg(long)]
    seed: u64,
    /// Which process
    #[arg(long)]
    number: u64,
    /// The life's directory
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    options: Options,
    /// Inject no fault
    #[arg(long)]
    quiet: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.what {
        Some(What::Step(Step { seed, number, dir, options, quiet })) => {
            step::run(&dir, Life::new(seed, options), number, quiet);
            ExitCode::SUCCESS
        }
        None => torture(&arguments),
    }
}

/// The lives to run. Unless the command asks for particular ones, a scenario precedes the random work of each seed.
fn lives(arguments: &Arguments, first: u64) -> impl Iterator<Item = (u64, Options)> {
    let Arguments { options, lives, .. } = *arguments;
    let is_mixed = lives.is_none()
        && options.scenario.is_none()
        && options.aim.is_none()
        && options.nodes == 1
        && options.power_cuts.is_none();
    (first..first.saturating_add(lives.unwrap_or(u64::MAX))).flat_map(move |seed| {
        let scenario = is_mixed.then(|| Options { scenario: Some(Scenario::of_seed(seed)), ..options });
        scenario.into_iter().chain([options]).map(move |options| (seed, options))
    })
}

fn torture(arguments: &Arguments) -> ExitCode {
    let clock = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_secs());
    let first = arguments.seed.unwrap_or_else(clock);
    let until = Instant::now() + Duration::from_secs_f64(arguments.minutes * 60.0);
    let program = std::env::current_exe().expect("the program has a path");
    println!("seeds from {first}");
    let (mut tally, mut violations) = (Tally::default(), 0);
    for (seed, options) in lives(arguments, first) {
        if Instant::now() >= until {
            break;
        }
        let suffix = if options.scenario.is_some() { "-scenario" } else { "" };
        let dir = arguments.dir.join(format!("bifro-torture-{}-{seed}{suffix}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory that can be written to");
        if let Err(violation) = live(&program, &dir, (seed, options), until, &mut tally) {
            violations += 1;
            println!("{violation}");
            if !arguments.go_on {
                break;
            }
        } else {
            let _left_over = std::fs::remove_dir_all(&dir);
        }
    }
    println!("{tally}; {violations} violations");
    if violations > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
