//! Limits of the process that few systems set, and that make a start fail in ways that do not name them.

use super::raise_to_hard;
use bifro_config::memory::address_space_bytes;
use rustix::process::{Resource, getrlimit};

/// The allocator reserves addresses a gibibyte at a time, so below this a node may run out with little memory in use.
const ADDRESS_SPACE_MIB_MIN: u64 = 4 << 10;

/// Far above the size at which the storage engines begin a new file.
const FILE_MIB_MIN: u64 = 4 << 10;
/// A shard, glommio's helper, and the shard's part of the threads for passwords, webhooks and connectors.
const THREADS_PER_SHARD: u64 = 4;
/// The other threads of a node, with room for those that come and go.
const OTHER_THREADS: u64 = 32;

/// Keeps glibc from reserving 64 MiB of addresses for each thread, where addresses are scarce. Its allocator serves
/// only libc itself. Call it before threads are started.
pub fn spare_address_space() {
    if address_space_bytes() < u64::MAX {
        // SAFETY: no pointers.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Warns of a small address space, too few threads, or a limit on the size of files.
pub fn warning(shards: u64) -> Option<String> {
    let (mib, threads) = (address_space_bytes() >> 20, raise_to_hard(Resource::Nproc));
    let needed = THREADS_PER_SHARD * shards + OTHER_THREADS;
    if threads < needed {
        return Some(format!(
            "RLIMIT_NPROC is {threads}, and a node may need {needed} threads; raise it. Shell: `ulimit -u`. systemd: LimitNPROC="
        ));
    }
    let file_mib = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX) >> 20;
    if file_mib < FILE_MIB_MIN {
        return Some(format!(
            "RLIMIT_FSIZE is {file_mib} MiB, and a node is ended when a file reaches it; remove `ulimit -f`. systemd: LimitFSIZE="
        ));
    }
    (mib < ADDRESS_SPACE_MIB_MIN).then(|| {
        format!(
            "RLIMIT_AS or RLIMIT_DATA is {mib} MiB, and a node reserves more addresses than it uses, so it may be aborted; \
             remove `ulimit -v` and `-d`, and limit memory by a control group. systemd: MemoryMax="
        )
    })
}
