//! How a reader claims its partition, and changes it.

use crate::{Backoff, Fault, Findings};
use bifro_core::queue::{Note, PartitionOp, PartitionOutcome};
use futures_util::future::BoxFuture;

/// A partition, as its reader reaches it.
pub trait Partition: Sync {
    /// `None` if there was no answer in time. Every operation of a reader may be repeated.
    fn run(&self, op: PartitionOp) -> BoxFuture<'_, Option<PartitionOutcome>>;

    /// Shows the current fault to operators, or that there is none.
    fn report(&self, fault: Option<Fault>);

    /// Shows operators what has never happened.
    fn observe(&self, findings: Findings);

    /// Counts that the reader has reached a limit.
    fn count(&self, limit: Limit);
}

/// The limits of a reader that have a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The length of an array.
    Elements,
    /// The bytes that all records of a message repeat.
    RepeatedBytes,
    /// The depth of a value that a condition reads.
    Nesting,
    /// The bytes that a condition reads.
    ConditionBytes,
    /// The ordering keys that are held at once.
    Holds,
    /// The depth of a binary payload.
    PayloadNesting,
    /// The size of a binary payload, or of its JSON.
    PayloadBytes,
    /// The size of a partition's Sparkplug births.
    Births,
}

/// The reader has lost its partition: to another reader, to another leader, or because it was deleted.
#[derive(Debug, PartialEq, Eq)]
pub struct Deposed;

/// Becomes the reader of a partition, and returns the epoch and the last reader's note.
///
/// # Errors
/// If the partition does not answer or has moved.
pub async fn claim(partition: &dyn Partition) -> Result<(u64, Note), Deposed> {
    match partition.run(PartitionOp::Resume).await {
        Some(PartitionOutcome::Resumed(epoch, note)) => Ok((epoch, *note)),
        _ => Err(Deposed),
    }
}

/// Repeats a change until it is durable. Waits while its dead letters have no room.
///
/// # Errors
/// If the reader is deposed.
pub async fn store(partition: &dyn Partition, change: PartitionOp) -> Result<(), Deposed> {
    let (mut backoff, mut was_full) = (Backoff::default(), false);
    loop {
        match partition.run(change.clone()).await {
            Some(PartitionOutcome::Done(_)) => {
                if was_full {
                    partition.report(None);
                }
                return Ok(());
            }
            Some(PartitionOutcome::Full) => {
                was_full = true;
                let reason = "there is no room for more dead letters: replay or purge them, or raise max_mib";
                partition.report(Some(Fault::Standing(reason.to_owned())));
            }
            Some(_) => return Err(Deposed),
            None => {}
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}
