//! Reads the CPU time of processes.

use bifro_tests::Broker;
use std::time::Duration;

/// User and system time of a process.
pub(crate) fn cpu_of(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process lives");
    // The fields after the name, which is in parentheses: 14 and 15 of all are user and system time in ticks.
    let fields: Vec<&str> = stat.rsplit(')').next().expect("a last part").split_whitespace().collect();
    let ticks: u64 = [11, 12].iter().map(|&at| fields[at].parse::<u64>().expect("a number")).sum();
    Duration::from_millis(ticks * 10)
}

/// User and system time of all these nodes.
pub(crate) fn cpu_of_all(nodes: &[Broker]) -> Duration {
    nodes.iter().map(|node| cpu_of(node.pid())).sum()
}
