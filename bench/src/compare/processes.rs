//! Starts and ends the processes of a comparison: brokers, the generator and strace.

use super::{Broker, CompareError, Config, Scenario, failed};
use crate::meter::{Metrics, get};
use crate::proc::pin;
use crate::report::Report;
use serde::Deserialize;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Log lines shown when a broker exits unexpectedly.
const LOG_LINES: usize = 20;

/// How long a broker may take to start. Dozens of shards may share one busy CPU.
const START_WAIT: Duration = Duration::from_secs(120);

/// Gauges that are 0 on all nodes once a cluster has formed.
const FORMING: [&str; 3] = ["bifro_ranges_unled", "bifro_ranges_moving", "bifro_nodes_unheard"];

/// How long a broker may take to end.
const BROKER_WAIT: Duration = Duration::from_secs(15);

/// The processes of a running broker.
pub(super) struct Running {
    nodes: Vec<Node>,
}

impl Running {
    pub(super) fn start(config: &Config, broker: &Broker) -> Result<Self, CompareError> {
        let secret = format!("{:032x}", RandomState::new().hash_one(0));
        let start = |node| Node::start(config, broker, node, &secret);
        let mut nodes: Vec<Node> = broker.nodes().map(start).collect::<Result<_, _>>()?;
        for (number, node) in broker.nodes().zip(&mut nodes) {
            node.wait_until_listening(broker, broker.address(number, config.tls), broker.admin_address(number))?;
        }
        let deadline = Instant::now() + START_WAIT;
        while !broker.cluster_ports.is_empty() && !has_formed(broker) {
            if Instant::now() > deadline {
                return Err(failed(format!("the start of {}", broker.name))(io::ErrorKind::TimedOut.into()));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(Self { nodes })
    }

    /// Runs `scenario` against the broker, which must survive it.
    pub(super) fn run(
        &mut self,
        config: &Config,
        broker: &Broker,
        scenario: &Scenario,
    ) -> Result<Report, CompareError> {
        let before = scenario.is_persistent().then(|| writes_spared(broker)).flatten();
        let report = drive(config, broker, scenario, self);
        self.nodes.iter_mut().try_for_each(|node| node.check_alive(broker, &scenario.name))?;
        let mut report = report?;
        if !report.is_good() {
            let logs = self.nodes.iter().map(Node::end_of_log).enumerate().filter(|(_, log)| !log.is_empty());
            report.notes.extend(logs.map(|(node, log)| format!("the log of node {node} ends with:\n{log}")));
        }
        let spared = before.and_then(|before| Some(writes_spared(broker)? - before));
        let received = report.findings.received.max(1) as f64;
        let synced_percent = spared.map(|spared| 100.0 * (1.0 - spared / received));
        Ok(Report { synced_percent, ..report })
    }
}

/// One process, stopped when dropped.
struct Node {
    child: Child,
    dir: PathBuf,
    address: SocketAddr,
    stop_signal: i32,
}

impl Node {
    fn start(config: &Config, broker: &Broker, node: u16, secret: &str) -> Result<Self, CompareError> {
        let (tls, cpus) = (config.tls, config.cpus_of(broker, node).unwrap_or_default().to_vec());
        // An orderly stop of a cluster takes longer than a measurement.
        let stop_signal = if config.has_setups() { libc::SIGKILL } else { libc::SIGTERM };
        // Otherwise another server would get the load, and the figures would be its own.
        if let Some(taken) = [broker.address(node, false), broker.address(node, tls)].into_iter().find(is_listening) {
            return Err(CompareError::PortTaken(broker.name.clone(), taken.port()));
        }
        let dir = std::env::temp_dir().join(format!("bifro-compare-{}-{}-{node}", std::process::id(), broker.name));
        fs::create_dir_all(&dir).map_err(failed(format!("{}", dir.display())))?;
        write_certificate(&dir).map_err(failed("the broker's certificate"))?;
        fs::write(dir.join("secret"), secret).map_err(failed("the cluster's secret"))?;
        let config = dir.join("broker.conf");
        let bin = std::env::current_exe().map_err(failed("this binary"))?.with_file_name("");
        let values = [
            ("{port}", broker.address(node, false).port().to_string()),
            ("{tls_port}", broker.address(node, true).port().to_string()),
            ("{admin_port}", broker.admin_address(node).map_or(0, |address| address.port()).to_string()),
            ("{cluster_port}", broker.cluster_ports.get(usize::from(node)).unwrap_or(&0).to_string()),
            ("{health_port}", broker.health_ports.get(usize::from(node)).unwrap_or(&0).to_string()),
            ("{node}", node.to_string()),
            ("{retain}", broker.retains(node).to_string()),
            ("{bin}", bin.display().to_string()),
            ("{dir}", dir.display().to_string()),
            ("{config}", config.display().to_string()),
        ];
        let fill = |text: &str| values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));
        fs::write(&config, fill(&broker.config)).map_err(failed(format!("{}", config.display())))?;
        let log = fs::File::create(dir.join("log")).map_err(failed("the broker's log"))?;
        let program = fill(broker.command.first().map_or("", String::as_str));
        let mut command = Command::new(fs::canonicalize(&program).unwrap_or_else(|_| program.clone().into()));
        command.args(broker.command.iter().skip(1).map(|argument| fill(argument))).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        // SAFETY: between fork and exec only sched_setaffinity is called, on memory the child has its own copy of.
        unsafe { command.pre_exec(move || pin(&cpus)) };
        Ok(Self {
            child: command.spawn().map_err(failed(program))?,
            dir,
            address: broker.address(node, tls),
            stop_signal,
        })
    }

