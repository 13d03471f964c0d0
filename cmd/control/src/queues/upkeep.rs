//! Makes the partitions that this node leads agree with the catalog.
//!
//! Nothing here deletes a message. A partition that is no longer declared is closed, its reader empties it, and then it
//! is pruned.

use super::catalog::{Catalog, Known};
use super::partitions::{Led, OnPartition, PartitionKey, check};
use super::status::UNDECLARED;
use super::{QueueKey, Queues};
use crate::Answer;
use crate::calls::Call;
use crate::calls::walk::{RETRY_PAUSE, no_leader};
use crate::local::tasks::{join_all, join_limited};
use bifro_core::queue::{PartitionOp, PartitionReport, Terms};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a start or a request waits until a queue has all its partitions.
const DECLARATION_WAIT: Duration = Duration::from_secs(6);

/// Operations that are under way at one time.
pub(super) const AT_ONCE: usize = 64;

calls! { Queues: DeclareQueue = "declare_queue" }

/// The partitions of a queue that belong here, with their terms.
fn wanted<'a>(known: &'a Known, led: &'a Led) -> impl Iterator<Item = (PartitionKey, Terms)> {
    known.declared.iter().flat_map(move |declared| {
        let partitions =
            declared.shape.partitions().map(|id| PartitionKey { tenant: declared.shape.tenant.clone(), id });
        let terms = || Terms { revision: known.revision, ..declared.shape.terms.clone() };
        partitions.filter(|partition| led.is_home_of(partition)).map(move |partition| (partition, terms()))
    })
}

async fn declare(queues: &Arc<Queues>, led: &Led, partition: PartitionKey, terms: Terms) -> Answer<()> {
    let op = PartitionOp::Declare(terms, super::random());
    let is_new = !led.partitions.contains_key(&partition);
    check(OnPartition(partition.clone(), op).run(queues).await?)?;
    if is_new {
        super::pools::join(queues, partition).await;
    }
    Ok(())
}

/// Declares the partitions of a queue that a node leads, if it knows this revision. It answers with their indexes.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeclareQueue(QueueKey, u64);

impl Call for DeclareQueue {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Vec<u8>;

    async fn run(self, queues: &Arc<Queues>) -> Answer<Vec<u8>> {
        let catalog = queues.catalog();
        queues.install_hooks(&catalog).await;
        let Some(known) = catalog.queues.get(&self.0).filter(|known| known.revision >= self.1) else {
            return Ok(Vec::new());
        };
        let led = Led::read(queues, self.0.into()).await?;
        let declare = async |(partition, terms): (PartitionKey, Terms)| {
            // The second declaration removes old filters, now that the new ones are in place.
            declare(queues, &led, partition.clone(), terms.clone()).await?;
            declare(queues, &led, partition.clone(), terms).await.map(|()| partition.id.share.index)
        };
        let declared = join_all(wanted(known, &led).map(declare)).await;
        queues.wake.notify_one();
        declared.into_iter().collect()
    }
}

/// Returns when all partitions of a queue have its terms, so that it gets every message from now on.
pub(crate) async fn establish(queues: &Queues, key: &QueueKey) -> Answer<()> {
    let (catalog, began, mut done) = (queues.catalog(), Instant::now(), HashSet::new());
    let known = catalog.queues.get(key).map(Arc::as_ref);
    let Some(Known { declared: Some(declared), revision, .. }) = known else { return Ok(()) };
    loop {
        let members = queues.peers.members().0;
        let calls = members.iter().map(|member| queues.peers.call(member, DeclareQueue(key.clone(), *revision)));
        let mut problem = no_leader();
        for answer in join_all(calls).await {
            match answer {
                Ok(indexes) => done.extend(indexes),
                Err(refusal) if refusal.is_temporary() => problem = refusal,
                Err(refusal) => return Err(refusal),
            }
        }
        if done.len() == usize::from(declared.shape.first.partitions) {
            return Ok(());
        }
        if began.elapsed() >= DECLARATION_WAIT {
            return Err(problem);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Closes or prunes a partition that its queue no longer has. That needs evidence, because this node may merely lack a
/// record.
async fn retire(queues: &Arc<Queues>, catalog: &Catalog, partition: &PartitionKey, report: &PartitionReport) {
    let (key, is_closed) = (partition.queue(), report.terms.filters.is_empty());
    let Some(known) = catalog.queues.get(&key).filter(|known| known.revision >= report.terms.revision) else { return };
    let op = match &known.declared {
        Some(declared) if declared.shape.has(partition.id.share) => return,
        // It needs room for dead letters until it is empty. A restored one has no bound yet.
        Some(declared) if is_closed && report.terms.bytes_max < declared.shape.terms.bytes_max => {
            let terms = Terms { bytes_max: declared.shape.terms.bytes_max, ..report.terms.clone() };
            PartitionOp::Declare(terms, super::random())
        }
        _ if is_closed && report.usage().iter().any(|&bytes| bytes > 0) => return,
        _ if is_closed => PartitionOp::Prune,
        // The partitions of the new layout take over first.
        _ if establish(queues, &key).await.is_ok() => PartitionOp::Close,
        _ => return,
    };
    if matches!(op, PartitionOp::Close) && known.declared.is_none() && partition.id.share.index == 0 {
        tracing::warn!(tenant = key.tenant, queue = key.name, "{UNDECLARED}");
    }
    // It is tried again in the next round.
    let _ = OnPartition(partition.clone(), op).run(queues).await;
}

/// One round. Returns whether it has declared a partition.
pub(super) async fn run(queues: &Arc<Queues>, catalog: &Catalog, led: &Led) -> bool {
    let is_due = |(partition, terms): &(PartitionKey, Terms)| {
        led.partitions
            .get(partition)
            .is_none_or(|report| report.terms.revision <= terms.revision && report.terms != *terms)
    };
    let due = catalog.queues.values().flat_map(|known| wanted(known, led)).filter(is_due);
    let declarations = due.map(|(partition, terms)| declare(queues, led, partition, terms));
    let outcomes = join_limited(AT_ONCE, declarations).await;
    join_limited(AT_ONCE, led.partitions.iter().map(|(key, report)| retire(queues, catalog, key, report))).await;
    outcomes.iter().any(Result::is_ok)
}
