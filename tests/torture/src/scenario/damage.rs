//! Failures that no client's write runs into. The node must notice them by itself, and report them.

use super::Checked;
use super::rig::{LONG, Rig, SHORT, Site, log_files, noise};
use crate::disk::{self, Fault};
use crate::plan::pick;
use crate::step::{exit_on_failure, open};
use bifro_core::rng::Prng;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

/// A spare range that is written and then left alone, so that the purge has to move its entries.
const IDLE: usize = 0;
/// A spare range that fills the log.
const BUSY: usize = 1;
const SPARES: usize = 2;

/// Works until a sync of fjall's worker fails. The storage must then end the process.
pub(super) fn fail_flush(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let mut rig = Rig::start(site, site.shared.life.config(), SPARES)?;
    if site.step.faults.fault == Fault::None {
        return Ok(());
    }
    disk::schedule(site.step.faults);
    rig.until(LONG, "the key-value base never flushes", |rig| {
        if disk::is_fault_due() {
            return Ok(true);
        }
        rig.work()?;
        rig.put(BUSY, rng.below(8), &noise(rng, 100_000))?;
        Ok(false)
    })?;
    rig.until(LONG, "the worker of the key-value base has failed, and the node runs on in silence", |_| Ok(false))
}

/// Flips a bit of `value` in the log, and returns the file. `None` if the purge has just removed that file.
fn flip(site: &Site<'_>, value: &[u8], rng: &mut Prng) -> Checked<Option<PathBuf>> {
    for (_, path) in log_files(site, ".raftlog")? {
        let (Ok(file), Ok(bytes)) = (File::options().write(true).open(&path), fs::read(&path)) else { continue };
        if let Some(start) = bytes.windows(value.len()).position(|window| window == value) {
            let at = start + rng.below(value.len() as u64) as usize;
            file.write_all_at(&[bytes[at] ^ (1 << rng.below(8))], at as u64)?;
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Damages an entry that is in no checkpoint yet. Its file must be purged, and its value must survive a restart.
pub(super) fn damage_entry(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let life = &site.shared.life;
    let mut rig = Rig::start(site, life.config(), SPARES)?;
    let value = noise(rng, 200);
    rig.put(IDLE, 0, &value)?;
    let Some(damaged) = flip(site, &value, rng)? else { return Ok(()) };
    rig.until(LONG, &format!("a damaged entry stops the purge: {} stays", damaged.display()), |rig| {
        rig.put(BUSY, 0, &noise(rng, life.log_file_bytes / 4))?;
        Ok(!damaged.exists())
    })?;
    if rig.metric("wal_purge_failures") > 0 && !fs::read_to_string(&site.errors)?.contains("is damaged") {
        return Err("the purge met a damaged entry and logged no error".into());
    }
    drop(rig);
    if Rig::start(site, life.config(), SPARES)?.values(IDLE)? != [value] {
        return Err("the value of the damaged entry is lost".into());
    }
    Ok(())
}

/// Removes a middle file from each queue of the log. A start must name it, and have all data once it is restored.
pub(super) fn remove_file(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let life = &site.shared.life;
    let mut unpurged = life.config();
    unpurged.wal.purge_bytes = 1 << 30;
    unpurged.wal.purge_interval = Duration::from_secs(3_600);
    // The first half ends up in rewrite files, the second stays in append files.
    let values: Vec<_> = (0..16).map(|_| noise(rng, life.log_file_bytes)).collect();
    let mut rig = Rig::start(site, life.config(), SPARES)?;
    (0..).zip(&values[..8]).try_for_each(|(key, value)| rig.put(IDLE, key, value))?;
    let purges = rig.metric("wal_purges");
    rig.until(SHORT, "the log is not purged", |rig| Ok(rig.metric("wal_purges") > purges + 2))?;
    drop(rig);
    let mut rig = Rig::start(site, unpurged.clone(), SPARES)?;
    (8..).zip(&values[8..]).try_for_each(|(key, value)| rig.put(IDLE, key, value))?;
    drop(rig);
    for extension in [".raftlog", ".rewrite"] {
        let files = log_files(site, extension)?;
        let middle: Vec<_> = files.windows(3).map(|three| &three[1]).collect();
        if middle.is_empty() {
            continue;
        }
        let (_, path) = pick(rng, &middle);
        let bytes = fs::read(path)?;
        fs::remove_file(path)?;
        let refusal = open(&site.data, life, unpurged.clone(), exit_on_failure()).err();
        if !refusal.is_some_and(|refusal| refusal.to_string().contains(&*path.to_string_lossy())) {
            return Err(format!("{} is missing, and the start does not say so", path.display()).into());
        }
        fs::write(path, bytes)?;
    }
    if Rig::start(site, life.config(), SPARES)?.values(IDLE)? != values {
        return Err("values are lost although the missing files were restored".into());
    }
    Ok(())
}
