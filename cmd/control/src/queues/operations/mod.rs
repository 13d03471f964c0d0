//! Queues: declare, list and delete them.

pub mod connectors;
pub mod messages;

use super::admission::admit;
use super::catalog::{BY_API, Catalog, withdrawal};
use super::partitions::change;
use super::status::{self, Status, Survey, survey, survey_whole};
use super::{Arrival, QueueKey, Queues, relayout};
use crate::Answer;
use crate::calls::Peers;
use crate::keys::Permissions;
use crate::queues;
use crate::records::{RecordStore, replication};
use bifro_access::directory::Record;
use bifro_api_types::keys::{Principal, Role};
use bifro_api_types::queues::{Queue, QueueConfig, QueueDeletion, QueueName, QueuesQuery};
use bifro_api_types::request::{Paged, Paging};
use bifro_api_types::{Changed, Page, Problem, Unanswered};
use bifro_config::queues::{Definition, check_queue_name};
use bifro_connect::ConfigError;
use bifro_core::jobs::NEEDS_MAXIMUM_QOS_1;
use bifro_core::queue::{LogKind, PartitionOp, PartitionOutcome, QueueSelector};
use bifro_events::clock;
use bifro_protocols::records::Shelf;
use std::sync::Arc;

/// Queues and connectors that the API declares in a cluster, and that the keys of a tenant declare for it.
const QUEUES_MAX: usize = 20_000;
const TENANTS_QUEUES_MAX: usize = 100;

pub(crate) fn named(who: &Principal, tenant: Option<String>, name: String) -> Answer<QueueKey> {
    check_queue_name(&name).map_err(invalid)?;
    Ok(QueueKey { tenant: who.tenant(tenant)?, name })
}

/// The error of a connector may name its target, which is not for the keys of a tenant. A viewer reads no queue.
pub(crate) fn for_key(who: &Principal, mut queue: Queue) -> Queue {
    queue.sample.take_if(|_| who.role < Role::Operator);
    if who.tenant.is_some() && queue.connector.is_some() {
        (queue.problem, queue.notice, queue.sample) = (None, None, None);
        queue.partitions.iter_mut().for_each(|partition| partition.problem = None);
    }
    queue
}

pub async fn list_queues(
    queues: Arc<Queues>,
    who: Principal,
    Paged(query, paging): Paged<QueuesQuery>,
) -> Answer<Page<Queue>> {
    page(&queues, who.checked_scope(query.tenant)?, &paging, |_, queue| Some(for_key(&who, queue))).await
}

pub async fn show_queue(queues: Arc<Queues>, who: Principal, query: QueueName) -> Answer<Queue> {
    let key = named(&who, query.tenant, query.name)?;
    let (partitions, unanswered) = find(&queues, &key).await?;
    Ok(for_key(&who, status::show(&queues, &key, &partitions, &unanswered)))
}

pub async fn set_queue(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    mut config: QueueConfig,
) -> Answer<Changed> {
    config.tenant = Some(who.tenant(config.tenant)?);
    declare(&queues, &who, &arrival, Definition::Queue(config)).await
}

pub async fn delete_queue(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    query: QueueDeletion,
) -> Answer<Changed> {
    delete(&queues, &who, &arrival, &named(&who, query.tenant, query.name)?, query.force).await
}

pub(crate) fn invalid(ConfigError { key, problem }: ConfigError) -> Problem {
    Problem::invalid(&key, problem)
}

pub(crate) fn missing(what: &str, QueueKey { tenant, name }: &QueueKey) -> Problem {
    Problem::not_found(format!("the tenant {tenant:?} has no {what} {name:?}")).at("name")
}

/// The partitions of a queue that exists.
pub(crate) async fn find(queues: &Queues, key: &QueueKey) -> Answer<(Vec<Status>, Vec<Unanswered>)> {
    let Survey { queues: mut found, unanswered, .. } = survey(queues, key.clone().into()).await;
    Ok((found.remove(key).ok_or_else(|| missing("queue", key))?, unanswered))
}

/// As [`find`], for a request that must reach all partitions.
pub(crate) async fn find_whole(queues: &Queues, key: &QueueKey) -> Answer<Vec<Status>> {
    survey_whole(queues, key.clone().into()).await?.remove(key).ok_or_else(|| missing("queue", key))
}

/// A page of the queues for which `item` gives something.
pub(crate) async fn page<T>(
    queues: &Queues,
    tenant: Option<String>,
    paging: &Paging,
    item: impl Fn(&QueueKey, Queue) -> Option<T>,
) -> Answer<Page<T>> {
    let from: QueueKey = queues.local.cursors.read("queues", paging.cursor.as_deref())?.unwrap_or_default();
    let Survey { queues: found, unanswered, .. } = survey(queues, QueueSelector { tenant, name: None }).await;
    let mut all =
        found.range(from..).filter_map(|(key, it)| Some((key, item(key, status::show(queues, key, it, &[]))?)));
    let items = all.by_ref().take(paging.limit()).map(|(_, item)| item).collect();
    Ok(Page { items, next_cursor: all.next().map(|(key, _)| queues.local.cursors.write("queues", key)), unanswered })
}

