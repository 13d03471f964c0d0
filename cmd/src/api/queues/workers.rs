//! Workers: the clients that have subscribed to `$queue/NAME`, on any node.
//!
//! To the reader of a partition they are one more sink. It divides some entries among the workers by key, and waits for
//! all of them before it hands out more. So a key is with one worker at a time, whoever comes or goes.

use super::QueueKey;
use super::catalog::Catalog;
use super::readers::Link;
use crate::api::calls::Call;
use crate::api::local::Local;
use crate::api::tasks::{join_all, spawn};
use crate::api::{Api, lock};
use bifro_api_types::{Problem, Timestamp};
use bifro_connect::{Fault, Outcome, Record, Sink};
use bifro_core::ids::{PublisherKey, Slot};
use bifro_core::message::{Message, MessageView};
use bifro_core::queue::{Entries, EntryId, PartitionEntry};
use bifro_core::timing::api::{SHARD_TIMEOUT, WORKERS_ANNOUNCE_INTERVAL, WORKERS_REMEMBERED_FOR};
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_net::broker::{AdminCommand, Assignment, Worked};
use futures_util::future::BoxFuture;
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

pub(super) const QOS_0: &str =
    "a worker has subscribed with QoS 0, so what it has not handled is lost when it ends: use QoS 1";

/// A worker, and where it is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Worker {
    node: u64,
    shard: usize,
    index: u32,
    generation: u32,
    pub(super) acknowledges: bool,
}

type Reports = UnboundedReceiver<(usize, Worked)>;
type ByQueue = BTreeMap<QueueKey, Vec<Worker>>;

#[derive(Debug, Default)]
pub(super) struct Workers {
    /// What each node has announced, and when.
    known: Mutex<BTreeMap<u64, (Instant, ByQueue)>>,
    /// The reports of this node's workers between two calls, by the number of the assignment.
    open: Mutex<HashMap<u64, (Instant, Reports)>>,
}

impl Workers {
    pub(super) fn of(&self, queue: &QueueKey) -> Vec<Worker> {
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
        let before = lock(&api.queues.workers.known).insert(self.0, (Instant::now(), now.clone()));
        if before.is_none_or(|(_, before)| before != now) {
            api.queues.wake.notify_one();
        }
        Ok(())
    }
}

/// One round: finds the workers of this node, and announces them if that is due.
pub(super) async fn run(api: &Arc<Api>, catalog: &Catalog) {
    let (Workers { known, open }, node) = (&api.queues.workers, api.local.node().0);
    lock(known).retain(|_, (at, _)| at.elapsed() < WORKERS_REMEMBERED_FOR);
    lock(open).retain(|_, (at, _)| at.elapsed() < WORKERS_REMEMBERED_FOR);
    let Ok(shards) = api.local.shards.ask_all(SHARD_TIMEOUT, AdminCommand::Workers).await else { return };
    let mut here = ByQueue::new();
    for (shard, report) in shards.into_iter().enumerate().flat_map(|(at, all)| all.into_iter().map(move |it| (at, it)))
    {
        let (key, Slot { index, generation }) =
            (QueueKey { tenant: report.tenant.to_string(), name: report.queue }, report.conn);
        if catalog.get(&key).is_some_and(|declared| declared.definition.connector().is_none()) {
            here.entry(key).or_default().push(Worker {
                node,
                shard,
                index,
                generation,
                acknowledges: report.acknowledges,
            });
        }
    }
    let is_due = match lock(known).get(&node) {
        Some((at, before)) => *before != here || !here.is_empty() && at.elapsed() >= WORKERS_ANNOUNCE_INTERVAL,
        None => !here.is_empty(),
    };
    if is_due {
        let has_qos_0 = |workers: &[Worker]| workers.iter().any(|worker| !worker.acknowledges);
        for (key, _) in here.iter().filter(|(key, now)| has_qos_0(now) && !has_qos_0(&api.queues.workers.of(key))) {
            tracing::warn!(tenant = key.tenant, queue = key.name, "{QOS_0}");
        }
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
    fn note(&mut self, at: usize, fate: Worked) {
        self.fates.push((at, fate == Worked::Taken));
        if let Worked::Declined(Reason(code)) = fate {
            self.codes.insert(at, code);
        }
    }

    fn fates(&self) -> impl Iterator<Item = (usize, Worked)> {
        let refusal = |at| self.codes.get(&at).map_or(Worked::TooLarge, |&code| Worked::Declined(Reason(code)));
        self.fates.iter().map(move |&(at, is_taken)| (at, if is_taken { Worked::Taken } else { refusal(at) }))
    }
}

/// An MQTT 5 worker gets the id, the sender and the time as user properties.
fn message_of(local: &Local, entry: &PartitionEntry<'_>) -> Arc<Message> {
    let (id, time) = (entry.id.to_string(), Timestamp(entry.received_at_us / 1_000).to_string());
    let added =
        [("bifro-id", &*id), ("bifro-time", &time), ("bifro-client-id", entry.client_id), ("bifro-user", entry.user)];
    let mut properties = entry.properties.to_vec();
    // Even an empty one is added, so that the last of each name is never the publisher's.
    for (name, value) in added {
        let value = &value[..value.floor_char_boundary(u16::MAX.into())];
        PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, name, value);
    }
    let expiry_at = entry.expires_at_us.map(|at| local.clock.instant(Timestamp(at / 1_000)));
    let (PartitionEntry { topic, payload, qos, .. }, publisher) = (*entry, PublisherKey::NOBODY);
    MessageView { topic, properties: &properties, payload, sender: &[], qos, retain: false, expiry_at, publisher }
        .to_message()
}

