//! The messages of queues: read, purge, replay and skip them.

use super::{find_own, find_whole, named, on_each};
use crate::Answer;
use crate::queues::partitions::change;
use crate::queues::replay::Replay;
use crate::queues::status::Status;
use crate::queues::workers::skip_job;
use crate::queues::{Arrival, PartitionKey, QueueKey, Queues, note_of, random, read};
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{KeptReplay, LetterReplay, QueueEntry, QueueLog, QueueName, QueueState, ReplayProgress};
use bifro_api_types::request::Paged;
use bifro_api_types::{Changed, Page, Problem, Timestamp};
use bifro_config::queues::Shape;
use bifro_core::queue::{Entries, LogKind, PartitionEntry, PartitionOp, PartitionOutcome, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::clock;
use bifro_events::message::show_entry;
use std::sync::Arc;
use std::time::Instant;

const fn log_of(query: &QueueLog) -> LogKind {
    if query.dead { LogKind::DeadLetters } else { LogKind::Backlog }
}

pub async fn read_queue(
    queues: Arc<Queues>,
    who: Principal,
    Paged(query, paging): Paged<QueueLog>,
) -> Answer<Page<QueueEntry>> {
    let (kind, key) = (log_of(&query), named(&who, query.tenant, query.name)?);
    let cursor: Option<(PartitionKey, Position)> =
        queues.local.cursors.read("queue_messages", paging.cursor.as_deref())?;
    let (mut items, partitions) = (Vec::new(), find_whole(&queues, &key).await?);
    for Status { key: partition, tails, .. } in &partitions {
        let mut from = match &cursor {
            Some((first, _)) if partition < first => continue,
            Some((first, from)) if partition == first => *from,
            _ => Position::default(),
        };
        let note = note_of(&queues.peers, partition, kind).await?;
        while from < tails[kind as usize]
            && let Some(batch) = read(&queues.peers, partition, kind, from).await?
        {
            for (entry, behind) in batch.iter() {
                if items.len() == paging.limit() {
                    return Ok(queues.local.cursors.page("queue_messages", items, Some((partition, from))));
                }
                if !note.is_settled(behind.messages - 1) {
                    items.push(show_entry(&queues.local.clock, partition.id.share.index, &entry));
                }
                from = behind;
            }
        }
    }
    Ok(Page { items, next_cursor: None, unanswered: Vec::new() })
}

pub async fn purge_queue(queues: Arc<Queues>, who: Principal, arrival: Arrival, query: QueueLog) -> Answer<Changed> {
    let (kind, key) = (log_of(&query), named(&who, query.tenant, query.name)?);
    let partitions = find_own(&queues, &who, &arrival, &key).await?;
    let count = on_each(&queues.peers, &partitions, PartitionOp::Clear(kind)).await?;
    if kind == LogKind::Backlog {
        // The readers start again, without the batches and the faults that they have.
        on_each(&queues.peers, &partitions, PartitionOp::Claim).await?;
    }
    Ok(Changed::of(count, Vec::new()))
}

/// Refuses to put old messages behind newer ones, if the target keeps only the last value.
fn check_overwriting(queues: &Queues, key: &QueueKey, is_allowed: bool) -> Answer<()> {
    let connector = super::connectors::declared(queues, key);
    if !is_allowed && connector.is_some_and(|config| bifro_connect::keeps_last_values(&config)) {
        let detail = "the connector keeps last values, so an old message would replace a newer row: purge the dead \
                      letters, send its own kept messages again in their order, or accept that with \
                      `bifroctl queue replay --overwrite-newer`";
        return Err(Problem::conflict(detail).at("overwrite_newer"));
    }
    Ok(())
}

/// Stops at the letters that there were at its start, because a replayed message may come back at once.
pub async fn replay_queue(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    request: LetterReplay,
) -> Answer<Changed> {
    let (key, began, mut count) = (named(&who, request.tenant, request.name)?, Instant::now(), 0);
    let drops_oldest = queues.catalog().get(&key).is_some_and(|declared| declared.shape.terms.drops_oldest);
    let partitions = find_own(&queues, &who, &arrival, &key).await?;
    check_overwriting(&queues, &key, request.overwrite_newer)?;
    for partition in partitions {
        let Status { shown, tails: [_, end], room, .. } = &partition;
        while let Some(mut letters) =
            read(&queues.peers, &partition.key, LogKind::DeadLetters, Position::default()).await?
            && letters.from.chunk < end.chunk
        {
            if drops_oldest && shown.bytes + end.bytes.saturating_sub(letters.from.bytes) > shown.bytes_max.max(*room) {
                return Err(Problem::conflict("the queue would drop messages to make room: raise max_mib first"));
            }
            if began.elapsed() >= WORK_TIMEOUT {
                return Err(Problem::unavailable(format!("{count} dead letters are replayed: try again for the rest")));
            }
            letters.chunks.truncate((end.chunk - letters.from.chunk) as usize);
            if let PartitionOutcome::Done(replayed) =
                change(&queues.peers, &partition, PartitionOp::Replay(letters)).await?
            {
                count += replayed as usize;
            }
        }
    }
    Ok(Changed::of(count, Vec::new()))
}

pub async fn replay_kept(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    request: KeptReplay,
) -> Answer<ReplayProgress> {
    let KeptReplay { tenant, name, since, until, into, id, overwrite_newer } = request;
    let key = named(&who, tenant, name)?;
    if since > clock::now() || until.is_some_and(|until| until <= since) {
        return Err(Problem::invalid("since", "it must be in the past, and before `until`"));
    }
    let (target, sources) = match into.filter(|into| *into != key.name) {
        Some(name) => (
            Some(find_target(&queues, &who, &arrival, &QueueKey { name, ..key.clone() }).await?),
            find_whole(&queues, &key).await?,
        ),
        None if until.is_some() => return Err(Problem::invalid("until", "it needs another queue in `into`")),
        None => (None, find_own(&queues, &who, &arrival, &key).await?),
    };
    if target.is_none() && queues.catalog().get(&key).is_none_or(|declared| declared.shape.terms.keep_s == 0) {
        return Err(Problem::conflict("the queue keeps no delivered messages: declare it with keep_s"));
    }
    if let Some((shape, _)) = &target {
        check_overwriting(&queues, &QueueKey::of(shape), overwrite_newer)?;
    }
    let micros = |at: Timestamp| at.0.saturating_mul(1_000);
    let id = id.unwrap_or_else(|| format!("{:016x}", random()));
    Replay { id, received_us: micros(since)..until.map_or(u64::MAX, micros), sources, target }.advance(&queues).await
}

pub async fn skip_message(queues: Arc<Queues>, who: Principal, arrival: Arrival, name: QueueName) -> Answer<Changed> {
    let (key, mut count) = (named(&who, name.tenant, name.name)?, 0);
    for partition in find_own(&queues, &who, &arrival, &key).await? {
        if let Some(skipped) = skip_job(&queues, &partition).await? {
            count += skipped;
        } else if matches!(partition.shown.state, QueueState::Held | QueueState::Retrying) {
            count += skip_first(&queues, &partition).await?;
        }
    }
    Ok(Changed::of(count as usize, Vec::new()))
}

async fn find_target(
    queues: &Queues,
    who: &Principal,
    arrival: &Arrival,
    key: &QueueKey,
) -> Answer<(Shape, Vec<Status>)> {
    let Some(shape) = queues.catalog().get(key).map(|declared| declared.shape.clone()) else {
        let detail = format!("the tenant has no queue or connector {:?}: declare it first", key.name);
        return Err(Problem::not_found(detail).at("into"));
    };
    Ok((shape, find_own(queues, who, arrival, key).await?))
}

/// Does what a reader does with a bad message. That deposes the real reader, which starts again in the next round.
async fn skip_first(queues: &Queues, partition: &Status) -> Answer<u64> {
    let PartitionOutcome::Claimed(epoch) = change(&queues.peers, partition, PartitionOp::Claim).await? else {
        return Ok(0);
    };
    let batch = read(&queues.peers, &partition.key, LogKind::Backlog, Position::default()).await?.unwrap_or_default();
    let note = note_of(&queues.peers, &partition.key, LogKind::Backlog).await?;
    let Some((entry, behind)) = batch.iter().find(|(_, behind)| !note.is_settled(behind.messages - 1)) else {
        return Ok(0);
    };
    let is_sparkplug = super::connectors::declared(queues, &partition.key.queue()).is_some_and(|it| it.is_sparkplug());
    let (reason, is_partial) = ("an operator has skipped it", entry.is_partial || is_sparkplug);
    let letter = Entries::from_iter([PartitionEntry { reason, is_partial, ..entry }]);
    match change(&queues.peers, partition, PartitionOp::Commit(epoch, Some(behind), letter)).await? {
        PartitionOutcome::Done(count) => Ok(count.min(1)),
        _ => Err(Problem::unavailable("the reader has started again: try again")),
    }
}
