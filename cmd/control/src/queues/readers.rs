//! Drives the [choice](bifro_protocols::readers) of the node that reads a partition, and runs the readers of this node.

use super::catalog::Catalog;
use super::inlet::Publisher;
use super::partitions::{Led, OnPartition, PartitionKey};
use super::status::Condition;
use super::{Queues, relayout, workers};
use crate::Answer;
use crate::calls::{Call, Member};
use crate::local::Local;
use crate::local::metrics::ApiMetrics;
use crate::local::tasks::{join_limited, start_threads};
use bifro_access::lock;
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};
use bifro_api_types::queues::QueueState;
use bifro_config::queues::Definition;
use bifro_config::secrets;
use bifro_connect::{Context, Deposed, Fault, Findings, Inlet, Limit, Partition, Plan, Sink};
use bifro_core::ids::NodeId;
use bifro_core::metrics::Cell;
use bifro_core::queue::{PartitionOp, PartitionOutcome};
use bifro_protocols::Members;
use bifro_protocols::readers::{Choice, candidates};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// How often a reader logs that it makes dead letters.
const LETTER_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Shards for each thread that runs readers.
const SHARDS_PER_THREAD: usize = 4;

const AWAITS_RESUME: &str = "its data comes from a restore or a copy: check the target, and run `bifroctl connector \
                             resume NAME --tenant TENANT`";

calls! { Queues: RunReader = "run_reader" }

/// The parts of a reader that can have a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Writes,
    Target,
    Inlet,
}

/// A partition, as a reader on this node reaches it.
pub(super) struct Link {
    pub(super) queues: Arc<Queues>,
    pub(super) partition: PartitionKey,
    leader: Member,
    faults: Mutex<[Option<Fault>; 3]>,
    findings: Mutex<Option<Findings>>,
    letter_logged_at: Mutex<Option<Instant>>,
}

impl Link {
    /// Logs a fault when it is new, so that an outage does not fill the log.
    pub(super) fn set_fault(&self, part: Part, fault: Option<Fault>) {
        let (before, PartitionKey { tenant, id }) =
            (std::mem::replace(&mut lock(&self.faults)[part as usize], fault.clone()), &self.partition);
        let (queue, partition) = (&id.queue, id.share.index);
        let text = |fault: &Option<Fault>| fault.as_ref().map(Fault::to_string);
        match (text(&before), text(&fault), &fault) {
            (before, now, _) if before == now => {}
            (_, None, _) => tracing::info!(tenant, queue, partition, "the queue is delivered again"),
            (_, problem, Some(Fault::Standing(_))) => {
                tracing::error!(tenant, queue, partition, problem, "the queue is held until this is repaired");
            }
            (_, problem, _) => tracing::warn!(tenant, queue, partition, problem, "delivery has failed, and is retried"),
        }
    }

    /// The reason is left out, because it may quote the payload.
    fn log_dead_letter(&self) {
        let mut logged_at = lock(&self.letter_logged_at);
        if logged_at.is_none_or(|at| at.elapsed() >= LETTER_LOG_INTERVAL) {
            let (tenant, queue) = (&self.partition.tenant, &self.partition.id.queue);
            tracing::warn!(
                tenant,
                queue,
                "a message is a dead letter: `bifroctl queue messages NAME --tenant TENANT --dead` says why"
            );
            *logged_at = Some(Instant::now());
        }
    }

    fn condition(&self) -> Condition {
        let state_of = |fault: &Fault| match fault {
            Fault::Standing(_) => QueueState::Held,
            _ => QueueState::Retrying,
        };
        let worst = lock(&self.faults).iter().flatten().map(|fault| (state_of(fault), fault.to_string())).max();
        let (state, problem) = worst.unzip();
        let findings = lock(&self.findings).clone();
        Condition { reader: Some(self.queues.local.node().0), state: state.unwrap_or_default(), problem, findings }
    }
}

