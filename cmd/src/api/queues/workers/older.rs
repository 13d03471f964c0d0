//! Jobs as release 0.3 hands them out, through calls of the API. All nodes do that while one of them has this release.
//!
//! The reader of a partition divides some entries among the workers by key, and waits for all of them before it hands
//! out more. It counts no deliveries, and does not retry a job that a worker refuses.

use super::Staff;
use crate::api::calls::Call;
use crate::api::cluster::upgrade::older_members;
use crate::api::queues::catalog::Catalog;
use crate::api::queues::readers::Link;
use crate::api::queues::{QueueKey, Queues, ROUND, random};
use crate::api::tasks::{join_all, spawn};
use crate::api::{Api, lock};
use bifro_api_types::Problem;
use bifro_connect::{Deposed, Partition};
use bifro_core::ids::Slot;
use bifro_core::jobs::{Failure, Fate, Offer};
use bifro_core::queue::{Entries, EntryId, PartitionEntry, PartitionOp, PartitionOutcome};
use bifro_core::timing::api::{SHARD_TIMEOUT, WORKERS_ANNOUNCE_INTERVAL, WORKERS_REMEMBERED_FOR};
use bifro_net::broker::{AdminCommand, Assignment, OlderCommand};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Entries that a partition hands out at once, for each worker.
const ENTRIES_PER_WORKER: usize = 64;

/// How long one call waits for a worker.
const WORK_WAIT: Duration = Duration::from_secs(1);

calls! { AnnounceWorkers = "announce_workers", Work = "work" }

/// Whether a node of release 0.3 runs. One that is down has no workers and leads no partition.
pub(super) fn is_needed(queues: &Queues) -> bool {
    older_members(&queues.local).iter().any(|(_, status)| status.is_present())
}

/// A worker, and where it is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Worker {
    node: u64,
    shard: usize,
    index: u32,
    generation: u32,
    acknowledges: bool,
}

type Reports = UnboundedReceiver<(usize, Fate)>;
type ByQueue = BTreeMap<QueueKey, Vec<Worker>>;

#[derive(Debug, Default)]
pub(super) struct Workers {
    /// What each node has announced, and when.
    known: Mutex<BTreeMap<u64, (Instant, ByQueue)>>,
    /// The reports of this node's workers between two calls, by the number of the assignment.
    open: Mutex<HashMap<u64, (Instant, Reports)>>,
}

impl Workers {
    fn of(&self, queue: &QueueKey) -> Vec<Worker> {
        lock(&self.known).values().filter_map(|(_, workers)| workers.get(queue)).flatten().copied().collect()
    }

    /// A worker that is still there comes back with its node's next announcement.
    fn forget(&self, queue: &QueueKey, gone: Worker) {
        if let Some(workers) = lock(&self.known).get_mut(&gone.node).and_then(|(_, all)| all.get_mut(queue)) {
            workers.retain(|worker| *worker != gone);
        }
    }
}

/// All workers of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct AnnounceWorkers(u64, Vec<(QueueKey, Vec<Worker>)>);

impl Call for AnnounceWorkers {
    type Answer = ();

    async fn run(self, api: &Arc<Api>) -> Result<(), Problem> {
        let now = ByQueue::from_iter(self.1);
        let before = lock(&api.queues.workers.older.known).insert(self.0, (Instant::now(), now.clone()));
        if before.is_none_or(|(_, before)| before != now) {
            api.queues.wake.notify_one();
        }
        Ok(())
    }
}

/// One round: announces the workers of this node if that is due, and counts those of all nodes.
pub(super) async fn run(api: &Arc<Api>, catalog: &Catalog) -> BTreeMap<QueueKey, Staff> {
    let Workers { known, open } = &api.queues.workers.older;
    lock(known).retain(|_, (at, _)| at.elapsed() < WORKERS_REMEMBERED_FOR);
    lock(open).retain(|_, (at, _)| at.elapsed() < WORKERS_REMEMBERED_FOR);
    announce(api, catalog).await;
    let mut all = BTreeMap::<_, Staff>::new();
    for (key, workers) in lock(known).values().flat_map(|(_, workers)| workers) {
        let staff = all.entry(key.clone()).or_default();
        staff.count += workers.len();
        staff.has_qos_0 |= workers.iter().any(|worker| !worker.acknowledges);
    }
    all
}

async fn announce(api: &Arc<Api>, catalog: &Catalog) {
    let (known, node, mut here) = (&api.queues.workers.older.known, api.local.node().0, ByQueue::new());
    let list = |reply| AdminCommand::OlderWorkers(OlderCommand::List(reply));
    let Ok(shards) = api.local.shards.ask_all(SHARD_TIMEOUT, list).await else { return };
    for (shard, reports) in shards.into_iter().enumerate() {
        for (tenant, Slot { index, generation }, Offer { queue, acknowledges, .. }) in reports {
            let key = QueueKey { tenant: tenant.to_string(), name: queue.to_string() };
            if catalog.get(&key).is_some_and(|declared| declared.definition.connector().is_none()) {
                here.entry(key).or_default().push(Worker { node, shard, index, generation, acknowledges });
            }
        }
    }
    let is_due = match lock(known).get(&node) {
        Some((at, before)) => *before != here || !here.is_empty() && at.elapsed() >= WORKERS_ANNOUNCE_INTERVAL,
        None => !here.is_empty(),
    };
    if is_due {
        let api = api.clone();
        spawn(async move { drop(api.call_all(AnnounceWorkers(node, here.into_iter().collect())).await) });
    }
}

/// Gives entries to a worker, and waits a moment for it. Without entries, it goes on waiting for the assignment.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Work {
    number: u64,
    queue: QueueKey,
    worker: Worker,
    entries: Option<Entries>,
}

