//! Errors of the key-value engine.

use super::SpaceId;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Why an operation of the base failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum KvError {
    /// A stored record is corrupt. Its value must not be used, and the replica must be repaired from its peers.
    #[error("{space} is damaged at key {key:02x?}: {what}")]
    Corrupt {
        /// The space.
        space: SpaceId,
        /// The record's key; empty if it is not known, or the space's own record.
        key: Vec<u8>,
        /// The check that failed.
        what: &'static str,
    },
    /// A synced part of a journal is corrupt.
    #[error("the journal {path} is damaged at byte {offset}, in data that was already synced")]
    Journal {
        /// The file.
        path: PathBuf,
        /// Where the first bad batch begins.
        offset: u64,
    },
    /// A file is lost, or is not as it was written.
    #[error("{path} is damaged: {what}")]
    File {
        /// The file.
        path: PathBuf,
        /// The check that failed.
        what: &'static str,
    },
    /// The space is not there (any more).
    #[error("{0} does not exist")]
    NoSuchSpace(SpaceId),
    /// The disk is full, or would be beyond the reserve. Nothing was written; the write buffer keeps what it has.
    #[error("no space for a checkpoint of {needed_bytes} bytes: {free_bytes} bytes are free")]
    NoSpace {
        /// What the checkpoint would write, with room for the LSM's own work.
        needed_bytes: u64,
        /// Free bytes of the file system.
        free_bytes: u64,
    },
    /// The base has met a full disk or quota in the middle of its work, and takes no more writes: the process should
    /// end.
    #[error("the key-value base found the disk or a quota full: {reason}")]
    Full {
        /// The base's error message.
        reason: String,
    },
    /// The base failed and takes no more writes: the process should end.
    #[error("the key-value base failed: {reason}")]
    Base {
        /// The base's error message.
        reason: String,
        /// The error that the failed call returned.
        #[source]
        source: Arc<fjall::Error>,
    },
    /// An I/O error.
    #[error("the key-value base cannot be used: {0}")]
    Io(#[source] Arc<io::Error>),
    /// A job of the engine panicked.
    #[error("a job of the key-value engine panicked: {0}")]
    Panicked(String),
}

impl KvError {
    /// Whether stored data is lost or changed, so that only a repair helps.
    pub fn is_damage(&self) -> bool {
        // fjall's worker reports its errors only as text.
        const SIGNS: [&str; 8] = [
            "ChecksumMismatch",
            "Decompress",
            "InvalidHeader",
            "InvalidTag",
            "InvalidTrailer",
            "NotFound",
            "UnexpectedEof",
            "Unrecoverable",
        ];
        match self {
            Self::Corrupt { .. } | Self::Journal { .. } | Self::File { .. } => true,
            Self::Base { reason, .. } => SIGNS.iter().any(|sign| reason.contains(sign)),
            _ => false,
        }
    }

    /// The remedy, for the operator.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Full { .. } | Self::NoSpace { .. } => "free disk space or raise the quota, and start the node again",
            _ if self.is_damage() => crate::fatal::SALVAGE_ADVICE,
            _ => "check the disk, and start the node again",
        }
    }
}

impl From<io::Error> for KvError {
    fn from(error: io::Error) -> Self {
        Self::Io(Arc::new(error))
    }
}
