//! What one operation costs the broker: CPU time by thread, and the counts in the metrics of bifro-uring.

use crate::options::LoadOptions;
use crate::proc;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long an overloaded node may take to answer a request.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// A counter that is reported for one operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Count {
    /// Its name in files.
    pub(crate) key: &'static str,
    pub(crate) title: &'static str,
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Metric(&'static str),
    /// The datagrams of the links, with the headers of IPv4 and UDP. Gossip and probes of health are not included.
    Links,
    /// What all disks of this machine have written, whoever has caused it.
    Disks,
}

const DATAGRAMS: &str = "bifro_link_sent_datagrams_total";
const HEADER_BYTES: f64 = 28.0;

pub(crate) const COUNTS: [Count; 8] = [
    Count { key: "mesh", title: "messages between shards", source: Source::Metric("bifro_mesh_sent_total") },
    Count { key: "wake_ups", title: "wake-ups", source: Source::Metric("bifro_parks_total") },
    Count { key: "datagrams", title: "datagrams", source: Source::Metric(DATAGRAMS) },
    Count { key: "link_bytes", title: "bytes between nodes", source: Source::Links },
    Count { key: "log_entries", title: "log entries", source: Source::Metric("bifro_wal_appended_entries_total") },
    Count { key: "awaited", title: "awaited log entries", source: Source::Metric("bifro_awaited_log_entries_total") },
    Count { key: "syncs", title: "syncs of the log", source: Source::Metric("bifro_wal_writes_total") },
    Count { key: "disk_bytes", title: "bytes at the disks", source: Source::Disks },
];

/// The cost of one operation, over all nodes. In a load of messages, an operation is one delivery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cost {
    /// Microseconds of CPU time, by the name of the threads without their numbers.
    pub threads_us: BTreeMap<String, f64>,
    /// The counts that the broker has a metric for.
    pub counts: BTreeMap<String, f64>,
}

impl Cost {
    /// The threads that use at least a hundredth of the CPU time, with their shares, the largest first.
    pub(crate) fn shares(&self) -> String {
        let total: f64 = self.threads_us.values().sum();
        let shares = self.threads_us.iter().map(|(name, us)| (name, 100.0 * us / total));
        let mut shares: Vec<_> = shares.filter(|(_, percent)| *percent >= 1.0).collect();
        shares.sort_by(|one, other| other.1.total_cmp(&one.1));
        shares.iter().map(|(name, percent)| format!("{name} {percent:.0} %")).collect::<Vec<_>>().join(", ")
    }
}

/// The metrics pages of some nodes.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) fn read(nodes: &[SocketAddr]) -> io::Result<Self> {
        let page = |&node| get(node, "/metrics").ok_or_else(|| io::Error::other(format!("{node} returns no metrics")));
        nodes.iter().map(page).collect::<io::Result<_>>().map(Self)
    }

    /// The sum over nodes and labels. `None` if no node has the metric.
    pub(crate) fn sum(&self, name: &str) -> Option<f64> {
        let lines = self.0.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
    }

    pub(crate) fn growth(&self, before: &Self, name: &str) -> Option<f64> {
        Some(self.sum(name)? - before.sum(name)?)
    }
}

/// The answer to an HTTP request, if it has the status 200.
pub(crate) fn get(address: SocketAddr, path: &str) -> Option<String> {
    let (mut stream, mut answer) = (TcpStream::connect(address).ok()?, String::new());
    stream.set_read_timeout(Some(ANSWER_WAIT)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).ok()?;
    stream.read_to_string(&mut answer).ok()?;
    (answer.split(' ').nth(1) == Some("200")).then_some(answer)
}

/// Measures the cost of what happens `during` a call. `operations` returns how many have been done so far.
///
/// The load goes on while metrics are read. That takes time and CPU time, so the threads have a shorter interval.
pub(crate) fn measure(options: &LoadOptions, operations: impl Fn() -> f64, during: impl FnOnce()) -> io::Result<Cost> {
    let metrics_before = Metrics::read(&options.target_admins)?;
    let written_before = proc::disk_bytes_written();
    let (first, threads_before) = (operations(), proc::threads(&options.target_pids));
    during();
    let (timed, threads) = (operations() - first, proc::threads(&options.target_pids));
    let metrics = Metrics::read(&options.target_admins)?;
    let (counted, written) = (operations() - first, proc::disk_bytes_written().saturating_sub(written_before));
    let mut cost = Cost::default();
    if timed > 0.0 {
        for (id, (name, ns)) in threads {
            let used_ns = ns.saturating_sub(threads_before.get(&id).map_or(0, |(_, ns)| *ns));
            *cost.threads_us.entry(name).or_default() += used_ns as f64 / 1e3 / timed;
        }
        let growth = |metric| metrics.growth(&metrics_before, metric);
        let total = |source| match source {
            Source::Metric(metric) => growth(metric),
            Source::Links => Some(growth("bifro_link_sent_datagram_bytes_total")? + HEADER_BYTES * growth(DATAGRAMS)?),
            Source::Disks => (!threads_before.is_empty()).then_some(written as f64),
        };
        let each = |count: &Count| Some((count.key.into(), total(count.source)? / counted));
        cost.counts = COUNTS.iter().filter_map(each).collect();
    }
    Ok(cost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_by_its_whole_name_and_a_missing_one_is_not_zero() {
        let metrics = Metrics("# HELP links 9\nlinks 1\nlinks{shard=\"a b\"} 2\nlinks_older 4\n".into());
        assert_eq!([metrics.sum("links"), metrics.sum("link")], [Some(3.0), None]);
    }
}
