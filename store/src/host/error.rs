//! Why a node's storage cannot be used.

use crate::data_dir::DataDirError;
use crate::fatal::SALVAGE_ADVICE;
use crate::kv::KvError;
use crate::wal::{OpenError, WalError};
use bifro_core::changes::RecordError;
use bifro_core::ids::RangeId;
use bifro_raft::RestoreError;
use std::io;
use std::path::PathBuf;

/// Why the storage did not open. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The folder of the blobs cannot be opened.
    #[error("cannot open {path}: check its permissions")]
    Blobs {
        /// The folder.
        path: std::path::PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The node's identity file or cluster file is damaged, or is missing although there is data.
    #[error(
        "{path} is damaged or missing: restore it from a backup, or start this node as a new one with an empty data directory"
    )]
    Node {
        /// The file.
        path: PathBuf,
    },
    /// The node took part in founding a cluster and does not know the outcome yet.
    #[error(
        "{path} says that this node was founding a cluster with other nodes when it stopped: start it with its \
         [cluster] table again, or as a new node with an empty data directory"
    )]
    Unfinished {
        /// The file.
        path: PathBuf,
    },
    /// The node was started without a cluster, but shares a range with other nodes.
    #[error(
        "the data directory belongs to a cluster whose other nodes have replicas of {range}: start this node with its \
         [cluster] table again. To run a copy by itself, keep the table, with the copy's own address as its only seed, \
         and add `--as-new-cluster NAME`"
    )]
    Member {
        /// The first such range.
        range: RangeId,
    },
    /// The node's identity cannot be read or written.
    #[error("cannot use {path}: {source}")]
    NodeFile {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Stored data is lost or changed. [`super::NodeDir::repair`] helps.
    #[error("{0}; {SALVAGE_ADVICE}")]
    Damage(String),
    /// A repair has failed.
    #[error("the damage in {path} cannot be repaired: {source}; check the disk and its free space, and try again")]
    Repair {
        /// The data directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Wal(OpenError),
    /// Log entries cannot be read.
    #[error("the log of {range} cannot be read: {source}; {SALVAGE_ADVICE}")]
    Entries {
        /// The range.
        range: RangeId,
        /// The cause.
        source: WalError,
    },
    /// The entries that ranges share cannot be read.
    #[error("the log of the retained messages cannot be read: {0}; {SALVAGE_ADVICE}")]
    Bundles(#[source] WalError),
    /// The key-value base has failed.
    #[error("{0}; {advice}", advice = .0.advice())]
    Kv(#[source] KvError),
    /// A log record, a log entry or the metadata of a checkpoint is damaged.
    #[error("{what} of {range} is damaged; {SALVAGE_ADVICE}")]
    Damaged {
        /// The range.
        range: RangeId,
        /// The damaged item.
        what: &'static str,
    },
    /// The log and the checkpoint are inconsistent.
    #[error("{range} cannot start: {source}; {SALVAGE_ADVICE}")]
    Restore {
        /// The range.
        range: RangeId,
        /// The cause.
        source: RestoreError,
    },
    /// A record of a service cannot be decoded.
    #[error(
        "a record of {range} cannot be read (key {key:02x?}): {source}; if a newer version wrote it, start that \
         version. Otherwise, {SALVAGE_ADVICE}"
    )]
    Record {
        /// The range.
        range: RangeId,
        /// The record's key.
        key: Vec<u8>,
        /// The cause.
        source: RecordError,
    },
    /// The storage threads cannot be started.
    #[error("cannot start the storage threads: {0}")]
    Threads(io::Error),
}

impl From<OpenError> for HostError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Missing { .. } | OpenError::Damaged { .. } => Self::Damage(error.to_string()),
            OpenError::Engine { .. } | OpenError::Io { .. } => Self::Wal(error),
        }
    }
}

impl From<KvError> for HostError {
    fn from(error: KvError) -> Self {
        if error.is_damage() { Self::Damage(error.to_string()) } else { Self::Kv(error) }
    }
}
