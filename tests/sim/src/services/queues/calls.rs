//! Carries operations to the partitions, and their outcomes to the ledger and back to their callers.

use super::super::cluster::Simulation;
use super::super::invariants::queue::Settled;
use super::super::links::Place;
use super::{Bound, QueueEvent};
use crate::options::within;
use bifro_broker::{AdminCommand, Command};
use bifro_core::admin::{Reply, ServedPartitions, StoreCommand};
use bifro_core::queue::{PartitionOp, PartitionOutcome};
use bifro_core::tenant::DEFAULT_TENANT;

/// One step of a reader. The reader ignores the events of its earlier steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(super) reader: u64,
    pub(super) step: u64,
}

/// An operation that a shard has received.
#[derive(Debug)]
pub(super) struct Call {
    /// `None` for the operator.
    caller: Option<Attempt>,
    place: Place,
    index: usize,
    op: PartitionOp,
    settled: Settled,
}

/// What a shard has answered in its turn.
#[derive(Debug)]
pub(super) enum Answer {
    Served(Place, ServedPartitions),
    Outcome(Call, PartitionOutcome),
}

impl Simulation {
    pub(super) fn reply<T>(&self, answer: impl FnOnce(T) -> Answer + Send + 'static) -> Reply<T> {
        let answers = self.queues.answers.0.clone();
        Reply::new(move |value| _ = answers.send(answer(value)))
    }

    pub(super) fn command(&mut self, place: Place, command: AdminCommand) {
        if let Some(shard) = self.shard_mut(place) {
            shard.inputs.commands.push_back(Command::Admin(Box::new(command)));
            self.wake(place.node, place.shard);
        }
    }

    /// Hands an operation to a shard, if its process still runs.
    pub(super) fn operate(&mut self, caller: Option<Attempt>, place: Place, index: usize, op: PartitionOp) {
        let Some(process) = &self.nodes[place.node].process else { return };
        let tenant = process.tenants.find(DEFAULT_TENANT).expect("every registry has it");
        let call = Call { caller, place, index, op: op.clone(), settled: self.queues.ledger.settled(index, &op) };
        let (id, reply) = (self.queues.partitions[index].id.clone(), self.reply(|it| Answer::Outcome(call, it)));
        self.command(place, AdminCommand::Store(StoreCommand::Partition(tenant, id, op, reply)));
    }

    /// Sends an event from one node to another. It is lost in a cut, and sometimes without one.
    pub(super) fn carry(&mut self, from: usize, to: usize, event: QueueEvent) {
        if !self.world.network.is_open(self.now(), from, to) || self.goes_wrong(40) {
            self.queues.report.lost_calls += 1;
            return;
        }
        let delay = within(&mut self.queues.rng, self.world.weather.network.jitter);
        self.schedule(delay, event);
    }

    /// Takes the answers of the last turn.
    pub(crate) fn take_queue_answers(&mut self) {
        while let Ok(answer) = self.queues.answers.1.try_recv() {
            match answer {
                Answer::Served(place, served) => self.look_after(place, &served),
                Answer::Outcome(call, outcome) => self.answered(call, outcome),
            }
        }
    }

    fn answered(&mut self, Call { caller, place, index, op, settled }: Call, outcome: PartitionOutcome) {
        self.world.narrate(|| format!("n{}, partition {index}, {caller:?}: {}", place.node, describe(&op, &outcome)));
        let (now, queues) = (self.now(), &mut self.queues);
        let (ledger, report) = (&mut queues.ledger, &mut queues.report);
        match (&op, &outcome) {
            (PartitionOp::Declare(..), PartitionOutcome::Done(_)) => ledger.declared(index, now),
            (PartitionOp::Claim, &PartitionOutcome::Claimed(epoch)) => {
                report.claims += 1;
                ledger.claimed(index, settled, epoch);
            }
            (PartitionOp::Next(_), PartitionOutcome::Batch(batch)) => {
                report.read_again += ledger.read(index, settled, batch);
            }
            (&PartitionOp::Commit(epoch, Some(upto), _), &PartitionOutcome::Done(entries @ 1..)) => {
                report.committed += entries;
                ledger.committed(index, settled, epoch, upto);
            }
            (PartitionOp::Commit(..), PartitionOutcome::Fenced) => report.fenced += 1,
            (PartitionOp::Commit(..), PartitionOutcome::Full) => report.held += 1,
            (PartitionOp::Clear(_), PartitionOutcome::Done(entries)) => report.purged += entries,
            (PartitionOp::Replay(_), PartitionOutcome::Done(entries)) => report.replayed += entries,
            (PartitionOp::Read(..), PartitionOutcome::Batch(letters)) => {
                if let Some(workers) = &mut queues.workers {
                    report.dead_letters += workers.jobs.read_letters(letters);
                    return;
                }
                report.dead_letters += ledger.read_letters(index, letters);
                if ledger.bound == Bound::Roomy {
                    self.operate(None, place, index, PartitionOp::Replay((**letters).clone()));
                }
            }
            _ => {}
        }
        if let Some(attempt) = caller
            && let Some(node) = self.queues.readers.get(&attempt.reader).map(|reader| reader.host.node)
        {
            self.carry(place.node, node, QueueEvent::Outcome(attempt, outcome));
        }
    }
}

/// An operation and its outcome, without the bytes of entries.
fn describe(op: &PartitionOp, outcome: &PartitionOutcome) -> String {
    match (op, outcome) {
        (_, PartitionOutcome::Batch(batch)) => format!("{op:?}: {} from {}", batch.iter().count(), batch.from.messages),
        (PartitionOp::Commit(epoch, upto, _), _) => format!("Commit({epoch}, {upto:?}): {outcome:?}"),
        (PartitionOp::Replay(letters), _) => format!("Replay({:?}): {outcome:?}", letters.from),
        _ => format!("{op:?}: {outcome:?}"),
    }
}
