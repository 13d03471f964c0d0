//! The write-ahead log of a node: the entries and records of every Raft group, in one raft-engine instance behind a
//! writer thread.
//!
//! ```text
//! shard ─ submit(batch) ─► bounded queue ─┐                      ┌─► one write ─► one fdatasync
//! shard ─ submit(batch) ─► bounded queue ─┴─► writer: merge ─────┘        │
//!   ▲                                                                     │
//!   └── poll ◄─ durable token (an atomic), refusals, entries read ◄───────┘   and a wake for each shard concerned
//! shard ─ read(range) ────► reader thread          purger thread: clears old files, reports the groups that pin them
//! ```
//! Invariants:
//! - batches of a port are written in order, each wholly or (its refused appends aside) not at all;
//! - [`WalEvent::Durable`] leaves only after fdatasync, unless [`Durability::Os`] was asked for;
//! - a failed fsync ends the process through the [`Fatal`] hook: what the kernel has of the file is unknown from then
//!   on;
//! - a full disk refuses appends with [`WalError::NoSpace`] and nothing else (`space.rs` has the thresholds): the
//!   engine itself would, on ENOSPC, cut the half-written record off, begin a new file and try once more, so a failed
//!   write leaves nothing behind;
//! - what is read was verified: the engine checks the CRC-32 of the block an entry is in at every read, this module the
//!   index, and `tail.rs` checks all files against the manifest before the engine may cut one.
//!
//! `cargo run --release -p bifro-tools --bin storage` measures it.

mod appended;
mod batch;
mod config;
mod error;
mod files;
mod manifest;
mod metrics;
mod port;
mod purger;
mod reader;
mod records;
mod remains;
mod replay;
mod scan;
mod shared;
mod space;
mod spans;
mod stepped;
mod sums;
mod tail;
mod writer;

pub use appended::Appended;
pub use batch::{GroupId, Record, WalBatch, WalEntry};
pub use config::{Durability, SpaceProbe, SyncProbe, WalConfig};
pub use error::{OpenError, WalError, is_full};
pub(crate) use manifest::WITNESS;
pub use metrics::WalMetrics;
pub use port::{Token, WalEvent, WalPort};
pub(crate) use remains::Remains;
pub use space::{Space, disk_bytes, free_bytes};
pub use stepped::MemoryLog;

use crate::aside;
use crate::data_dir::DataDir;
use crate::fatal::{Fatal, Wake};
use files::LogFiles;
use manifest::{FileId, Manifest, Queue};
use shared::{Log, Shared};
use spans::Spans;
use std::collections::HashMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

/// What the log holds of a group after a start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The group.
    pub group: GroupId,
    /// Its entries' indexes; empty (both ends zero) if there are none.
    pub entries: Range<u64>,
    /// Its records, by number.
    pub records: Vec<(Record, Vec<u8>)>,
}

impl RecoveredGroup {
    /// A record's value.
    pub fn record(&self, record: Record) -> Option<&[u8]> {
        self.records.iter().find(|(found, _)| *found == record).map(|(_, value)| value.as_slice())
    }
}

/// The log: owner of its threads. Dropped last, after the ports' shards have ended; writes what is still queued first.
pub struct Wal {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// The engine, held here so that it is dropped after the threads exit.
    log: Option<Arc<Log>>,
    manifest: Option<Arc<Manifest>>,
    /// The simulator's replacement for the threads.
    steps: Option<stepped::Steps>,
}

impl Wal {
    /// Opens the log in `data/wal`, creates it if necessary, and starts its threads. Blocks while old files are read
    /// (about 1 GB/s).
    ///
    /// # Errors
    /// [`OpenError`]: damage that a torn write cannot explain, or an I/O error.
    pub fn open(data: &DataDir, config: WalConfig, fatal: Fatal) -> Result<(Self, Vec<RecoveredGroup>), OpenError> {
        let dir = data.path().join("wal");
        let failed = |source| OpenError::Io { path: dir.clone(), source };
        let inspected = tail::inspect(data.path(), config.durability)?;
        std::fs::create_dir_all(&dir).map_err(failed)?;
        let manifest = Arc::new(Manifest::new(data.path(), inspected.trim(data.path()).map_err(failed)?));
        let gauge = space::SpaceGauge::new(&dir, &config).map_err(failed)?;
        let shared = Arc::new(Shared::new(config, fatal));
        let log = Arc::new(open_engine(&dir, &shared, manifest.clone())?);
        if shared.is_dead() {
            return Err(failed(std::io::Error::other("a file cannot be synced")));
        }
        // The engine syncs its first file, but not that file's name.
        for named_in in [&dir, data.path()] {
            aside::sync(named_in).map_err(failed)?;
        }
        shared.set_open();
        let groups = recovered(&log);
        let terms = groups.iter().flat_map(|found| &found.records).map(|(record, value)| record.term_in(value));
        manifest.begin(terms.max().unwrap_or(0)).map_err(failed)?;
        let mut spans = Spans::default();
        for found in &groups {
            spans.recovered(found.group, found.entries.start, found.entries.end);
        }
        let writer = writer::Writer::new(shared.clone(), log.clone(), manifest.clone(), gauge, spans);
        let (reader, purger) = ((shared.clone(), log.clone()), (shared.clone(), log.clone()));
        let mut wal = Self::without_threads(shared.clone());
        (wal.log, wal.manifest) = (Some(log), Some(manifest.clone()));
        wal.start("wal-witness", move || manifest.run(&shared)).map_err(failed)?;
        wal.start("wal-writer", move || writer.run()).map_err(failed)?;
        wal.start("wal-reader", move || reader::run(&reader.0, &reader.1)).map_err(failed)?;
        wal.start("wal-purger", move || purger::run(&purger.0, &purger.1)).map_err(failed)?;
        Ok((wal, groups))
    }

