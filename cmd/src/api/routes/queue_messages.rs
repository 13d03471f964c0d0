//! The messages of queues: read, purge, replay and skip them.

use super::queues::{find_own, find_whole, named, on_each};
use super::{Answer, Route, serve, serve_change};
use crate::api::message::show_entry;
use crate::api::queues::status::Status;
use crate::api::queues::{Arrival, PartitionKey, QueueKey, Replay, change, note_of, random, read, skip_job};
use crate::api::{Api, clock};
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{KeptReplay, QueueEntry, QueueLog, QueueName, QueueState, ReplayProgress, route};
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::{Changed, Page, Problem, Timestamp};
use bifro_config::queues::Shape;
use bifro_core::queue::{Entries, LogKind, PartitionEntry, PartitionOp, PartitionOutcome, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use std::sync::Arc;
use std::time::Instant;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ReadQueue, read_queue),
        serve_change(route::PurgeQueue, purge_queue),
        serve_change(route::ReplayQueue, replay_queue),
        serve_change(route::ReplayKept, replay_kept),
        serve_change(route::SkipMessage, skip_message),
    ]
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
        let note = note_of(&api, partition, kind).await?;
        while from < tails[kind as usize]
            && let Some(batch) = read(&api, partition, kind, from).await?
        {
            for (entry, behind) in batch.iter() {
                if items.len() == paging.limit() {
                    let next_cursor = Some(api.cursors.write("queue_messages", &(partition, from)));
                    return Ok(Page { items, next_cursor, unanswered: Vec::new() });
                }
                if !note.is_settled(behind.messages - 1) {
                    items.push(show_entry(&api.local.clock, partition.id.share.index, &entry));
                }
                from = behind;
            }
        }
    }
    Ok(Page { items, next_cursor: None, unanswered: Vec::new() })
}

async fn purge_queue(
    api: Arc<Api>,
    who: Principal,
    arrival: Arrival,
    Query(query): Query<QueueLog>,
) -> Answer<Changed> {
    let (kind, key) = (log_of(&query), named(&who, query.tenant, query.name)?);
    let partitions = find_own(&api, &who, &arrival, &key).await?;
    let count = on_each(&api, &partitions, PartitionOp::Clear(kind)).await?;
    if kind == LogKind::Backlog {
        // The readers start again, without the batches and the faults that they have.
        on_each(&api, &partitions, PartitionOp::Claim).await?;
    }
    Ok(Changed::of(count, Vec::new()))
}

/// Stops at the letters that there were at its start, because a replayed message may come back at once.
async fn replay_queue(api: Arc<Api>, who: Principal, arrival: Arrival, Body(name): Body<QueueName>) -> Answer<Changed> {
    let (key, began, mut count) = (named(&who, name.tenant, name.name)?, Instant::now(), 0);
    let drops_oldest = api.queues.catalog().get(&key).is_some_and(|declared| declared.shape.terms.drops_oldest);
    for partition in find_own(&api, &who, &arrival, &key).await? {
        let Status { shown, tails: [_, end], room, .. } = &partition;
        while let Some(mut letters) = read(&api, &partition.key, LogKind::DeadLetters, Position::default()).await?
            && letters.from.chunk < end.chunk
        {
            if drops_oldest && shown.bytes + end.bytes.saturating_sub(letters.from.bytes) > shown.bytes_max.max(*room) {
                return Err(Problem::conflict("the queue would drop messages to make room: raise max_mib first"));
            }
            if began.elapsed() >= WORK_TIMEOUT {
                return Err(Problem::unavailable(format!("{count} dead letters are replayed: try again for the rest")));
            }
            letters.chunks.truncate((end.chunk - letters.from.chunk) as usize);
            if let PartitionOutcome::Done(replayed) = change(&api, &partition, PartitionOp::Replay(letters)).await? {
                count += replayed as usize;
            }
        }
    }
    Ok(Changed::of(count, Vec::new()))
}

async fn find_target(
    api: &Arc<Api>,
    who: &Principal,
    arrival: &Arrival,
    key: &QueueKey,
) -> Answer<(Shape, Vec<Status>)> {
    let Some(shape) = api.queues.catalog().get(key).map(|declared| declared.shape.clone()) else {
        let detail = format!("the tenant has no queue or connector {:?}: declare it first", key.name);
        return Err(Problem::not_found(detail).at("into"));
    };
    Ok((shape, find_own(api, who, arrival, key).await?))
}

async fn replay_kept(
    api: Arc<Api>,
    who: Principal,
    arrival: Arrival,
    Body(request): Body<KeptReplay>,
) -> Answer<ReplayProgress> {
    let KeptReplay { tenant, name, since, until, into, id } = request;
    let key = named(&who, tenant, name)?;
    if since > clock::now() || until.is_some_and(|until| until <= since) {
        return Err(Problem::invalid("since", "it must be in the past, and before `until`"));
    }
    let (target, sources) = match into.filter(|into| *into != key.name) {
        Some(name) => (
            Some(find_target(&api, &who, &arrival, &QueueKey { name, ..key.clone() }).await?),
            find_whole(&api, &key).await?,
        ),
        None if until.is_some() => return Err(Problem::invalid("until", "it needs another queue in `into`")),
        None => (None, find_own(&api, &who, &arrival, &key).await?),
    };
    if target.is_none() && api.queues.catalog().get(&key).is_none_or(|declared| declared.shape.terms.keep_s == 0) {
        return Err(Problem::conflict("the queue keeps no delivered messages: declare it with keep_s"));
    }
    let micros = |at: Timestamp| at.0.saturating_mul(1_000);
    let id = id.unwrap_or_else(|| format!("{:016x}", random()));
    Replay { id, received_us: micros(since)..until.map_or(u64::MAX, micros), sources, target }.advance(&api).await
}

/// Does what a reader does with a bad message. That deposes the real reader, which starts again in the next round.
async fn skip_first(api: &Arc<Api>, partition: &Status) -> Answer<u64> {
    let PartitionOutcome::Claimed(epoch) = change(api, partition, PartitionOp::Claim).await? else { return Ok(0) };
    let batch = read(api, &partition.key, LogKind::Backlog, Position::default()).await?.unwrap_or_default();
    let note = note_of(api, &partition.key, LogKind::Backlog).await?;
    let Some((entry, behind)) = batch.iter().find(|(_, behind)| !note.is_settled(behind.messages - 1)) else {
        return Ok(0);
    };
    let is_sparkplug =
        super::connectors::declared(&api.queues, &partition.key.queue()).is_some_and(|it| it.is_sparkplug());
    let (reason, is_partial) = ("an operator has skipped it", entry.is_partial || is_sparkplug);
    let letter = Entries::from_iter([PartitionEntry { reason, is_partial, ..entry }]);
    match change(api, partition, PartitionOp::Commit(epoch, Some(behind), letter)).await? {
        PartitionOutcome::Done(count) => Ok(count.min(1)),
        _ => Err(Problem::unavailable("the reader has started again: try again")),
    }
}

async fn skip_message(api: Arc<Api>, who: Principal, arrival: Arrival, Body(name): Body<QueueName>) -> Answer<Changed> {
    let (key, mut count) = (named(&who, name.tenant, name.name)?, 0);
    for partition in find_own(&api, &who, &arrival, &key).await? {
        if let Some(skipped) = skip_job(&api, &partition).await? {
            count += skipped;
        } else if matches!(partition.shown.state, QueueState::Held | QueueState::Retrying) {
            count += skip_first(&api, &partition).await?;
        }
    }
    Ok(Changed::of(count as usize, Vec::new()))
}
