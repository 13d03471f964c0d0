//! Queues: declare, list, read, purge, replay and delete them.

use super::{Answer, Route, serve};
use crate::api::access::Permissions;
use crate::api::message::show_entry;
use crate::api::queues::catalog::{BY_API, withdrawal};
use crate::api::queues::status::{self, Status, Survey, survey};
use crate::api::queues::{self, PartitionKey, QueueKey, operate};
use crate::api::{Api, replication};
use crate::config::queues::{Definition, check_queue_name};
use crate::directory::Record;
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{Queue, QueueConfig, QueueDeletion, QueueEntry, QueueLog, QueueName, QueuesQuery, route};
use bifro_api_types::request::{Body, Paged, Paging, Query};
use bifro_api_types::{Changed, Page, Problem, Unanswered};
use bifro_connect::ConfigError;
use bifro_core::queue::{Batch, LogKind, PartitionOp, PartitionOutcome, Position, QueueSelector};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Queues and connectors that the API declares in a cluster, and that the keys of a tenant declare for it.
const QUEUES_MAX: usize = 20_000;
const TENANTS_QUEUES_MAX: usize = 100;

/// How long one request replays dead letters.
const REPLAY_TIME: Duration = Duration::from_secs(8);

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListQueues, list_queues),
        serve(route::ShowQueue, show_queue),
        serve(route::SetQueue, set_queue),
        serve(route::DeleteQueue, delete_queue),
        serve(route::ReadQueue, read_queue),
        serve(route::PurgeQueue, purge_queue),
        serve(route::ReplayQueue, replay_queue),
    ]
}

pub(super) fn invalid(ConfigError { key, problem }: ConfigError) -> Problem {
    Problem::invalid(&key, problem)
}

pub(super) fn named(who: &Principal, tenant: Option<String>, name: String) -> Answer<QueueKey> {
    check_queue_name(&name).map_err(invalid)?;
    Ok(QueueKey { tenant: who.tenant(tenant)?, name })
}

pub(super) fn missing(what: &str, QueueKey { tenant, name }: &QueueKey) -> Problem {
    Problem::not_found(format!("the tenant {tenant:?} has no {what} {name:?}")).at("name")
}

/// The partitions of a queue that exists.
pub(super) async fn find(api: &Arc<Api>, key: &QueueKey) -> Answer<(Vec<Status>, Vec<Unanswered>)> {
    let Survey { mut queues, unanswered } = survey(api, key.clone().into()).await;
    Ok((queues.remove(key).ok_or_else(|| missing("queue", key))?, unanswered))
}

/// As [`find`], for a request that must reach all partitions.
async fn find_whole(api: &Arc<Api>, key: &QueueKey) -> Answer<Vec<Status>> {
    let (partitions, _) = find(api, key).await?;
    let missing = queues::catalog(api).get(key).and_then(|declared| status::incomplete(api, declared, &partitions));
    missing.map_or(Ok(partitions), |why| Err(Problem::unavailable(why)))
}

/// The error of a connector may name its target, which is not for the keys of a tenant.
fn for_key(who: &Principal, mut queue: Queue) -> Queue {
    if who.tenant.is_some() && queue.connector.is_some() {
        queue.problem = None;
        queue.partitions.iter_mut().for_each(|partition| partition.problem = None);
    }
    queue
}

/// A page of the queues for which `item` gives something.
pub(super) async fn page<T>(
    api: &Arc<Api>,
    tenant: Option<String>,
    paging: &Paging,
    item: impl Fn(&QueueKey, Queue) -> Option<T>,
) -> Answer<Page<T>> {
    let from: QueueKey = api.cursors.read("queues", paging.cursor.as_deref())?.unwrap_or_default();
    let Survey { queues, unanswered } = survey(api, QueueSelector { tenant, name: None }).await;
    let mut all = queues.range(from..).filter_map(|(key, it)| Some((key, item(key, status::show(api, key, it, &[]))?)));
    let items = all.by_ref().take(paging.limit()).map(|(_, item)| item).collect();
    Ok(Page { items, next_cursor: all.next().map(|(key, _)| api.cursors.write("queues", key)), unanswered })
}

async fn list_queues(api: Arc<Api>, who: Principal, Paged(query, paging): Paged<QueuesQuery>) -> Answer<Page<Queue>> {
    page(&api, who.checked_scope(query.tenant)?, &paging, |_, queue| Some(for_key(&who, queue))).await
}

async fn show_queue(api: Arc<Api>, who: Principal, Query(query): Query<QueueName>) -> Answer<Queue> {
    let key = named(&who, query.tenant, query.name)?;
    let (partitions, unanswered) = find(&api, &key).await?;
    Ok(for_key(&who, status::show(&api, &key, &partitions, &unanswered)))
}

