//! Tells the partitions of a queue what the others use, and ends kept messages before a disk is full.
//!
//! The partitions of one node share a [`Pool`], which is exact. Those of other nodes are added once in a round.

use super::Queues;
use super::partitions::{Led, OnPartition, PartitionKey};
use super::upkeep::AT_ONCE;
use crate::Answer;
use crate::calls::Call;
use crate::local::tasks::{join_limited, spawn};
use bifro_access::lock;
use bifro_core::ids::NodeId;
use bifro_core::queue::{PartitionOp, PartitionReport, Pool, Stake, Usage};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

/// A partition is reported from this fraction of its share on, so that healthy queues cause no traffic.
const REPORTED_DIVISOR: u64 = 64;

calls! { Queues: ReportUsage = "report_queue_usage" }

/// What a node has found in its last round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeUsage {
    partitions: Vec<(PartitionKey, Usage)>,
    is_space_low: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReportUsage;

impl Call for ReportUsage {
    const IS_SERVED_EARLY: bool = true;
    type Answer = NodeUsage;

    async fn run(self, queues: &Arc<Queues>) -> Answer<NodeUsage> {
        Ok(lock(&queues.pools.own).clone())
    }
}

#[derive(Default)]
pub(super) struct Pools {
    /// By the first partition of a layout. The stake is that of the other nodes.
    all: Mutex<HashMap<PartitionKey, (Arc<Pool>, Stake)>>,
    own: Mutex<NodeUsage>,
    others: Mutex<HashMap<NodeId, NodeUsage>>,
}

fn first_of(partition: &PartitionKey) -> PartitionKey {
    let mut first = partition.clone();
    first.id.share.index = 0;
    first
}

impl Pools {
    fn of(&self, partition: &PartitionKey) -> Arc<Pool> {
        let new = || {
            let pool = Arc::<Pool>::default();
            (pool.clone(), Stake::new(pool))
        };
        lock(&self.all).entry(first_of(partition)).or_insert_with(new).0.clone()
    }

    /// A partition whose leader has changed may be in two reports, and counts once.
    fn count_other_nodes(&self, led: &Led) {
        let (others, mut sums) = (lock(&self.others), HashMap::<_, Usage>::new());
        let reported = others.values().flat_map(|node| &node.partitions).map(|(partition, usage)| (partition, usage));
        for (partition, usage) in
            HashMap::<_, _>::from_iter(reported.filter(|(partition, _)| !led.is_home_of(partition)))
        {
            sums.entry(first_of(partition)).or_default().iter_mut().zip(usage).for_each(|(sum, bytes)| *sum += bytes);
        }
        lock(&self.all).retain(|first, (pool, stake)| {
            stake.set(sums.remove(first).unwrap_or_default());
            // The entry itself has two references.
            Arc::strong_count(pool) > 2
        });
    }
}

/// Adds a new partition to the pool of its queue. If that fails, the next round does it.
pub(super) async fn join(queues: &Arc<Queues>, partition: PartitionKey) {
    let op = PartitionOp::Join(queues.pools.of(&partition));
    let _ = OnPartition(partition, op).run(queues).await;
}

/// The answers count from the next round on, so that a silent node delays nothing.
fn ask_other_nodes(queues: &Arc<Queues>, led: &Led) {
    let members = if led.partitions.is_empty() { Vec::new() } else { queues.peers.others() };
    lock(&queues.pools.others).retain(|node, _| members.iter().any(|member| member.id == *node));
    for member in members {
        let queues = queues.clone();
        spawn(async move {
            let usage = queues.peers.call(&member, ReportUsage).await.unwrap_or_default();
            lock(&queues.pools.others).insert(member.id, usage);
        });
    }
}

/// One round.
pub(super) async fn run(queues: &Arc<Queues>, led: &Led) {
    let pools = &queues.pools;
    let is_large = |it: &PartitionReport| it.usage().iter().sum::<u64>() > it.terms.bytes_max / REPORTED_DIVISOR;
    let large = led.partitions.iter().filter(|(_, report)| is_large(report));
    let partitions = large.map(|(partition, report)| (partition.clone(), report.usage())).collect();
    *lock(&pools.own) = NodeUsage { partitions, is_space_low: led.is_space_low };
    ask_other_nodes(queues, led);
    pools.count_other_nodes(led);
    // Any node may have a replica.
    let is_space_low = led.is_space_low || lock(&pools.others).values().any(|node| node.is_space_low);
    let due = led.partitions.iter().filter_map(|(partition, report)| {
        let must_drop = report.terms.drops_oldest && report.backlog.bytes() > report.room;
        let op = if !report.is_pooled || must_drop {
            PartitionOp::Join(pools.of(partition))
        } else if is_space_low && report.kept_messages() > 0 {
            PartitionOp::Forget
        } else {
            return None;
        };
        Some(OnPartition(partition.clone(), op).run(queues))
    });
    join_limited(AT_ONCE, due).await;
}
