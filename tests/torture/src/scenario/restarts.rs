//! Restarts at moments that random work meets only once in hundreds of starts.

use super::Checked;
use super::rig::{Rig, SHORT, Site, log_files, noise};
use crate::disk;
use bifro_core::rng::Prng;
use std::time::Duration;

/// A spare range that is written and then left alone, so that the purge has to move its entries.
const IDLE: usize = 0;
/// A spare range that fills the log.
const BUSY: usize = 1;
const SPARES: usize = 2;
/// The CPU time that opening a log of a few megabytes may take.
const START_CPU_MAX: Duration = Duration::from_secs(5);

/// The numbers of the oldest and the newest append file.
fn append_files(site: &Site<'_>) -> Checked<(u64, u64)> {
    let files = log_files(site, ".raftlog")?;
    Ok(files.first().zip(files.last()).map_or((0, 0), |(oldest, newest)| (oldest.0, newest.0)))
}

/// Writes `value` to the busy range until all present append files are purged.
fn purge_all(site: &Site<'_>, rig: &mut Rig<'_>, value: &[u8]) -> Checked {
    let (_, newest) = append_files(site)?;
    rig.until(SHORT, "the log is not purged", |rig| {
        rig.put(BUSY, 0, value)?;
        Ok(append_files(site)?.0 > newest)
    })
}

/// Compacts entries that the purge has moved, purges the files that record the compaction, and restarts in order.
pub(super) fn wake_idle_range(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let (life, filler) = (&site.shared.life, noise(rng, 4 << 10));
    let mut rig = Rig::start(site, life.config(), SPARES)?;
    let mut values = Vec::new();
    for _ in 0..3 {
        // The small values wait in the log. The large ones cause a checkpoint.
        for bytes in [20, 2 * life.buffer_bytes as u64] {
            for _ in 0..=rng.below(4) {
                let value = noise(rng, bytes);
                rig.put(IDLE, values.len() as u64, &value)?;
                values.push(value);
            }
            if rig.metric("wal_refused_appends") > 0 {
                return Err("the log refuses appends, although the disk has room".into());
            }
            purge_all(site, &mut rig, &filler)?;
        }
        drop(rig);
        rig = Rig::start(site, life.config(), SPARES)?;
        if rig.values(IDLE)? != values {
            return Err("the range that was idle has lost values".into());
        }
    }
    Ok(())
}

/// Writes values of many pages until the fault is due, and on until the writes succeed again.
pub(super) fn write_into_fault(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let life = &site.shared.life;
    let mut rig = Rig::start(site, life.config(), SPARES)?;
    disk::schedule(site.step.faults);
    rig.until(SHORT, "the fault is never due", |rig| {
        rig.put(BUSY, rng.below(8), &noise(rng, life.log_file_bytes / 8))?;
        Ok(disk::is_fault_due())
    })?;
    rig.work()
}

/// Fills recycled log files with numbers that look like the headers of long records, until the process is killed.
pub(super) fn write_counters(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let (life, before) = (&site.shared.life, cpu_time());
    let mut rig = Rig::start(site, life.config(), SPARES)?;
    let spent = cpu_time() - before;
    if spent > START_CPU_MAX {
        return Err(format!("the start took {spent:.1?} of CPU time").into());
    }
    // Read from its second byte on, a frame gives a length of a quarter of the file, and a footer just below that.
    let length = life.log_file_bytes / 4;
    let frame = |_| [length + rng.below(1_000), length / 256 - 1 - rng.below(100)].map(u64::to_be_bytes);
    let frames: Vec<u8> = (0..16 << 10).flat_map(frame).flatten().collect();
    // The second pass writes into the files of the first.
    (0..2).try_for_each(|_| purge_all(site, &mut rig, &frames))?;
    let (_, newest) = append_files(site)?;
    rig.until(SHORT, "the log begins no new file", |rig| {
        rig.put(BUSY, 0, &frames)?;
        Ok(append_files(site)?.1 > newest)
    })?;
    disk::schedule(site.step.faults);
    rig.put(BUSY, 0, &frames)
}

/// The CPU time of this thread, which a busy machine does not inflate.
fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call fills the value that it is given.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
