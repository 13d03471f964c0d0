//! The part of backups that has queues: what the API has declared, and the entries of all partitions.
//!
//! Entries keep their ids. So a target that stores its position skips those that it has written since the backup.
//!
//! The backlog of a partition is read before its dead letters, because entries move that way. A replay moves them back.
//! So if dead letters have left meanwhile, the new ends of both logs are read too.

use super::Page;
use crate::Answer;
use crate::queues::catalog::{BY_API, RECORDS, definition_in, without_secrets};
use crate::queues::operations::connectors;
use crate::queues::status::{Status, survey_whole};
use crate::queues::{self, PartitionKey, QueueKey, Queues, note_of, read};
use bifro_access::directory::Record;
use bifro_api_types::Problem;
use bifro_api_types::backup::{BackupEntry, QueuedEntries};
use bifro_config::queues::Definition;
use bifro_config::secrets;
use bifro_core::queue::{Entries, LogKind, PartitionId, Position, QueueSelector};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::HashSet;

/// Declarations on one page.
const DECLARATIONS_PER_PAGE: usize = 200;

/// Where a backup goes on in a log, and where that log ended when the backup reached it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogOffset {
    partition: PartitionKey,
    kind: LogKind,
    from: Position,
    end: Position,
    /// The end of the other log, as far as it has been read.
    #[serde(default)]
    other_end: Position,
    /// How many dead letters had left the partition before the end of its backlog was taken. Release 0.5 omits it.
    #[serde(default)]
    letters_gone: Option<u64>,
}

/// Whether a part of the backup has a queue.
type Choice<'a> = &'a (dyn Fn(&QueueKey) -> bool + Sync);

impl LogOffset {
    /// The backlog from a place on. The dead letters have been read up to `other_end`.
    fn of_backlog(status: &Status, from: Position, other_end: Position) -> Self {
        let (partition, end) = (status.key.clone(), status.tails[LogKind::Backlog as usize]);
        Self { partition, kind: LogKind::Backlog, from, end, other_end, letters_gone: Some(letters_gone(status)) }
    }

    /// What is left of its partition when this log has been read.
    fn rest(&self, status: &Status) -> Option<Self> {
        if self.kind == LogKind::Backlog {
            let (kind, end) = (LogKind::DeadLetters, status.tails[LogKind::DeadLetters as usize]);
            let letters = Self { kind, from: self.other_end, end, other_end: self.end, ..self.clone() };
            return if letters.from.messages < end.messages { Some(letters) } else { None };
        }
        let has_changed = self.letters_gone.is_some_and(|gone| gone < letters_gone(status));
        has_changed.then(|| Self::of_backlog(status, self.other_end, self.end))
    }
}

const fn letters_gone(status: &Status) -> u64 {
    status.tails[LogKind::DeadLetters as usize].messages - status.shown.dead_letters
}

/// A page of what the API has declared, without secrets, and the queue at which the next page begins.
pub(crate) fn export_declarations(queues: &Queues, from: &QueueKey, only: Option<&str>) -> Page<QueueKey> {
    let catalog = queues.catalog();
    let keys =
        catalog.queues.range(from..).map(|(key, _)| key).filter(|key| only.is_none_or(|only| key.tenant == only));
    let mut declared =
        keys.filter_map(|key| Some((key, queues.store.directory.get::<Definition>(&key.record(BY_API))?)));
    let entry = |(key, definition): (&QueueKey, _)| BackupEntry::Record {
        key: key.record(BY_API),
        value: json!(without_secrets(&definition)),
        forget_at: None,
    };
    let entries = declared.by_ref().take(DECLARATIONS_PER_PAGE).map(entry).collect();
    (entries, declared.next().map(|(key, _)| key.clone()))
}

/// The next log to read after one that has been read, among the selected queues.
async fn next_log(
    queues: &Queues,
    after: Option<&LogOffset>,
    which: QueueSelector,
    is_chosen: Choice<'_>,
) -> Answer<Option<LogOffset>> {
    let mut found = survey_whole(queues, which).await?;
    found.retain(|key, _| is_chosen(key));
    let partitions = found.values().flatten();
    if let Some(rest) = after.and_then(|log| log.rest(partitions.clone().find(|it| it.key == log.partition)?)) {
        return Ok(Some(rest));
    }
    let later = partitions.filter(|status| after.is_none_or(|log| status.key > log.partition));
    let next = later.filter(|status| status.shown.messages + status.shown.dead_letters > 0).min_by_key(|it| &it.key);
    Ok(next.map(|status| LogOffset::of_backlog(status, Position::default(), Position::default())))
}

