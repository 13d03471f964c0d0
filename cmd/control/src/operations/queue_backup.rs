//! The part of backups that has queues: what the API has declared, and the entries of all partitions.
//!
//! Entries keep their ids. So a target that stores its position skips those that it has written since the backup.

use super::{Answer, connectors};
use crate::Control;
use crate::queues::catalog::{BY_API, RECORDS, without_secrets};
use crate::queues::status::survey_whole;
use crate::queues::{self, PartitionKey, QueueKey, Queues, note_of, read};
use bifro_access::directory::Record;
use bifro_api_types::Problem;
use bifro_api_types::backup::{BackupEntry, QueuedEntries};
use bifro_config::queues::Definition;
use bifro_config::secrets;
use bifro_core::queue::{Entries, LogKind, PartitionId, Position, QueueSelector};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// Declarations on one page.
const DECLARATIONS_PER_PAGE: usize = 200;

/// Where a backup goes on in a log, and where that log ended when the backup reached it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LogOffset {
    partition: PartitionKey,
    kind: LogKind,
    from: Position,
    end: Position,
}

/// A page of what the API has declared, without secrets, and the queue at which the next page begins.
pub(super) fn export_declarations(
    queues: &Queues,
    from: &QueueKey,
    only: Option<&str>,
) -> (Vec<BackupEntry>, Option<QueueKey>) {
    let catalog = queues.catalog();
    let keys =
        catalog.queues.range(from..).map(|(key, _)| key).filter(|key| only.is_none_or(|only| key.tenant == only));
    let mut declared = keys.filter_map(|key| Some((key, queues.directory.get::<Definition>(&key.record(BY_API))?)));
    let entry = |(key, definition): (&QueueKey, _)| BackupEntry::Record {
        key: key.record(BY_API),
        value: json!(without_secrets(&definition)),
        forget_at: None,
    };
    let entries = declared.by_ref().take(DECLARATIONS_PER_PAGE).map(entry).collect();
    (entries, declared.next().map(|(key, _)| key.clone()))
}

/// The first log behind `after` that has entries, among the selected queues.
async fn next_log(
    control: &Arc<Control>,
    after: Option<&LogOffset>,
    which: QueueSelector,
) -> Answer<Option<LogOffset>> {
    let found = survey_whole(control, which).await?;
    let logs = found.into_values().flatten().flat_map(|status| {
        let counts = [(LogKind::Backlog, status.shown.messages), (LogKind::DeadLetters, status.shown.dead_letters)];
        counts.into_iter().filter(|(_, count)| *count > 0).map(move |(kind, _)| {
            let (partition, end) = (status.key.clone(), status.tails[kind as usize]);
            LogOffset { partition, kind, from: Position::default(), end }
        })
    });
    let place = |log: &LogOffset| (log.partition.clone(), log.kind as usize);
    Ok(logs.filter(|log| Some(place(log)) > after.map(place)).min_by_key(place))
}

/// A page of entries, and where the backup goes on. It begins with `None`.
pub(super) async fn export_entries(
    control: &Arc<Control>,
    offset: Option<LogOffset>,
    only: Option<&str>,
) -> Answer<(Vec<BackupEntry>, Option<LogOffset>)> {
    if let Some(log) = offset.clone().filter(|log| log.from.messages < log.end.messages)
        && let Some(batch) = read(control, &log.partition, log.kind, log.from).await?
    {
        let (mut from, PartitionKey { tenant, id }) = (batch.from, &log.partition);
        let note = note_of(control, &log.partition, log.kind).await?;
        let all = batch.iter().inspect(|(_, behind)| from = *behind);
        let open = all.filter(|(_, behind)| !note.is_settled(behind.messages - 1));
        let entries = Entries::from_iter(open.map(|(entry, _)| entry));
        let (tenant, partition, count) = (tenant.clone(), id.to_string(), entries.iter().count() as u64);
        let entry = BackupEntry::Queue(QueuedEntries { tenant, partition, log: log.kind, count, entries });
        return Ok((vec![entry], Some(LogOffset { from, ..log })));
    }
    // A survey of all queues is costly, so it comes last.
    let own = offset.iter().flat_map(|log| {
        [log.partition.queue().into(), QueueSelector { tenant: Some(log.partition.tenant.clone()), name: None }]
    });
    for which in Vec::from_iter(own.chain([QueueSelector { tenant: only.map(str::to_owned), name: None }])) {
        if let Some(next) = next_log(control, offset.as_ref(), which).await? {
            return Ok((Vec::new(), Some(next)));
        }
    }
    Ok((Vec::new(), None))
}

pub(super) fn is_declaration(record: &str) -> bool {
    record.starts_with(RECORDS)
}

/// The record that restores a declaration. A connector that exists keeps its secrets.
pub(super) async fn restored_declaration(control: &Arc<Control>, record: String, value: &Value) -> Answer<Record> {
    let mut definition =
        Definition::deserialize(value).map_err(|error| Problem::invalid("value", error.to_string()))?;
    let key = QueueKey::of(&definition.shape().map_err(|error| super::queues::invalid(error).within("value"))?);
    if key.record(BY_API) != record {
        return Err(Problem::invalid("key", "this is not the key of the queue in the value"));
    }
    if let (Definition::Connector(config), Some(before)) =
        (&mut definition, connectors::declared(&control.queues, &key))
    {
        secrets::reveal(config, &before);
    }
    Ok(Record::new(record, &definition, None))
}

pub(super) async fn restore_entries(control: &Arc<Control>, queued: QueuedEntries) -> Answer<()> {
    let QueuedEntries { tenant, partition, log, entries, .. } = queued;
    let id =
        PartitionId::parse(&partition).ok_or_else(|| Problem::invalid("partition", "there is no such partition"))?;
    bifro_core::tenant::check_name(&tenant).map_err(|problem| Problem::invalid("tenant", problem))?;
    queues::restore(control, &PartitionKey { tenant, id }, log, &entries).await
}
