//! A queue that the publishers feed. Its partitions are the code that ships. This module models what a node does around
//! them (`cmd/control/src/queues`): it declares them, chooses their readers, and acts as an operator on dead letters.

mod calls;
mod full;
mod reader;
mod report;
mod workers;

pub use report::Report;

use super::cluster::{Event, Simulation};
use super::invariants::queue::Ledger;
use super::links::Place;
use super::messages::{ConnId, Mark};
use crate::options::{around, pick};
use crate::queue::Moment;
use bifro_broker::{AdminCommand, QueueHooks};
use bifro_core::admin::{Reply, ServedPartitions, StoreCommand};
use bifro_core::client::ClientInfo;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::ports::ConnectionId;
use bifro_core::queue::{
    LogKind, PartitionId, PartitionOp, PartitionOutcome, PartitionReport, Position, QueueSelector, Share, Terms,
};
use bifro_core::rng::Prng;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_mqtt::session::Closed;
use calls::{Answer, Attempt};
use reader::Reader;
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const NAME: &str = "q";

/// Sorted. Two of them overlap, and some topics match none.
pub(crate) const FILTERS: [&str; 3] = ["+/1", "a/+", "b/#"];

/// How often each node looks at the partitions that it leads.
const ROUND: Duration = Duration::from_millis(500);

/// The mean length of an outage of the target.
const OUTAGE: Duration = Duration::from_secs(3);

/// What the bound of the queue does. Seeds take these in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// It is never reached. Dead letters are replayed.
    Roomy,
    /// A full partition refuses publishers. Dead letters are purged when they have no more room.
    Refuses,
    /// A full partition drops its oldest entries. Dead letters are purged likewise.
    DropsOldest,
}

impl Bound {
    /// The bound in the run of a seed.
    pub const fn of(seed: u64) -> Self {
        [Self::Roomy, Self::Refuses, Self::DropsOldest][(seed % 3) as usize]
    }
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum QueueEvent {
    /// The nodes look at their partitions.
    Round,
    /// A reader takes its next step, unless an answer has come first.
    Step(Attempt),
    /// A reader's operation on a partition arrives at a shard.
    Request(Attempt, Place, usize, PartitionOp),
    /// Its outcome arrives at the reader.
    Outcome(Attempt, PartitionOutcome),
    /// A worker connects, unless it is connected.
    Worker(usize),
    /// A worker has spent its time on a job.
    Worked { index: usize, conn: ConnId, mark: Mark, packet_id: u16 },
}

#[derive(Debug)]
struct Partition {
    id: PartitionId,
    /// The last report, and the shard that has made it.
    seen: Option<(Place, PartitionReport)>,
    /// The refusals that each shard has last reported.
    refused: BTreeMap<(u64, u16), u64>,
}

/// The queue and its readers. It has no partitions in a run without a queue.
#[derive(Debug)]
pub(crate) struct Queues {
    pub(crate) report: Report,
    pub(crate) ledger: Ledger,
    terms: Terms,
    partitions: Vec<Partition>,
    readers: BTreeMap<u64, Reader>,
    /// A queue with workers has no readers.
    workers: Option<workers::Workers>,
    target_down_until: Moment,
    answers: (mpsc::Sender<Answer>, mpsc::Receiver<Answer>),
    rng: Prng,
}

impl Queues {
    pub(crate) fn new(bound: Option<Bound>, mut rng: Prng) -> Self {
        let (partitions, key_level) = (bound.map_or(0, |_| 2 + rng.below(3) as u8), rng.below(3) as u8);
        let shares = Vec::from_iter((0..partitions).map(|index| Share { partitions, key_level, index }));
        let partition =
            |&share| Partition { id: PartitionId { queue: NAME.into(), share }, seen: None, refused: BTreeMap::new() };
        let bound = bound.unwrap_or(Bound::Roomy);
        let terms = Terms {
            filters: FILTERS.map(String::from).into(),
            bytes_max: if bound == Bound::Roomy {
                1 << 30
            } else {
                pick(&mut rng, &[256, 1_024]) / u64::from(partitions)
            },
            drops_oldest: bound == Bound::DropsOldest,
            keep_s: 0,
            revision: 1,
        };
        Self {
            report: Report::default(),
            partitions: shares.iter().map(partition).collect(),
            ledger: Ledger::new(bound, &shares),
            terms,
            readers: BTreeMap::new(),
            workers: None,
            target_down_until: Moment(0),
            answers: mpsc::channel(),
            rng,
        }
    }

    /// Whether publishers may be refused although nothing has failed.
    pub(crate) fn may_refuse(&self) -> bool {
        self.ledger.bound == Bound::Refuses
    }
}

/// With hooks, a broker names the sender of each message.
#[derive(Debug)]
struct NoPresence;

impl QueueHooks for NoPresence {
    fn wants_presence(&self, _tenant: &str) -> bool {
        false
    }

    fn presence(&self, _client: &ClientInfo, _conn: (ShardId, Slot), _end: Option<Closed>) -> (String, Vec<u8>) {
        unreachable!("the queue takes no presence events")
    }

