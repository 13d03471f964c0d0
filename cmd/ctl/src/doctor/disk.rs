//! The data directory, its free space and its fsync latency. Leaves no file or directory behind.

use super::{Report, Verdict};
use bifro_core::config::{NodeConfig, StoreDurability};
use bifro_machine::directory;
use bifro_store::data_dir::DataDirError;
use bifro_store::host::{NodeDir, random};
use bifro_store::wal::free_bytes;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// The measurement ends after this many syncs or this much time.
const SYNCS_MAX: usize = 32;
const MEASURE_FOR: Duration = Duration::from_secs(2);
/// A median above this is typical of rotating disks and throttled volumes.
const SYNC_SLOW: Duration = Duration::from_millis(10);

/// Whether a process holds the lock of the data directory.
pub(super) fn is_in_use(config: &NodeConfig) -> bool {
    let lock = File::open(Path::new(&config.node.data_dir).join("LOCK"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

pub(super) fn examine(config: &NodeConfig, is_running: bool) -> Report {
    const SUBJECT: &str = "data directory";
    if config.store.durability == StoreDurability::Volatile {
        return vec![(SUBJECT, Verdict::Ok("none, because store.durability is \"volatile\"".to_owned()))];
    }
    let dir = Path::new(&config.node.data_dir);
    if let Some(obstacle) = directory::obstacle(dir) {
        return vec![(SUBJECT, Verdict::Fail(obstacle))];
    }
    let existing = directory::nearest_existing(dir);
    vec![
        (SUBJECT, if is_running { Verdict::Ok(format!("{}: the node runs", dir.display())) } else { contents(dir) }),
        ("file system", file_system(&existing)),
        ("disk space", space(&existing, config.store.disk_reserve_mib.into())),
        ("fsync", sync_latency(&existing)),
    ]
}

fn contents(dir: &Path) -> Verdict {
    let has = |name: &str| dir.join(name).exists();
    if !has("FORMAT") && (has("wal") || has("kv")) {
        return Verdict::Fail(DataDirError::Unmarked { path: dir.to_owned() }.to_string());
    }
    // Opening a new directory would create files, perhaps with another owner than the node's user.
    if !(has("LOCK") && has("FORMAT") && (has("NODE") || has("wal"))) {
        let state = if dir.exists() { "is writable" } else { "will be created" };
        return Verdict::Ok(format!("{} {state}", dir.display()));
    }
    match NodeDir::open(dir).and_then(|opened| opened.ledger().map(|_| opened.node())) {
        Ok(node) => Verdict::Ok(format!("{} has the data of node {node}", dir.display())),
        Err(error) => Verdict::Fail(error.to_string()),
    }
}

fn file_system(dir: &Path) -> Verdict {
    match directory::is_in_memory(dir) {
        Ok(true) => Verdict::Fail(format!(
            "{} is in memory (tmpfs or ramfs), so a reboot loses all acknowledged messages; put node.data_dir on a \
             disk, or set store.durability = \"volatile\"",
            dir.display()
        )),
        Ok(false) => Verdict::Ok("not in memory".to_owned()),
        Err(error) => Verdict::Warn(format!("unknown ({error}); check that {} is on a disk", dir.display())),
    }
}

fn space(dir: &Path, reserve_mib: u64) -> Verdict {
    match free_bytes(dir).map(|bytes| bytes >> 20) {
        Ok(free) if free >= reserve_mib => Verdict::Ok(format!("{free} MiB free")),
        Ok(free) => Verdict::Warn(format!(
            "{free} MiB free, less than store.disk_reserve_mib = {reserve_mib}, so no message would be stored; make \
             room or lower the reserve"
        )),
        Err(error) => Verdict::Warn(format!("unknown ({error}); check the file system of {}", dir.display())),
    }
}

fn sync_latency(dir: &Path) -> Verdict {
    match measure_syncs(dir) {
        Ok((median, worst)) if median <= SYNC_SLOW => Verdict::Ok(format!("median {median:.1?}, worst {worst:.1?}")),
        Ok((median, worst)) => Verdict::Warn(format!(
            "median {median:.1?}, worst {worst:.1?}; durable acknowledgements wait that long, so prefer a faster disk"
        )),
        Err(error) => Verdict::Fail(format!("cannot write and sync in {}: {error}; check the disk", dir.display())),
    }
}

/// The median and the longest time to append a page and sync it.
fn measure_syncs(dir: &Path) -> io::Result<(Duration, Duration)> {
    let path = dir.join(format!(".bifroctl-doctor-{:x}", random()?));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    let mut times = Vec::new();
    while times.len() < SYNCS_MAX && times.iter().sum::<Duration>() < MEASURE_FOR {
        let start = Instant::now();
        file.write_all(&[0x5a; 4_096])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    bifro_core::sort::ascending(&mut times);
    Ok((times[times.len() / 2], times[times.len() - 1]))
}
