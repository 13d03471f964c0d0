//! What a kind of connector implements, and what it is given.

use crate::Record;
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::PartitionEntry;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// The longest pause that a target can ask for.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Why records were not written. The text is for operators: it names the cause and the remedy, and no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// It usually passes by itself. The target may have named a pause.
    #[error("{0}")]
    Passing(String, Option<Duration>),
    /// Somebody must repair it.
    #[error("{0}")]
    Standing(String),
    /// The record can never be written. Its message becomes a dead letter.
    #[error("{0}")]
    Bad(String),
    /// The target has refused a group of records, and does not say which is the cause. The driver halves the group.
    #[error("{0}")]
    BadAmong(String),
}

impl Fault {
    /// A passing fault without a pause.
    pub fn passing(reason: impl Into<String>) -> Self {
        Self::Passing(reason.into(), None)
    }

    /// One fault for several hosts or topics. It is standing if one of them needs a repair.
    pub(crate) fn of_all(faults: &[Self]) -> Self {
        let text = Vec::from_iter(faults.iter().map(Self::to_string)).join("; ");
        if faults.iter().any(|it| matches!(it, Self::Standing(_))) { Self::Standing(text) } else { Self::passing(text) }
    }

    /// Says where it has happened.
    pub(crate) fn at(mut self, place: &str) -> Self {
        let (Self::Passing(text, _) | Self::Standing(text) | Self::Bad(text) | Self::BadAmong(text)) = &mut self;
        *text = format!("{place}: {text}");
        self
    }

    pub(crate) fn asked_pause(&self) -> Duration {
        if let Self::Passing(_, Some(asked)) = self { ASKED_PAUSE_MAX.min(*asked) } else { Duration::ZERO }
    }
}

/// What a write has done with a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing is known. The record is offered again.
    Open,
    /// The sink still waits for the answer. Other ordering keys go on, and the record is offered again soon.
    Pending,
    /// The target has it for good.
    Written,
    /// The record may be the cause. A passing or standing fault holds its ordering key, and other keys go on.
    Refused(Fault),
}

impl From<Result<(), Fault>> for Outcome {
    fn from(result: Result<(), Fault>) -> Self {
        result.map_or_else(Self::Refused, |()| Self::Written)
    }
}

/// Messages with the same ordering key are written in order. So they all wait while one of them fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderingKey {
    /// The key that the message has in the queue.
    OfQueue,
    /// A name at the target, such as a topic.
    Named(String),
    /// The whole partition has one key.
    Partition,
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

/// Work with a target, which ends with success or a fault.
pub type Attempt<'a> = BoxFuture<'a, Result<(), Fault>>;

/// A target, as a checked configuration describes it. Making one does no I/O.
pub trait Target: Send + Sync {
    /// Opens the sink of one partition. It reads its files and connects when it first needs to.
    ///
    /// A kind that brings messages in starts a task for that if the context has an inlet. The task ends with the sink.
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink>;

    /// Connects and checks what can be checked, without writing a message and without disturbing open sinks.
    fn probe(&self) -> Attempt<'_>;

    /// Why the target would refuse a record, if it can say so without keeping it.
    fn rehearse<'a>(&'a self, _: &'a Record<'a>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }

    /// A record as it would be written, for people and without secrets.
    ///
    /// # Errors
    /// Why it would become a dead letter.
    fn sample(&self, record: &Record<'_>) -> Result<String, String>;
}

/// Writes the records of one partition. The [driver](crate::read) selects, retries and keeps dead letters.
pub trait Sink: Send {
    /// Writes some of `records`, which are never empty, and sets their outcomes. An error is a fault of the whole
    /// target, for which no record is blamed. The outcomes count in that case too.
    ///
    /// It returns as soon as the target has been silent for `timeout_s`. After a fault it connects anew, unless a
    /// record was the cause. The future may be dropped at any time, but only together with the sink.
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a>;

    /// The ordering key of a whole message. It must be the same each time.
    fn ordering_key(&self, _: &Record<'_>) -> OrderingKey {
        OrderingKey::OfQueue
    }
}

/// What a sink is given.
#[derive(Clone)]
pub struct Context {
    /// The same on all nodes of a cluster, and different between clusters. It makes default client ids unique.
    pub cluster: u64,
    /// Set for the one sink in the cluster that brings messages in, if the connector has `incoming`. Also set for each
    /// sink of the kind `local`.
    pub inlet: Option<Arc<dyn Inlet>>,
    /// Reports the fault of a sink's own task, or its end. The reader reports the faults of writes.
    pub report: Arc<dyn Fn(Option<Fault>) + Send + Sync>,
    /// Counts entries that the target has accepted without storing them, because it knew their ids.
    pub skipped: Arc<dyn Fn(u64) + Send + Sync>,
    /// Counts what the target has lost after a write, or has deleted before it was read.
    pub missed: Arc<dyn Fn(u64) + Send + Sync>,
    /// Counts batches that are divided because their answer did not come.
    pub stalled: Arc<dyn Fn(u64) + Send + Sync>,
}

/// The sender of what a connector brings in has this prefix and the connector's name as its client id.
pub const CONNECTOR_CLIENT_PREFIX: &str = "$connector/";

/// Takes the messages that a connector brings in.
pub trait Inlet: Send + Sync {
    /// Checks a message against the tenant's limits.
    ///
    /// # Errors
    /// Why it would become a dead letter.
    fn check(&self, entry: &PartitionEntry<'_>) -> Result<(), String>;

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
