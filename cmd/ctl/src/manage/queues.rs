//! `bifroctl queue`.

use super::text::{Column, Table, fields};
use super::{Done, Shell, flag};
use crate::error::CtlError;
use bifro_api_types::queues::{
    Queue, QueueConfig, QueueDeletion, QueueEntry, QueueLog, QueueName, QueuePartition, QueuesQuery, WhenFull, route,
};
use bifro_api_types::request::{Body, Query};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::Duration;

const QUEUES: &[Column<Queue>] = &[
    ("TENANT", |row| json!(row.tenant)),
    ("QUEUE", |row| json!(row.name)),
    ("CONNECTOR", |row| json!(row.connector)),
    ("WORKERS", |row| json!(row.workers)),
    ("STATE", |row| json!(row.state)),
    ("MESSAGES", |row| json!(row.messages)),
    ("FULL", fullness),
    ("LAG", lag),
    ("DEAD", |row| json!(row.dead_letters)),
    ("PROBLEM", |row| json!(row.problem)),
];

const PARTITIONS: &[Column<QueuePartition>] = &[
    ("PARTITION", |row| json!(row.index)),
    ("LEADER", |row| json!(row.node)),
    ("READER", |row| json!(row.reader)),
    ("STATE", |row| json!(row.state)),
    ("MESSAGES", |row| json!(row.messages)),
    ("BYTES", |row| json!(row.bytes)),
    ("OLDEST", |row| json!(row.oldest_at)),
    ("DEAD", |row| json!(row.dead_letters)),
    ("PROBLEM", |row| json!(row.problem)),
];

/// Only dead letters have the last column.
const ENTRIES: &[Column<QueueEntry>] = &[
    ("ID", |row| json!(row.id)),
    ("RECEIVED", |row| json!(row.received_at)),
    ("CLIENT", |row| json!(row.client_id)),
    ("TOPIC", |row| json!(row.message.topic)),
    ("PAYLOAD", |row| json!(row.message.payload)),
    ("BASE64", |row| json!(row.message.payload_base64)),
    ("REASON", |row| json!(row.reason)),
];

pub(super) fn fullness(queue: &Queue) -> Value {
    json!(format!("{}%", queue.full_percent))
}

pub(super) fn lag(queue: &Queue) -> Value {
    json!(humantime::format_duration(Duration::from_secs(queue.lag_ms / 1_000)).to_string())
}

/// A queue for people: its fields with this configuration, and then its partitions.
pub(super) fn details(queue: &Queue, config: Value) -> String {
    let mut head = json!(queue);
    (head["config"], head["partitions"]) = (config, json!(queue.partitions.len()));
    format!("{}\n{}", fields(&head), Table::new(PARTITIONS).rows(&queue.partitions))
}

#[derive(Debug, Args)]
pub(crate) struct QueueArgs {
    #[command(subcommand)]
    command: Option<QueueCommand>,
    /// The tenant. Default: the key's; or else `default`, and all for a list.
    #[arg(long, global = true)]
    tenant: Option<String>,
}

