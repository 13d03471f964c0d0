//! Hosts Raft replicas on the node's log and key-value engine. It sits between the services' state machines and the
//! disk.
//!
//! ```text
//! machine ─ changes of a turn ─► Host::record ─► one proposal per range ─► Raft ─► one batch a turn ─► log, one sync
//!    ▲                                                                      │
//!    └─ answers that waited for the gate ◄─ gate applied ◄─ entry applied to the range's KvSpace ◄┘ durable, committed
//! ```
//! The leader executes requests and the log carries the results, as in ZooKeeper's Zab (Junqueira, Reed, Serafini
//! 2011). A range's machine on the leader updates its memory immediately and reports which records changed. An entry
//! holds only those changes, so replicas need neither deterministic machines nor a clock. The machine's answers are
//! held until the entry is committed, durable and applied, so no client sees a result that a crash could undo.
//!
//! Invariants:
//! - a range's batches are proposed in the order in which they were recorded, and gates open in that order;
//! - a [`crate::kv::KvSpace`] is never ahead of what its group has committed, and the log is compacted only up to a
//!   durable checkpoint;
//! - a replica that cannot be restored from what the disk holds does not start until it is repaired (`repair.rs`).
//!
//! Ranges that are never replicated bypass Raft, and share the entries of the log (`bundles.rs`).
//!
//! # Leadership
//! A range's machine exists only on the leader. [`Change::Leads`] reports that this node leads and that the space holds
//! all committed state. The *owner* (the host's caller) then loads the space ([`Host::begin_load`]), builds the machine
//! and records its changes. On [`Change::Follows`], the owner drops the machine and its held effects, and the host
//! drops all changes that are recorded but not applied. The closed gates of a past leadership never open ([`Gate`]).
//! Every replica can keep a part of its records in memory, which shortens the load ([`Host::keep_standby`]).
//!
//! # Peers
//! Hosts exchange frames ([`frame`]), which the caller transports. A peer that is behind catches up in pieces
//! (`catch_up.rs`), from a snapshot if it needs compacted entries (`offers.rs`, `incoming.rs`). Replicas are deleted
//! when they leave their group, and created when a leader or candidate contacts them (`removal.rs`).

#[path = "replica/blobs.rs"]
mod blobs;
#[path = "write/bundles.rs"]
mod bundles;
#[path = "peers/catch_up.rs"]
mod catch_up;
mod cells;
mod change;
#[path = "write/checkpoints.rs"]
mod checkpoints;
#[path = "shard/effects.rs"]
mod effects;
mod entry;
mod error;
pub mod frame;
#[path = "node/genesis.rs"]
mod genesis;
#[path = "peers/incoming.rs"]
mod incoming;
#[path = "node/inherited.rs"]
mod inherited;
#[path = "read/load.rs"]
mod load;
#[path = "write/log.rs"]
mod log;
#[path = "read/marking.rs"]
mod marking;
#[path = "peers/offers.rs"]
mod offers;
#[path = "replica/packed.rs"]
mod packed;
#[path = "shard/peers.rs"]
mod peers;
#[path = "replica/range.rs"]
mod range;
#[path = "read/reads.rs"]
mod reads;
#[path = "replica/refills.rs"]
mod refills;
#[path = "peers/removal.rs"]
mod removal;
#[path = "node/repair.rs"]
mod repair;
#[path = "replica/replay.rs"]
mod replay;
#[path = "replica/report.rs"]
mod report;
#[path = "node/restore.rs"]
mod restore;
#[path = "write/rounds.rs"]
mod rounds;
#[path = "node/scan.rs"]
mod scan;
mod shard;
#[path = "node/simulated.rs"]
mod simulated;
#[path = "replica/standby.rs"]
mod standby;
#[cfg(test)]
mod tests;
#[path = "write/throttle.rs"]
mod throttle;
mod unused;
#[path = "write/write_time.rs"]
mod write_time;

