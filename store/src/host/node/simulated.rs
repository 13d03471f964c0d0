//! A node's storage without files or threads. The simulator decides when a write is durable, when an engine job
//! completes, and what survives the end of the process.

use super::inherited::Inherited;
use super::{Genesis, Node};
use crate::blobs::{BlobStore, MemoryBlobs};
use crate::data_dir::Format;
use crate::fatal::Fatal;
use crate::host::cells::StorageCells;
use crate::host::config::StoreConfig;
use crate::host::error::HostError;
use crate::kv::{KvEngine, MemoryBase};
use crate::wal::{MemoryLog, Wal};
use bifro_core::blob::BlobId;
use bifro_core::ids::NodeId;
use bifro_genesis::ClusterGenesis;
use std::sync::{Arc, Mutex};

/// The state that survives the end of a node's process.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    log: MemoryLog,
    base: MemoryBase,
    blobs: Arc<MemoryBlobs>,
    format: Arc<Format>,
}

impl Disk {
    /// The blobs that are stored.
    pub fn blobs(&self) -> Vec<BlobId> {
        self.blobs.ids()
    }
}

impl Node {
    /// Opens the storage of `node` on a simulated disk. It makes progress only through the methods below, and during
    /// the blocking calls at startup.
    ///
    /// # Errors
    /// As [`Node::open`].
    pub fn simulated(
        node: NodeId,
        cluster: ClusterGenesis,
        disk: &Disk,
        config: StoreConfig,
        fatal: Fatal,
    ) -> Result<Self, HostError> {
        let StoreConfig { wal, space, replication, .. } = config;
        let (wal, mut groups) = Wal::stepped(&disk.log, wal, fatal);
        let mut inherited = Inherited::find(&wal, &mut groups)?;
        inherited.logs.extend(groups.into_iter().map(|found| (found.group, (Vec::new(), found))));
        Ok(Self {
            scan: None,
            files: None,
            blobs: BlobStore::stepped(disk.blobs.clone()),
            genesis: Genesis::new(node, cluster),
            space,
            replication,
            inherited: Mutex::new(inherited),
            cells: Arc::new(StorageCells::new(wal.metrics(), disk.format.clone())),
            kv: KvEngine::stepped(Arc::new(disk.base.clone())),
            wal,
            dir: None,
        })
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.wal.is_stepped()
    }

    /// Starts to write the submitted batches. Returns false if there are none, or a write is in progress.
    pub fn begin_write(&self) -> bool {
        self.wal.begin_write()
    }

    /// Makes the write in progress durable.
    pub fn finish_write(&self) {
        self.wal.finish_write();
    }

    /// Simulates a crash in which only `kept` batches of the write in progress reach the disk.
    pub fn cut_write(&self, kept: usize) {
        self.wal.cut_write(kept);
    }

    /// Whether an engine job or a log read is pending.
    pub fn has_jobs(&self) -> bool {
        self.wal.has_reads() || self.kv.runner().has_jobs() || self.blobs.has_jobs()
    }

    /// Completes the pending log reads, or else the oldest engine job. Returns false if there are none.
    pub fn do_job(&self) -> bool {
        self.wal.answer_reads() || self.blobs.step() || self.kv.runner().step()
    }

    /// Completes the next write or job.
    pub(super) fn step(&self) -> bool {
        if self.begin_write() {
            self.finish_write();
            return true;
        }
        self.do_job()
    }
}
