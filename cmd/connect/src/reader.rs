//! The reader of a partition: read a batch, write it, classify the fault, commit. All kinds share it.
//!
//! An entry leaves the queue only after the target has it, or in the step that makes it a dead letter. Nothing behind a
//! bad entry is written before that step is durable, so a position that the target stores never skips an entry.

use crate::{Backoff, Fault, Sink};
use bifro_core::queue::{Entries, PartitionEntry, PartitionOp, PartitionOutcome, Position};
use futures_util::future::BoxFuture;
use std::convert::Infallible;
use std::time::Duration;

/// The pause after a small batch, so that a busy queue is written in large ones.
const LINGER: Duration = Duration::from_millis(5);

/// Entries from which on a batch is not small.
const LARGE_BATCH: usize = 512;

/// The longest pause that a target can ask for.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Characters of a dead letter's reason. It may quote the target's answer.
const REASON_CHARACTERS_MAX: usize = 1_000;

/// A partition, as its reader reaches it.
pub trait Partition: Sync {
    /// `None` if there was no answer in time. Every operation of a reader may be repeated.
    fn run(&self, op: PartitionOp) -> BoxFuture<'_, Option<PartitionOutcome>>;

    /// Shows the current fault to operators, or that there is none.
    fn report(&self, fault: Option<Fault>);
}

/// The reader has lost its partition: to another reader, to another leader, or because it was deleted.
#[derive(Debug, PartialEq, Eq)]
pub struct Deposed;

/// Becomes the reader of a partition, and returns the epoch.
///
/// # Errors
/// If the partition does not answer or has moved.
pub async fn claim(partition: &dyn Partition) -> Result<u64, Deposed> {
    match partition.run(PartitionOp::Claim).await {
        Some(PartitionOutcome::Claimed(epoch)) => Ok(epoch),
        _ => Err(Deposed),
    }
}

/// Removes the backlog up to a place, and adds dead letters. Waits while these have no room.
///
/// # Errors
/// If the reader is deposed.
pub async fn commit(
    partition: &dyn Partition,
    epoch: u64,
    upto: Option<Position>,
    dead: &[PartitionEntry<'_>],
) -> Result<(), Deposed> {
    let (mut backoff, dead) = (Backoff::default(), Entries::from_iter(dead.iter().copied()));
    loop {
        match partition.run(PartitionOp::Commit(epoch, upto, dead.clone())).await {
            Some(PartitionOutcome::Done(_)) => {
                partition.report(None);
                return Ok(());
            }
            Some(PartitionOutcome::Full) => {
                let reason = "there is no room for more dead letters: replay or purge them, or raise max_mib";
                partition.report(Some(Fault::Standing(reason.to_owned())));
            }
            Some(_) => return Err(Deposed),
            None => {}
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Carries the backlog to the sink. The future is boxed, so that it is compiled and optimised in this crate.
///
/// # Errors
/// When the reader is deposed. Nothing else ends it.
pub fn read<'a>(
    partition: &'a dyn Partition,
    epoch: u64,
    sink: &'a mut dyn Sink,
) -> BoxFuture<'a, Result<Infallible, Deposed>> {
    Box::pin(read_batches(partition, epoch, sink))
}

async fn read_batches(partition: &dyn Partition, epoch: u64, sink: &mut dyn Sink) -> Result<Infallible, Deposed> {
    let (mut backoff, mut is_held) = (Backoff::default(), false);
    loop {
        let batch = match partition.run(PartitionOp::Next(epoch)).await {
            Some(PartitionOutcome::Batch(batch)) => batch,
            Some(_) => return Err(Deposed),
            None => {
                tokio::time::sleep(LINGER).await;
                continue;
            }
        };
        let (entries, positions): (Vec<_>, Vec<_>) = batch.iter().unzip();
        // One entry may be the cause. Small writes get up to it, so that it is the first and can be skipped.
        let at_once = if is_held { 1 } else { entries.len() };
        let fault = write(partition, epoch, sink, (&entries, &positions), at_once, &mut backoff).await?;
        is_held = matches!(fault, Some(Fault::Standing(_)));
        let pause = match fault {
            Some(fault) => {
                let asked = if let Fault::Passing(_, Some(asked)) = fault { asked } else { Duration::ZERO };
                partition.report(Some(fault));
                backoff.pause().max(asked.min(ASKED_PAUSE_MAX))
            }
            None if (1..LARGE_BATCH).contains(&entries.len()) => LINGER,
            None => continue,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Writes and commits a batch. It returns at a fault, and the batch is read again. So the reader notices if it is
/// deposed, or if the backlog was purged.
async fn write(
    partition: &dyn Partition,
    epoch: u64,
    sink: &mut dyn Sink,
    (entries, positions): (&[PartitionEntry<'_>], &[Position]),
    mut at_once: usize,
    backoff: &mut Backoff,
) -> Result<Option<Fault>, Deposed> {
    let mut done = 0;
    while done < entries.len() {
        let rest = &entries[done..entries.len().min(done + at_once)];
        match sink.write(rest).await {
            Ok(written) => {
                (done, at_once) = (done + written, entries.len().min(2 * at_once));
                commit(partition, epoch, Some(positions[done - 1]), &[]).await?;
            }
            Err(Fault::BadAmong(_)) if rest.len() > 1 => {
                at_once = rest.len() / 2;
                continue;
            }
            Err(Fault::Bad(reason) | Fault::BadAmong(reason)) => {
                let reason = &String::from_iter(reason.chars().take(REASON_CHARACTERS_MAX));
                commit(partition, epoch, Some(positions[done]), &[PartitionEntry { reason, ..rest[0] }]).await?;
                done += 1;
            }
            Err(fault) => return Ok(Some(fault)),
        }
        backoff.reset();
    }
    Ok(None)
}
