//! Seeded workloads for faults that random writes and crashes do not reach, each with a check of its own.
//!
//! Waits are bounded by a number of sleeps, not by the clock, so a machine that stands still raises no false alarm.

mod damage;
mod groups;
mod restarts;
mod retained;
mod rig;
mod space;

use crate::disk::{Fault, Faults, Target};
use crate::plan::{Life, Step, pick};
use crate::seat::Shared;
use bifro_core::rng::Prng;
use clap::ValueEnum;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

/// A workload with its fault and its check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Raft groups are deleted while purges fail. None may come back
    DeletedGroups,
    /// A flush or compaction fails and clients fall idle. The process must exit with the cause
    FailedFlush,
    /// A bit flips in a live log entry. The purge must report it and go on
    DamagedEntry,
    /// A file vanishes from the middle of the log. The start must name it
    MissingFile,
    /// Queues are consumed on a full disk. The node must accept messages again
    FullDisk,
    /// Queues are consumed. The node must release their disk space
    Emptied,
    /// Retained messages change and expire while a peer is away. No old one may come back
    Retained,
    /// An idle range gets traffic again after a purge. The next start must have its values
    IdleRange,
    /// The same in a directory that lost its power right after the first start
    FirstMinute,
    /// The power fails while a checkpoint is synced. The node must start
    TornCheckpoint,
    /// The power fails while a purge is synced. The node must start
    TornPurge,
    /// The quota is used up for a moment. The log must go on
    FullQuota,
    /// The process is killed with a log full of big-endian numbers. The start must take seconds
    Counters,
}

/// The error describes the violation.
type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The file in the life's directory that receives the errors which the storage logs.
const ERRORS: &str = "errors";

impl Scenario {
    /// Consecutive seeds cover all scenarios.
    pub fn of_seed(seed: u64) -> Self {
        let all = Self::value_variants();
        all[(seed % all.len() as u64) as usize]
    }

    /// Narrows the settings of a life to those under which the scenario takes seconds.
    pub(crate) fn adapt(self, life: Life) -> Life {
        let (steps, log_file_bytes, buffer_bytes, memtable_bytes) = match self {
            Self::DeletedGroups => (10, 32 << 10, life.buffer_bytes, life.memtable_bytes),
            Self::FailedFlush => (4, life.log_file_bytes, 64 << 10, 64 << 10),
            Self::DamagedEntry | Self::MissingFile => (2, 64 << 10, 4 << 20, life.memtable_bytes),
            Self::FullDisk | Self::Emptied => (1, 512 << 10, 64 << 10, 1 << 20),
            Self::Retained => (1, 32 << 10, life.buffer_bytes, life.memtable_bytes),
            Self::IdleRange => (1, 128 << 10, 8 << 10, life.memtable_bytes),
            Self::FirstMinute => (2, 128 << 10, 8 << 10, life.memtable_bytes),
            Self::TornCheckpoint | Self::FullQuota => (12, 128 << 10, 64 << 10, life.memtable_bytes),
            Self::TornPurge => (12, 512 << 10, 4 << 20, life.memtable_bytes),
            Self::Counters => (2, 4 << 20, 512 << 10, life.memtable_bytes),
        };
        let (purge_bytes, purge_interval) = (2 * log_file_bytes, Duration::from_millis(3));
        // Only what goes through the journal is flushed.
        let table_bytes_min = if self == Self::FailedFlush { usize::MAX } else { life.table_bytes_min };
        let life = Life { steps, log_file_bytes, purge_bytes, purge_interval, clients: 0, ..life };
        Life { buffer_bytes, memtable_bytes, table_bytes_min, ..life }
    }

    /// The fault of one process. The scenario schedules it after the start, so no start may be refused.
    pub(crate) fn faults(self, rng: &mut Prng) -> Faults {
        match self {
            Self::DeletedGroups => {
                let [full, quota, broken] = [libc::ENOSPC, libc::EDQUOT, libc::EIO].map(Fault::Flaky);
                let fault = pick(rng, &[full, quota, broken, broken, Fault::Kill, Fault::PowerCut]);
                Faults { target: Target::Rewrite, at_sync: false, after: 5 + rng.below(40), fault }
            }
            Self::FailedFlush => {
                let fault = Fault::Broken(libc::EIO);
                Faults { target: Target::Worker, at_sync: true, after: 1 + rng.below(60), fault }
            }
            Self::FirstMinute => Faults { target: Target::Append, at_sync: true, after: 1, fault: Fault::PowerCut },
            Self::TornCheckpoint => {
                Faults { target: Target::Journal, at_sync: true, after: 1 + rng.below(8), fault: Fault::PowerCut }
            }
            Self::TornPurge => {
                Faults { target: Target::Rewrite, at_sync: true, after: 1 + rng.below(4), fault: Fault::PowerCut }
            }
            Self::FullQuota => {
                let fault = Fault::Full(libc::EDQUOT, Duration::from_millis(50));
                Faults { target: Target::Append, at_sync: false, after: 1 + rng.below(40), fault }
            }
            Self::Counters => Faults { target: Target::Append, at_sync: true, after: 1, fault: Fault::Kill },
            _ => Faults::NONE,
        }
    }

    /// Runs one process of the scenario in the life's directory.
    pub(crate) fn run(self, dir: &Path, shared: &Shared, step: &Step) -> Checked {
        let errors = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_ansi(false);
        // `init` would also claim the `log` facade, through which the storage learns why fjall failed.
        tracing::subscriber::set_global_default(errors.with_writer(File::create(dir.join(ERRORS))?).finish())?;
        let site = rig::Site { data: dir.join("data/0"), errors: dir.join(ERRORS), shared, step };
        let rng = &mut Prng::new(step.seed);
        match self {
            Self::DeletedGroups => groups::run(&site),
            Self::FailedFlush => damage::fail_flush(&site, rng),
            Self::DamagedEntry => damage::damage_entry(&site, rng),
            Self::MissingFile => damage::remove_file(&site, rng),
            Self::FullDisk => space::consume_on_full_disk(&site, rng),
            Self::Emptied => space::empty(&site, rng),
            Self::Retained => retained::run(&site, rng),
            Self::FirstMinute if !site.data.exists() => restarts::write_into_fault(&site, rng),
            Self::IdleRange | Self::FirstMinute => restarts::wake_idle_range(&site, rng),
            Self::TornCheckpoint | Self::TornPurge | Self::FullQuota => restarts::write_into_fault(&site, rng),
            Self::Counters => restarts::write_counters(&site, rng),
        }
    }
}