    /// The checks of [`Self::open`] alone. Changes nothing.
    pub(crate) fn inspect(data: &DataDir, config: &WalConfig) -> Result<(), OpenError> {
        tail::inspect(data.path(), config.durability).map(drop)
    }

    /// Puts an empty log in the place of one that was moved aside.
    pub(crate) fn replace(data: &DataDir) -> std::io::Result<()> {
        ["wal", WITNESS].into_iter().try_for_each(|name| aside::remove(&data.path().join(name)))?;
        std::fs::create_dir(data.path().join("wal"))?;
        std::fs::write(FileId { queue: Queue::Append, number: 1 }.path(data.path()), records::Header::fresh())
    }

    /// `None` in the simulator.
    pub(crate) fn scan(&self) -> Option<scan::LogScan> {
        self.manifest.clone().map(scan::LogScan)
    }

    /// What the files of the log hold now.
    #[cfg(test)]
    pub(crate) fn groups(&self) -> Vec<RecoveredGroup> {
        self.log.as_deref().map_or_default(recovered)
    }

    /// Writes batches in any order, and waits until they are durable.
    pub(crate) fn write_now(&self, batches: Vec<WalBatch>) -> Result<(), WalError> {
        let caller = std::thread::current();
        let mut port = self.port(Arc::new(move || caller.unpark()));
        let (mut waiting, mut events) = (batches, Vec::new());
        while !self.shared.is_dead() {
            waiting = waiting.into_iter().filter_map(|batch| port.submit(batch).err()).collect();
            if self.begin_write() {
                self.finish_write();
            }
            port.poll(&mut events);
            for event in events.drain(..) {
                if let WalEvent::Refused { error, .. } = event {
                    return Err(error);
                }
            }
            if waiting.is_empty() && port.durable() >= port.submitted() {
                return Ok(());
            }
            std::thread::park_timeout(std::time::Duration::from_millis(10));
        }
        Err(WalError::Io("a write has failed".to_owned()))
    }

    fn without_threads(shared: Arc<Shared>) -> Self {
        Self { shared, threads: Vec::new(), log: None, manifest: None, steps: None }
    }

    fn start(&mut self, name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        self.threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }

    /// Creates a shard's port. The log's threads call `wake` whenever [`WalPort::poll`] has something new.
    pub fn port(&self, wake: Wake) -> WalPort {
        WalPort::new(self.shared.clone(), wake)
    }

    /// Reads entries as [`WalPort::read`] does, but waits. For the start, before shards run.
    ///
    /// # Errors
    /// [`WalError::Compacted`], [`WalError::NotFound`], [`WalError::Corrupt`], [`WalError::Io`].
    ///
    /// # Panics
    /// If the reader thread has ended, which it does only with this value.
    pub fn read_now(&self, group: GroupId, range: Range<u64>, bytes_max: usize) -> Result<Vec<WalEntry>, WalError> {
        // By the reader thread: the engine caches the last block per thread, not per log.
        let caller = std::thread::current();
        let mut port = self.port(Arc::new(move || caller.unpark()));
        assert!(port.read(0, group, range, bytes_max), "a fresh port has no reads outstanding");
        self.answer_reads();
        let mut events = Vec::new();
        loop {
            port.poll(&mut events);
            for event in events.drain(..) {
                if let WalEvent::Entries { result, .. } = event {
                    return result;
                }
            }
            std::thread::park();
        }
    }

    /// Reads the leading entries of `groups`, usually all, far faster than group by group. Call it at the start, on a
    /// thread that has read no other log.
    pub fn replay(&self, data: &DataDir, groups: &[RecoveredGroup]) -> HashMap<GroupId, Vec<WalEntry>> {
        let read = |log| replay::read(&data.path().join("wal"), &self.shared, log, groups);
        self.log.as_deref().map_or_default(read)
    }

    /// The log's metrics.
    pub fn metrics(&self) -> Arc<WalMetrics> {
        self.shared.metrics.clone()
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.shared.stop();
        for thread in self.threads.drain(..) {
            // The panic hook has already reported any panic.
            let _ended = thread.join();
        }
        self.shared.set_closing();
        self.log = None;
    }
}

fn open_engine(dir: &Path, shared: &Arc<Shared>, manifest: Arc<Manifest>) -> Result<Log, OpenError> {
    let files = Arc::new(LogFiles::new(shared, manifest));
    let settings = shared.config.engine(dir.to_string_lossy().into_owned());
    Log::open_with_file_system(settings, files)
        .map_err(|source| OpenError::Engine { path: dir.to_owned(), source: Box::new(source) })
}

/// All groups of the log.
fn recovered(log: &Log) -> Vec<RecoveredGroup> {
    let mut groups: Vec<RecoveredGroup> = log.raft_groups().into_iter().map(|id| recovered_group(log, id)).collect();
    bifro_core::sort::by_key(&mut groups, |found| found.group);
    groups
}

fn recovered_group(log: &Log, id: u64) -> RecoveredGroup {
    let mut records = Vec::new();
    let scanned = log.scan_raw_messages(id, None, None, false, |key, value| {
        if let [b'r', record] = key {
            records.push((Record(*record), value.to_vec()));
        }
        true
    });
    scanned.expect("the engine scans its memory");
    let entries = match (log.first_index(id), log.last_index(id)) {
        (Some(first), Some(last)) => first..last + 1,
        _ => 0..0,
    };
    RecoveredGroup { group: GroupId(id), entries, records }
}

#[cfg(test)]
mod tests;
