//! The section `[store]` of `node.toml`.

use serde::{Deserialize, Serialize};

/// When a write is acknowledged to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreDurability {
    /// When it is on the disk: it survives the machine.
    Fsync,
    /// When the operating system has it: it survives the process.
    Os,
    /// When it is in memory: it survives the connection.
    Volatile,
}

/// `[store]`: how persistent sessions and retained messages are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// When a write is acknowledged to the client.
    pub durability: StoreDurability,
    /// Number of ranges for sessions, and likewise for retained messages. Fixed when the data directory or the cluster
    /// is created.
    pub ranges: u16,
    /// Replicas of each range of sessions in a cluster. The highest value of its nodes counts.
    pub replicas: u8,
    /// What this node sends to replicas that are new or behind, in MiB per second.
    pub move_mib_per_s: u32,
    /// Free disk space, in MiB, below which new messages are refused. Half of it is kept for writes that free space.
    pub disk_reserve_mib: u32,
    /// Memory for changes that are in the log but not yet in the key-value engine, in MiB.
    pub checkpoint_mib: u32,
    /// How long a QoS 1 message stays unwritten while a fast subscriber may still acknowledge it, in milliseconds.
    pub ack_wait_ms: u32,
}

impl StoreConfig {
    /// [`Self::move_mib_per_s`] in bytes.
    pub fn move_bytes_per_s(&self) -> u64 {
        u64::from(self.move_mib_per_s) << 20
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            durability: StoreDurability::Fsync,
            ranges: 256,
            replicas: crate::spread::REPLICAS[0],
            move_mib_per_s: 64,
            disk_reserve_mib: 512,
            checkpoint_mib: 256,
            ack_wait_ms: crate::timing::ACK_WAIT.subsec_millis(),
        }
    }
}