pub use blobs::BlobRequest;
pub use cells::StorageCells;
pub use change::Change;
pub use error::HostError;
pub use frame::Frame;
pub use genesis::{Genesis, LedgerFile, NodeDir, random};
pub use range::Gate;
pub use reads::{Read, ReadDone, References};
pub use repair::{Repair, Repaired};
pub use scan::ScanMetrics;
pub use shard::Host;
pub use simulated::Disk;
pub use standby::StandbyKeys;

use crate::aside::Aside;
use crate::blobs::{BlobFiles, BlobStore};
use crate::fatal::Fatal;
use crate::kv::{FjallBase, FjallConfig, KvEngine, SpaceLimits};
use crate::wal::{Wal, WalConfig};
use bifro_core::timing::{SNAPSHOT_IDLE_TIMEOUT, STORAGE_RETRY};
use bifro_genesis::ClusterGenesis;
use inherited::Inherited;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The configuration of a node's storage.
#[derive(Clone)]
pub struct StoreConfig {
    /// The log.
    pub wal: WalConfig,
    /// The key-value base.
    pub kv: FjallConfig,
    /// Each range's space.
    pub space: SpaceLimits,
    /// Replication between nodes.
    pub replication: Replication,
}

/// The configuration of replication between nodes.
#[derive(Clone, Debug)]
pub struct Replication {
    /// The configuration of all groups. The host overrides the maximum proposal size.
    pub raft: bifro_raft::Config,
    /// How many checkpointed entries a leader keeps for lagging peers, unless the log needs the space. This spares a
    /// peer a snapshot after a short absence.
    pub kept_entries: u64,
    /// The approximate size of the largest piece for a replica that is behind.
    pub chunk_bytes: usize,
    /// How long to wait for a chunk before requesting it again.
    pub chunk_timeout: Duration,
    /// How long a transfer may go without a word from the leader before it fails.
    pub transfer_idle_timeout: Duration,
}

impl Default for Replication {
    fn default() -> Self {
        Self {
            raft: bifro_raft::Config::DEFAULT,
            kept_entries: 1_024,
            chunk_bytes: 512 << 10,
            chunk_timeout: Duration::from_secs(1),
            transfer_idle_timeout: SNAPSHOT_IDLE_TIMEOUT,
        }
    }
}

/// A node's storage: opened once, before its shards start; dropped after they have ended.
pub struct Node {
    scan: Option<scan::Scan>,
    /// `None` in the simulator.
    files: Option<(FjallBase, Arc<BlobFiles>)>,
    genesis: Genesis,
    space: SpaceLimits,
    replication: Replication,
    /// Each host takes out its own part.
    inherited: Mutex<Inherited>,
    cells: Arc<StorageCells>,
    blobs: BlobStore,
    kv: KvEngine,
    wal: Wal,
    /// Keeps the directory locked. `None` in the simulator.
    dir: Option<NodeDir>,
}

impl Node {
    /// Opens the storage of a node of this cluster. Blocks while the log's files are read.
    ///
    /// # Errors
    /// [`HostError`] names the cause and the remedy.
    pub fn open(dir: NodeDir, cluster: ClusterGenesis, config: StoreConfig, fatal: Fatal) -> Result<Self, HostError> {
        let node = Self::open_in(&dir, cluster, config, fatal)?;
        Ok(Self { dir: Some(dir), ..node })
    }

