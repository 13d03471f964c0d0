//! `compare`: brokers side by side. Each round starts them afresh, and each run has a fresh generator on other CPUs.
//! Runs alternate the brokers, so that background load affects all of them alike.

use crate::options::CompareOptions;
use crate::report::{Report, grouped};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Log lines shown when a broker exits unexpectedly.
const LOG_LINES: usize = 20;

/// From this many runs on, the table shows the middle half of the ratios instead of their range.
const QUARTILES_FROM: usize = 12;

/// How long a broker may take to listen, and to end.
const BROKER_WAIT: Duration = Duration::from_secs(15);

/// The name of the first broker's runs without TLS, in a comparison by TLS.
const PLAIN: &str = "plain TCP";

/// The configuration file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Rounds; each starts every broker once per scenario.
    pub rounds: u32,
    /// Runs of each broker in a round. The shorter and the more they are, the less a machine's changes of speed count.
    pub repeats: Option<u32>,
    /// Seconds to measure.
    pub duration_s: f64,
    /// Seconds of load before measuring.
    pub warm_up_s: f64,
    /// CPU of the broker.
    pub broker_cpus: Vec<usize>,
    /// CPUs of the generator.
    pub generator_cpus: Vec<usize>,
    /// Brokers; ratios are to the first.
    #[serde(rename = "broker")]
    pub brokers: Vec<Broker>,
    /// Scenarios.
    #[serde(rename = "scenario")]
    pub scenarios: Vec<Scenario>,
    /// The scenarios go through TLS.
    #[serde(skip)]
    pub tls: bool,
}

impl Config {
    fn repeats_of(&self, scenario: &Scenario) -> u32 {
        scenario.repeats.or(self.repeats).unwrap_or(1).max(1)
    }

    fn check_ports(&self) -> Result<(), CompareError> {
        if self.scenarios.iter().all(|scenario| self.repeats_of(scenario) == 1) {
            return Ok(());
        }
        let mut users = BTreeMap::new();
        for broker in &self.brokers {
            for port in [broker.port].into_iter().chain(broker.tls_port.filter(|&port| port != broker.port)) {
                if let Some(other) = users.insert(port, &broker.name) {
                    return Err(CompareError::SamePort(other.clone(), broker.name.clone()));
                }
            }
        }
        Ok(())
    }
}

/// How to start a broker. In command and configuration `{port}`, `{tls_port}`, `{dir}` (a fresh directory), `{config}`
/// (its configuration file) and `{bin}` (the directory of this program) are replaced. The directory holds `cert.pem`
/// and `key.pem`, a self-signed certificate for P-256.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    /// Its name.
    pub name: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Port it is to listen on.
    pub port: u16,
    /// Port on which it is to take TLS.
    pub tls_port: Option<u16>,
    /// It is left out if its program is not installed.
    #[serde(default)]
    pub optional: bool,
    /// Content of its configuration file.
    #[serde(default)]
    pub config: String,
    /// It is driven without TLS in any case.
    #[serde(skip)]
    pub is_plain: bool,
}

impl Broker {
    /// Why it cannot take part.
    fn obstacle(&self, tls: bool) -> Option<String> {
        let program = self.command.first().map_or("", String::as_str);
        // Joining an absolute path gives that path.
        let path = std::env::var_os("PATH").unwrap_or_default();
        if self.optional && !std::env::split_paths(&path).any(|dir| dir.join(program).is_file()) {
            return Some(format!("there is no `{program}` in PATH"));
        }
        (tls && self.tls_port.is_none()).then(|| "it has no tls_port".to_owned())
    }

    fn address(&self, tls: bool) -> SocketAddr {
        ([127, 0, 0, 1], self.tls_port.filter(|_| tls).unwrap_or(self.port)).into()
    }
}

/// What to run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Its name.
    pub name: String,
    /// Subcommand and options, as on the command line.
    pub run: String,
    /// Seconds to measure, if not the file's.
    pub duration_s: Option<f64>,
    /// Seconds of load before measuring, if not the file's.
    pub warm_up_s: Option<f64>,
    /// Runs of each broker in a round, if not the file's.
    pub repeats: Option<u32>,
    /// Seconds between the start of the brokers and their first run.
    #[serde(default)]
    pub settle_s: f64,
}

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
    /// Two brokers that are to run at the same time have the same port.
    #[error("{0} and {1} have the same port, but `repeats` keeps both running: give each its own")]
    SamePort(String, String),
    /// Nothing to run.
    #[error("no such scenario or broker")]
    Nothing,
}

fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> CompareError {
    let what = what.into();
    move |source| CompareError::Io { what, source }
}

/// A running broker, stopped when dropped.
struct Running {
    child: Child,
    dir: PathBuf,
}

impl Running {
    fn start(broker: &Broker, cpus: &[usize], tls: bool) -> Result<Self, CompareError> {
        let dir = std::env::temp_dir().join(format!("bifro-compare-{}-{}", std::process::id(), broker.name));
        fs::create_dir_all(&dir).map_err(failed(format!("{}", dir.display())))?;
        write_certificate(&dir).map_err(failed("the broker's certificate"))?;
        let config = dir.join("broker.conf");
        let bin = std::env::current_exe().map_err(failed("this binary"))?.with_file_name("");
        let fill = |text: &str| {
            let text = text.replace("{port}", &broker.port.to_string()).replace("{bin}", &bin.to_string_lossy());
            let text = text.replace("{tls_port}", &broker.address(true).port().to_string());
            text.replace("{dir}", &dir.to_string_lossy()).replace("{config}", &config.to_string_lossy())
        };
        fs::write(&config, fill(&broker.config)).map_err(failed(format!("{}", config.display())))?;
        let log = fs::File::create(dir.join("log")).map_err(failed("the broker's log"))?;
        let program = fill(broker.command.first().map_or("", String::as_str));
        let mut command = Command::new(fs::canonicalize(&program).unwrap_or_else(|_| program.clone().into()));
        command.args(broker.command.iter().skip(1).map(|argument| fill(argument))).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let cpus = cpus.to_vec();
        // SAFETY: between fork and exec only sched_setaffinity is called, on memory the child has its own copy of.
        unsafe { command.pre_exec(move || pin(&cpus)) };
        let child = command.spawn().map_err(failed(program))?;
        let mut running = Self { child, dir };
        running.wait_until_listening(broker, broker.address(tls))?;
        Ok(running)
    }

