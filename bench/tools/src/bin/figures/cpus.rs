//! Pins processes to CPUs, and reads their CPU time.

use bifro_tests::Broker;
use std::time::Duration;

/// User and system time of a process.
pub(crate) fn cpu_of(pid: u32) -> Duration {
    cpu_in(&std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process lives"))
}

/// The name of each thread of a process, and its user and system time.
pub(crate) fn cpu_of_threads(pid: u32) -> Vec<(String, Duration)> {
    let read = |thread: std::fs::DirEntry| {
        let [name, stat] = ["comm", "stat"].map(|file| std::fs::read_to_string(thread.path().join(file)).ok());
        Some((name?.trim().to_owned(), cpu_in(&stat?)))
    };
    std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process lives").flatten().filter_map(read).collect()
}

fn cpu_in(stat: &str) -> Duration {
    // The fields after the name, which is in parentheses: 14 and 15 of all are user and system time in ticks.
    let fields: Vec<&str> = stat.rsplit(')').next().expect("a last part").split_whitespace().collect();
    let ticks: u64 = [11, 12].iter().map(|&at| fields[at].parse::<u64>().expect("a number")).sum();
    Duration::from_millis(ticks * 10)
}

/// User and system time of all these nodes.
pub(crate) fn cpu_of_all(nodes: &[Broker]) -> Duration {
    nodes.iter().map(|node| cpu_of(node.pid())).sum()
}

/// Starts something on CPU 0 and puts this thread on CPU 1, if there are two.
pub(crate) fn pinned<T>(start: impl FnOnce() -> T) -> T {
    pin(0);
    let started = start();
    pin(1);
    started
}

/// Lets this thread run on any CPU again.
pub(crate) fn unpin() {
    set_affinity(0..64);
}

/// Puts this thread, and the processes it starts, on one CPU, if there are two.
pub(crate) fn pin(cpu: usize) {
    if std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 1) || cpu == 1 {
        set_affinity(cpu..cpu + 1);
    }
}

fn set_affinity(cpus: std::ops::Range<usize>) {
    // SAFETY: a CPU set is plain bits, for which all zeroes are valid.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for cpu in cpus {
        // SAFETY: the index is below the 1024 bits of a set.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    // SAFETY: the set outlives the call. Failure leaves the thread where it was, which costs accuracy only.
    unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set) };
}
