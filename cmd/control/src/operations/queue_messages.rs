//! Finds the target of a replay, and skips a message of a queue.

use super::Answer;
use super::queues::find_own;
use crate::Control;
use crate::queues::status::Status;
use crate::queues::{Arrival, QueueKey, change, note_of, read};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_config::queues::Shape;
use bifro_core::queue::{Entries, LogKind, PartitionEntry, PartitionOp, PartitionOutcome, Position};
use std::sync::Arc;

pub async fn find_target(
    control: &Arc<Control>,
    who: &Principal,
    arrival: &Arrival,
    key: &QueueKey,
) -> Answer<(Shape, Vec<Status>)> {
    let Some(shape) = control.queues.catalog().get(key).map(|declared| declared.shape.clone()) else {
        let detail = format!("the tenant has no queue or connector {:?}: declare it first", key.name);
        return Err(Problem::not_found(detail).at("into"));
    };
    Ok((shape, find_own(control, who, arrival, key).await?))
}

/// Does what a reader does with a bad message. That deposes the real reader, which starts again in the next round.
pub async fn skip_first(control: &Arc<Control>, partition: &Status) -> Answer<u64> {
    let PartitionOutcome::Claimed(epoch) = change(control, partition, PartitionOp::Claim).await? else { return Ok(0) };
    let batch = read(control, &partition.key, LogKind::Backlog, Position::default()).await?.unwrap_or_default();
    let note = note_of(control, &partition.key, LogKind::Backlog).await?;
    let Some((entry, behind)) = batch.iter().find(|(_, behind)| !note.is_settled(behind.messages - 1)) else {
        return Ok(0);
    };
    let is_sparkplug =
        super::connectors::declared(&control.queues, &partition.key.queue()).is_some_and(|it| it.is_sparkplug());
    let (reason, is_partial) = ("an operator has skipped it", entry.is_partial || is_sparkplug);
    let letter = Entries::from_iter([PartitionEntry { reason, is_partial, ..entry }]);
    match change(control, partition, PartitionOp::Commit(epoch, Some(behind), letter)).await? {
        PartitionOutcome::Done(count) => Ok(count.min(1)),
        _ => Err(Problem::unavailable("the reader has started again: try again")),
    }
}