    fn wait_until_listening(&mut self, broker: &Broker, address: SocketAddr) -> Result<(), CompareError> {
        let deadline = Instant::now() + BROKER_WAIT;
        while TcpStream::connect_timeout(&address, Duration::from_millis(100)).is_err() {
            let is_gone = self.child.try_wait().ok().flatten().is_some();
            if is_gone || Instant::now() > deadline {
                return Err(CompareError::NotListening(broker.name.clone(), address.port()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        end(&mut self.child, libc::SIGTERM);
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn write_certificate(dir: &Path) -> io::Result<()> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).map_err(io::Error::other)?;
    fs::write(dir.join("cert.pem"), made.cert.pem())?;
    fs::write(dir.join("key.pem"), made.signing_key.serialize_pem())
}

fn pin(cpus: &[usize]) -> io::Result<()> {
    // SAFETY: a cpu_set_t of zeros is an empty set; it outlives the call, and CPU_SET checks its bounds.
    let result = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Starts each broker, and runs `scenario` against them in turn as often as it is to be repeated.
fn run_round(
    config: &Config,
    scenario: &Scenario,
    mut on_report: impl FnMut(&Broker, Report),
) -> Result<(), CompareError> {
    let repeats = config.repeats_of(scenario);
    // By port, so that the first broker's process also serves the runs without TLS.
    let mut kept = BTreeMap::new();
    for _ in 0..repeats {
        for broker in &config.brokers {
            let mut running = match kept.remove(&broker.port) {
                Some(running) => running,
                None => {
                    let running = Running::start(broker, &config.broker_cpus, config.tls)?;
                    std::thread::sleep(Duration::try_from_secs_f64(scenario.settle_s).unwrap_or_default());
                    running
                }
            };
            on_report(broker, run_once(config, broker, scenario, &mut running)?);
            if repeats > 1 {
                kept.insert(broker.port, running);
            }
        }
    }
    Ok(())
}

/// Runs `scenario` against a broker, which must survive it.
fn run_once(
    config: &Config,
    broker: &Broker,
    scenario: &Scenario,
    running: &mut Running,
) -> Result<Report, CompareError> {
    let report = drive(config, broker, scenario, running);
    match running.child.try_wait() {
        Ok(Some(status)) => {
            let log = fs::read_to_string(running.dir.join("log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(LOG_LINES).collect();
            let log = last.into_iter().rev().collect::<Vec<_>>().join("\n");
            Err(CompareError::Ended { broker: broker.name.clone(), scenario: scenario.name.clone(), status, log })
        }
        _ => report,
    }
}

/// System calls of `broker` per message received in `scenario`: a run of its own, since tracing slows the broker down.
fn count_system_calls(config: &Config, broker: &Broker, scenario: &Scenario) -> Result<f64, CompareError> {
    let running = Running::start(broker, &config.broker_cpus, config.tls)?;
    let summary = running.dir.join("strace");
    let mut strace = Command::new("strace");
    strace.args(["-c", "-f", "-p", &running.child.id().to_string(), "-o"]).arg(&summary);
    let mut strace = strace.stderr(Stdio::null()).spawn().map_err(failed("strace"))?;
    let report = drive(config, broker, scenario, &running);
    end(&mut strace, libc::SIGINT);
    let calls = strace_total(&fs::read_to_string(&summary).unwrap_or_default());
    Ok(calls as f64 / report?.findings.received.max(1) as f64)
}

/// Calls in the last line of `strace -c`: share, seconds, microseconds per call, calls, perhaps errors, `total`.
fn strace_total(summary: &str) -> u64 {
    let total = summary.lines().find(|line| line.trim_end().ends_with(" total"));
    total.and_then(|line| line.split_whitespace().nth(3)?.parse().ok()).unwrap_or(0)
}

/// Signals a child and waits for it; kills it if that takes too long.
fn end(child: &mut Child, signal: i32) {
    if let Ok(pid) = i32::try_from(child.id()) {
        // SAFETY: no pointers; the child has not been waited for, so the pid is still its own.
        unsafe { libc::kill(pid, signal) };
    }
    let deadline = Instant::now() + BROKER_WAIT;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() > deadline {
            let _ = child.kill();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Runs the generator against a broker that listens.
fn drive(config: &Config, broker: &Broker, scenario: &Scenario, running: &Running) -> Result<Report, CompareError> {
    let json = running.dir.join("result.json");
    let cpus: Vec<String> = config.generator_cpus.iter().map(ToString::to_string).collect();
    let exe = std::env::current_exe().map_err(failed("this binary"))?;
    let mut command = Command::new(exe);
    command.args(scenario.run.split_whitespace());
    let tls = config.tls && !broker.is_plain;
    command.args(["--target", &broker.address(tls).to_string()]);
    if tls {
        command.args(["--tls", "--insecure"]);
    }
    command.args(["--target-pid", &running.child.id().to_string()]);
    command.args(["--cores", &cpus.len().to_string(), "--cpus", &cpus.join(",")]);
    command.args(["--duration", &scenario.duration_s.unwrap_or(config.duration_s).to_string()]);
    command.args(["--warm-up", &scenario.warm_up_s.unwrap_or(config.warm_up_s).to_string(), "--json"]).arg(&json);
    let generator_cpus = config.generator_cpus.clone();
    // SAFETY: as for the broker. The coordinating thread is to stay off the broker's CPU too.
    unsafe { command.pre_exec(move || pin(&generator_cpus)) };
    let output = command.stdin(Stdio::null()).output().map_err(failed("bifro-bench"))?;
    let text = fs::read(&json).unwrap_or_default();
    serde_json::from_slice(&text).map_err(|_| CompareError::NoResult {
        scenario: scenario.name.clone(),
        broker: broker.name.clone(),
        reason: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// A column of the comparison.
type Metric = (&'static str, fn(&Report) -> f64);

const METRICS: [Metric; 7] = [
    ("msg/s", |report| report.received_per_s),
    ("msg/CPU-s", |report| report.received_per_cpu_s),
    ("p50 µs", |report| report.latency.p50_us),
    ("p99 µs", |report| report.latency.p99_us),
    ("p99.9 µs", |report| report.latency.p999_us),
    ("RSS/conn B", |report| report.rss_per_connection),
    ("gen CPUs", |report| report.generator_cpus),
];

/// The median, or 0 for an empty slice. With an even count, the mean of the middle two.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (low, high) = (sorted.len().saturating_sub(1) / 2, sorted.len() / 2);
    sorted.get(low).zip(sorted.get(high)).map_or(0.0, |(low, high)| f64::midpoint(*low, *high))
}

/// The range of a few values, or the middle half of many, whose extremes say little.
fn spread(values: &[f64]) -> (f64, f64) {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let cut = if sorted.len() < QUARTILES_FROM { 0 } else { sorted.len() / 4 };
    let middle = &sorted[cut..sorted.len() - cut];
    middle.first().zip(middle.last()).map_or((0.0, 0.0), |(low, high)| (*low, *high))
}

/// Results by scenario and broker, in the order of the runs.
type Results = BTreeMap<String, BTreeMap<String, Vec<Report>>>;

#[derive(Serialize)]
struct Outcome<'a> {
    results: &'a Results,
}

/// Runs the comparison and returns its table. `on_progress` receives a progress line for each run.
///
/// # Errors
/// If the configuration is wrong, a broker does not start, or a run has no result.
pub fn compare(options: &CompareOptions, on_progress: &dyn Fn(&str)) -> Result<String, CompareError> {
    let mut config = read(&options.config, options)?;
    let mut results = Results::new();
    let mut table = String::new();
    config.brokers.retain(|broker| {
        let Some(obstacle) = broker.obstacle(options.tls) else { return true };
        let _ = writeln!(table, "{} is LEFT OUT: {obstacle}", broker.name);
        false
    });
    table.lines().for_each(on_progress);
    if config.scenarios.is_empty() || config.brokers.is_empty() {
        return Err(CompareError::Nothing);
    }
    config.check_ports()?;
    if config.tls {
        config.brokers.push(Broker { name: PLAIN.to_owned(), is_plain: true, ..config.brokers[0].clone() });
    }
    for scenario in &config.scenarios {
        for round in 1..=config.rounds {
            run_round(&config, scenario, |broker, report| {
                let failures = report.failures.join("; ");
                let rate = grouped(report.received_per_s);
                on_progress(&format!("{} round {round} {}: {rate} /s {failures}", scenario.name, broker.name));
                let of_scenario = results.entry(scenario.name.clone()).or_default();
                of_scenario.entry(broker.name.clone()).or_default().push(report);
            })?;
        }
        put_scenario(&mut table, &config, scenario, &results[&scenario.name]);
        for broker in config.brokers.iter().filter(|_| options.syscalls) {
            let calls = count_system_calls(&config, broker, scenario)?;
            let _ = writeln!(table, "{:<24}{calls:>16.3} system calls per message", broker.name);
        }
    }
    if let Some(path) = &options.json {
        let text = serde_json::to_vec_pretty(&Outcome { results: &results }).map_err(io::Error::other);
        text.and_then(|text| fs::write(path, text)).map_err(failed(format!("{}", path.display())))?;
    }
    Ok(table)
}

fn read(path: &Path, options: &CompareOptions) -> Result<Config, CompareError> {
    let text = fs::read_to_string(path).map_err(failed(format!("{}", path.display())))?;
    let mut config: Config = toml::from_str(&text)
        .map_err(|source| CompareError::Config { path: path.display().to_string(), source: Box::new(source) })?;
    let is_chosen = |chosen: &[String], name: &str| chosen.is_empty() || chosen.iter().any(|one| one == name);
    config.scenarios.retain(|scenario| is_chosen(&options.only, &scenario.name));
    config.brokers.retain(|broker| is_chosen(&options.brokers, &broker.name));
    config.rounds = options.rounds.unwrap_or(config.rounds);
    if let Some(duration_s) = options.duration {
        config.duration_s = duration_s;
        config.scenarios.iter_mut().for_each(|scenario| scenario.duration_s = None);
    }
    config.tls = options.tls;
    Ok(config)
}

/// Appends the medians of a scenario, and the first broker's ratios to the others with their spread over the runs.
fn put_scenario(table: &mut String, config: &Config, scenario: &Scenario, results: &BTreeMap<String, Vec<Report>>) {
    let _ = writeln!(table, "\n{}: {}", scenario.name, scenario.run);
    let runs = results.values().next().map_or(0, Vec::len);
    let spread_is = if runs < QUARTILES_FROM { "range" } else { "middle half" };
    let _ = writeln!(table, "runs of each: {runs}; medians, and the {spread_is} of the ratios");
    let _ = write!(table, "{:<24}", "");
    for (name, _) in METRICS {
        let _ = write!(table, "{name:>16}");
    }
    table.push('\n');
    let values = |broker: &Broker, metric: fn(&Report) -> f64| -> Vec<f64> {
        results[&broker.name].iter().map(metric).collect()
    };
    for broker in &config.brokers {
        let _ = write!(table, "{:<24}", broker.name);
        for (_, metric) in METRICS {
            let _ = write!(table, "{:>16.1}", median(&values(broker, metric)));
        }
        let failed = results[&broker.name].iter().filter(|report| !report.is_good()).count();
        let _ =
            writeln!(table, "{}", if failed > 0 { format!("  {failed} runs FAILED a check") } else { String::new() });
    }
    let Some((first, others)) = config.brokers.split_first() else { return };
    for other in others {
        let _ = write!(table, "{:<24}", format!("{} / {}", first.name, other.name));
        for (_, metric) in METRICS {
            let pairs = values(first, metric).into_iter().zip(values(other, metric));
            let ratios: Vec<f64> = pairs.filter(|(_, of)| *of > 0.0).map(|(ratio, of)| ratio / of).collect();
            let (low, high) = spread(&ratios);
            let text =
                if ratios.is_empty() { "-".into() } else { format!("{:.2} [{low:.2}-{high:.2}]", median(&ratios)) };
            let _ = write!(table, "{text:>17}");
        }
        table.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_of_odd_and_even_numbers() {
        assert!((median(&[3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median(&[4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < f64::EPSILON);
        assert!(median(&[]).abs() < f64::EPSILON);
    }

    #[test]
    fn the_spread_of_many_values_is_their_middle_half() {
        let values: Vec<f64> = (1..=12).rev().map(f64::from).collect();
        assert_eq!([spread(&values), spread(&values[1..]), spread(&[])], [(4.0, 9.0), (1.0, 11.0), (0.0, 0.0)]);
    }

    #[test]
    fn brokers_may_share_a_port_only_without_repeats() {
        let mut config: Config = toml::from_str(include_str!("../compare.toml")).expect("valid");
        assert!(config.check_ports().is_ok());
        config.brokers[2].port = config.brokers[0].port;
        let refusal = config.check_ports().expect_err("both run at once").to_string();
        assert!(refusal.starts_with("bifro-uring and mosquitto have the same port"), "{refusal}");
        config.scenarios.iter_mut().for_each(|scenario| scenario.repeats = Some(1));
        assert!(config.check_ports().is_ok());
    }

    #[test]
    fn the_total_of_strace_is_its_calls() {
        let line = "100.00    0.004532           2      1945        12 total";
        assert_eq!(strace_total(&format!("% time seconds\n------\n{line}\n")), 1945);
        assert_eq!(strace_total("100.00    0.004532           2      1945           total"), 1945);
        assert_eq!(strace_total(""), 0);
    }

    #[test]
    fn the_comparison_of_the_repository_can_be_read() {
        let config: Config = toml::from_str(include_str!("../compare.toml")).expect("valid");
        assert_eq!(
            config.brokers.iter().map(|broker| broker.name.as_str()).collect::<Vec<_>>(),
            ["bifro-uring", "flashmq", "mosquitto", "limit"]
        );
        for scenario in &config.scenarios {
            let words = ["bifro-bench"].into_iter().chain(scenario.run.split_whitespace());
            assert!(<crate::options::Cli as clap::Parser>::try_parse_from(words).is_ok(), "{}", scenario.name);
        }
    }
}
