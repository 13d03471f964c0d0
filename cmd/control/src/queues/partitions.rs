//! Operations on partitions, on this node and on others.

use super::status::Status;
use super::{QueueKey, Queues};
use crate::Answer;
use crate::calls::walk::{RETRY_PAUSE, no_leader};
use crate::calls::{Call, Member, Peers};
use crate::inserted;
use bifro_api_types::Problem;
use bifro_broker::AdminCommand;
use bifro_core::admin::StoreCommand;
use bifro_core::ids::RangeIdx;
use bifro_core::queue::{
    Batch, LogKind, Note, PartitionId, PartitionOp, PartitionOutcome, PartitionReport, Position, QueueSelector,
};
use bifro_core::ranges::Placement;
use bifro_core::timing::FAILOVER;
use bifro_core::timing::api::{SHARD_TIMEOUT, WORK_TIMEOUT};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

calls! { Queues: OnPartition = "on_partition_2", ChangePartition = "change_partition", IsLeading = "leads_partition" }

/// Names a partition in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionKey {
    pub(crate) tenant: String,
    pub id: PartitionId,
}

impl PartitionKey {
    pub(crate) fn queue(&self) -> QueueKey {
        QueueKey { tenant: self.tenant.clone(), name: self.id.queue.clone() }
    }

    fn range(&self, placement: Placement) -> RangeIdx {
        placement.range_of(&self.tenant, &self.id.to_string())
    }
}

/// The ranges that this node serves, and their partitions.
#[derive(Debug)]
pub(super) struct Led {
    placement: Placement,
    pub(super) ranges: HashSet<RangeIdx>,
    pub(super) partitions: BTreeMap<PartitionKey, PartitionReport>,
    pub(super) is_space_low: bool,
}

impl Led {
    pub(super) async fn read(queues: &Queues, which: QueueSelector) -> Answer<Self> {
        let command = |reply| AdminCommand::Store(StoreCommand::Partitions(which.clone(), reply));
        let shards = queues.local.shards.ask_all(SHARD_TIMEOUT, command).await?;
        let placement = *queues.placement.get_or_init(|| shards[0].placement);
        let ranges = shards.iter().flat_map(|shard| shard.served.iter().copied()).collect();
        let is_space_low = shards.iter().any(|shard| shard.is_space_low);
        let keyed = |it: PartitionReport| (PartitionKey { tenant: it.tenant.to_string(), id: it.id.clone() }, it);
        let partitions = inserted(shards.into_iter().flat_map(|shard| shard.partitions).map(keyed));
        Ok(Self { placement, ranges, partitions, is_space_low })
    }

    /// Whether the partition belongs here, even if it does not exist yet.
    pub(super) fn is_home_of(&self, partition: &PartitionKey) -> bool {
        self.ranges.contains(&partition.range(self.placement))
    }
}

/// An operation on a partition of the node that gets the call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OnPartition(pub(super) PartitionKey, pub(super) PartitionOp);

impl Call for OnPartition {
    const TIMEOUT: Duration = WORK_TIMEOUT.saturating_add(Duration::from_secs(1));
    type Answer = PartitionOutcome;

    async fn run(self, queues: &Arc<Queues>) -> Answer<PartitionOutcome> {
        let Self(partition, op) = self;
        let placement = match queues.placement.get() {
            Some(placement) => *placement,
            None => Led::read(queues, partition.queue().into()).await?.placement,
        };
        if matches!(op, PartitionOp::Declare(..) | PartitionOp::Restore(..)) {
            queues.store.enforcer.introduce(&partition.tenant).await?;
        }
        let Some(tenant) = queues.local.registry.find(&partition.tenant) else { return Ok(PartitionOutcome::Missing) };
        let shard = partition.range(placement).index() % queues.local.shards.all().len();
        let command = |reply| AdminCommand::Store(StoreCommand::Partition(tenant, partition.id, op, reply));
        queues.local.shards.ask(shard, WORK_TIMEOUT, command).await
    }
}

/// As [`OnPartition`], unless the queue was declared after this revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ChangePartition(OnPartition, u64);

impl Call for ChangePartition {
    const TIMEOUT: Duration = OnPartition::TIMEOUT;
    type Answer = PartitionOutcome;

    async fn run(self, queues: &Arc<Queues>) -> Answer<PartitionOutcome> {
        let Self(call, revision) = self;
        check_revision(queues, &call.0.queue(), revision)?;
        call.run(queues).await
    }
}

