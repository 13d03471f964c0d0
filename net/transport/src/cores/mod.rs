//! Which CPUs this process may use, how many shards that suggests, and the executors that run them.

mod cgroup;
mod executors;

pub use cgroup::Throttling;
pub use executors::{Executors, ExecutorsConfig, SHARD_PANIC_EXIT_CODE, ShardThread, SpawnError, spawn_executors};

use rustix::thread::{CpuSet, sched_getaffinity};
use std::collections::BTreeSet;
use std::path::Path;

/// CPUs that are online and that the affinity mask (and with it the cpuset cgroup) allows, ascending. Never empty.
pub fn usable_cpus() -> Vec<usize> {
    let online = std::fs::read_to_string("/sys/devices/system/cpu/online").ok().and_then(|list| parse_list(&list));
    let admitted = affinity();
    let is_online = |cpu: &usize| online.as_ref().is_none_or(|online| online.contains(cpu));
    let both: Vec<usize> = admitted.iter().copied().filter(is_online).collect();
    if both.is_empty() { admitted } else { both }
}

/// How many shards to run: one per usable CPU, but not more than the cgroup's CPU quota allows (rounded up).
pub fn recommended_shards() -> u16 {
    shards_for(usable_cpus().len(), cgroup::quota_millicpus(Path::new("/")))
}

/// The CPUs to pin `shards` executors to. `None` if there are fewer CPUs than shards, or if a quota indicates that the
/// CPUs are shared with other processes.
pub fn pinning(shards: u16) -> Option<Vec<usize>> {
    let cpus = usable_cpus();
    let affordable = shards_for(cpus.len(), cgroup::quota_millicpus(Path::new("/")));
    let own_cpus = usize::from(affordable) == cpus.len() && usize::from(shards) <= cpus.len();
    own_cpus.then(|| cpus[..usize::from(shards)].to_vec())
}

/// The size of a memory page: 4 KiB on x86-64, up to 64 KiB on arm64.
pub fn page_bytes() -> usize {
    // SAFETY: takes no pointers.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux knows its page size")
}

fn shards_for(cpus: usize, quota_millicpus: Option<u64>) -> u16 {
    let cpus = u64::try_from(cpus).unwrap_or(u64::MAX);
    let affordable = quota_millicpus.map_or(cpus, |quota| quota.div_ceil(1000));
    u16::try_from(cpus.min(affordable).max(1)).unwrap_or(u16::MAX)
}

/// The CPUs in this thread's affinity mask.
fn affinity() -> Vec<usize> {
    match sched_getaffinity(None) {
        Ok(mask) => (0..CpuSet::MAX_CPU).filter(|&cpu| mask.is_set(cpu)).collect(),
        // The host has more CPUs than the mask can hold. Fall back to their count.
        Err(_) => (0..std::thread::available_parallelism().map_or(1, usize::from)).collect(),
    }
}

/// Restricts the calling thread to `cpu`, which may be beyond what a [`CpuSet`] holds.
fn pin_thread(cpu: usize) -> std::io::Result<()> {
    const BITS: usize = libc::c_ulong::BITS as usize;
    let mut mask: Vec<libc::c_ulong> = vec![0; cpu / BITS + 1];
    mask[cpu / BITS] = 1 << (cpu % BITS);
    // SAFETY: the kernel reads no more than the given size.
    match unsafe { libc::sched_setaffinity(0, size_of_val(mask.as_slice()), mask.as_ptr().cast()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// A kernel CPU list such as `0-3,8,10-11`.
fn parse_list(list: &str) -> Option<BTreeSet<usize>> {
    let mut cpus = BTreeSet::new();
    for part in list.trim().split(',').filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        cpus.extend(first.parse::<usize>().ok()?..=last.parse().ok()?);
    }
    Some(cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_lists_are_understood() {
        let list = |text| parse_list(text).map(|cpus| cpus.into_iter().collect::<Vec<_>>());
        assert_eq!(list("0-3,8,10-11\n"), Some(vec![0, 1, 2, 3, 8, 10, 11]));
        assert_eq!(list("0"), Some(vec![0]));
        assert_eq!(list(""), Some(vec![]));
        assert_eq!(list("a-b"), None);
    }

    #[test]
    fn a_quota_caps_the_shards_and_a_fraction_counts_as_one() {
        assert_eq!(shards_for(8, None), 8);
        assert_eq!(shards_for(8, Some(2500)), 3);
        assert_eq!(shards_for(8, Some(100)), 1);
        assert_eq!(shards_for(2, Some(64_000)), 2);
        assert_eq!(shards_for(0, Some(0)), 1);
    }

    #[test]
    fn this_process_has_a_cpu_and_more_shards_than_cpus_float() {
        let cpus = usable_cpus();
        assert!(!cpus.is_empty());
        assert!(usize::from(recommended_shards()) <= cpus.len());
        assert_eq!(pinning(u16::MAX), None);
    }
}