impl Partition for Link {
    fn run(&self, op: PartitionOp) -> BoxFuture<'_, Option<PartitionOutcome>> {
        Box::pin(async move {
            let has_letters = match &op {
                PartitionOp::Commit(.., letters) => letters.iter().next().is_some(),
                PartitionOp::Settle(settlement) => settlement.dead.iter().next().is_some(),
                _ => false,
            };
            let outcome = self.queues.peers.call(&self.leader, OnPartition(self.partition.clone(), op)).await.ok();
            // A restore does not wait for the round that ends this reader.
            if self.queues.store.directory.awaits_resume(&self.partition.tenant, &self.partition.id.queue) {
                return Some(PartitionOutcome::Fenced);
            }
            if has_letters && matches!(outcome, Some(PartitionOutcome::Done(_))) {
                self.log_dead_letter();
            }
            outcome
        })
    }

    fn report(&self, fault: Option<Fault>) {
        self.set_fault(Part::Writes, fault);
    }

    fn observe(&self, findings: Findings) {
        *lock(&self.findings) = Some(findings);
    }

    fn count(&self, limit: Limit) {
        let metrics = &self.queues.local.metrics;
        let counter = match limit {
            Limit::Elements => &metrics.arrays_too_long,
            Limit::RepeatedBytes => &metrics.arrays_too_large,
            Limit::Nesting => &metrics.conditions_too_deep,
            Limit::ConditionBytes => &metrics.conditions_too_costly,
            Limit::PayloadNesting => &metrics.payloads_too_deep,
            Limit::PayloadBytes => &metrics.payloads_too_large,
            Limit::Births => &metrics.births_refused,
            Limit::Holds => &metrics.connectors_crowded,
        };
        counter.add_shared(1);
    }
}

struct Reader {
    link: Arc<Link>,
    definition: Definition,
    choice: Choice,
    task: JoinHandle<Result<(), Deposed>>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The readers of this node, and their threads.
#[derive(Default)]
pub(super) struct Readers {
    running: Mutex<HashMap<PartitionKey, Reader>>,
    runtime: OnceLock<Handle>,
}

impl Readers {
    /// The threads start with the first reader, and end with the process.
    pub(super) fn runtime(&self, local: &Local) -> &Handle {
        self.runtime.get_or_init(|| start_threads("connector", local.shards.all().len().div_ceil(SHARDS_PER_THREAD)))
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.running).is_empty()
    }

    pub(super) fn stop(&self) {
        lock(&self.running).clear();
    }
}

fn open(link: &Arc<Link>, epoch: u64, cluster: u64, config: &ConnectorConfig) -> Result<Box<dyn Sink>, Fault> {
    let (mut config, copy) = (config.clone(), link.queues.store.directory.copy_mark());
    if let Some(copy) = copy {
        copy.rename(&mut config);
    }
    let target = secrets::check_revealed(&config).and_then(|()| bifro_connect::target(&config));
    let target = target.map_err(|error| Fault::Standing(error.to_string()))?;
    let brings_in =
        config.kind == ConnectorKind::Local || link.partition.id.share.index == 0 && !config.incoming.is_empty();
    let inlet = brings_in.then(|| Arc::new(Publisher::new(link.clone(), epoch)) as Arc<dyn Inlet>);
    let counter = |of: fn(&ApiMetrics) -> &Cell| {
        let queues = link.queues.clone();
        Arc::new(move |count| of(&queues.local.metrics).add_shared(count))
    };
    let link = link.clone();
    Ok(target.open(Context {
        cluster: cluster ^ copy.map_or(0, |copy| copy.0),
        inlet,
        report: Arc::new(move |fault| link.set_fault(Part::Target, fault)),
        missed: counter(|metrics| &metrics.records_missed),
        skipped: counter(|metrics| &metrics.rows_skipped),
        stalled: counter(|metrics| &metrics.batches_stalled),
    }))
}

async fn read(link: Arc<Link>, definition: Definition) -> Result<(), Deposed> {
    let Some(config) = definition.connector() else { return Ok(()) };
    let cluster = link.queues.cluster_number().await.map_err(|_| Deposed)?;
    let (epoch, note) = bifro_connect::claim(&*link).await?;
    let (sink, plan) = (open(&link, epoch, cluster, config), Plan::new(config, link.partition.id.share));
    match sink.and_then(|sink| Ok((sink, plan.map_err(|error| Fault::Standing(error.to_string()))?))) {
        Ok((mut sink, plan)) => {
            if let Some(copy) = link.queues.store.directory.copy_mark() {
                sink = copy.wrap(sink);
            }
            let inlet = config.is_sparkplug().then(|| Publisher::new(link.clone(), epoch));
            let inlet = inlet.as_ref().map(|it| it as &dyn Inlet);
            bifro_connect::read(&*link, (epoch, note), &plan, &mut *sink, inlet).await.map(|never| match never {})
        }
        Err(fault) => {
            link.report(Some(fault));
            std::future::pending().await
        }
    }
}

