//! Queues: backlogs on disk, for workers and connectors.

use crate::connectors::ConnectorKind;
use crate::messages::ShownMessage;
use crate::request::{Body, Paged, Query};
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List the queues, including those of connectors, in the order of tenant and name.
    ListQueues: GET "/queues", Viewer, Paged<QueuesQuery> => Page<Queue>;
    /// Show a queue.
    ShowQueue: GET "/queue", Viewer, Query<QueueName> => Queue;
    /// Make or change a queue. From the answer on, it gets the messages that match its filters.
    ///
    /// `partitions` and `partition_by` cannot be changed.
    SetQueue: PUT "/queue", Admin, Body<QueueConfig> => Changed;
    /// Delete a queue. One that has messages or dead letters needs `force`.
    DeleteQueue: DELETE "/queue", Admin, Query<QueueDeletion> => Changed;
    /// Read the backlog or the dead letters of a queue, partition by partition. Nothing is consumed.
    ReadQueue: GET "/queue/messages", Operator, Paged<QueueLog> => Page<QueueEntry>;
    /// Drop the backlog and the kept messages of a queue, or its dead letters.
    PurgeQueue: DELETE "/queue/messages", Admin, Query<QueueLog> => Changed;
    /// Move the dead letters of a queue to the end of its backlog. They get new ids.
    ReplayQueue: POST "/queue/replay", Operator, Body<LetterReplay> => Changed;
    /// Send the kept messages of a queue again, or copy them and its backlog to another queue. They get new ids.
    ///
    /// Repeat the request with the same `id` until the answer has `done`. That is also safe after a failure.
    ReplayKept: POST "/queue/replay/kept", Operator, Body<KeptReplay> => ReplayProgress;
    /// Give up the first message of each partition that is held or retrying. It becomes a dead letter.
    SkipMessage: POST "/queue/skip", Operator, Body<QueueName> => Changed;
}

/// What a full queue does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WhenFull {
    /// Publishers get no acknowledgement.
    #[default]
    Refuse,
    /// The oldest messages are dropped and counted.
    DropOldest,
}

/// A queue, as `[[queue]]` declares it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueConfig {
    pub name: String,
    /// Default: the key's tenant, or `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The topic filters whose messages the queue gets.
    pub filters: Vec<String>,
    /// 1 to 64. Default: 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u8>,
    /// The key within which messages keep their order: `topic` (the default), or one level such as `topic.2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_by: Option<String>,
    /// The bound of the backlog. Default: 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_mib: Option<u32>,
    #[serde(default)]
    pub when_full: WhenFull,
    /// For how many seconds delivered messages are kept for a replay, while `max_mib` has room. Default: 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_s: Option<u32>,
    /// The time that a worker has for a job. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_timeout_s: Option<u32>,
    /// A job that fails so often becomes a dead letter. Default: 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u32>,
    /// The pause before the first retry of a job. It doubles up to six times. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_delay_ms: Option<u32>,
    /// The most jobs that a worker has at once. Default: 64, or fewer if they prove too many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs_per_worker: Option<u16>,
    /// With `false`, jobs with the same key run at the same time, and may overtake each other. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_order: Option<bool>,
}

/// Where a queue is declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeclaredIn {
    /// In the configuration file of a node. The API cannot change it.
    File,
    Api,
    /// Nowhere any more. It takes no new messages, and keeps those that it has.
    Nowhere,
}

/// How a queue or a partition is doing. Later states are worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum QueueState {
    /// Messages are delivered as they come.
    #[default]
    Running,
    /// Nobody reads it: it has no worker, or it is not declared any more.
    Waiting,
    /// The connector has `paused = true`.
    Paused,
    /// An error that usually passes by itself, such as a lost connection.
    Retrying,
    /// An error that somebody must repair, such as a missing table. Delivery goes on after the repair.
    Held,
    /// A partition has no leader, or does not exist yet.
    Unavailable,
}

/// A partition of a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct QueuePartition {
    pub index: u8,
    /// The node that leads it.
    pub node: String,
    /// The node that reads it.
    pub reader: Option<String>,
    pub state: QueueState,
    /// The last error, while the state is `retrying` or `held`.
    pub problem: Option<String>,
    pub messages: u64,
    pub bytes: u64,
    /// Its part of `max_mib`, which grows if the other partitions have less.
    pub bytes_max: u64,
    /// When the oldest message of the backlog was received.
    pub oldest_at: Option<Timestamp>,
    pub dead_letters: u64,
    /// Messages that it has ever stored.
    pub received: u64,
    /// Messages that it has ever dropped because it was full.
    pub dropped: u64,
    /// Publishes that it has refused since its leader has last changed.
    pub refused: u64,
    /// Messages that have expired before their delivery.
    #[serde(default)]
    pub expired: u64,
    /// Messages that a connector has left out.
    #[serde(default)]
    pub left_out: u64,
    /// Delivered messages that are kept for a replay.
    #[serde(default)]
    pub kept: u64,
    /// Their bytes.
    #[serde(default)]
    pub kept_bytes: u64,
}

