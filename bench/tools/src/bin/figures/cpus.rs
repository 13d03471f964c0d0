//! Reads the CPU time of processes.

use bifro_tests::Broker;
use std::time::Duration;

/// User and system time of a process.
pub(crate) fn cpu_of(pid: u32) -> Duration {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the calls only write to these two values, which outlive them.
    let results = unsafe {
        [libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock), libc::clock_gettime(clock, &raw mut time)]
    };
    assert_eq!(results, [0, 0], "the process lives");
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// User and system time of all these nodes.
pub(crate) fn cpu_of_all(nodes: &[Broker]) -> Duration {
    nodes.iter().map(|node| cpu_of(node.pid())).sum()
}