/// Refuses a request if its queue was declared after this revision.
pub(super) fn check_revision(queues: &Queues, key: &QueueKey, revision: u64) -> Answer<()> {
    let catalog = queues.catalog();
    if catalog.get(key).is_some() && catalog.revision(key) > revision {
        return Err(Problem::conflict(super::OVERTAKEN));
    }
    Ok(())
}

/// Asks a node whether it serves the range of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IsLeading(PartitionKey);

impl Call for IsLeading {
    type Answer = bool;

    async fn run(self, queues: &Arc<Queues>) -> Answer<bool> {
        Ok(Led::read(queues, self.0.queue().into()).await?.is_home_of(&self.0))
    }
}

async fn find_leader(peers: &Peers, partition: &PartitionKey) -> Option<Member> {
    let ask = |member: Member| async { (peers.call(&member, IsLeading(partition.clone())).await, member) };
    let mut answers: FuturesUnordered<_> = peers.members().0.into_iter().map(ask).collect();
    while let Some((answer, member)) = answers.next().await {
        if answer == Ok(true) {
            return Some(member);
        }
    }
    None
}

/// Runs an operator's operation on whichever node leads the partition.
pub(super) async fn operate(peers: &Peers, partition: &PartitionKey, op: PartitionOp) -> Answer<PartitionOutcome> {
    let op = &op;
    let call = |leader| async move {
        let outcome = peers.call(&leader, OnPartition(partition.clone(), op.clone())).await?;
        // It may have taken effect, so the caller must compare again.
        if matches!(op, PartitionOp::Restore(..)) { check(outcome) } else { Ok(outcome) }
    };
    check(call_leader(peers, partition, call).await?)
}

/// Entries of a log from a place on. `None` at its end.
pub(crate) async fn read(
    peers: &Peers,
    partition: &PartitionKey,
    kind: LogKind,
    mut from: Position,
) -> Answer<Option<Batch>> {
    loop {
        match operate(peers, partition, PartitionOp::Read(kind, from)).await? {
            PartitionOutcome::Batch(batch) if !batch.chunks.is_empty() => return Ok(Some(*batch)),
            // The reader has consumed what was to be read.
            PartitionOutcome::Batch(batch) if batch.from != from => from = batch.from,
            _ => return Ok(None),
        }
    }
}

/// Tells which entries of a log are settled, and so no longer count as part of it.
pub(crate) async fn note_of(peers: &Peers, partition: &PartitionKey, kind: LogKind) -> Answer<Note> {
    if kind == LogKind::Backlog
        && let PartitionOutcome::Resumed(_, note) = operate(peers, partition, PartitionOp::Peek).await?
    {
        return Ok(*note);
    }
    Ok(Note::default())
}

/// As [`operate`], for a change. A request can be delayed for any time, so its queue's name may be in use again.
pub(super) async fn change(peers: &Peers, found: &Status, op: PartitionOp) -> Answer<PartitionOutcome> {
    check(try_change(peers, found, op).await?)
}

/// As [`change`], but a refusal is an outcome.
pub(super) async fn try_change(peers: &Peers, found: &Status, op: PartitionOp) -> Answer<PartitionOutcome> {
    let call = &ChangePartition(OnPartition(found.key.clone(), op), found.revision);
    call_leader(peers, &found.key, |leader| async move { peers.call(&leader, call.clone()).await }).await
}

pub(super) async fn call_leader<F: Future<Output = Answer<PartitionOutcome>>>(
    peers: &Peers,
    partition: &PartitionKey,
    call: impl Fn(Member) -> F,
) -> Answer<PartitionOutcome> {
    let began = Instant::now();
    while began.elapsed() < FAILOVER {
        if let Some(leader) = find_leader(peers, partition).await {
            match call(leader).await? {
                PartitionOutcome::Elsewhere => {}
                outcome => return Ok(outcome),
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(no_leader())
}

/// Turns refusals into problems.
pub(super) fn check(outcome: PartitionOutcome) -> Answer<PartitionOutcome> {
    match outcome {
        PartitionOutcome::Elsewhere => Err(no_leader()),
        PartitionOutcome::Volatile => Err(Problem::conflict(super::NEEDS_DISK)),
        PartitionOutcome::Full => {
            Err(Problem::conflict("the queue's max_mib or a quota of the tenant is reached, or a disk is nearly full"))
        }
        outcome => Ok(outcome),
    }
}