/// The API does not change what a file declares.
pub(crate) fn check_author(queues: &Queues, key: &QueueKey) -> Answer<()> {
    let catalog = queues.catalog();
    match catalog.queues.get(key).and_then(|known| known.authors.iter().find(|author| *author != BY_API)) {
        Some(node) => Err(Problem::conflict(format!("the configuration file of {node} declares it: change it there"))),
        None => Ok(()),
    }
}

/// Whether the API may replace what is declared now.
fn check_replacement(queues: &Queues, who: &Principal, key: &QueueKey, new: &Definition) -> Answer<()> {
    check_author(queues, key)?;
    let catalog = queues.catalog();
    let Some(old) = catalog.get(key) else {
        let own = catalog.declared().filter(|(other, _)| other.tenant == key.tenant).count();
        if catalog.declared().count() >= QUEUES_MAX || who.tenant.is_some() && own >= TENANTS_QUEUES_MAX {
            queues.local.metrics.records_refused.add(1);
            return Err(Problem::conflict(format!(
                "a cluster has at most {QUEUES_MAX} queues, and the keys of a tenant make at most {TENANTS_QUEUES_MAX}"
            )));
        }
        return Ok(());
    };
    let problem = if old.definition.connector().is_some() != new.connector().is_some() {
        "a queue and a connector of one tenant cannot have the same name"
    } else if !old.has_mistakes() && !new.shape().is_ok_and(|shape| old.shape.has(shape.first)) {
        "partitions and partition_by cannot be changed, because that would break the order: use a new name"
    } else {
        return Ok(());
    };
    Err(Problem::conflict(problem))
}

/// Gives records their versions. A declaration that this node has missed since the arrival is newer, and wins.
fn stamped(
    store: &RecordStore,
    who: &Principal,
    arrival: &Arrival,
    records: impl IntoIterator<Item = Record>,
) -> Answer<Vec<Record>> {
    let mut records = Vec::from_iter(records.into_iter().map(|record| record.by(who.tenant.clone())));
    replication::stamp(store, &mut records, arrival.date)?;
    Ok(records)
}

/// Refuses records that another request has overtaken. Two records of one node must never have the same version.
async fn send_stamped(store: &RecordStore, records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    if records.iter().any(|record| store.directory.table().version_of(record.key()) >= record.version()) {
        return Err(Problem::conflict(queues::OVERTAKEN));
    }
    replication::send(&store.peers, Shelf::Directory, records).await
}

/// The leaders of the partitions may know a declaration that this node still lacks.
fn newest_revision(catalog: &Catalog, key: &QueueKey, partitions: &[Status]) -> u64 {
    partitions.iter().map(|it| it.revision).fold(catalog.revision(key), u64::max)
}

pub(crate) async fn declare(
    queues: &Queues,
    who: &Principal,
    arrival: &Arrival,
    definition: Definition,
) -> Answer<Changed> {
    let key = QueueKey::of(&definition.check().map_err(invalid)?);
    if !queues.store.accounts.has_disk() && queues.peers.is_alone() {
        return Err(Problem::conflict(queues::NEEDS_DISK));
    }
    let names_order = matches!(&definition, Definition::Queue(config) if config.keep_order.is_some());
    if names_order && queues.peers.older_members().is_some() {
        return Err(Problem::conflict("this key needs release 0.6 on all nodes").at("keep_order"));
    }
    if queues.admits_no_worker(&key.tenant, &definition) {
        return Err(Problem::conflict(NEEDS_MAXIMUM_QOS_1));
    }
    let _turn = admit(queues, &key.tenant, &definition).await?;
    // A declaration takes over the backlog that is left under its name.
    let must_survey = who.tenant.is_some() || arrival.follows_freeze();
    let found = if must_survey { survey_whole(queues, key.clone().into()).await?.remove(&key) } else { None };
    let catalog = queues.catalog();
    let revision = newest_revision(&catalog, &key, found.as_deref().unwrap_or_default());
    // Copies of one service may declare the same queue at the same time.
    if revision > catalog.revision(&key) || catalog.get(&key).is_none_or(|it| it.definition != definition) {
        arrival.check(&key, revision)?;
    }
    check_replacement(queues, who, &key, &definition)?;
    found.map_or(Ok(()), |_| check_owner(queues, who, &key))?;
    let declaration = Record::new(key.record(BY_API), &definition, None);
    relayout::check(queues, &declaration).map_err(Problem::conflict)?;
    let marks = relayout::marks_for(queues, &declaration);
    let records = stamped(&queues.store, who, arrival, marks.into_iter().chain([declaration]))?;
    let unanswered = send_stamped(&queues.store, records).await?;
    queues::establish(queues, &key).await.map_err(|problem| Problem {
        detail: format!("the queue is declared, but does not get all its messages yet: {}", problem.detail),
        ..problem
    })?;
    Ok(Changed::of(1, unanswered))
}

