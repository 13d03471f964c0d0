//! What operators see of queues.

use super::catalog::{Catalog, Declared};
use super::partitions::{Led, PartitionKey};
use super::{QueueKey, Queues};
use crate::Answer;
use crate::calls::Call;
use crate::calls::walk::{RETRY_PAUSE, no_leader};
use crate::inserted;
use bifro_access::lock;
use bifro_api_types::queues::{DeclaredIn, Queue, QueuePartition, QueueState, SampleMessage};
use bifro_api_types::status::{QueueTrouble, TroubledQueue};
use bifro_api_types::{Timestamp, Unanswered};
use bifro_broker::TenantPolicy;
use bifro_connect::Findings;
use bifro_core::ids::NodeId;
use bifro_core::jobs::NEEDS_MAXIMUM_QOS_1;
use bifro_core::queue::{PartitionReport, Position, QueueSelector, Terms};
use bifro_core::timing::FAILOVER;
use bifro_events::clock;
use bifro_mqtt::topic::filter_matches;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

const STALLED_AFTER_MS: u64 = 60_000;

/// From this lag on, a backlog beyond the windows of all workers is no mere burst.
const BEHIND_AFTER_MS: u64 = 3_000;

pub(super) const UNDECLARED: &str =
    "the queue is no longer declared: it takes no messages, and keeps its backlog until you declare or delete it";

const DISPUTED: &str =
    "it is declared in different ways, and the latest change holds: make the files of all nodes equal";

calls! { Queues: ReportPartitions = "report_partitions" }

/// How the reader of a partition is doing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Condition {
    pub(super) reader: Option<u64>,
    pub(super) state: QueueState,
    pub(super) problem: Option<String>,
    pub(super) findings: Option<Findings>,
}

impl Condition {
    /// Without a reader.
    pub(super) const fn idle(state: QueueState, problem: Option<String>) -> Self {
        Self { reader: None, state, problem, findings: None }
    }
}

/// A partition, as its leader reports it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub key: PartitionKey,
    pub shown: QueuePartition,
    /// The ends of the backlog and of the dead letters.
    pub tails: [Position; 2],
    /// The revision of its queue in the leader's catalog.
    pub(crate) revision: u64,
    /// The bytes that its backlog may have now.
    pub room: u64,
    findings: Option<Findings>,
    /// Its connector is paused by a restore or in a copy.
    #[serde(default)]
    pub awaits_resume: bool,
    /// It has filters, and so takes messages.
    #[serde(default)]
    pub(super) is_open: bool,
}

/// Divides the queue's bound in proportion to the backlogs, so that the fullest partition is as full as the queue.
fn part_of_bound(PartitionReport { id, terms, backlog, room, .. }: &PartitionReport) -> u64 {
    let (own, bound) = (u128::from(backlog.bytes()), u128::from(terms.bytes_max) * u128::from(id.share.partitions));
    let part = (own * bound).checked_div(own + bound - u128::from(*room)).unwrap_or(0);
    terms.bytes_max.max(part as u64).min(*room)
}

impl Status {
    pub(super) fn of(queues: &Queues, catalog: &Catalog, key: &PartitionKey, report: &PartitionReport) -> Self {
        let condition = lock(&queues.conditions).get(key).cloned();
        let Condition { reader, state, problem, findings } =
            condition.unwrap_or(Condition::idle(QueueState::Waiting, None));
        let PartitionReport { backlog, dead_letters, dropped, refused, .. } = *report;
        let [.., kept_bytes] = report.usage();
        let shown = QueuePartition {
            index: key.id.share.index,
            node: queues.local.node().to_string(),
            reader: reader.map(|node| NodeId(node).to_string()),
            state,
            problem,
            messages: backlog.messages().saturating_sub(report.settled),
            bytes: backlog.bytes(),
            bytes_max: part_of_bound(report),
            expired: report.expired,
            left_out: report.left_out,
            kept: report.kept_messages(),
            kept_bytes,
            oldest_at: (backlog.messages() > 0).then_some(Timestamp(backlog.oldest_at_us / 1_000)),
            dead_letters: dead_letters.messages(),
            received: backlog.tail.messages,
            dropped,
            refused,
        };
        let revision = catalog.revision(&key.queue());
        Self {
            key: key.clone(),
            shown,
            tails: [backlog.tail, dead_letters.tail],
            revision,
            room: report.room,
            findings,
            is_open: !report.terms.filters.is_empty(),
            awaits_resume: catalog.get(&key.queue()).is_some_and(|it| it.definition.connector().is_some())
                && queues.store.directory.awaits_resume(&key.tenant, &key.id.queue),
        }
    }

