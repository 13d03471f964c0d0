//! What the API has to do with workers: it tells the shards which queues there are, and shows how their jobs are doing.
//! The shards hand out the jobs.

use super::partitions::{PartitionKey, call_leader, check, check_revision};
use super::status::{Condition, Status};
use super::{QueueKey, Queues, relayout};
use crate::Answer;
use crate::calls::Call;
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_api_types::queues::QueueState;
use bifro_broker::AdminCommand;
use bifro_core::admin::StoreCommand;
use bifro_core::jobs::{Consumer, JobCatalog, JobCommand, JobReport, Trouble};
use bifro_core::queue::PartitionOutcome;
use bifro_core::timing::api::SHARD_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

calls! { Queues: SkipJob = "skip_job" }

const LETTERS_FULL: &str = "there is no room for more dead letters: replay or purge them, or raise max_mib";

const CROWDED: &str = "so many jobs wait for busy keys that free workers cannot get later ones: \
                       use more keys or more partitions, or look for a slow worker";

#[derive(Debug, Default)]
pub(super) struct Workers {
    /// The digest of the catalog that the shards have.
    installed: tokio::sync::Mutex<Option<u64>>,
    /// The number of workers on all nodes, as of the last round.
    staff: Mutex<HashMap<QueueKey, usize>>,
    troubles: Mutex<HashMap<PartitionKey, Trouble>>,
}

impl Workers {
    pub(super) fn of(&self, queue: &QueueKey) -> usize {
        lock(&self.staff).get(queue).copied().unwrap_or_default()
    }
}

/// Gives the shards the catalog, if it has changed.
pub(super) async fn install(queues: &Queues) {
    let mut installed = queues.workers.installed.lock().await;
    let catalog = queues.catalog();
    if *installed == catalog.digest {
        return;
    }
    let copy_mark = queues.store.directory.copy_mark().map_or(0, |mark| mark.0);
    let mut jobs = JobCatalog { copy_mark, ..JobCatalog::default() };
    for (key @ QueueKey { tenant, name }, it) in catalog.declared() {
        if relayout::is_marked(queues, key) {
            jobs.waiting.extend(it.shape.partitions().map(|id| (tenant.clone(), id)));
        }
        let consumer = match it.definition.connector() {
            Some(_) => Consumer::Connector,
            None => Consumer::Workers(it.shape.jobs, it.shape.terms.filters.clone()),
        };
        jobs.queues.entry(tenant.clone()).or_default().insert(name.clone(), consumer);
    }
    let jobs = Arc::new(jobs);
    if queues.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::JobCatalog(jobs.clone(), reply)).await.is_ok() {
        *installed = catalog.digest;
    }
}

/// One round: asks the shards for their workers and troubles.
pub(super) async fn run(queues: &Queues) {
    let command = |reply| AdminCommand::Store(StoreCommand::Jobs(JobCommand::Report(reply)));
    let Ok(shards) = queues.local.shards.ask_all(SHARD_TIMEOUT, command).await else { return };
    let (mut staff, mut all_troubles, workers) = (HashMap::new(), HashMap::new(), &queues.workers);
    for JobReport { tenant, queue, workers: count, troubles } in shards.into_iter().flatten() {
        let keyed = |(id, trouble)| (PartitionKey { tenant: tenant.to_string(), id }, trouble);
        all_troubles.extend(troubles.into_iter().map(keyed));
        staff.insert(QueueKey { tenant: tenant.to_string(), name: queue.to_string() }, count);
    }
    *lock(&workers.staff) = staff;
    let mut before = lock(&workers.troubles);
    for (key, _) in
        all_troubles.iter().filter(|&(key, now)| *now == Trouble::LettersFull && before.get(key) != Some(now))
    {
        tracing::error!(tenant = key.tenant, queue = key.id.queue, "{LETTERS_FULL}");
    }
    *before = all_troubles;
}

/// How a partition that this node leads is doing.
pub(super) fn condition(queues: &Queues, partition: &PartitionKey) -> Condition {
    let (state, problem) = match lock(&queues.workers.troubles).get(partition) {
        Some(Trouble::LettersFull) => (QueueState::Held, Some(LETTERS_FULL.to_owned())),
        Some(Trouble::Retrying(Some(failure))) => (QueueState::Retrying, Some(format!("a job is retried: {failure}"))),
        Some(Trouble::Retrying(None)) => (QueueState::Retrying, Some("a job is retried".to_owned())),
        Some(Trouble::Crowded) => (QueueState::Running, Some(CROWDED.to_owned())),
        None if queues.workers.of(&partition.queue()) == 0 => return Condition::idle(QueueState::Waiting, None),
        None => (QueueState::Running, None),
    };
    Condition { reader: Some(queues.local.node().0), state, problem, findings: None }
}

/// A [`JobCommand::Skip`], unless the queue was declared after this revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SkipJob(PartitionKey, u64);

impl Call for SkipJob {
    type Answer = PartitionOutcome;

    async fn run(self, queues: &Arc<Queues>) -> Answer<PartitionOutcome> {
        check_revision(queues, &self.0.queue(), self.1)?;
        let Some(tenant) = queues.local.registry.find(&self.0.tenant) else { return Ok(PartitionOutcome::Done(0)) };
        let skip =
            |reply| AdminCommand::Store(StoreCommand::Jobs(JobCommand::Skip(tenant.idx, self.0.id.clone(), reply)));
        let outcomes = queues.local.shards.ask_all(SHARD_TIMEOUT, skip).await?;
        match outcomes.into_iter().find(|outcome| *outcome != PartitionOutcome::Done(0)) {
            // A repetition might skip a second job.
            Some(PartitionOutcome::Elsewhere) => Err(Problem::unavailable("the leader has changed: check the queue")),
            outcome => Ok(outcome.unwrap_or(PartitionOutcome::Done(0))),
        }
    }
}

/// Gives up the oldest job of a partition that is being retried. Returns 1 or 0, or `None` if the
/// shards do not hand out this queue.
pub(super) async fn skip_job(queues: &Queues, found: &Status) -> Answer<Option<u64>> {
    let is_for_workers = queues.catalog().get(&found.key.queue()).is_some_and(|it| it.definition.connector().is_none());
    if !is_for_workers {
        return Ok(None);
    }
    let call = &SkipJob(found.key.clone(), found.revision);
    let skip = |leader| async move { queues.peers.call(&leader, call.clone()).await };
    let outcome = call_leader(&queues.peers, &found.key, skip).await?;
    Ok(Some((check(outcome)? == PartitionOutcome::Done(1)).into()))
}