/// Only the platform decides what a connector delivers. A queue that is not declared may have been a connector, unless
/// its newest record shows that the API has deleted it.
fn check_owner(queues: &Queues, who: &Principal, key: &QueueKey) -> Answer<()> {
    if who.tenant.is_none() {
        return Ok(());
    }
    let catalog = queues.catalog();
    let is_platforms = catalog.queues.get(key).is_none_or(|known| match &known.declared {
        Some(declared) => declared.definition.connector().is_some(),
        None => known.revision > queues.store.directory.table().version_of(&key.record(BY_API)),
    });
    if is_platforms {
        return Err(Problem::forbidden("this queue belongs to the platform: it needs a key for the whole cluster"));
    }
    Ok(())
}

/// As [`find_whole`], for a request that changes what the queue holds.
pub(crate) async fn find_own(
    queues: &Queues,
    who: &Principal,
    arrival: &Arrival,
    key: &QueueKey,
) -> Answer<Vec<Status>> {
    let partitions = find_whole(queues, key).await?;
    arrival.check(key, newest_revision(&queues.catalog(), key, &partitions))?;
    check_owner(queues, who, key)?;
    Ok(partitions)
}

/// Runs an operation on partitions, and counts the entries that it has concerned.
pub(crate) async fn on_each(peers: &Peers, partitions: &[Status], op: PartitionOp) -> Answer<usize> {
    let mut count = 0;
    for partition in partitions {
        if let PartitionOutcome::Done(entries) = change(peers, partition, op.clone()).await? {
            count += entries as usize;
        }
    }
    Ok(count)
}

/// `force` also withdraws the declarations of nodes that are down.
pub(crate) async fn delete(
    queues: &Queues,
    who: &Principal,
    arrival: &Arrival,
    key: &QueueKey,
    force: bool,
) -> Answer<Changed> {
    let declaring_nodes = || {
        let authors = queues.catalog().queues.get(key).map(|known| known.authors.clone());
        authors.into_iter().flatten().filter(|author| author != BY_API)
    };
    let withdrawn = declaring_nodes().chain([BY_API.to_owned()]);
    let records = stamped(&queues.store, who, arrival, withdrawn.map(|author| withdrawal(key.record(&author))))?;
    let partitions = find_own(queues, who, arrival, key).await?;
    let is_live = |author: &str| queues.peers.members().0.iter().any(|member| member.id.to_string() == author);
    let may_override = force && who.tenant.is_none();
    if let Some(node) = declaring_nodes().find(|node| is_live(node) || !may_override) {
        return Err(Problem::conflict(format!(
            "the configuration file of {node} declares it: remove it there; force works only while that node is down, \
             and needs a key for the whole cluster"
        )));
    }
    let held: u64 = partitions.iter().map(|it| it.shown.messages + it.shown.dead_letters).sum();
    if held > 0 && !force {
        let detail = format!("the queue has {held} messages or dead letters, which only force deletes");
        return Err(Problem::conflict(detail).at("force"));
    }
    // A connector in a file may be waiting for the name, and must not get the backlog.
    if force {
        on_each(&queues.peers, &partitions, PartitionOp::Delete).await?;
    }
    let unanswered = send_stamped(&queues.store, records).await?;
    // Without force, a message that has come just now stays, and so does its partition. With force, a round may have
    // made a partition again. A leader refuses for good only if a new declaration has taken the name.
    let op = if force { PartitionOp::Delete } else { PartitionOp::Close };
    if let Err(problem) = on_each(&queues.peers, &partitions, op).await
        && problem.is_temporary()
    {
        return Err(problem);
    }
    // A new connector with this name has nothing from a restore.
    let end_of_pause = queues.store.directory.resumption(&key.tenant, &key.name, clock::now());
    if !end_of_pause.is_empty() {
        replication::write(&queues.store, end_of_pause).await?;
    }
    if !force {
        for op in [PartitionOp::Forget, PartitionOp::Prune] {
            let _ = on_each(&queues.peers, &partitions, op).await;
        }
    }
    Ok(Changed::of(1, unanswered))
}

/// Deletes the queues of a tenant that is being deleted. Returns the number of their entries.
pub(crate) async fn erase_queues(queues: &Queues, tenant: &str) -> Answer<usize> {
    let catalog = queues.catalog();
    let known = catalog.queues.iter().filter(|(key, _)| key.tenant == tenant);
    let by_api = known.filter(|(_, known)| known.authors.iter().any(|author| author == BY_API));
    let records: Vec<_> = by_api.map(|(key, _)| withdrawal(key.record(BY_API))).collect();
    if !records.is_empty() {
        replication::write(&queues.store, records).await?;
    }
    let found = survey_whole(queues, QueueSelector { tenant: Some(tenant.to_owned()), name: None }).await?;
    let catalog = queues.catalog();
    let mut erased = 0;
    for (key, partitions) in found {
        // A queue that a file declares would be made again at once.
        let op = if catalog.get(&key).is_some() { PartitionOp::Clear(LogKind::Backlog) } else { PartitionOp::Delete };
        erased += on_each(&queues.peers, &partitions, PartitionOp::Clear(LogKind::DeadLetters)).await?;
        erased += on_each(&queues.peers, &partitions, op).await?;
    }
    Ok(erased)
}