/// A page of entries, and where the backup goes on. It begins with `None`.
pub(crate) async fn export_entries(
    queues: &Queues,
    offset: Option<LogOffset>,
    only: Option<&str>,
    is_chosen: Choice<'_>,
) -> Answer<Page<LogOffset>> {
    if let Some(log) = offset.clone().filter(|log| log.from.messages < log.end.messages)
        && let Some(batch) = read(&queues.peers, &log.partition, log.kind, log.from).await?
    {
        let (mut from, PartitionKey { tenant, id }) = (batch.from, &log.partition);
        let note = note_of(&queues.peers, &log.partition, log.kind).await?;
        let all = batch.iter().inspect(|(_, behind)| from = *behind);
        let open = all.filter(|(_, behind)| !note.is_settled(behind.messages - 1));
        let entries = Entries::from_iter(open.map(|(entry, _)| entry));
        let (tenant, partition, count) = (tenant.clone(), id.to_string(), entries.iter().count() as u64);
        let entry = BackupEntry::Queue(QueuedEntries { tenant, partition, log: log.kind, count, entries });
        // A batch may go beyond the end, and a later round must not read that part again.
        return Ok((vec![entry], Some(LogOffset { from, end: log.end.max(from), ..log })));
    }
    // A survey of all queues is costly, so it comes last.
    let own = offset.iter().flat_map(|log| {
        [log.partition.queue().into(), QueueSelector { tenant: Some(log.partition.tenant.clone()), name: None }]
    });
    for which in Vec::from_iter(own.chain([QueueSelector { tenant: only.map(str::to_owned), name: None }])) {
        if let Some(next) = next_log(queues, offset.as_ref(), which, is_chosen).await? {
            return Ok((Vec::new(), Some(next)));
        }
    }
    Ok((Vec::new(), None))
}

pub(crate) fn is_declaration(record: &str) -> bool {
    record.starts_with(RECORDS)
}

/// The record that restores a declaration. A connector that exists keeps its secrets.
pub(crate) async fn restored_declaration(queues: &Queues, record: String, value: &Value) -> Answer<Record> {
    let mut definition = definition_in(value).map_err(|error| Problem::invalid("value", error.to_string()))?;
    let key =
        QueueKey::of(&definition.shape().map_err(|error| crate::queues::operations::invalid(error).within("value"))?);
    if key.record(BY_API) != record {
        return Err(Problem::invalid("key", "this is not the key of the queue in the value"));
    }
    if let (Definition::Connector(config), Some(before)) = (&mut definition, connectors::declared(queues, &key)) {
        secrets::reveal(config, &before);
    }
    Ok(Record::new(record, &definition, None))
}

pub(crate) async fn restore_entries(queues: &Queues, queued: QueuedEntries) -> Answer<()> {
    let QueuedEntries { tenant, partition, log, entries, .. } = queued;
    let id =
        PartitionId::parse(&partition).ok_or_else(|| Problem::invalid("partition", "there is no such partition"))?;
    bifro_core::tenant::check_name(&tenant).map_err(|problem| Problem::invalid("tenant", problem))?;
    let partition = PartitionKey { tenant, id };
    queues::restore(queues, &partition, log, &entries).await?;
    queues::relayout::after_restore(queues, &partition).await
}

/// The connectors that could send the messages of these entries: those of their tenants, those that they declare, and
/// those that may be declared later for a restored backlog.
pub(crate) fn concerned_connectors(queues: &Queues, entries: &[BackupEntry]) -> Vec<QueueKey> {
    let catalog = queues.catalog();
    let tenants: HashSet<_> = entries.iter().filter_map(BackupEntry::tenant).collect();
    let named = entries.iter().filter_map(|entry| match entry {
        BackupEntry::Queue(QueuedEntries { tenant, partition, .. }) => {
            let key = QueueKey { tenant: tenant.clone(), name: PartitionId::parse(partition)?.queue };
            catalog.get(&key).is_none().then_some(key)
        }
        BackupEntry::Record { key, value, .. } => {
            let (key, _) = QueueKey::parse(key)?;
            definition_in(value).ok()?.connector().map(|_| key)
        }
        _ => None,
    });
    named.chain(connectors::connectors_of(queues, |tenant| tenants.contains(tenant))).collect()
}
