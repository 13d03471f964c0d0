//! Kernel, back end, resource limits and clock. The decisions are those of [`bifro_machine`], which the node runs too.

use super::{Report, Verdict};
use bifro_config::memory;
use bifro_core::config::{IoMode, NodeConfig, ProcessConfig};
use bifro_machine::{Needs, backend, limits};
use bifro_transport::cores;

pub(super) fn examine(config: &NodeConfig, shards: u16) -> Report {
    let (needs, release) = (Needs::of(config, shards), bifro_machine::kernel_release());
    vec![
        ("kernel", bifro_machine::kernel_warning(&release).map_or(Verdict::Ok(release), Verdict::Warn)),
        ("back end", back_end(config.node.io, needs.shards)),
        ("locked memory", locked_memory(config.node.io, needs.shards)),
        ("descriptors", descriptors(&needs)),
        ("cores", shard_count(shards)),
        ("memory", memory_budget(&config.node)),
        ("other limits", limits::warning(needs.shards).map_or(Verdict::Ok("none in the way".into()), Verdict::Warn)),
        ("clock", bifro_machine::clock_warning().map_or_else(clock_synchronization, Verdict::Warn)),
    ]
}

fn back_end(mode: IoMode, shards: u64) -> Verdict {
    match backend::choose(mode, shards) {
        Ok((_, Some(fallback))) => Verdict::Warn(fallback),
        Ok((chosen, None)) if mode == IoMode::Auto => Verdict::Ok(chosen.name().to_owned()),
        Ok((chosen, None)) => Verdict::Ok(format!("{}, set by node.io", chosen.name())),
        Err(lack) => Verdict::Fail(lack.to_string()),
    }
}

fn locked_memory(mode: IoMode, shards: u64) -> Verdict {
    let limit = backend::lockable_bytes();
    match backend::check_memlock(limit, shards) {
        _ if mode == IoMode::Epoll => Verdict::Ok("epoll needs none".to_owned()),
        Ok(()) if limit == u64::MAX => Verdict::Ok("unlimited".to_owned()),
        Ok(()) => Verdict::Ok(format!("{} KiB, enough for io_uring", limit >> 10)),
        Err(shortage) => Verdict::Warn(shortage),
    }
}

fn descriptors(needs: &Needs) -> Verdict {
    match bifro_machine::connection_capacity(needs) {
        Ok((fit, None)) => Verdict::Ok(format!("{}, enough for {fit} connections", bifro_machine::descriptors())),
        Ok((_, Some(warning))) => Verdict::Warn(warning),
        Err(lack) => Verdict::Fail(lack.to_string()),
    }
}

fn shard_count(shards: u16) -> Verdict {
    let usable = cores::recommended_shards();
    let text = format!("{shards}; CPU affinity and control group allow {usable}");
    if shards > usable { Verdict::Warn(format!("{text}, so lower node.cores")) } else { Verdict::Ok(text) }
}

fn memory_budget(process: &ProcessConfig) -> Verdict {
    let (budget, limit) = (memory::budget_bytes(process) >> 20, memory::limit_bytes() >> 20);
    let fits = Verdict::Ok(format!("a budget of {budget} MiB out of {limit} MiB"));
    bifro_machine::memory_warning(process).map_or(fits, Verdict::Warn)
}

/// The node itself does not ask this, because sandboxes kill callers of adjtimex.
fn clock_synchronization() -> Verdict {
    // SAFETY: a zeroed timex is valid, and with `modes` 0 the call only reads the clock's state into it.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    match state {
        -1 => Verdict::Ok("the date is plausible; the kernel does not say whether it is synchronized".to_owned()),
        libc::TIME_ERROR => Verdict::Warn("not synchronized; run an NTP client, since expiry depends on it".to_owned()),
        _ => Verdict::Ok("synchronized".to_owned()),
    }
}
