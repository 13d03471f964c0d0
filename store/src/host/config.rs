//! The configuration of a node's storage.

use crate::kv::{FjallConfig, SpaceLimits};
use crate::wal::WalConfig;
use bifro_core::timing::SNAPSHOT_IDLE_TIMEOUT;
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
