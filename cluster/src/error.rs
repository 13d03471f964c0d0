//! Errors that prevent the underlay from starting.

use bifro_core::ids::{ClusterId, NodeId};
use bifro_transport::links::tls::TlsError;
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
pub(crate) const EXPELLED: &str = "an operator has declared this node permanently lost, and the cluster has continued without its data, so it \
     cannot rejoin with that data. Start it as a new node, with an empty data directory";

/// Why a process may not join. A restart does not help.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// Another process is using it.
    #[error(
        "this node ({me}) is already running at {address}. This data directory is probably a copy, but each node \
         needs its own. To experiment with a copy, run `bifro-uring --as-new-cluster NAME`, with the same name for \
         each copied node. The new cluster keeps all stored data and never joins the original. To move the node here, \
         stop the other process first"
    )]
    Taken {
        /// This node.
        me: NodeId,
        /// Where the other process is.
        address: SocketAddr,
    },
    /// The data directory is stale: the cluster has seen a later state of the node.
    #[error(
        "the data directory is older than the cluster's record of this node ({me}): this would be start {ours}, but \
         other nodes know of start {known}. It was probably restored from a backup. It lacks data that the node has \
         acknowledged since, so it must not join. Start the node with an empty data directory: it joins as a new node, \
         and gets its data from the others. Then run `bifroctl node remove {me} --lost`. To inspect the old data, \
         start it as a separate cluster: `bifro-uring --as-new-cluster NAME`"
    )]
    Outdated {
        /// This node.
        me: NodeId,
        /// The start count according to the data directory.
        ours: u32,
        /// The start count that peers have seen.
        known: u32,
    },
    /// A peer has a release that cannot share a cluster with this one.
    #[error(
        "the node at {address} runs release 0.4 or earlier, which cannot share a cluster with 0.6. This node has not \
         joined, and its data is unchanged. Upgrade all nodes to 0.5 first, or stop all nodes and then start them \
         with 0.6"
    )]
    OldPeer {
        /// Its address.
        address: SocketAddr,
    },
    /// An operator has declared the node lost.
    #[error("{}", EXPELLED)]
    Expelled,
    /// The underlay's thread has ended.
    #[error("the cluster's thread ended during the check for another process with this node's identity")]
    Ended,
}

/// Why a node cannot found or discover its cluster.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The ledger could not be written.
    #[error("cannot take part in founding a cluster: {0}")]
    Keep(String),
    /// The node has founded a cluster alone, and a seed belongs to another.
    #[error(
        "this node ({me}) has data of the cluster {ours}, which it founded alone, but {other} at {place} belongs to \
         the cluster {theirs}: two clusters cannot become one. Start the joining node with an empty data_dir (its data \
         stays in the old directory), or remove the other node from cluster.seeds"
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