    /// With an `admin` address, it also waits until the node is ready.
    fn wait_until_listening(
        &mut self,
        broker: &Broker,
        address: SocketAddr,
        admin: Option<SocketAddr>,
    ) -> Result<(), CompareError> {
        let deadline = Instant::now() + START_WAIT;
        while !is_listening(&address) || admin.is_some_and(|admin| get(admin, "/readyz").is_none()) {
            self.check_alive(broker, "its start")?;
            if Instant::now() > deadline {
                return Err(CompareError::NotListening(broker.name.clone(), address.port()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn end_of_log(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    fn check_alive(&mut self, broker: &Broker, during: &str) -> Result<(), CompareError> {
        let Ok(Some(status)) = self.child.try_wait() else { return Ok(()) };
        let log = self.end_of_log();
        Err(CompareError::Ended { broker: broker.name.clone(), scenario: during.to_owned(), status, log })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        end(&mut self.child, self.stop_signal);
        // The kernel closes the sockets of a ring some time after its process has ended. The next run needs the ports.
        let deadline = Instant::now() + BROKER_WAIT;
        while is_listening(&self.address) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn has_formed(broker: &Broker) -> bool {
    let is_healthy = |&port: &u16| get(([127, 0, 0, 1], port).into(), "/healthz").is_some();
    let metrics = Metrics::read(&broker.admin_addresses());
    broker.health_ports.iter().all(is_healthy)
        && metrics.is_ok_and(|metrics| FORMING.iter().all(|gauge| metrics.sum(gauge) <= Some(0.0)))
}

/// The messages that the nodes have not written so far. `None` if the broker does not tell.
fn writes_spared(broker: &Broker) -> Option<f64> {
    Metrics::read(&broker.admin_addresses()).ok()?.sum("bifro_inbox_writes_spared_total")
}

fn is_listening(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, Duration::from_millis(100)).is_ok()
}

fn write_certificate(dir: &Path) -> io::Result<()> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let made = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).and_then(|params| params.self_signed(&key));
    fs::write(dir.join("cert.pem"), made.map_err(io::Error::other)?.pem())?;
    fs::write(dir.join("key.pem"), key.serialize_pem())
}

/// System calls of `broker` per message received in `scenario`: a run of its own, since tracing slows the broker down.
pub(super) fn count_system_calls(config: &Config, broker: &Broker, scenario: &Scenario) -> Result<f64, CompareError> {
    let running = Running::start(config, broker)?;
    let summary = running.nodes[0].dir.join("strace");
    let mut strace = Command::new("strace");
    strace.args(["-c", "-f", "-o"]).arg(&summary);
    strace.args(running.nodes.iter().map(|node| format!("--attach={}", node.child.id())));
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
    let json = running.nodes[0].dir.join("result.json");
    let cpus: Vec<String> = config.generator_cpus.iter().map(ToString::to_string).collect();
    let exe = std::env::current_exe().map_err(failed("this binary"))?;
    let mut command = Command::new(exe);
    command.args(scenario.run.split_whitespace());
    let tls = config.tls && !broker.is_plain;
    for (number, node) in broker.nodes().zip(&running.nodes) {
        let (address, pid) = (broker.address(number, tls).to_string(), node.child.id().to_string());
        command.args(["--target", &address, "--target-pid", &pid]);
    }
    if tls {
        command.args(["--tls", "--insecure"]);
    }
    if !scenario.is_fleet() {
        command.args(broker.admin_addresses().iter().map(|admin| format!("--target-admin={admin}")));
        command.args(["--cores", &cpus.len().to_string(), "--cpus", &cpus.join(",")]);
        command.args(["--duration", &scenario.duration_s.unwrap_or(config.duration_s).to_string()]);
        command.args(["--warm-up", &scenario.warm_up_s.unwrap_or(config.warm_up_s).to_string()]);
    }
    command.arg("--json").arg(&json);
    let generator_cpus = config.generator_cpus.clone();
    // SAFETY: as for the broker. The coordinating thread is to stay off the broker's CPU too.
    unsafe { command.pre_exec(move || pin(&generator_cpus)) };
    let output = command.stdin(Stdio::null()).output().map_err(failed("bifro-bench"))?;
    let text = fs::read(&json).unwrap_or_default();
    // A later run without a result must not find this one.
    let _ = fs::remove_file(&json);
    let part = if scenario.is_fleet() { "/calm" } else { "" };
    let result = serde_json::from_slice::<serde_json::Value>(&text).ok();
    result.and_then(|result| Report::deserialize(result.pointer(part)?).ok()).ok_or_else(|| CompareError::NoResult {
        scenario: scenario.name.clone(),
        broker: broker.name.clone(),
        reason: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_of_strace_is_its_calls() {
        let line = "100.00    0.004532           2      1945        12 total";
        assert_eq!(strace_total(&format!("% time seconds\n------\n{line}\n")), 1945);
        assert_eq!(strace_total("100.00    0.004532           2      1945           total"), 1945);
        assert_eq!(strace_total(""), 0);
    }
}