    /// As [`Self::open`], but damage is repaired first.
    ///
    /// # Errors
    /// As [`Self::open`] and [`NodeDir::repair`].
    pub fn open_repairing(
        dir: NodeDir,
        cluster: ClusterGenesis,
        config: StoreConfig,
        fatal: Fatal,
        repair: &Repair,
    ) -> Result<Self, HostError> {
        match Self::open_in(&dir, cluster.clone(), config.clone(), fatal.clone()) {
            Err(HostError::Damage(what)) => {
                tracing::error!("{what}; this node checks all its data, and repairs it from the other nodes")
            }
            opened => return opened.map(|node| Self { dir: Some(dir), ..node }),
        }
        match dir.repair(repair, &config, &fatal)? {
            Some(Repaired { report, kept_in }) => {
                report.iter().for_each(|line| tracing::warn!("repair: {line}"));
                tracing::warn!(
                    "repair: the damaged files are kept in {}. Check the disk, and delete them when all ranges are well",
                    kept_in.display()
                );
            }
            None => tracing::warn!("repair: all data is intact now; check the disk and the memory of this machine"),
        }
        Self::open(dir, cluster, config, fatal)
    }

    fn open_in(dir: &NodeDir, cluster: ClusterGenesis, config: StoreConfig, fatal: Fatal) -> Result<Self, HostError> {
        let (genesis, data) = (Genesis::new(dir.node(), cluster), dir.data.path());
        if Aside::of(data).path.exists() {
            return Err(HostError::Damage(format!("{} is damaged, and its repair has not finished", data.display())));
        }
        // Nothing is changed before both the base and the log are known to be intact.
        let inspected = FjallBase::inspect(&dir.data)?;
        let (wal, mut groups) = Wal::open(&dir.data, config.wal.clone(), fatal.clone())?;
        if inspected.is_none() && !groups.is_empty() {
            return Err(HostError::Damage(format!("{} is damaged: it is missing", data.join("kv").display())));
        }
        let mut inherited = Inherited::find(&wal, &mut groups)?;
        let committers = config.kv.committers;
        let (base, mut replayed) = std::thread::scope(|scope| {
            let replay = scope.spawn(|| wal.replay(&dir.data, &groups));
            (FjallBase::open_inspected(&dir.data, config.kv, inspected, false), replay.join().unwrap_or_default())
        });
        let base = base?;
        if let Some(range) = repair::detached(&groups, &base)?.first() {
            let what = format!("{} is damaged: the log of {range} does not continue its checkpoint", data.display());
            return Err(HostError::Damage(what));
        }
        let kv = KvEngine::new(Arc::new(base.clone()), committers, fatal).map_err(HostError::Threads)?;
        let blob_files = BlobFiles::open(&dir.data, config.wal)
            .map(Arc::new)
            .map_err(|source| HostError::Blobs { path: data.join("blobs"), source })?;
        let blobs = BlobStore::on_threads(blob_files.clone()).map_err(HostError::Threads)?;
        for found in groups {
            inherited.logs.insert(found.group, (replayed.remove(&found.group).unwrap_or_default(), found));
        }
        let (cells, inherited) =
            (Arc::new(StorageCells::new(wal.metrics(), dir.data.format.clone())), Mutex::new(inherited));
        let (space, replication) = (config.space, config.replication);
        let (scan, files, dir) = (None, Some((base, blob_files)), None);
        Ok(Self { scan, files, blobs, genesis, space, replication, inherited, cells, kv, wal, dir })
    }

    /// The identity of the node and its cluster.
    pub fn genesis(&self) -> &Genesis {
        &self.genesis
    }

    /// The metrics of the log and of all shards' spaces.
    pub fn cells(&self) -> Arc<StorageCells> {
        self.cells.clone()
    }

    /// Blocks until the storage may have made progress. Used only before the shard runs, when the wake callback given
    /// to [`Host::open`] must unpark this thread.
    fn wait(&self) {
        if self.is_simulated() {
            assert!(self.step(), "whoever waits for the storage has asked it for something");
            return;
        }
        std::thread::park_timeout(STORAGE_RETRY);
    }

    /// The time elapsed since `since`. Always zero in the simulator.
    fn waited(&self, since: std::time::Instant) -> Duration {
        if self.is_simulated() {
            return Duration::ZERO;
        }
        since.elapsed()
    }

    fn inherited(&self) -> MutexGuard<'_, Inherited> {
        self.inherited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