#[derive(Debug, Subcommand)]
enum QueueCommand {
    /// List the queues, including those of connectors. This is the default.
    List,
    /// Show a queue with its partitions.
    Show {
        /// The queue.
        name: String,
    },
    /// Make or change a queue for workers. A key without a flag keeps its value.
    Set(Keys),
    /// Delete a queue.
    Delete(Deletion),
    /// Print the backlog or the dead letters without consuming them.
    Messages {
        #[command(flatten)]
        log: Log,
        /// Stop after so many.
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Drop the backlog or the dead letters.
    Purge {
        #[command(flatten)]
        log: Log,
        /// Confirm that this cannot be undone.
        #[arg(long)]
        yes: bool,
    },
    /// Move the dead letters to the end of the backlog.
    Replay {
        /// The queue.
        name: String,
    },
    /// Move the first message of each partition that is held or retrying to the dead letters.
    Skip {
        /// The queue.
        name: String,
    },
}

#[derive(Debug, Args)]
struct Keys {
    /// The queue. Workers subscribe to $queue/NAME.
    name: String,
    /// A topic filter whose messages it gets; may be repeated. Replaces all filters that it has.
    #[arg(long)]
    filter: Vec<String>,
    /// 1 to 64; cannot be changed later. Default: 4.
    #[arg(long, value_name = "N")]
    partitions: Option<u8>,
    /// The key within which messages keep their order: `topic`, or a level such as `topic.2`; cannot be changed later.
    #[arg(long, value_name = "KEY")]
    partition_by: Option<String>,
    /// The bound of the backlog. Default: 4096.
    #[arg(long, value_name = "N")]
    max_mib: Option<u32>,
    /// What it does at the bound. Default: refuse.
    #[arg(long, value_parser = ["refuse", "drop_oldest"])]
    when_full: Option<String>,
    /// A worker that acknowledges nothing for so many seconds is disconnected. Default: 60.
    #[arg(long, value_name = "N")]
    ack_timeout_s: Option<u32>,
}

#[derive(Debug, Args)]
pub(super) struct Deletion {
    /// Its name.
    name: String,
    /// Delete it even if it has messages or dead letters. This cannot be undone.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Log {
    /// The queue.
    name: String,
    /// The dead letters instead of the backlog.
    #[arg(long)]
    dead: bool,
}

impl Deletion {
    pub(super) fn query(&self, tenant: Option<String>) -> Query<QueueDeletion> {
        Query(QueueDeletion { tenant, name: self.name.clone(), force: self.force })
    }
}

impl QueueArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let tenant = || self.tenant.clone();
        let named = |name: &String| QueueName { tenant: tenant(), name: name.clone() };
        let query = |log: &Log| QueueLog { tenant: tenant(), name: log.name.clone(), dead: log.dead };
        match self.command.as_ref().unwrap_or(&QueueCommand::List) {
            QueueCommand::List => shell.list(route::ListQueues, QueuesQuery { tenant: tenant() }, None, QUEUES),
            QueueCommand::Show { name } => {
                let queue = shell.call(route::ShowQueue, Query(named(name)))?;
                shell.report(&queue, &details(&queue, json!(queue.config)))
            }
            QueueCommand::Set(keys) => set(shell, named(&keys.name), keys),
            QueueCommand::Delete(which) => shell.change(route::DeleteQueue, which.query(tenant()), "queues deleted"),
            QueueCommand::Messages { log, limit } => {
                let columns = if log.dead { ENTRIES } else { &ENTRIES[..ENTRIES.len() - 1] };
                shell.list(route::ReadQueue, query(log), *limit, columns)
            }
            QueueCommand::Purge { log, yes } => {
                let what = if log.dead { "dead letters" } else { "messages" };
                if *yes {
                    return shell.change(route::PurgeQueue, Query(query(log)), &format!("{what} dropped"));
                }
                let Queue { name, messages, dead_letters, .. } =
                    shell.call(route::ShowQueue, Query(named(&log.name)))?;
                let count = if log.dead { dead_letters } else { messages };
                Err(CtlError::Usage(format!("the queue {name:?} has {count} {what}; add --yes to drop them")))
            }
            QueueCommand::Replay { name } => {
                shell.change(route::ReplayQueue, Body(named(name)), "dead letters replayed")
            }
            QueueCommand::Skip { name } => shell.change(route::SkipMessage, Body(named(name)), "messages skipped"),
        }
    }
}

/// The API replaces all keys. Without the old ones, a new filter would also reset the bound.
fn set(shell: &mut Shell<'_, '_>, queue: QueueName, keys: &Keys) -> Done {
    let old = match shell.call(route::ShowQueue, Query(queue.clone())) {
        Err(CtlError::Problem { status: 404, .. }) => None,
        found => found?.config,
    };
    let old = old.as_ref();
    let when_full: Option<WhenFull> = keys.when_full.as_deref().map(|text| flag("when-full", text)).transpose()?;
    let config = QueueConfig {
        name: queue.name,
        tenant: queue.tenant,
        filters: old.filter(|_| keys.filter.is_empty()).map_or(&keys.filter, |old| &old.filters).clone(),
        partitions: keys.partitions.or_else(|| old?.partitions),
        partition_by: keys.partition_by.clone().or_else(|| old?.partition_by.clone()),
        max_mib: keys.max_mib.or_else(|| old?.max_mib),
        when_full: when_full.or_else(|| Some(old?.when_full)).unwrap_or_default(),
        ack_timeout_s: keys.ack_timeout_s.or_else(|| old?.ack_timeout_s),
    };
    shell.change(route::SetQueue, Body(config), "queues set")
}
