//! Measures what the brokers spend on a piece of work, and how long a quiet client has to wait meanwhile.

use crate::site::Site;
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client};
use std::fmt::{Display, Formatter};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The threads that clients wait for.
const SHARDS: &[&str] = &["shard"];
/// The shards, and the threads that reload files and verify passwords. Storage threads work in the background, so their
/// time cannot be attributed to a step.
const WORKERS: &[&str] = &["shard", "signals", "auth"];

/// A step of a case.
pub(crate) struct Step {
    pub(crate) what: &'static str,
    pub(crate) cost: Cost,
}

/// The cost of a step.
pub(crate) struct Cost {
    units: usize,
    cpu: Duration,
    bytes: i64,
    /// The most processor time that the broker spent between a ping and its answer.
    pub(crate) pause: Duration,
}

impl Cost {
    pub(crate) fn cpu_each(&self) -> Duration {
        self.cpu / u32::try_from(self.units).expect("fewer than 2^32 units")
    }

    pub(crate) fn bytes_each(&self) -> f64 {
        self.bytes as f64 / self.units as f64
    }
}

impl Display for Cost {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let (units, cpu, bytes) = (self.units, self.cpu_each().as_secs_f64() * 1e6, self.bytes_each());
        write!(f, "{units:>8}: {cpu:>8.2} µs {bytes:>8.0} bytes each, others wait for {:?} at most", self.pause)
    }
}

/// Stops the quiet client even if the work panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs and measures `work`, which consists of `units` units.
pub(crate) fn measure(site: &Site, what: &'static str, units: usize, work: impl FnOnce()) -> Step {
    let is_over = AtomicBool::new(false);
    let spent = || site.nodes.iter().map(|node| cpu_of(node, WORKERS)).sum::<Duration>();
    let (cpu, bytes) = (spent(), resident(site));
    let pause = std::thread::scope(|scope| {
        let quiet = scope.spawn(|| longest_pause(&site.nodes[0], &is_over));
        let stop = StopOnDrop(&is_over);
        work();
        drop(stop);
        quiet.join().expect("the quiet client is answered")
    });
    let cost = Cost { units, cpu: spent() - cpu, bytes: resident(site) - bytes, pause };
    Step { what, cost }
}

fn longest_pause(broker: &Broker, is_over: &AtomicBool) -> Duration {
    let mut quiet = Client::connect(broker.tcp(), Version::V311, "quiet");
    let mut longest = Duration::ZERO;
    while !is_over.load(Ordering::Relaxed) {
        let before = cpu_of(broker, SHARDS);
        quiet.send(&Packet::PingReq);
        quiet.recv();
        longest = longest.max(cpu_of(broker, SHARDS) - before);
        std::thread::sleep(Duration::from_millis(2));
    }
    longest
}

fn resident(site: &Site) -> i64 {
    i64::try_from(site.nodes.iter().map(Broker::resident_bytes).sum::<u64>()).expect("less than 8 EiB")
}

/// CPU time of the threads whose names start with one of `threads`.
fn cpu_of(broker: &Broker, threads: &[&str]) -> Duration {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", broker.pid())).expect("the broker lives");
    let times = tasks.flatten().filter_map(|task| {
        // A thread may end meanwhile.
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
        let spent = std::fs::read_to_string(task.path().join("schedstat")).ok()?;
        spent.split_whitespace().next()?.parse::<u64>().ok().filter(|_| threads.iter().any(|one| name.starts_with(one)))
    });
    Duration::from_nanos(times.sum())
}
