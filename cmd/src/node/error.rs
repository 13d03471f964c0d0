//! Why a node does not start, in words for the person who started it.

use super::listeners::ListenerError;
use bifro_access::auth::LoadError;
use bifro_cluster::{ClaimError, FoundingError, UnderlayError};
use bifro_machine::{Lack, directory};
use bifro_store::data_dir::DataDirError;
use bifro_store::fatal;
use bifro_store::host::HostError;
use bifro_transport::cores::SpawnError;
use bifro_transport::links::CertificateFault;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use thiserror::Error;
use tracing::subscriber::SetGlobalDefaultError;

/// A start that failed; nothing has been served.
#[derive(Debug, Error)]
pub enum StartError {
    /// The machine lacks something.
    #[error("this machine cannot run a node:{}", .0.iter().map(|lack| format!("\n  {lack}")).collect::<String>())]
    Machine(Vec<Lack>),
    /// Settings that cannot work together.
    #[error(transparent)]
    Config(#[from] bifro_config::ConfigErrors),
    /// A listener.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// Authentication or access rules.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The storage.
    #[error(transparent)]
    Store(#[from] HostError),
    /// The data directory cannot be used, with cause and remedy.
    #[error("{0}")]
    DataDir(String),
    /// A queue or connector of the file cannot have effect, with the remedy.
    #[error("{0}")]
    Queue(String),
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] UnderlayError),
    /// Founding or joining the cluster failed.
    #[error("cluster: {0}")]
    Founding(#[from] FoundingError),
    /// Another process has, or had, this node's identity, or a member is too old.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// The address at which others reach the node.
    #[error("cluster.advertise: {0}")]
    Advertise(String),
    /// `--as-new-cluster` cannot be applied.
    #[error("--as-new-cluster: {0}")]
    Apart(&'static str),
    /// A port of the cluster.
    #[error(
        "cluster: {address}: {error}; a node of {shards} shards needs the {shards} ports after that of cluster.bind as well"
    )]
    ClusterPort {
        /// The address that could not be bound.
        address: SocketAddr,
        /// How many ports follow the first.
        shards: u16,
        /// The cause.
        error: std::io::Error,
    },
    /// The cluster's secret.
    #[error("cluster.secret_file = \"{file}\": {problem}")]
    Secret {
        /// The file.
        file: String,
        /// What is wrong with it.
        problem: String,
    },
    /// The cluster's certificates.
    #[error(transparent)]
    Certificates(#[from] CertificateFault),
    /// The shards' executors.
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    /// Logging.
    #[error(transparent)]
    Logging(#[from] SetGlobalDefaultError),
    /// Anything else the system refuses; the admin endpoint's address, typically.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

impl StartError {
    /// Adds the cause and the remedy to a storage error, if permissions or a read-only mount explain it.
    pub(super) fn explained(self, data_dir: &str) -> Self {
        let Self::Store(error) = &self else { return self };
        match (directory::obstacle(Path::new(data_dir)), error) {
            (Some(obstacle), _) => Self::DataDir(format!("{error}; {obstacle}")),
            (None, HostError::DataDir(DataDirError::Io { source, .. })) => Self::DataDir(format!("{error}: {source}")),
            (None, _) => self,
        }
    }

    /// The exit code. A distinct one tells the supervisor that the node must not continue with this data.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Claim(_) => u8::try_from(fatal::EXIT_CODE).map_or(ExitCode::FAILURE, ExitCode::from),
            _ => ExitCode::FAILURE,
        }
    }
}