/// A queue with its backlog. The numbers are sums over its partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Queue {
    pub tenant: String,
    pub name: String,
    pub declared_in: DeclaredIn,
    /// With its defaults filled in. None if it is declared nowhere.
    pub config: Option<QueueConfig>,
    /// The kind of the connector that reads it. None if workers do.
    pub connector: Option<ConnectorKind>,
    /// The worst state of a partition.
    pub state: QueueState,
    /// The error of that partition, or else a warning.
    pub problem: Option<String>,
    /// What may be intended, or else is a mistake: a condition that has never matched, a field that was always missing,
    /// or workers that have no room for more jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
    /// A message that shows what `notice` says. Only for keys that may read the queue's messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<SampleMessage>,
    pub messages: u64,
    pub bytes: u64,
    /// How full the fullest partition is.
    pub full_percent: u32,
    /// The age of the oldest message in milliseconds; 0 without a backlog.
    pub lag_ms: u64,
    pub dead_letters: u64,
    pub received: u64,
    pub dropped: u64,
    pub refused: u64,
    #[serde(default)]
    pub expired: u64,
    #[serde(default)]
    pub left_out: u64,
    #[serde(default)]
    pub kept: u64,
    #[serde(default)]
    pub kept_bytes: u64,
    /// The connected clients that have subscribed to `$queue/NAME`.
    pub workers: usize,
    pub partitions: Vec<QueuePartition>,
    pub unanswered: Vec<Unanswered>,
}

/// A message as a connector has seen it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SampleMessage {
    pub topic: String,
    /// The beginning of the payload, or of one element.
    pub payload: String,
}

/// A message in a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct QueueEntry {
    pub id: String,
    pub partition: u8,
    pub received_at: Timestamp,
    /// The client id of the sender.
    pub client_id: String,
    /// The user of the sender.
    pub user: String,
    /// For a dead letter, why it is one.
    pub reason: Option<String>,
    pub message: ShownMessage,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct QueuesQuery {
    /// Only those of this tenant.
    pub tenant: Option<String>,
}

/// Names a queue or a connector.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams, utoipa::ToSchema), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct QueueName {
    /// Default: the key's tenant, or `default`.
    pub tenant: Option<String>,
    /// Its name.
    pub name: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct QueueDeletion {
    /// Default: the key's tenant, or `default`.
    pub tenant: Option<String>,
    /// Its name.
    pub name: String,
    /// Also delete its messages and dead letters.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct QueueLog {
    /// Default: the key's tenant, or `default`.
    pub tenant: Option<String>,
    /// The name of the queue.
    pub name: String,
    /// The dead letters instead of the backlog.
    #[serde(default)]
    pub dead: bool,
}

/// Which kept messages are sent again, and where.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KeptReplay {
    /// Default: the key's tenant, or `default`.
    pub tenant: Option<String>,
    /// The queue or connector that has kept them.
    pub name: String,
    /// Those that were received from this time on.
    pub since: Timestamp,
    /// With `into`: only those that were received before this time.
    pub until: Option<Timestamp>,
    /// Another queue or connector of the tenant. It gets those that match its filters.
    pub into: Option<String>,
    /// Any text that no other replay has had. Default: a random one.
    pub id: Option<String>,
    /// Also if a connector keeps last values with `upsert`, where an old message replaces a newer row. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite_newer: bool,
}

/// Whose dead letters are sent again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LetterReplay {
    /// Default: the key's tenant, or `default`.
    pub tenant: Option<String>,
    /// The queue or connector.
    pub name: String,
    /// Also if a connector keeps last values with `upsert`, where an old message replaces a newer row. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite_newer: bool,
}

/// How far a replay has come.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ReplayProgress {
    pub id: String,
    /// The messages that it has queued so far.
    pub count: u64,
    /// When the oldest was received. If that is much later than `since`, older messages may no longer be kept.
    pub oldest_at: Option<Timestamp>,
    /// Whether all are queued.
    pub done: bool,
}
