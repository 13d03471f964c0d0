//! The workload: clients that append to keys and read them. Each runs one operation at a time and retries on other
//! nodes until it gets a response.

use crate::invariants::Checks;
use crate::machine::{Command, KEYS};
use crate::options::{Settings, within};
use crate::replica::Ticket;
use crate::world::{Answer, Event, World};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use std::time::Duration;

/// How long a client waits for a response before it tries another node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum random delay before a rejected attempt is retried.
const BACK_OFF: Duration = Duration::from_millis(80);

/// The client that only reads, from random nodes.
const READER: usize = 0;

/// A pending operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) range: RangeId,
    pub(crate) key: usize,
    pub(crate) write: bool,
    /// The newest version returned to any client before the operation began.
    floor: u64,
}

/// One client.
#[derive(Debug)]
pub(crate) struct Client {
    index: usize,
    /// Sequence number of its latest command.
    number: u64,
    attempt: u64,
    pub(crate) operation: Option<Operation>,
    /// The node that it believes is the leader.
    hint: Option<NodeId>,
    /// The last attempt was accepted and awaits a response.
    taken: bool,
    rng: Prng,
}

impl Client {
    pub(crate) fn new(index: usize, rng: Prng) -> Self {
        Self { index, number: 0, attempt: 0, operation: None, hint: None, taken: false, rng }
    }

    /// Identifies the current attempt.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket { client: self.index, attempt: self.attempt }
    }

    /// Starts the next attempt, with a new operation if none is pending and `may_begin` is set. Returns the operation
    /// and the node to send it to.
    pub(crate) fn attempt(
        &mut self,
        checks: &[Checks],
        settings: &Settings,
        nodes: usize,
        may_begin: bool,
    ) -> Option<(Operation, NodeId)> {
        self.attempt += 1;
        if std::mem::take(&mut self.taken) {
            // The previous attempt timed out.
            self.hint = None;
        }
        if self.operation.is_none() && may_begin {
            let (range, key) = (RangeId(self.rng.below(settings.groups)), self.rng.below(KEYS as u64) as usize);
            let write = self.index != READER && self.rng.below(100) >= settings.reads_percent;
            self.number += u64::from(write);
            let floor = checks[range.0 as usize].linearizable.floor(key);
            self.operation = Some(Operation { range, key, write, floor });
        }
        let operation = self.operation?;
        // Sometimes ignore the hint (the reader always does), so that deposed leaders get requests too.
        let wanders = self.index == READER || self.rng.below(4) == 0;
        let anyone = NodeId(self.rng.below(nodes as u64));
        Some((operation, self.hint.filter(|_| !wanders).unwrap_or(anyone)))
    }

    /// The command as an entry's data.
    pub(crate) fn command(&mut self, operation: Operation, settings: &Settings) -> bytes::Bytes {
        let filler = self.rng.below(settings.filler + 1) as usize;
        Command { client: self.index, number: self.number, key: operation.key }.encode(filler)
    }

    /// Records whether node `at` accepted the attempt. A rejection may carry a leader hint.
    pub(crate) fn note_attempt(&mut self, world: &mut World, at: NodeId, result: Result<(), Option<NodeId>>) {
        self.taken = result.is_ok();
        let delay = match result {
            Ok(()) => {
                self.hint = Some(at);
                RESPONSE_TIMEOUT
            }
            Err(hint) => {
                self.hint = hint;
                BACK_OFF / 8 + within(&mut self.rng, BACK_OFF)
            }
        };
        world.queue.after(delay, Event::Client(self.ticket()));
    }

    /// Handles a response, unless its attempt was abandoned.
    pub(crate) fn handle_answer(&mut self, world: &mut World, ticket: Ticket, answer: Answer) {
        if ticket != self.ticket() {
            return;
        }
        let Some(operation) = self.operation else { return };
        let Operation { range, key, floor, .. } = operation;
        let number = self.number;
        let checks = world.checks(range);
        let delay = match answer {
            Answer::Written { version, id } => {
                checks.linearizable.note_written(key, floor, version);
                checks.acknowledged.note(self.index, number, version, id);
                world.report.writes += 1;
                self.operation = None;
                within(&mut self.rng, world.settings.think)
            }
            Answer::Read { version } => {
                checks.linearizable.note_read(key, floor, version);
                world.report.reads += 1;
                self.operation = None;
                within(&mut self.rng, world.settings.think)
            }
            Answer::NoLease => {
                self.operation = None;
                within(&mut self.rng, world.settings.think)
            }
            Answer::Lost => {
                world.report.retries += 1;
                within(&mut self.rng, BACK_OFF)
            }
        };
        (self.taken, self.attempt) = (false, self.attempt + 1);
        world.queue.after(delay, Event::Client(self.ticket()));
    }
}
