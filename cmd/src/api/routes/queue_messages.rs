//! The messages of queues: read, purge, replay and skip them.

use super::queues::{find_own, find_whole, named, on_each};
use super::{Answer, Route, serve};
use crate::api::Api;
use crate::api::message::show_entry;
use crate::api::queues::status::Status;
use crate::api::queues::{PartitionKey, change, operate};
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{QueueEntry, QueueLog, QueueName, QueueState, route};
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::{Changed, Page, Problem};
use bifro_core::queue::{Batch, Entries, LogKind, PartitionEntry, PartitionOp, PartitionOutcome, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use std::sync::Arc;
use std::time::Instant;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ReadQueue, read_queue),
        serve(route::PurgeQueue, purge_queue),
        serve(route::ReplayQueue, replay_queue),
        serve(route::SkipMessage, skip_message),
    ]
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
    let partitions = find_own(&api, &who, &key).await?;
    let count = on_each(&api, &partitions, PartitionOp::Clear(kind)).await?;
    if kind == LogKind::Backlog {
        // The readers start again, without the batches and the faults that they have.
        on_each(&api, &partitions, PartitionOp::Claim).await?;
    }
    Ok(Changed::of(count, Vec::new()))
}

/// Stops at the letters that there were at its start, because a replayed message may come back at once.
async fn replay_queue(api: Arc<Api>, who: Principal, Body(name): Body<QueueName>) -> Answer<Changed> {
    let (key, began, mut count) = (named(&who, name.tenant, name.name)?, Instant::now(), 0);
    let drops_oldest = api.queues.catalog().get(&key).is_some_and(|declared| declared.shape.terms.drops_oldest);
    for partition in find_own(&api, &who, &key).await? {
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

/// Does what a reader does with a bad message. That deposes the real reader, which starts again in the next round.
async fn skip_first(api: &Arc<Api>, partition: &Status) -> Answer<u64> {
    let PartitionOutcome::Claimed(epoch) = change(api, partition, PartitionOp::Claim).await? else { return Ok(0) };
    let batch = read(api, &partition.key, LogKind::Backlog, Position::default()).await?.unwrap_or_default();
    let Some((entry, behind)) = batch.iter().next() else { return Ok(0) };
    let letter = Entries::from_iter([PartitionEntry { reason: "an operator has skipped it", ..entry }]);
    match change(api, partition, PartitionOp::Commit(epoch, Some(behind), letter)).await? {
        PartitionOutcome::Done(count) => Ok(count),
        _ => Err(Problem::unavailable("the reader has started again: try again")),
    }
}

async fn skip_message(api: Arc<Api>, who: Principal, Body(name): Body<QueueName>) -> Answer<Changed> {
    let (key, mut count) = (named(&who, name.tenant, name.name)?, 0);
    for partition in find_own(&api, &who, &key).await? {
        if matches!(partition.shown.state, QueueState::Held | QueueState::Retrying) {
            count += skip_first(&api, &partition).await?;
        }
    }
    Ok(Changed::of(count as usize, Vec::new()))
}