    /// Its tenant and its queue.
    pub fn names(&self) -> (&str, &str) {
        (&self.key.tenant, &self.key.id.queue)
    }

    pub(crate) fn trouble(&self) -> Option<TroubledQueue> {
        let trouble = match self.shown.state {
            QueueState::Held => QueueTrouble::Held,
            _ if self.awaits_resume => QueueTrouble::Held,
            _ if self.shown.bytes > self.shown.bytes_max / 10 * 9 => QueueTrouble::NearlyFull,
            QueueState::Retrying if self.lag_ms() >= STALLED_AFTER_MS => QueueTrouble::Stalled,
            _ => return None,
        };
        Some(TroubledQueue { tenant: self.key.tenant.clone(), name: self.key.id.queue.clone(), trouble })
    }

    /// The age of the oldest message.
    pub fn lag_ms(&self) -> u64 {
        self.shown.oldest_at.map_or(0, |at| clock::now().since(at).as_millis() as u64)
    }
}

/// Asks a node for the ranges that it leads, and for partitions in them.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReportPartitions(QueueSelector);

impl Call for ReportPartitions {
    type Answer = (Vec<u16>, Vec<Status>);

    async fn run(self, queues: &Arc<Queues>) -> Answer<Self::Answer> {
        let led = Led::read(queues, self.0).await?;
        let catalog = queues.catalog();
        let partitions = led.partitions.iter().map(|(key, report)| Status::of(queues, &catalog, key, report));
        Ok((led.ranges.iter().map(|range| range.0).collect(), partitions.collect()))
    }
}

/// The queues that are declared or have a partition.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) queues: BTreeMap<QueueKey, Vec<Status>>,
    pub(crate) unanswered: Vec<Unanswered>,
    /// Every range has answered, so no partition is missing.
    pub(super) is_whole: bool,
}

pub(crate) async fn survey(queues: &Queues, which: QueueSelector) -> Survey {
    let catalog = queues.catalog();
    let declared = catalog.declared().map(|(key, _)| key).filter(|key| which.has(&key.tenant, &key.name));
    let mut found: BTreeMap<_, _> = inserted(declared.map(|key| (key.clone(), Vec::new())));
    let (nodes, unanswered) = queues.peers.call_all(ReportPartitions(which)).await.split();
    let (ranges, all): (Vec<_>, Vec<_>) = nodes.unzip();
    let answered = HashSet::<_>::from_iter(ranges.into_iter().flatten()).len();
    let is_whole = queues.placement.get().is_some_and(|placement| answered == usize::from(placement.ranges));
    // A deposed leader may not know yet. It has no newer declaration and no more messages than its successor.
    let mut all = Vec::from_iter(all.into_iter().flatten());
    bifro_core::sort::by(&mut all, |one, other| {
        (&one.key, other.revision, other.tails).cmp(&(&other.key, one.revision, one.tails))
    });
    all.dedup_by(|one, other| one.key == other.key);
    all.into_iter().for_each(|status| found.entry(status.key.queue()).or_default().push(status));
    Survey { queues: found, unanswered, is_whole }
}

