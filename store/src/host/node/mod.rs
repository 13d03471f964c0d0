//! The storage of a node, which its shards share. Everything here may block, so it runs before the shards do, or on a
//! thread of its own.

mod genesis;
mod inherited;
mod repair;
pub(super) mod restore;
mod scan;
mod simulated;

pub use genesis::{Genesis, LedgerFile, NodeDir, random};
pub(super) use inherited::for_each_entry;
pub use repair::{Repair, Repaired};
pub use simulated::Disk;

use crate::aside::Aside;
use crate::blobs::{BlobFiles, BlobStore};
use crate::fatal::Fatal;
use crate::host::cells::StorageCells;
use crate::host::config::{Replication, StoreConfig};
use crate::host::error::HostError;
use crate::kv::{FjallBase, KvEngine, SpaceLimits};
use crate::wal::Wal;
use bifro_core::timing::STORAGE_RETRY;
use bifro_genesis::ClusterGenesis;
use inherited::Inherited;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A node's storage: opened once, before its shards start; dropped after they have ended.
pub struct Node {
    scan: Option<scan::Scan>,
    /// `None` in the simulator.
    pub(super) files: Option<(FjallBase, Arc<BlobFiles>)>,
    genesis: Genesis,
    pub(super) space: SpaceLimits,
    pub(super) replication: Replication,
    /// Each host takes out its own part.
    inherited: Mutex<Inherited>,
    cells: Arc<StorageCells>,
    pub(super) blobs: BlobStore,
    pub(super) kv: KvEngine,
    pub(super) wal: Wal,
    /// Keeps the directory locked. `None` in the simulator.
    pub(super) dir: Option<NodeDir>,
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
    /// to [`Host::open`](super::Host::open) must unpark this thread.
    pub(super) fn wait(&self) {
        if self.is_simulated() {
            assert!(self.step(), "whoever waits for the storage has asked it for something");
            return;
        }
        std::thread::park_timeout(STORAGE_RETRY);
    }

    /// The time elapsed since `since`. Always zero in the simulator.
    pub(super) fn waited(&self, since: std::time::Instant) -> Duration {
        if self.is_simulated() {
            return Duration::ZERO;
        }
        since.elapsed()
    }

    pub(super) fn inherited(&self) -> MutexGuard<'_, Inherited> {
        self.inherited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
