//! What a kind of connector implements, and what it is given.

use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::PartitionEntry;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// Why entries were not written. The text is for operators: it names the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// It usually passes by itself. The target may have named a pause.
    #[error("{0}")]
    Passing(String, Option<Duration>),
    /// Somebody must repair it. The queue is held until then.
    #[error("{0}")]
    Standing(String),
    /// The first entry that was not written can never be written. It becomes a dead letter.
    #[error("{0}")]
    Bad(String),
    /// One of the entries that were not written is bad, and the target does not say which.
    #[error("{0}")]
    BadAmong(String),
}

impl Fault {
    /// A passing fault without a pause.
    pub fn passing(reason: impl Into<String>) -> Self {
        Self::Passing(reason.into(), None)
    }
}

/// A key of the configuration is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct ConfigError {
    /// The key, such as `url` or `columns.time`.
    pub key: String,
    /// The cause and the remedy.
    pub problem: String,
}

impl ConfigError {
    /// An error in `key`.
    pub fn new(key: &str, problem: impl Into<String>) -> Self {
        Self { key: key.to_owned(), problem: problem.into() }
    }
}

/// A target, as a checked configuration describes it. Making one does no I/O.
pub trait Target: Send + Sync {
    /// Opens the sink of one partition. It reads its files and connects when it first needs to.
    ///
    /// A kind that brings messages in starts a task for that if the context has an inlet. The task ends with the sink.
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink>;

    /// Connects and checks what can be checked, without writing a message and without disturbing open sinks.
    fn probe(&self) -> BoxFuture<'_, Result<(), Fault>>;

    /// Why the target would refuse an entry, if it can say so without keeping it.
    fn rehearse<'a>(&'a self, _: &'a PartitionEntry<'a>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }

    /// An entry as it would be written, for people and without secrets.
    ///
    /// # Errors
    /// Why it would become a dead letter.
    fn sample(&self, entry: &PartitionEntry<'_>) -> Result<String, String>;
}

/// Writes the entries of one partition. The [reader](crate::read) commits, retries and keeps dead letters.
pub trait Sink: Send {
    /// Writes some of `entries`, which are never empty, from the first on. Returns how many the target now has for
    /// good: at least one. If the first cannot be written, returns why.
    ///
    /// It returns as soon as the target has been silent for `timeout_s`. After a fault it connects anew, unless an
    /// entry was the cause. The future may be dropped at any time, but only together with the sink.
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>>;
}

/// What a sink is given.
#[derive(Clone)]
pub struct Context {
    /// The same on all nodes of a cluster, and different between clusters. It makes default client ids unique.
    pub cluster: u64,
    /// Set for the one sink in the cluster that brings messages in, if the connector has `incoming`.
    pub inlet: Option<Arc<dyn Inlet>>,
    /// Reports the fault of a sink's own task, or its end. The reader reports the faults of writes.
    pub report: Arc<dyn Fn(Option<Fault>) + Send + Sync>,
    /// Counts entries that the target has accepted without storing them, because it knew their ids.
    pub skipped: Arc<dyn Fn(u64) + Send + Sync>,
}

/// The sender of what a connector brings in has this prefix and the connector's name as its client id.
pub const CONNECTOR_CLIENT_PREFIX: &str = "$connector/";

/// Takes the messages that a connector brings in.
pub trait Inlet: Send + Sync {
    /// Publishes messages in order, and returns when each is acknowledged or is a dead letter. It retries for as long
    /// as that takes. An entry that has a [`reason`](PartitionEntry::reason) becomes a dead letter at once.
    ///
    /// Ids, senders and times of receipt are ignored. The messages do not enter the connector's own queue.
    fn publish<'a>(&'a self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, ()>;
}

/// How long the target of a connector may be silent.
pub(crate) fn timeout(config: &ConnectorConfig) -> Duration {
    Duration::from_secs(config.timeout_s.unwrap_or(30).into())
}

/// The tenant of a connector.
pub(crate) fn tenant(config: &ConnectorConfig) -> &str {
    config.tenant.as_deref().unwrap_or(bifro_core::tenant::DEFAULT_TENANT)
}