/// As [`survey`], for a request that must miss no partition. Any range may have one of an earlier declaration.
pub(crate) async fn survey_whole(queues: &Queues, which: QueueSelector) -> Answer<BTreeMap<QueueKey, Vec<Status>>> {
    let began = Instant::now();
    loop {
        let found = survey(queues, which.clone()).await;
        if found.is_whole {
            return Ok(found.queues);
        }
        if began.elapsed() >= FAILOVER {
            return Err(no_leader());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The name of a queue that would refuse a message now. The queue of `sender` does not get it.
pub(super) async fn full_queue(queues: &Queues, sender: &QueueKey, topic: &str) -> Option<String> {
    let which = QueueSelector { tenant: Some(sender.tenant.clone()), name: None };
    let (found, catalog) = (survey(queues, which).await.queues, queues.catalog());
    let wants = |terms: &Terms| !terms.drops_oldest && terms.filters.iter().any(|it| filter_matches(it, topic));
    let refuses = |status: &Status| status.key.id.share.has(topic) && status.shown.bytes >= status.shown.bytes_max;
    let mut full = found.into_iter().filter(|(key, partitions)| key != sender && partitions.iter().any(refuses));
    full.find(|(key, _)| catalog.get(key).is_some_and(|it| wants(&it.shape.terms))).map(|(key, _)| key.name)
}

/// Why the partitions of a declared queue are not all there.
fn incomplete(declared: &Declared, partitions: &[Status]) -> Option<String> {
    let found = partitions.iter().filter(|status| declared.shape.has(status.key.id.share)).count();
    let missing = usize::from(declared.shape.first.partitions).checked_sub(found).filter(|&missing| missing > 0)?;
    Some(format!("{missing} partitions have no leader, or are not made yet: see `bifroctl range list`"))
}

/// Names the setting, if more jobs wait than the workers may have.
fn full_windows(queues: &Queues, declared: &Declared, queue: &Queue) -> Option<String> {
    let (jobs, send_maximum) = (declared.shape.jobs.window, queues.local.policies.policy(&queue.tenant).0.send_maximum);
    let is_behind = queue.messages > u64::from(jobs.min(send_maximum)) * queue.workers as u64;
    let setting = if send_maximum < jobs { "the tenant's send_maximum" } else { "jobs_per_worker" };
    (queue.workers > 0 && is_behind && queue.lag_ms >= BEHIND_AFTER_MS).then(|| {
        format!(
            "jobs wait, and a worker gets at most {} at once, and only one of each key: add workers or keys, set \
             keep_order = false, or raise {setting} if they answer in batches",
            jobs.min(send_maximum)
        )
    })
}

pub(super) fn show(queues: &Queues, key: &QueueKey, partitions: &[Status], unanswered: &[Unanswered]) -> Queue {
    let catalog = queues.catalog();
    let (declared, shown) = (catalog.get(key), partitions.iter().map(|status| &status.shown));
    let sum = |of: fn(&QueuePartition) -> u64| shown.clone().map(of).sum();
    let missing = declared.and_then(|it| incomplete(it, partitions)).map(|why| (QueueState::Unavailable, Some(why)));
    let worst = shown.clone().map(|partition| (partition.state, partition.problem.clone())).chain(missing).max();
    let ((state, problem), workers) = (worst.unwrap_or_default(), queues.workers.of(key));
    let warnings = [
        (declared.is_none(), UNDECLARED),
        (declared.is_some_and(|it| queues.admits_no_worker(&key.tenant, &it.definition)), NEEDS_MAXIMUM_QOS_1),
        (catalog.queues.get(key).is_some_and(|known| known.is_disputed), DISPUTED),
    ];
    let problem = problem.or_else(|| warnings.iter().find(|(applies, _)| *applies).map(|it| it.1.to_owned()));
    let connector = declared.and_then(|declared| declared.definition.connector());
    let findings = partitions.iter().filter_map(|status| status.findings.clone()).reduce(Findings::merge);
    let notice = findings.as_ref().and_then(Findings::notice);
    let sample =
        findings.filter(|_| notice.is_some()).map(|it| SampleMessage { topic: it.sample.0, payload: it.sample.1 });
    let percent = |partition: &QueuePartition| (100 * partition.bytes).checked_div(partition.bytes_max);
    let queue = Queue {
        tenant: key.tenant.clone(),
        name: key.name.clone(),
        declared_in: declared.map_or(DeclaredIn::Nowhere, |declared| declared.declared_in),
        config: declared.map(|declared| declared.shape.config.clone()),
        connector: connector.map(|connector| connector.kind),
        state,
        problem,
        notice,
        sample,
        messages: sum(|partition| partition.messages),
        bytes: sum(|partition| partition.bytes),
        full_percent: shown.clone().filter_map(percent).max().unwrap_or(0).min(100) as u32,
        lag_ms: partitions.iter().map(Status::lag_ms).max().unwrap_or(0),
        dead_letters: sum(|partition| partition.dead_letters),
        received: sum(|partition| partition.received),
        dropped: sum(|partition| partition.dropped),
        refused: sum(|partition| partition.refused),
        expired: sum(|partition| partition.expired),
        left_out: sum(|partition| partition.left_out),
        kept: sum(|partition| partition.kept),
        kept_bytes: sum(|partition| partition.kept_bytes),
        workers,
        partitions: shown.clone().cloned().collect(),
        unanswered: unanswered.to_vec(),
    };
    Queue { notice: queue.notice.clone().or_else(|| full_windows(queues, declared?, &queue)), ..queue }
}
