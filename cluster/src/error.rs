//! Errors that prevent the underlay from starting.

use bifro_core::ids::{ClusterId, NodeId};
use bifro_net::links::tls::TlsError;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The underlay could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum UnderlayError {
    /// The membership file cannot be read or written.
    #[error("{}: {problem}", path.display())]
    Identity {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        problem: String,
    },
    /// Generating a certificate or setting up TLS failed.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Starting the thread or using its socket failed.
    #[error("the cluster's thread: {0}")]
    Thread(#[from] io::Error),
}

/// The error message of an expelled node.
pub(crate) const EXPELLED: &str = "an operator has declared this node lost for good, and others have gone on without what it has: it cannot come back with its old \
    data. Start it as a new node, with an empty data directory";

/// Why a process may not use its node's identity. A restart does not help.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// Another process is using it.
    #[error(
        "this node ({me}) runs already, at {address}, and stays: is this data directory a copy of that one's? Each node needs its own. To try something with a copy, \
         start it apart from the cluster: `bifro-uring --as-new-cluster NAME`, with the same name for each copied node, keeps all that is stored and never meets the original. \
         To move the node here, end the other process first"
    )]
    Taken {
        /// This node.
        me: NodeId,
        /// Where the other process is.
        address: SocketAddr,
    },
    /// The data directory is stale: the cluster has seen a later state of the node.
    #[error(
        "the data directory is older than what the cluster has of this node ({me}): this would be its start {ours}, and others know of start {known}. Was it restored from a backup? \
         It lacks what the node has promised and acknowledged since, so it must not take part. Start the node with an empty data directory: it comes as a new one, and the others give \
         it all they have. When it is there, `bifroctl node remove {me} --lost` has them forget this one. To see what the old data hold, start them apart from the cluster: \
         `bifro-uring --as-new-cluster NAME`"
    )]
    Outdated {
        /// This node.
        me: NodeId,
        /// The start count according to the data directory.
        ours: u32,
        /// The start count that peers have seen.
        known: u32,
    },
    /// An operator has declared the node lost.
    #[error("{}", EXPELLED)]
    Expelled,
    /// The underlay's thread has ended.
    #[error("the cluster's thread has ended before it was known whether another process is this node")]
    Ended,
}

/// Why a node cannot found or discover its cluster.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The ledger could not be written.
    #[error("cannot take part in making a cluster: {0}")]
    Keep(String),
    /// The node has founded a cluster alone, and a seed belongs to another.
    #[error(
        "this node ({me}) has data of the cluster {ours}, which it made by itself, and {other} at {place} is of the cluster {theirs}: two clusters \
         cannot become one. Start the node that is to come in with an empty data_dir (what it has stored stays in the old one), or take the other \
         out of cluster.seeds"
    )]
    Conflict {
        /// This node.
        me: NodeId,
        /// Its cluster.
        ours: ClusterId,
        /// The other node.
        other: NodeId,
        /// The seed at which it answers.
        place: String,
        /// The other's cluster.
        theirs: ClusterId,
    },
    /// The underlay's thread has ended.
    #[error("the cluster's thread has ended before the cluster was known")]
    Ended,
}
