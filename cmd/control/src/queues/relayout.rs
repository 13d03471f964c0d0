//! Keeps the order of a key while a queue gets another layout.
//!
//! The new partitions take messages at once, but the older messages of a key are still in an old partition. So the new
//! ones are not read until the old ones are closed and empty. The record `relayout/TENANT/NAME` marks that time, so
//! that a new leader need not ask all ranges before it reads. `relayout-to/TENANT/NAME` names the new layout.
//!
//! The partitions of two layouts are in different ranges, so they cannot change over at one moment. A message in
//! between would be lost, or queued twice with two ids. So the layout of a queue that takes messages is fixed.

use super::catalog::{BY_API, Catalog, shape_of};
use super::partitions::{Led, PartitionKey};
use super::status::survey;
use super::{QueueKey, Queues};
use crate::Answer;
use crate::records::replication;
use bifro_access::directory::Record;
use bifro_config::queues::Shape;
use bifro_core::queue::Share;
use bifro_events::clock;

pub(super) const WAITING: &str = "the queue has new partitions, which are read when the old ones are empty";

fn record_of(QueueKey { tenant, name }: &QueueKey) -> String {
    format!("relayout/{tenant}/{name}")
}

fn target_of(QueueKey { tenant, name }: &QueueKey) -> String {
    format!("relayout-to/{tenant}/{name}")
}

pub(super) fn is_marked(queues: &Queues, key: &QueueKey) -> bool {
    queues.store.directory.get(&record_of(key)) == Some(true)
}

/// Whether a partition must not be read yet.
pub(super) fn is_waiting(queues: &Queues, catalog: &Catalog, partition: &PartitionKey) -> bool {
    let key = partition.queue();
    catalog.get(&key).is_some_and(|declared| declared.shape.has(partition.id.share)) && is_marked(queues, &key)
}

/// Whether partitions of another layout may have messages.
fn may_follow_other(queues: &Queues, shape: &Shape) -> bool {
    let (catalog, key) = (queues.catalog(), QueueKey::of(shape));
    match catalog.get(&key) {
        Some(declared) => !declared.shape.has(shape.first),
        // A queue keeps its backlog if a file withdraws it, but not if the API deletes it.
        None => catalog.revision(&key) > queues.store.directory.table().version_of(&key.record(BY_API)),
    }
}

/// The records that must be written with a declaration.
pub(crate) fn marks_for(queues: &Queues, declaration: &Record) -> Vec<Record> {
    let Some(shape) = shape_of(declaration).filter(|shape| may_follow_other(queues, shape)) else { return Vec::new() };
    let key = QueueKey::of(&shape);
    vec![Record::new(record_of(&key), &true, None), Record::new(target_of(&key), &shape.first, None)]
}

fn keys_of(Share { partitions, key_level, .. }: Share) -> String {
    let level = if key_level == 0 { String::new() } else { format!(".{key_level}") };
    format!("partitions = {partitions} and partition_by = \"topic{level}\"")
}

/// Refuses a declaration that could queue a message twice, or put the messages of a key out of order.
pub(crate) fn check(queues: &Queues, declaration: &Record) -> Result<(), String> {
    let Some(shape) = shape_of(declaration).filter(|shape| may_follow_other(queues, shape)) else { return Ok(()) };
    let (catalog, key) = (queues.catalog(), QueueKey::of(&shape));
    if let Some(old) = catalog.get(&key).filter(|old| !old.has_mistakes()) {
        return Err(format!(
            "{key} has {}, and a change could queue a message twice: keep these values, use a new name, or first stop \
             its publishers and remove it from all files",
            keys_of(old.shape.first)
        ));
    }
    match queues.store.directory.get::<Share>(&target_of(&key)) {
        Some(target) if is_marked(queues, &key) && !shape.has(target) => Err(format!(
            "{key} still has messages from before its last change of partitions: keep {} until they are delivered",
            keys_of(target)
        )),
        _ => Ok(()),
    }
}

/// Marks a queue if a restore has filled a partition of another layout.
pub(crate) async fn after_restore(queues: &Queues, partition: &PartitionKey) -> Answer<()> {
    let key = partition.queue();
    let is_other = queues.catalog().get(&key).is_some_and(|declared| !declared.shape.has(partition.id.share));
    if is_other && !is_marked(queues, &key) {
        replication::write(&queues.store, vec![Record::new(record_of(&key), &true, None)]).await?;
    }
    Ok(())
}

/// One round. The leader of a queue's first new partition removes the mark when that is due.
pub(super) async fn run(queues: &Queues, catalog: &Catalog, led: &Led) {
    let first_ones = led.partitions.keys().filter(|it| it.id.share.index == 0);
    for first in Vec::from_iter(first_ones.filter(|it| is_waiting(queues, catalog, it))) {
        // It is tried again in the next round.
        _ = end_if_due(queues, catalog, &first.queue()).await;
    }
}

async fn end_if_due(queues: &Queues, catalog: &Catalog, key: &QueueKey) -> Answer<()> {
    let found = survey(queues, key.clone().into()).await;
    let is_new = |share| catalog.get(key).is_some_and(|declared| declared.shape.has(share));
    let mut old = found.queues.values().flatten().filter(|status| !is_new(status.key.id.share));
    if found.is_whole && old.all(|status| !status.is_open && status.shown.messages == 0) {
        let deletions = [record_of(key), target_of(key)].map(|record| Record::deletion(record, clock::now()));
        replication::write(&queues.store, deletions.into()).await?;
        queues.wake.notify_one();
    }
    Ok(())
}
