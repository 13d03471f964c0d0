//! Process statistics and settings: CPU time, memory, the descriptor limit and CPU affinity.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

/// CPU time and memory of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Usage {
    /// User and system time of all threads, in seconds.
    pub cpu_s: f64,
    /// Resident set, in bytes.
    pub rss_bytes: u64,
    /// Proportional set, in bytes; 0 if it is not available.
    pub pss_bytes: u64,
}

/// The usage of process `pid`; `None` once it has exited.
pub fn usage(pid: u32) -> Option<Usage> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(Usage { cpu_s: cpu_s(pid)?, rss_bytes: field_kib(&status, "VmRSS:")? * 1024, pss_bytes: 0 })
}

/// As [`usage`], plus the proportional set, for which the kernel must walk the page tables.
pub fn usage_with_pss(pid: u32) -> Option<Usage> {
    let mut usage = usage(pid)?;
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    usage.pss_bytes = field_kib(&rollup, "Pss:").unwrap_or(0) * 1024;
    Some(usage)
}

/// The total usage of the processes that still exist.
pub fn of_all(pids: &[u32], usage: impl Fn(u32) -> Option<Usage>) -> Usage {
    pids.iter().filter_map(|&pid| usage(pid)).fold(Usage::default(), |sum, one| Usage {
        cpu_s: sum.cpu_s + one.cpu_s,
        rss_bytes: sum.rss_bytes + one.rss_bytes,
        pss_bytes: sum.pss_bytes + one.pss_bytes,
    })
}

/// Reads the CPU clock of a process. The ticks in `/proc` are too coarse for an idle broker.
fn cpu_s(pid: u32) -> Option<f64> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: both variables outlive the calls.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid.try_into().ok()?, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// For each thread of the processes: its name without a number, and its CPU time in nanoseconds.
pub(crate) fn threads(pids: &[u32]) -> BTreeMap<PathBuf, (String, u64)> {
    let read = |dir: PathBuf| {
        let name = fs::read_to_string(dir.join("comm")).ok()?;
        let name = name.trim_end_matches(|c: char| !c.is_alphabetic()).to_owned();
        let ns = fs::read_to_string(dir.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;
        Some((dir, (name, ns)))
    };
    let tasks = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task"))).flatten();
    tasks.filter_map(|task| read(task.ok()?.path())).collect()
}

/// Bytes that the disks of this machine have written. The count of a process will not do: it takes a whole large folio
/// for each small write.
pub(crate) fn disk_bytes_written() -> u64 {
    let sectors = |disk: PathBuf| fs::read_to_string(disk.join("stat")).ok()?.split_whitespace().nth(6)?.parse().ok();
    let all = fs::read_dir("/sys/block").into_iter().flatten().flatten().map(|entry| entry.path());
    // Loop devices and volumes have no `device`. Their writes would count twice.
    512 * all.filter(|disk| disk.join("device").exists()).filter_map(sectors).map(|count: u64| count).sum::<u64>()
}

/// The CPUs that this thread may use, with the threads of each physical core side by side.
pub(crate) fn allowed_cpus() -> Vec<usize> {
    // SAFETY: a cpu_set_t of zeros is an empty set; it outlives the calls, and no index is beyond its size.
    let mut cpus: Vec<usize> = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut set);
        (0..libc::CPU_SETSIZE as usize).filter(|&cpu| libc::CPU_ISSET(cpu, &set)).collect()
    };
    cpus.sort_by_cached_key(|cpu| {
        let siblings = fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"));
        siblings.ok()?.split([',', '-', '\n']).next()?.parse::<usize>().ok()
    });
    cpus
}

fn field_kib(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Raises the soft limit of open descriptors to the hard one and returns it.
pub fn raise_descriptor_limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the structure outlives both calls.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) != 0 {
            return 0;
        }
        limit.rlim_cur = limit.rlim_max;
        libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
    }
    limit.rlim_cur
}

/// Pins the calling thread to `cpu`. Returns whether that succeeded.
pub fn pin_thread(cpu: usize) -> bool {
    pin(&[cpu]).is_ok()
}

/// Confines the calling thread to `cpus`. It does not allocate, so it may run between fork and exec.
pub(crate) fn pin(cpus: &[usize]) -> io::Result<()> {
    // SAFETY: a cpu_set_t of zeros is an empty set; it outlives the call, and CPU_SET checks its bounds.
    let result = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_memory() {
        let usage = usage_with_pss(std::process::id()).expect("we live");
        assert!(usage.rss_bytes > 0 && usage.cpu_s > 0.0);
    }
}