/// The leader of a partition chooses a node as its reader. The answer is `None` if the node cannot read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RunReader {
    partition: PartitionKey,
    leader: u64,
}

impl Call for RunReader {
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = Option<Condition>;

    async fn run(self, queues: &Arc<Queues>) -> Answer<Option<Condition>> {
        let Some(definition) = queues.own_definition(&self.partition.queue()) else { return Ok(None) };
        let Some(leader) = queues.peers.members().0.into_iter().find(|member| member.id.0 == self.leader) else {
            return Ok(None);
        };
        let (readers, choice) = (&queues.readers, Choice::new(leader.process(), queues.local.clock.now()));
        let mut running = lock(&readers.running);
        if let Some(reader) = running.get_mut(&self.partition)
            && reader.definition == definition
            && !reader.task.is_finished()
            && reader.choice.is_by(leader.process())
        {
            reader.choice = choice;
            return Ok(Some(reader.link.condition()));
        }
        let (faults, findings, letter_logged_at) = Default::default();
        let partition = self.partition.clone();
        let link = Arc::new(Link { queues: queues.clone(), partition, leader, faults, findings, letter_logged_at });
        running.remove(&self.partition);
        let (task, condition) =
            (readers.runtime(&queues.local).spawn(read(link.clone(), definition.clone())), link.condition());
        running.insert(self.partition, Reader { link, definition, choice, task });
        Ok(Some(condition))
    }
}

/// Asks the candidates in turn, until one can read the partition.
async fn choose(
    queues: &Queues,
    catalog: &Catalog,
    partition: &PartitionKey,
    roster: &Members,
    members: &[Member],
) -> Condition {
    let key = partition.queue();
    match catalog.get(&key).map(|declared| declared.definition.connector()) {
        Some(Some(connector)) if connector.paused => return Condition::idle(QueueState::Paused, None),
        Some(Some(_)) if queues.store.directory.awaits_resume(&key.tenant, &key.name) => {
            return Condition::idle(QueueState::Paused, Some(AWAITS_RESUME.to_owned()));
        }
        Some(_) if relayout::is_waiting(queues, catalog, partition) => {
            return Condition::idle(QueueState::Waiting, Some(relayout::WAITING.to_owned()));
        }
        Some(Some(_)) => {}
        Some(None) => return workers::condition(queues, partition),
        None => return Condition::idle(QueueState::Waiting, None),
    }
    let (before, name) = (lock(&queues.conditions).get(partition).and_then(|it| it.reader), partition.id.to_string());
    for candidate in candidates(roster, before.map(NodeId), &key.tenant, &name) {
        let Some(member) = members.iter().find(|member| member.id == candidate.id) else { continue };
        let call = RunReader { partition: partition.clone(), leader: queues.local.node().0 };
        if let Ok(Some(condition)) = queues.peers.call(member, call).await {
            return condition;
        }
    }
    Condition::idle(QueueState::Held, Some(super::NEEDS_READER.to_owned()))
}

/// One round: chooses the readers of the partitions that this node leads, and ends readers that were not chosen.
pub(super) async fn run(queues: &Queues, catalog: &Catalog, led: &Led) {
    let (began, roster, members) = (queues.local.clock.now(), queues.peers.roster(), queues.peers.members().0);
    let choice = async |key: &PartitionKey| (key.clone(), choose(queues, catalog, key, &roster, &members).await);
    let conditions = join_limited(super::upkeep::AT_ONCE, led.partitions.keys().map(choice)).await;
    *lock(&queues.conditions) = conditions.into_iter().collect();
    lock(&queues.readers.running).retain(|partition, reader| {
        let is_current = queues.own_definition(&partition.queue()).as_ref() == Some(&reader.definition);
        is_current && reader.choice.holds(roster.me.id, began, queues.local.clock.now())
    });
}
