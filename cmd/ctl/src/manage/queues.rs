//! `bifroctl queue`.

use super::text::{Column, Table, fields};
use super::{Done, Progress, Shell, flag, seconds};
use crate::error::CtlError;
use bifro_api_types::Timestamp;
use bifro_api_types::queues::{
    KeptReplay, LetterReplay, Queue, QueueConfig, QueueDeletion, QueueEntry, QueueLog, QueueName, QueuePartition,
    QueuesQuery, WhenFull, route,
};
use bifro_api_types::request::{Body, Query};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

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
    ("PROBLEM", |row| json!(row.problem.as_ref().or(row.notice.as_ref()))),
];

const PARTITIONS: &[Column<QueuePartition>] = &[
    ("PARTITION", |row| json!(row.index)),
    ("LEADER", |row| json!(row.node)),
    ("READER", |row| json!(row.reader)),
    ("STATE", |row| json!(row.state)),
    ("MESSAGES", |row| json!(row.messages)),
    ("BYTES", |row| json!(row.bytes)),
    ("OLDEST", |row| json!(row.oldest_at)),
    ("KEPT", |row| json!(row.kept)),
    ("DEAD", |row| json!(row.dead_letters)),
    ("PROBLEM", |row| json!(row.problem)),
];

/// Only dead letters have the last column.
const ENTRIES: &[Column<QueueEntry>] = &[
    ("ID", |row| json!(row.id)),
    ("RECEIVED", |row| json!(row.received_at)),
    ("CLIENT", |row| json!(row.client_id)),
    ("TOPIC", |row| json!(row.message.topic)),
    ("PAYLOAD", |row| json!(row.message.decoded.as_deref().or(row.message.payload.as_deref()))),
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
    /// Drop the backlog and the kept messages, or the dead letters.
    Purge {
        #[command(flatten)]
        log: Log,
        /// Confirm that this cannot be undone.
        #[arg(long)]
        yes: bool,
    },
    /// Move the dead letters to the end of the backlog. With --since, send kept messages again instead.
    Replay(Replay),
    /// Move the first message of each partition that is held or retrying to the dead letters.
    Skip {
        /// The queue.
        name: String,
    },
}

#[derive(Debug, Args)]
struct Keys {
    /// The queue. Workers subscribe to $share/$queue:NAME/#.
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
    /// Keep delivered messages for a replay: seconds, or a duration such as 7d. Default: 0.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    keep_s: Option<u64>,
    /// The seconds that a worker has for a job. Default: 60.
    #[arg(long, value_name = "N")]
    ack_timeout_s: Option<u32>,
    /// A job that fails so often becomes a dead letter. Default: 5.
    #[arg(long, value_name = "N")]
    max_deliveries: Option<u32>,
    /// The pause before the first retry of a job. It doubles up to six times. Default: 1000.
    #[arg(long, value_name = "N")]
    retry_delay_ms: Option<u32>,
    /// The most jobs that a worker has at once. Default: 64, or fewer if they prove too many.
    #[arg(long, value_name = "N")]
    jobs_per_worker: Option<u16>,
    /// With false, jobs with the same key run at the same time, and may overtake each other. Default: true.
    #[arg(long, value_name = "BOOL")]
    keep_order: Option<bool>,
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

#[derive(Debug, Args)]
struct Replay {
    /// The queue or connector.
    name: String,
    /// The messages received since then: an age such as 1h, or a time such as 2030-01-31T18:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = past_time)]
    since: Option<Timestamp>,
    /// Copy them to this queue or connector, if they match its filters.
    #[arg(long, value_name = "NAME", requires = "since")]
    into: Option<String>,
    /// Copy only those received before then.
    #[arg(long, value_name = "TIME", value_parser = past_time, requires = "into")]
    until: Option<Timestamp>,
    /// Continue the interrupted replay that has this id.
    #[arg(long, requires = "since")]
    id: Option<String>,
    /// Also if a connector keeps last values with upsert, where an old message replaces a newer row.
    #[arg(long)]
    overwrite_newer: bool,
}

/// A bare number is refused, because it could be an age, a year or a Unix time.
fn past_time(text: &str) -> Result<Timestamp, String> {
    match humantime::parse_duration(text) {
        Ok(age) => Ok(Timestamp(0).after(UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(age))),
        Err(_) => text.parse().map_err(|expected| format!("{expected}, or an age such as 90m or 1d")),
    }
}

impl Replay {
    fn run(&self, shell: &mut Shell<'_, '_>, tenant: Option<String>) -> Done {
        let (name, into, overwrite_newer) = (self.name.clone(), self.into.clone(), self.overwrite_newer);
        let Some(since) = self.since else {
            let request = Body(LetterReplay { tenant, name, overwrite_newer });
            return shell.change(route::ReplayQueue, request, "dead letters replayed");
        };
        let id =
            self.id.clone().unwrap_or_else(|| format!("{:x}", UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()));
        // A wrong address, key or name is reported at once.
        shell.endpoint.send(route::ShowQueue, &Query(QueueName { tenant: tenant.clone(), name: name.clone() }))?;
        let mut progress = Progress::new(shell.console.notes);
        progress.note(&format!("if this is interrupted, continue with --since {since} --id {id}"));
        let request = Body(KeptReplay { tenant, name, since, until: self.until, into, id: Some(id), overwrite_newer });
        loop {
            let answer = shell.persist(route::ReplayKept, &request)?;
            if answer.done {
                let oldest = answer.oldest_at.map_or_default(|at| format!(", received since {at}"));
                return shell.report(&answer, &format!("messages replayed: {}{oldest}", answer.count));
            }
            Progress::new(shell.console.notes).note(&format!("so far: {} messages", answer.count));
        }
    }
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
            QueueCommand::Replay(replay) => replay.run(shell, tenant()),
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
    let keep_s = keys.keep_s.map(|seconds| seconds.try_into().unwrap_or(u32::MAX));
    let config = QueueConfig {
        name: queue.name,
        tenant: queue.tenant,
        filters: old.filter(|_| keys.filter.is_empty()).map_or(&keys.filter, |old| &old.filters).clone(),
        partitions: keys.partitions.or_else(|| old?.partitions),
        partition_by: keys.partition_by.clone().or_else(|| old?.partition_by.clone()),
        max_mib: keys.max_mib.or_else(|| old?.max_mib),
        when_full: when_full.or_else(|| Some(old?.when_full)).unwrap_or_default(),
        keep_s: keep_s.or_else(|| old?.keep_s).filter(|&seconds| seconds > 0),
        ack_timeout_s: keys.ack_timeout_s.or_else(|| old?.ack_timeout_s),
        max_deliveries: keys.max_deliveries.or_else(|| old?.max_deliveries),
        retry_delay_ms: keys.retry_delay_ms.or_else(|| old?.retry_delay_ms),
        jobs_per_worker: keys.jobs_per_worker.or_else(|| old?.jobs_per_worker),
        keep_order: keys.keep_order.or_else(|| old?.keep_order),
    };
    shell.change(route::SetQueue, Body(config), "queues set")
}