/// Whether the API may replace what is declared now.
fn check_replacement(api: &Api, who: &Principal, key: &QueueKey, new: &Definition) -> Answer<()> {
    let catalog = queues::catalog(api);
    let Some((known, old)) = catalog.queues.get(key).and_then(|known| Some((known, known.declared.as_ref()?))) else {
        let own = catalog.declared().filter(|(other, _)| other.tenant == key.tenant).count();
        if catalog.declared().count() >= QUEUES_MAX || who.tenant.is_some() && own >= TENANTS_QUEUES_MAX {
            api.metrics().records_refused.add(1);
            return Err(Problem::conflict(format!(
                "a cluster has at most {QUEUES_MAX} queues, and the keys of a tenant make at most {TENANTS_QUEUES_MAX}"
            )));
        }
        return Ok(());
    };
    let problem = if let Some(node) = known.authors.iter().find(|author| *author != BY_API) {
        format!("the configuration file of {node} declares it: change it there")
    } else if old.definition.connector().is_some() != new.connector().is_some() {
        "a queue and a connector of one tenant cannot have the same name".to_owned()
    } else if !new.shape().is_ok_and(|shape| old.shape.has(shape.first)) {
        "partitions and partition_by cannot be changed, because that would break the order: use a new name".to_owned()
    } else {
        return Ok(());
    };
    Err(Problem::conflict(problem))
}

pub(super) async fn declare(api: &Arc<Api>, who: &Principal, definition: Definition) -> Answer<Changed> {
    let key = QueueKey::of(&definition.check().map_err(invalid)?);
    queues::check_release(api)?;
    check_replacement(api, who, &key, &definition)?;
    if api.state().storage.get().is_none() && api.peers.is_alone() {
        return Err(Problem::conflict(queues::NEEDS_DISK));
    }
    let record = Record::new(key.record(BY_API), &definition, None).by(who.tenant.clone());
    let unanswered = replication::write(api, vec![record]).await?;
    queues::establish(api, &key).await.map_err(|problem| Problem {
        detail: format!("the queue is declared, but does not get all its messages yet: {}", problem.detail),
        ..problem
    })?;
    Ok(Changed::of(1, unanswered))
}

async fn set_queue(api: Arc<Api>, who: Principal, Body(mut config): Body<QueueConfig>) -> Answer<Changed> {
    config.tenant = Some(who.tenant(config.tenant)?);
    declare(&api, &who, Definition::Queue(config)).await
}

/// Only the platform decides what a connector delivers.
fn check_owner(api: &Api, who: &Principal, key: &QueueKey) -> Answer<()> {
    let is_connector = queues::catalog(api).get(key).is_some_and(|declared| declared.definition.connector().is_some());
    if is_connector && who.tenant.is_some() {
        return Err(Problem::forbidden("this is the queue of a connector: it needs a key for the whole cluster"));
    }
    Ok(())
}

/// Runs an operation on partitions, and counts the entries that it has concerned.
async fn on_each(api: &Arc<Api>, partitions: &[Status], op: PartitionOp) -> Answer<usize> {
    let mut count = 0;
    for partition in partitions {
        if let PartitionOutcome::Done(entries) = operate(api, &partition.key, op.clone()).await? {
            count += entries as usize;
        }
    }
    Ok(count)
}

/// A node that is gone for good cannot withdraw its declaration, so `force` does that too.
pub(super) async fn delete(api: &Arc<Api>, who: &Principal, key: &QueueKey, force: bool) -> Answer<Changed> {
    check_owner(api, who, key)?;
    let authors = queues::catalog(api).queues.get(key).map(|known| known.authors.clone()).unwrap_or_default();
    let is_live = |author: &str| api.peers.members().0.iter().any(|member| member.id.to_string() == author);
    let may_override = force && who.tenant.is_none();
    if let Some(node) = authors.iter().find(|author| *author != BY_API && (is_live(author) || !may_override)) {
        return Err(Problem::conflict(format!(
            "the configuration file of {node} declares it: remove it there, or use force if that node is gone"
        )));
    }
    let partitions = if force { find(api, key).await?.0 } else { find_whole(api, key).await? };
    let held: u64 = partitions.iter().map(|it| it.shown.messages + it.shown.dead_letters).sum();
    if held > 0 && !force {
        let detail = format!("the queue has {held} messages or dead letters, which only force deletes");
        return Err(Problem::conflict(detail).at("force"));
    }
    let records = authors.iter().map(String::as_str).filter(|author| *author != BY_API).chain([BY_API]);
    let records = records.map(|author| withdrawal(key.record(author)).by(who.tenant.clone())).collect();
    let unanswered = replication::write(api, records).await?;
    // Without force, a message that has come just now stays, and so does its partition.
    on_each(api, &partitions, if force { PartitionOp::Delete } else { PartitionOp::Close }).await?;
    if !force {
        let _ = on_each(api, &partitions, PartitionOp::Prune).await;
    }
    Ok(Changed::of(1, unanswered))
}

