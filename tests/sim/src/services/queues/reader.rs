//! The readers of the partitions. They take the steps of `cmd/connect/src/reader.rs`, which needs real time, and have
//! worse manners: one that is no longer chosen goes on until it is fenced, and some follow the partition to its next
//! leader with their old epoch.

use super::super::cluster::Simulation;
use super::super::links::Place;
use super::QueueEvent;
use super::calls::Attempt;
use crate::options::within;
use bifro_core::queue::{Batch, Entries, PartitionEntry, PartitionOp, PartitionOutcome};
use std::time::Duration;

/// How long a reader waits for an outcome before it repeats the operation.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The longest pause before a reader reads again, or repeats what was refused.
const PAUSE: Duration = Duration::from_millis(100);

/// The reason in every dead letter.
const REASON: &str = "bad";

/// One reader.
#[derive(Debug)]
pub(super) struct Reader {
    /// The number of its partition.
    index: usize,
    /// The process that it runs in.
    pub(super) host: Place,
    leader: Place,
    is_chosen: bool,
    follows_leader: bool,
    epoch: u64,
    batch: Box<Batch>,
    /// The entries of the batch that are written or given up.
    done: usize,
    /// What it asks of the partition. `None` while it writes to the target.
    op: Option<PartitionOp>,
    step: u64,
}

impl Simulation {
    /// A leader gives its partition a reader. Sometimes it loses sight of that one, and starts a second.
    pub(super) fn choose_reader(&mut self, leader: Place, index: usize) {
        let is_replaced = self.goes_wrong(25);
        let is_its = |reader: &&mut Reader| reader.is_chosen && (reader.index, reader.leader) == (index, leader);
        match self.queues.readers.values_mut().find(is_its) {
            Some(reader) if is_replaced => reader.is_chosen = false,
            Some(_) => return,
            None => {}
        }
        let node = self.queues.rng.below(2 * self.nodes.len() as u64) as usize;
        let other = self.nodes.get(node).and_then(|node| node.process.as_ref());
        let reader = Reader {
            index,
            host: other.map_or(leader, |process| Place { node, boot: process.boot, shard: 0 }),
            leader,
            is_chosen: true,
            follows_leader: self.queues.rng.below(2) == 0,
            epoch: 0,
            batch: Box::default(),
            done: 0,
            op: None,
            step: 0,
        };
        self.queues.report.readers += 1;
        let id = self.queues.report.readers;
        self.queues.readers.insert(id, reader);
        self.plan(id, Some(PartitionOp::Claim), Duration::ZERO);
    }

    fn reader(&mut self, id: u64) -> &mut Reader {
        self.queues.readers.get_mut(&id).expect("the reader runs")
    }

    /// The reader of an attempt, unless it has ended or gone on.
    fn attempting(&self, attempt: Attempt) -> Option<&Reader> {
        self.queues.readers.get(&attempt.reader).filter(|reader| reader.step == attempt.step)
    }

    /// Schedules the next step of a reader after a random pause.
    fn plan(&mut self, id: u64, op: Option<PartitionOp>, pause_max: Duration) {
        let (pause, reader) = (within(&mut self.queues.rng, pause_max), self.reader(id));
        (reader.op, reader.step) = (op, reader.step + 1);
        let attempt = Attempt { reader: id, step: reader.step };
        self.schedule(pause, QueueEvent::Step(attempt));
    }

    fn read_again(&mut self, id: u64) {
        let epoch = self.reader(id).epoch;
        self.plan(id, Some(PartitionOp::Next(epoch)), PAUSE);
    }

    pub(super) fn step(&mut self, attempt: Attempt) {
        let Some(&Reader { index, host, leader, ref op, .. }) = self.attempting(attempt) else { return };
        let (id, op, frozen) = (attempt.reader, op.clone(), self.nodes[host.node].frozen_until.since(self.now()));
        if self.shard(host).is_none() {
            self.queues.report.killed += 1;
            self.queues.readers.remove(&id);
            return;
        }
        match op {
            _ if !frozen.is_zero() => self.schedule(frozen, QueueEvent::Step(attempt)),
            None => self.write(id),
            Some(_) if self.shard(leader).is_none() => self.lose_leader(id),
            Some(op) => {
                self.reader(id).step += 1;
                let attempt = Attempt { step: attempt.step + 1, ..attempt };
                self.schedule(TIMEOUT, QueueEvent::Step(attempt));
                self.carry(host.node, leader.node, QueueEvent::Request(attempt, leader, index, op));
            }
        }
    }

    pub(super) fn outcome_arrives(&mut self, attempt: Attempt, outcome: PartitionOutcome) {
        if self.attempting(attempt).is_none() {
            return;
        }
        let (id, latency) = (attempt.reader, self.world.weather.client);
        let reader = self.reader(id);
        match outcome {
            PartitionOutcome::Claimed(epoch) | PartitionOutcome::Resumed(epoch, _) => {
                reader.epoch = epoch;
                self.read_again(id);
            }
            PartitionOutcome::Batch(batch) => {
                (reader.batch, reader.done) = (batch, 0);
                self.plan(id, None, latency);
            }
            // It may have followed the partition to an earlier leader, which does not have its batch.
            PartitionOutcome::Done(0) if !reader.is_chosen => self.read_again(id),
            PartitionOutcome::Done(_) => self.plan(id, None, latency),
            PartitionOutcome::Full => {
                let op = reader.op.take();
                self.plan(id, op, PAUSE);
            }
            PartitionOutcome::Elsewhere => self.lose_leader(id),
            PartitionOutcome::Fenced | PartitionOutcome::Missing => _ = self.queues.readers.remove(&id),
            PartitionOutcome::Volatile => unreachable!("every node has a disk"),
        }
    }

    fn lose_leader(&mut self, id: u64) {
        let index = self.reader(id).index;
        let (last, reader) = (self.queues.partitions[index].seen.as_ref().map(|(place, _)| *place), self.reader(id));
        if !reader.follows_leader {
            self.queues.readers.remove(&id);
            return;
        }
        if let Some(leader) = last.filter(|leader| *leader != reader.leader) {
            (reader.leader, reader.is_chosen, reader.follows_leader) = (leader, false, false);
        }
        let op = reader.op.take();
        self.plan(id, op, PAUSE);
    }

    /// Offers the rest of the batch to the target, or a part of it, and commits what the target says.
    fn write(&mut self, id: u64) {
        let (is_partial, is_answer_lost) = (self.goes_wrong(3), self.goes_wrong(15));
        let (is_down, queues) = (self.queues.target_down_until > self.now(), &mut self.queues);
        let reader = queues.readers.get_mut(&id).expect("the reader runs");
        let rest = Vec::from_iter(reader.batch.iter().skip(reader.done));
        if rest.is_empty() || is_down {
            return self.read_again(id);
        }
        let offered = if is_partial { 1 + queues.rng.below(rest.len() as u64) as usize } else { rest.len() };
        let written = queues.ledger.write(reader.index, &rest[..offered], &self.checks.delivery, &mut queues.report);
        if is_answer_lost {
            queues.report.lost_writes += 1;
            return self.read_again(id);
        }
        let letter = (written == 0).then_some(PartitionEntry { reason: REASON, ..rest[0].0 });
        let passed = written.max(1);
        queues.report.partial += u64::from(passed < rest.len());
        let commit = PartitionOp::Commit(reader.epoch, Some(rest[passed - 1].1), Entries::from_iter(letter));
        reader.done += passed;
        self.plan(id, Some(commit), Duration::ZERO);
    }
}
