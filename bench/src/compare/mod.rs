//! `compare`: brokers side by side. Each round starts them afresh, and each run has a fresh generator on other CPUs.
//! Runs alternate the brokers, so that background load affects all of them alike.

mod config;
mod markdown;
mod processes;
mod setups;
mod table;

pub use config::{Broker, Config, Scenario};
pub use table::median;

use crate::options::CompareOptions;
use crate::report::{Report, figure, grouped};
use processes::{Running, count_system_calls};
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

/// The name of the first broker's runs without TLS, in a comparison by TLS.
const PLAIN: &str = "plain TCP";

/// Why a comparison failed.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    /// A file or process operation failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
    /// The configuration is invalid.
    #[error("{path}: {source}")]
    Config {
        /// The file.
        path: String,
        /// What is wrong with it.
        source: Box<toml::de::Error>,
    },
    /// A broker does not listen.
    #[error("{0} does not listen on port {1}")]
    NotListening(String, u16),
    /// A broker exited unexpectedly.
    #[error("{broker} ended during {scenario} ({status}); the end of its log:\n{log}")]
    Ended {
        /// The broker.
        broker: String,
        /// The scenario.
        scenario: String,
        /// Its exit status.
        status: std::process::ExitStatus,
        /// The end of its log.
        log: String,
    },
    /// A run without a result.
    #[error("no result of {scenario} with {broker}: {reason}")]
    NoResult {
        /// The scenario.
        scenario: String,
        /// The broker.
        broker: String,
        /// Why.
        reason: String,
    },
    /// The configuration, with the command line, makes no sense.
    #[error("{path}: {reason}")]
    Invalid {
        /// The file.
        path: String,
        /// What is wrong.
        reason: String,
    },
    /// Another server has a broker's port.
    #[error("port {1} of {0} is in use: stop that server, or choose another port")]
    PortTaken(String, u16),
    /// It was told to stop.
    #[error("interrupted")]
    Interrupted,
    /// Nothing to run.
    #[error("no such scenario or broker")]
    Nothing,
}

fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> CompareError {
    let what = what.into();
    move |source| CompareError::Io { what, source }
}

/// Results by scenario and broker, in the order of the runs.
type Results = BTreeMap<String, BTreeMap<String, Vec<Report>>>;

#[derive(Serialize)]
struct Outcome<'a> {
    results: &'a Results,
}

/// What a comparison has found.
#[derive(Debug)]
pub struct Comparison {
    /// For people.
    pub table: String,
    /// Every run has passed its checks.
    pub is_good: bool,
}

/// Runs the comparison to its end and returns its table.
///
/// # Errors
/// As [`compare_until`].
pub fn compare(options: &CompareOptions, on_progress: &dyn Fn(&str)) -> Result<String, CompareError> {
    Ok(compare_until(options, &AtomicBool::new(false), on_progress)?.table)
}

/// Runs the comparison. `on_progress` receives a line for each run. No broker outlives the call.
///
/// # Errors
/// If the configuration is wrong, a broker does not start, a run has no result, or `stop` is set.
pub fn compare_until(
    options: &CompareOptions,
    stop: &AtomicBool,
    on_progress: &dyn Fn(&str),
) -> Result<Comparison, CompareError> {
    let mut config = Config::read(options)?;
    let mut results = Results::new();
    let mut table = String::new();
    let whole = config.clone();
    config.brokers.retain(|broker| {
        let Some(obstacle) = broker.obstacle(&whole) else { return true };
        let _ = writeln!(table, "{} is LEFT OUT: {obstacle}", broker.name);
        false
    });
    table.lines().for_each(on_progress);
    if config.scenarios.is_empty() || config.brokers.is_empty() {
        return Err(CompareError::Nothing);
    }
    if config.tls && !config.has_setups() {
        config.brokers.push(Broker { name: PLAIN.to_owned(), is_plain: true, ..config.brokers[0].clone() });
    }
    if let Some(path) = &options.json {
        // Fail now, not after all runs.
        fs::File::options().create(true).append(true).open(path).map_err(failed(path.display().to_string()))?;
    }
    for scenario in &config.scenarios {
        let mut config = config.clone();
        config.brokers.retain(|broker| !scenario.without.contains(&broker.name));
        if config.brokers.is_empty() {
            continue;
        }
        let of_scenario = results.entry(scenario.name.clone()).or_default();
        for round in 1..=config.rounds {
            run_round(&config, scenario, stop, |broker, report| {
                let (rate, failures) = (grouped(report.received_per_s), report.failures.join("; "));
                let cpu = report.cpu_us().map_or_default(|us| format!(", {} µs each", figure(us)));
                on_progress(&format!("{} round {round} {}: {rate} /s{cpu} {failures}", scenario.name, broker.name));
                of_scenario.entry(broker.name.clone()).or_default().push(report);
            })?;
        }
        if !config.has_setups() {
            table::put_scenario(&mut table, &config, scenario, of_scenario);
        }
        for broker in config.brokers.iter().filter(|_| options.syscalls) {
            let calls = count_system_calls(&config, broker, scenario)?;
            let _ = writeln!(table, "{:<24}{calls:>16.3} system calls per message", broker.name);
        }
    }
    if let Some(path) = &options.json {
        let text = serde_json::to_vec_pretty(&Outcome { results: &results }).map_err(io::Error::other);
        text.and_then(|text| fs::write(path, text)).map_err(failed(format!("{}", path.display())))?;
    }
    if config.has_setups() {
        table += &markdown::tables(&config, &results);
    }
    let is_good = results.values().flat_map(BTreeMap::values).flatten().all(Report::is_good);
    Ok(Comparison { table, is_good })
}

/// Starts each broker, and runs `scenario` against them in turn as often as it is to be repeated.
fn run_round(
    config: &Config,
    scenario: &Scenario,
    stop: &AtomicBool,
    mut on_report: impl FnMut(&Broker, Report),
) -> Result<(), CompareError> {
    let repeats = config.repeats_of(scenario);
    // By port, so that the first broker's process also serves the runs without TLS.
    let mut started = BTreeMap::new();
    for broker in (0..repeats).flat_map(|_| &config.brokers) {
        let running = match started.entry(broker.port) {
            Entry::Occupied(running) => running.into_mut(),
            Entry::Vacant(place) => {
                let running = place.insert(Running::start(config, broker)?);
                std::thread::sleep(Duration::from_secs_f64(scenario.settle_s));
                running
            }
        };
        let report = running.run(config, broker, scenario);
        if stop.load(Ordering::Relaxed) {
            return Err(CompareError::Interrupted);
        }
        match report {
            // One cell must not cost the results of all others.
            Err(error) if config.has_setups() => {
                on_report(broker, Report { failures: vec![error.to_string()], ..Report::default() });
            }
            report => on_report(broker, report?),
        }
        if repeats == 1 {
            started.clear();
        }
    }
    Ok(())
}