async fn delete_queue(api: Arc<Api>, who: Principal, Query(query): Query<QueueDeletion>) -> Answer<Changed> {
    delete(&api, &who, &named(&who, query.tenant, query.name)?, query.force).await
}

/// Deletes the queues of a tenant that is being deleted. Returns the number of their entries.
pub(in crate::api) async fn erase_queues(api: &Arc<Api>, tenant: &str) -> Answer<usize> {
    let catalog = queues::catalog(api);
    let known = catalog.queues.iter().filter(|(key, _)| key.tenant == tenant);
    let by_api = known.filter(|(_, known)| known.authors.iter().any(|author| author == BY_API));
    let records: Vec<_> = by_api.map(|(key, _)| withdrawal(key.record(BY_API))).collect();
    if !records.is_empty() {
        replication::write(api, records).await?;
    }
    let found = survey(api, QueueSelector { tenant: Some(tenant.to_owned()), name: None }).await.queues;
    let catalog = queues::catalog(api);
    let mut erased = 0;
    for (key, partitions) in found {
        // A queue that a file declares would be made again at once.
        let op = if catalog.get(&key).is_some() { PartitionOp::Clear(LogKind::Backlog) } else { PartitionOp::Delete };
        erased += on_each(api, &partitions, PartitionOp::Clear(LogKind::DeadLetters)).await?;
        erased += on_each(api, &partitions, op).await?;
    }
    Ok(erased)
}

/// Entries of a log from a place on. `None` at its end.
pub(super) async fn read(
    api: &Arc<Api>,
    partition: &PartitionKey,
    kind: LogKind,
    mut from: Position,
) -> Answer<Option<Batch>> {
    loop {
        match operate(api, partition, PartitionOp::Read(kind, from)).await? {
            PartitionOutcome::Batch(batch) if !batch.chunks.is_empty() => return Ok(Some(*batch)),
            // The reader has consumed what was to be read.
            PartitionOutcome::Batch(batch) if batch.from != from => from = batch.from,
            _ => return Ok(None),
        }
    }
}

const fn log_of(query: &QueueLog) -> LogKind {
    if query.dead { LogKind::DeadLetters } else { LogKind::Backlog }
}

async fn read_queue(api: Arc<Api>, who: Principal, Paged(query, paging): Paged<QueueLog>) -> Answer<Page<QueueEntry>> {
    let (kind, key) = (log_of(&query), named(&who, query.tenant, query.name)?);
    let cursor: Option<(PartitionKey, Position)> = api.cursors.read("queue_messages", paging.cursor.as_deref())?;
    let (mut items, partitions) = (Vec::new(), find_whole(&api, &key).await?);
    for Status { key: partition, tails, .. } in &partitions {
        let mut from = match &cursor {
            Some((first, _)) if partition < first => continue,
            Some((first, from)) if partition == first => *from,
            _ => Position::default(),
        };
        while from < tails[kind as usize]
            && let Some(batch) = read(&api, partition, kind, from).await?
        {
            for (entry, behind) in batch.iter() {
                if items.len() == paging.limit() {
                    let next_cursor = Some(api.cursors.write("queue_messages", &(partition, from)));
                    return Ok(Page { items, next_cursor, unanswered: Vec::new() });
                }
                items.push(show_entry(&api.local.clock, partition.id.share.index, &entry));
                from = behind;
            }
        }
    }
    Ok(Page { items, next_cursor: None, unanswered: Vec::new() })
}

async fn purge_queue(api: Arc<Api>, who: Principal, Query(query): Query<QueueLog>) -> Answer<Changed> {
    let (kind, key) = (log_of(&query), named(&who, query.tenant, query.name)?);
    check_owner(&api, &who, &key)?;
    Ok(Changed::of(on_each(&api, &find_whole(&api, &key).await?, PartitionOp::Clear(kind)).await?, Vec::new()))
}

/// Stops at the letters that there were at its start, because a replayed message may come back at once.
async fn replay_queue(api: Arc<Api>, who: Principal, Body(name): Body<QueueName>) -> Answer<Changed> {
    let (key, began, mut count) = (named(&who, name.tenant, name.name)?, Instant::now(), 0);
    check_owner(&api, &who, &key)?;
    for Status { key: partition, tails: [_, end], .. } in find_whole(&api, &key).await? {
        while let Some(mut letters) = read(&api, &partition, LogKind::DeadLetters, Position::default()).await?
            && letters.from.chunk < end.chunk
        {
            if began.elapsed() >= REPLAY_TIME {
                return Err(Problem::unavailable(format!("{count} dead letters are replayed: try again for the rest")));
            }
            letters.chunks.truncate((end.chunk - letters.from.chunk) as usize);
            if let PartitionOutcome::Done(replayed) = operate(&api, &partition, PartitionOp::Replay(letters)).await? {
                count += replayed as usize;
            }
        }
    }
    Ok(Changed::of(count, Vec::new()))
}