impl Call for Work {
    type Answer = Progress;

    async fn run(self, api: &Arc<Api>) -> Result<Progress, Problem> {
        let Self { number, queue, worker: Worker { shard, index, generation, .. }, entries } = self;
        let (conn, open) = (Slot { index, generation }, &api.queues.workers.open);
        let mut reports = match entries {
            None => lock(open).remove(&number).ok_or_else(|| Problem::unavailable("the assignment is unknown"))?.1,
            Some(entries) => {
                let (sender, reports) = unbounded_channel();
                let assignment = Assignment {
                    conn,
                    tenant: queue.tenant.as_str().into(),
                    queue: queue.name.as_str().into(),
                    messages: entries.iter().map(|entry| message_of(&api.local, &entry)).collect(),
                    report: Box::new(move |at, fate| _ = sender.send((at, fate))),
                };
                api.local.shards.tell(shard, AdminCommand::Assign(assignment));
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
                api.local.shards.tell(shard, AdminCommand::DismissIfSilent(conn, declared.shape.ack_timeout));
            }
        }
        Ok(Progress { is_over, ..progress })
    }
}

/// The workers of a queue, as the sink of one partition.
pub(super) struct WorkerSink {
    link: Arc<Link>,
    /// Entries that are not committed yet, each with what a worker has made of it.
    fates: HashMap<EntryId, Worked>,
    /// The keys that have been assigned.
    turn: usize,
}

impl WorkerSink {
    pub(super) fn new(link: Arc<Link>) -> Self {
        Self { turn: link.partition.id.share.index.into(), link, fates: HashMap::new() }
    }

    /// Returns when the worker has finished or is gone.
    async fn assign(&self, worker: Worker, entries: &[PartitionEntry<'_>]) -> Vec<(EntryId, Worked)> {
        let (api, queue, mut fates) = (&self.link.api, self.link.partition.queue(), Vec::new());
        let mut work =
            Work { number: super::random(), queue, worker, entries: Some(entries.iter().copied().collect()) };
        if let Some(member) = api.peers.members().0.into_iter().find(|member| member.id.0 == worker.node) {
            while let Ok(progress) = api.call(&member, Work { entries: work.entries.take(), ..work.clone() }).await {
                fates.extend(progress.fates().filter_map(|(at, fate)| Some((entries.get(at)?.id, fate))));
                if progress.is_over {
                    break;
                }
            }
        }
        if fates.len() < entries.len() {
            api.queues.workers.forget(&work.queue, worker);
        }
        fates
    }

    async fn write_some(&mut self, entries: &[PartitionEntry<'_>]) -> Result<usize, Fault> {
        while !self.fates.contains_key(&entries[0].id) {
            let workers = self.link.api.queues.workers.of(&self.link.partition.queue());
            if workers.is_empty() {
                // The next round ends this reader, unless a worker has come by then.
                tokio::time::sleep(super::ROUND / 5).await;
                continue;
            }
            let (mut owners, mut parts) = (HashMap::new(), vec![Vec::new(); workers.len()]);
            let some = entries.iter().take(ENTRIES_PER_WORKER * workers.len());
            for entry in some.filter(|entry| !self.fates.contains_key(&entry.id)) {
                let next = (self.turn + owners.len()) % workers.len();
                parts[*owners.entry(self.link.partition.id.share.key(entry.topic)).or_insert(next)].push(*entry);
            }
            self.turn = (self.turn + owners.len()) % workers.len();
            let assigned = workers.into_iter().zip(&parts).filter(|(_, part)| !part.is_empty());
            let fates = join_all(Vec::from_iter(assigned.map(|(worker, part)| self.assign(worker, part)))).await;
            self.fates.extend(fates.into_iter().flatten());
        }
        let taken = entries.iter().take_while(|entry| self.fates.get(&entry.id) == Some(&Worked::Taken)).count();
        let first = self.fates[&entries[0].id];
        entries[..taken.max(1)].iter().for_each(|entry| _ = self.fates.remove(&entry.id));
        Err(Fault::Bad(match first {
            Worked::Taken => return Ok(taken),
            Worked::TooLarge => "the message is larger than the worker's Maximum Packet Size".to_owned(),
            Worked::Declined(Reason(code)) => format!("a worker has refused it with the reason code {code:#04X}"),
        }))
    }
}

impl Sink for WorkerSink {
    fn write<'a>(
        &'a mut self,
        records: &'a [Record<'a>],
        outcomes: &'a mut [Outcome],
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let id =
                |it: &Record<'_>| bifro_core::queue::EntryId { incarnation: it.id.incarnation, number: it.id.number };
            let entries = Vec::from_iter(records.iter().map(|it| PartitionEntry { id: id(it), ..**it }));
            match self.write_some(&entries).await {
                Ok(written) => outcomes[..written].fill(Outcome::Written),
                Err(fault @ Fault::Bad(_)) => outcomes[0] = Outcome::Refused(fault),
                Err(fault) => return Err(fault),
            }
            Ok(())
        })
    }
}