/// What has happened since the last call.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The indexes of entries, each with whether the worker has taken it.
    fates: Vec<(usize, bool)>,
    /// The error codes of the entries that it has declined. Any other that it has not taken is too large.
    #[serde(default)]
    codes: BTreeMap<usize, u8>,
    /// The worker has finished, or is gone.
    is_over: bool,
}

impl Progress {
    fn note(&mut self, at: usize, fate: Fate) {
        self.fates.push((at, !matches!(fate, Fate::Failed(_))));
        if let Fate::Failed(Failure::Refused(code)) = fate {
            self.codes.insert(at, code);
        }
    }

    fn failures(&self) -> impl Iterator<Item = (usize, Option<Failure>)> {
        let failure = |at| self.codes.get(&at).map_or(Failure::TooLarge, |&code| Failure::Refused(code));
        self.fates.iter().map(move |&(at, is_taken)| (at, (!is_taken).then(|| failure(at))))
    }
}

impl Call for Work {
    type Answer = Progress;

    async fn run(self, api: &Arc<Api>) -> Result<Progress, Problem> {
        let Self { number, queue, worker: Worker { shard, index, generation, .. }, entries } = self;
        let (conn, open) = (Slot { index, generation }, &api.queues.workers.older.open);
        let mut reports = match entries {
            None => lock(open).remove(&number).ok_or_else(|| Problem::unavailable("the assignment is unknown"))?.1,
            Some(entries) => {
                let (sender, reports) = unbounded_channel();
                let assignment = Assignment {
                    conn,
                    tenant: queue.tenant.as_str().into(),
                    queue: queue.name.as_str().into(),
                    entries,
                    report: Box::new(move |at, fate| _ = sender.send((at, fate))),
                };
                api.local.shards.tell(shard, AdminCommand::OlderWorkers(OlderCommand::Assign(assignment)));
                reports
            }
        };
        let mut progress = Progress::default();
        let collect = async {
            while let Some((at, fate)) = reports.recv().await {
                progress.note(at, fate);
            }
        };
        let is_over = tokio::time::timeout(WORK_WAIT, collect).await.is_ok();
        if !is_over {
            lock(open).insert(number, (Instant::now(), reports));
            if let Some(declared) = api.queues.catalog().get(&queue) {
                let dismiss = OlderCommand::DismissIfSilent(conn, declared.shape.jobs.ack_timeout);
                api.local.shards.tell(shard, AdminCommand::OlderWorkers(dismiss));
            }
        }
        Ok(Progress { is_over, ..progress })
    }
}

/// Returns when the worker has finished or is gone. Each finished entry has a reason if it has failed.
async fn assign(link: &Link, worker: Worker, entries: &[PartitionEntry<'_>]) -> Vec<(EntryId, Option<String>)> {
    let (api, queue, mut finished) = (&link.api, link.partition.queue(), Vec::new());
    let mut work = Work { number: random(), queue, worker, entries: Some(entries.iter().copied().collect()) };
    let named = |(at, failure): (usize, Option<Failure>)| Some((entries.get(at)?.id, failure.map(|it| it.to_string())));
    if let Some(member) = api.peers.members().0.into_iter().find(|member| member.id.0 == worker.node) {
        while let Ok(progress) = api.call(&member, Work { entries: work.entries.take(), ..work.clone() }).await {
            finished.extend(progress.failures().filter_map(named));
            if progress.is_over {
                break;
            }
        }
    }
    if finished.len() < entries.len() {
        api.queues.workers.older.forget(&work.queue, worker);
    }
    finished
}

/// Carries the backlog of a partition to the workers.
pub(in crate::api::queues) async fn read(link: &Link) -> Result<(), Deposed> {
    let (epoch, note) = bifro_connect::claim(link).await?;
    let (share, mut finished) = (link.partition.id.share, HashMap::new());
    let mut turn = usize::from(share.index);
    loop {
        let next = link.run(PartitionOp::Next(epoch)).await;
        let workers = link.api.queues.workers.older.of(&link.partition.queue());
        let batch = match next {
            Some(PartitionOutcome::Batch(batch)) if !workers.is_empty() => batch,
            Some(PartitionOutcome::Batch(_)) | None => {
                // The next round ends this reader if it has no worker.
                tokio::time::sleep(ROUND / 5).await;
                continue;
            }
            Some(_) => return Err(Deposed),
        };
        let (mut owners, mut parts) = (HashMap::new(), vec![Vec::new(); workers.len()]);
        for (entry, behind) in batch.iter().take(ENTRIES_PER_WORKER * workers.len()) {
            if note.is_settled(behind.messages - 1) {
                finished.insert(entry.id, None);
            } else if !finished.contains_key(&entry.id) {
                let next = (turn + owners.len()) % workers.len();
                parts[*owners.entry(share.key(entry.topic)).or_insert(next)].push(entry);
            }
        }
        turn = (turn + owners.len()) % workers.len();
        let busy = workers.into_iter().zip(&parts).filter(|(_, part)| !part.is_empty());
        let assignments = Vec::from_iter(busy.map(|(worker, part)| assign(link, worker, part)));
        finished.extend(join_all(assignments).await.into_iter().flatten());
        let done = Vec::from_iter(batch.iter().map_while(|(it, behind)| Some((it, behind, finished.remove(&it.id)?))));
        let dead = Entries::from_iter(
            done.iter().filter_map(|(it, _, why)| Some(PartitionEntry { reason: why.as_ref()?, ..*it })),
        );
        if let Some(&(_, upto, _)) = done.last() {
            bifro_connect::store(link, PartitionOp::Commit(epoch, Some(upto), dead)).await?;
        }
    }
}
