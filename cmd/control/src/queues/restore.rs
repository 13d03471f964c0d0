//! Appends those entries of a backup that a log does not have, so that a restore can be repeated.
//!
//! The log is read once, to learn which ids each batch may have. A page of the backup then needs only those batches.

use super::Queues;
use super::partitions::{PartitionKey, operate, read};
use super::status::survey_whole;
use crate::Answer;
use crate::inserted;
use bifro_api_types::Problem;
use bifro_core::queue::{Entries, EntryId, LogKind, PartitionOp, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use std::collections::{BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};
use std::time::Instant;

/// The part of a log that has been read.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The least and the greatest id of each incarnation in each batch.
    batches: Vec<(Range<Position>, RangeInclusive<EntryId>)>,
    end: Position,
}

impl Index {
    async fn catch_up(&mut self, queues: &Queues, partition: &PartitionKey, kind: LogKind) -> Answer<()> {
        let (began, found) = (Instant::now(), survey_whole(queues, partition.queue().into()).await?);
        let status = found.values().flatten().find(|status| status.key == *partition);
        let tail = status.map_or_default(|status| status.tails[kind as usize]);
        // The partition was deleted since.
        if tail.messages < self.end.messages {
            *self = Self::default();
        }
        while self.end.messages < tail.messages
            && let Some(batch) = read(&queues.peers, partition, kind, self.end).await?
        {
            let mut bounds = HashMap::new();
            for (entry, behind) in batch.iter() {
                let (least, greatest) = bounds.entry(entry.id.incarnation).or_insert((entry.id, entry.id));
                (*least, *greatest, self.end) = (entry.id.min(*least), entry.id.max(*greatest), behind);
            }
            self.batches.extend(bounds.into_values().map(|(least, greatest)| (batch.from..self.end, least..=greatest)));
            if began.elapsed() >= WORK_TIMEOUT {
                return Err(Problem::unavailable("the queue is being compared with the backup: try again to go on"));
            }
        }
        Ok(())
    }
}

pub(crate) async fn restore(queues: &Queues, partition: &PartitionKey, kind: LogKind, entries: &Entries) -> Answer<()> {
    let revision = queues.catalog().revision(&partition.queue());
    let mut index = queues.restores.open((partition.clone(), kind, revision)).await;
    index.catch_up(queues, partition, kind).await?;
    let mut missing: BTreeSet<_> = inserted(entries.iter().map(|entry| entry.id));
    for (places, ids) in &index.batches {
        let mut from = places.start;
        while from < places.end
            && missing.range(ids.clone()).next().is_some()
            && let Some(batch) = read(&queues.peers, partition, kind, from).await?
        {
            for (entry, behind) in batch.iter() {
                missing.remove(&entry.id);
                from = behind;
            }
        }
    }
    let entries = entries.iter().filter(|entry| missing.contains(&entry.id)).collect();
    operate(&queues.peers, partition, PartitionOp::Restore(kind, entries, super::random())).await.map(drop)
}