    fn loss(&self, _client: &ClientInfo, _connection: ConnectionId) -> (String, Vec<u8>) {
        unreachable!("the queue takes no presence events")
    }
}

impl Simulation {
    pub(super) fn handle_queue_event(&mut self, event: QueueEvent) {
        match event {
            QueueEvent::Round => self.round(),
            QueueEvent::Step(attempt) => self.step(attempt),
            QueueEvent::Request(attempt, place, index, op) => self.operate(Some(attempt), place, index, op),
            QueueEvent::Outcome(attempt, outcome) => self.outcome_arrives(attempt, outcome),
            QueueEvent::Worker(index) => self.worker_acts(index),
            QueueEvent::Worked { index, conn, mark, packet_id } => self.worker_finishes(index, conn, mark, packet_id),
        }
    }

    fn schedule(&mut self, delay: Duration, event: QueueEvent) {
        self.world.queue.after(delay, Event::Queue(Box::new(event)));
    }

    /// True once in `times`, while there are faults.
    fn goes_wrong(&mut self, times: u64) -> bool {
        self.faulty && self.queues.rng.below(times) == 0
    }

    fn round(&mut self) {
        self.schedule(ROUND, QueueEvent::Round);
        let now = self.now();
        if self.goes_wrong(20) {
            self.queues.report.outages += 1;
            self.queues.target_down_until = (now + around(&mut self.queues.rng, OUTAGE)).min(self.heals_at);
        }
        for node in 0..self.nodes.len() {
            let of = &self.nodes[node];
            let Some(boot) = of.process.as_ref().filter(|_| of.frozen_until <= now).map(|it| it.boot) else { continue };
            for place in (0..of.shards).map(|shard| Place { node, boot, shard }) {
                self.command(place, AdminCommand::Queues(Some(Arc::new(NoPresence)), Reply::new(drop)));
                self.install_catalog(place);
                let reply = self.reply(move |served| Answer::Served(place, served));
                self.command(place, AdminCommand::Store(StoreCommand::Partitions(QueueSelector::default(), reply)));
            }
        }
    }

    /// Declares the partitions that belong to a shard, and attends to those that it has.
    fn look_after(&mut self, place: Place, served: &ServedPartitions) {
        for index in 0..self.queues.partitions.len() {
            let id = &self.queues.partitions[index].id;
            if !served.served.contains(&served.placement.range_of(DEFAULT_TENANT, &id.to_string())) {
                continue;
            }
            let report = served.partitions.iter().find(|report| report.id == *id);
            if !self.queues.ledger.is_declared(index) || report.is_none_or(|it| it.terms != self.queues.terms) {
                let op = PartitionOp::Declare(self.queues.terms.clone(), self.queues.rng.next_u64());
                self.operate(None, place, index, op);
            }
            if let Some(report) = report {
                self.note_report(place, index, report);
                if self.queues.workers.is_none() {
                    self.choose_reader(place, index);
                }
                self.attend_dead_letters(place, index, report);
            }
        }
    }

    fn note_report(&mut self, place: Place, index: usize, report: &PartitionReport) {
        let Queues { ledger, partitions, report: counts, .. } = &mut self.queues;
        ledger.reported(index, report, super::messages::Mark::padding_bytes_max(self.publishers.len()));
        let Partition { seen, refused, .. } = &mut partitions[index];
        let before = refused.insert((place.boot, place.shard), report.refused).unwrap_or(0);
        counts.refused += report.refused.saturating_sub(before);
        counts.moves += u64::from(seen.replace((place, report.clone())).is_some_and(|(leader, _)| leader != place));
        counts.dropped = partitions.iter().flat_map(|it| &it.seen).map(|(_, report)| report.dropped).sum();
    }

    /// Nothing is purged before it was read, so the ledger has all dead letters.
    fn attend_dead_letters(&mut self, place: Place, index: usize, report: &PartitionReport) {
        let letters = report.dead_letters;
        if letters.bytes() >= report.room && self.queues.ledger.has_letters_before(index, letters.tail) {
            self.operate(None, place, index, PartitionOp::Clear(LogKind::DeadLetters));
        } else if letters.messages() > 0 {
            self.operate(None, place, index, PartitionOp::Read(LogKind::DeadLetters, Position::default()));
        }
    }

    /// Says why the queue has not drained, if it has not.
    pub(crate) fn left_in_queue(&self) -> Option<String> {
        let left = |partition: &Partition| match &partition.seen {
            Some((_, report)) if report.backlog.messages() == 0 => None,
            Some((_, report)) => Some(format!("the backlog has not drained: {report:?}")),
            None => Some(format!("no node has the partition {}", partition.id)),
        };
        let (Queues { partitions, ledger, workers, .. }, delivery) = (&self.queues, &self.checks.delivery);
        partitions.iter().find_map(left).or_else(|| match workers {
            Some(workers) => {
                workers.jobs.missing(delivery.all_acknowledged().filter(|&it| ledger.is_promised(it, delivery)))
            }
            None => ledger.missing(delivery),
        })
    }
}
