//! Chooses between io_uring and epoll.

use super::{Lack, raise_to_hard};
use bifro_core::config::IoMode;
use bifro_transport::ring::{Backend, RingConfig, can_lock, probe};
use rustix::process::Resource;

/// Lockable memory that a shard needs on io_uring, in bytes; glommio refuses less.
const MEMLOCK_MIN: u64 = 512 << 10;

/// What a shard locks with a small ring: 256 KiB for its executor, 160 for the ring, and some to spare.
const LOCKED_BYTES: u64 = 448 << 10;
/// With this much for each shard, the rings have their full size. They then leave half to other processes.
const MEMLOCK_AMPLE: u64 = 1_600 << 10;

/// Where glommio learns of the CPUs.
const TOPOLOGY: &str = "/sys/devices/system/cpu";

/// The back end for `mode`, with a warning if it is a fallback.
///
/// # Errors
/// `mode` demands io_uring, and that is unavailable.
pub fn choose(mode: IoMode, shards: u64) -> Result<(Backend, Option<String>), Lack> {
    if mode == IoMode::Epoll {
        return Ok((Backend::Epoll, None));
    }
    // This raises the limit, so it comes before the probe.
    let memlock = check_memlock(lockable_bytes(), shards);
    let topology = std::fs::metadata(TOPOLOGY).err().map(|_| format!("its executor reads {TOPOLOGY}: mount /sys"));
    let refusal = probe().err().map(|refusal| refusal.to_string());
    let reasons = Vec::from_iter(refusal.into_iter().chain(memlock.err()).chain(topology));
    // Only now, because a seccomp filter may kill whoever tries io_uring.
    let reasons = if reasons.is_empty() { Vec::from_iter(memlock_in_use(shards)) } else { reasons };
    if reasons.is_empty() {
        return Ok((Backend::IoUring, None));
    }
    let reason = reasons.join(". Also, ");
    if mode == IoMode::IoUring {
        return Err(Lack::IoUring(reason));
    }
    Ok((Backend::Epoll, Some(format!("using epoll, which needs more system calls than io_uring: {reason}"))))
}

fn memlock_in_use(shards: u64) -> Option<String> {
    let need = u32::try_from(LOCKED_BYTES * shards.max(1)).unwrap_or(u32::MAX);
    (lockable_bytes() != u64::MAX && !can_lock(need)).then(|| {
        "other processes of this user hold the lockable memory that it needs; raise RLIMIT_MEMLOCK (`ulimit -l`; \
         systemd: LimitMEMLOCK=infinity; Docker: --ulimit memlock=-1)"
            .to_owned()
    })
}

/// The sizes of a shard's ring, so that the first shards leave lockable memory for the last.
pub fn ring_sizes(shards: u16) -> RingConfig {
    let (full, is_ample) = (RingConfig::default(), lockable_bytes() / u64::from(shards.max(1)) >= MEMLOCK_AMPLE);
    if is_ample { full } else { RingConfig { entries: full.entries / 4, cq_entries: full.cq_entries / 4, ..full } }
}

/// Raises `RLIMIT_MEMLOCK` as far as allowed and returns it; `u64::MAX` is unlimited.
pub fn lockable_bytes() -> u64 {
    raise_to_hard(Resource::Memlock)
}

/// Whether `have` bytes of lockable memory are enough for io_uring.
pub fn check_memlock(have: u64, shards: u64) -> Result<(), String> {
    let need = MEMLOCK_MIN.saturating_mul(shards.max(1));
    if have >= need {
        return Ok(());
    }
    Err(format!(
        "RLIMIT_MEMLOCK is {have} bytes, and io_uring needs {need}; raise it (`ulimit -l {}` as root; systemd: \
         LimitMEMLOCK=infinity; Docker: --ulimit memlock=-1)",
        need.div_ceil(1_024)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_memory_is_counted_per_shard() {
        assert!(check_memlock(8 << 20, 16).is_ok());
        let message = check_memlock(8 << 20, 17).expect_err("too little");
        assert!(message.contains("RLIMIT_MEMLOCK is 8388608 bytes") && message.contains("ulimit -l 8704"), "{message}");
        assert!(check_memlock(u64::MAX, u64::MAX).is_ok(), "unlimited is enough for anything");
    }
}
