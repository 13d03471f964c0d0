//! Starts and ends the processes of a comparison: brokers, the generator and strace.

use super::{Broker, CompareError, Config, Scenario, failed};
use crate::proc::pin;
use crate::report::Report;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Log lines shown when a broker exits unexpectedly.
const LOG_LINES: usize = 20;

/// How long a broker may take to listen, and to end.
const BROKER_WAIT: Duration = Duration::from_secs(15);

/// A running broker, stopped when dropped.
pub(super) struct Running {
    child: Child,
    dir: PathBuf,
}

impl Running {
    pub(super) fn start(broker: &Broker, cpus: &[usize], tls: bool) -> Result<Self, CompareError> {
        // Otherwise another server would get the load, and the figures would be its own.
        if let Some(taken) = [broker.address(false), broker.address(tls)].into_iter().find(is_listening) {
            return Err(CompareError::PortTaken(broker.name.clone(), taken.port()));
        }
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
        while !is_listening(&address) {
            self.check_alive(broker, "its start")?;
            if Instant::now() > deadline {
                return Err(CompareError::NotListening(broker.name.clone(), address.port()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn check_alive(&mut self, broker: &Broker, during: &str) -> Result<(), CompareError> {
        let Ok(Some(status)) = self.child.try_wait() else { return Ok(()) };
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let log = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        Err(CompareError::Ended { broker: broker.name.clone(), scenario: during.to_owned(), status, log })
    }

    /// Runs `scenario` against the broker, which must survive it.
    pub(super) fn run(
        &mut self,
        config: &Config,
        broker: &Broker,
        scenario: &Scenario,
    ) -> Result<Report, CompareError> {
        let report = drive(config, broker, scenario, self);
        self.check_alive(broker, &scenario.name).and(report)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        end(&mut self.child, libc::SIGTERM);
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn is_listening(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, Duration::from_millis(100)).is_ok()
}

fn write_certificate(dir: &Path) -> io::Result<()> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).map_err(io::Error::other)?;
    fs::write(dir.join("cert.pem"), made.cert.pem())?;
    fs::write(dir.join("key.pem"), made.signing_key.serialize_pem())
}

/// System calls of `broker` per message received in `scenario`: a run of its own, since tracing slows the broker down.
pub(super) fn count_system_calls(config: &Config, broker: &Broker, scenario: &Scenario) -> Result<f64, CompareError> {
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
    // A later run without a result must not find this one.
    let _ = fs::remove_file(&json);
    serde_json::from_slice(&text).map_err(|_| CompareError::NoResult {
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
