//! What a client does, one operation after the other, and what the broker must hold for it then. All of it follows from
//! the seed.

use crate::payload::{Kind, Payload};
use bifro_core::rng::Prng;
use std::collections::{BTreeMap, VecDeque};

/// Topics on which a client retains messages.
pub(super) const RETAINED_TOPICS: u64 = 6;

/// An operation. Each may be repeated if nobody knows whether it was done: a message is then queued twice in a row, as
/// QoS 1 allows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Makes the session.
    Subscribe,
    /// Queues the last message.
    Publish,
    /// As `Publish`, after the client has connected. It acknowledges two copies at once, and leaves the third.
    PublishConnected,
    /// Acknowledges what is before the first message. One always stays: it shows that all before it have come.
    Take,
    /// Ends the session.
    Discard,
    /// Sets or clears the retained message of this topic.
    Retain(u64),
}

/// A payload that begins with the number of its operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Numbered(pub(super) u64, Payload);

impl Numbered {
    pub(super) fn bytes(self) -> Vec<u8> {
        let mut bytes = self.0.to_be_bytes().to_vec();
        self.1.write(&mut bytes);
        bytes
    }

    pub(super) fn number_in(bytes: &[u8]) -> u64 {
        bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

/// A client after some operations.
pub(super) struct History {
    rng: Prng,
    kind: Option<Kind>,
    /// Within the window that an inbox pushes, so that a queue can be read without being taken.
    queued_max: usize,
    bytes_max: u64,
    pub(super) operations: u64,
    /// None without a session.
    pub(super) queue: Option<VecDeque<Numbered>>,
    pub(super) retained: BTreeMap<u64, Numbered>,
}

impl History {
    pub(super) fn new(mut rng: Prng, kind: Option<Kind>) -> Self {
        let (queued_max, bytes_max) = [(2, 60_000), (10, 20_000), (60, 4_000), (60, 64)][rng.below(4) as usize];
        Self { rng, kind, queued_max, bytes_max, operations: 0, queue: None, retained: BTreeMap::new() }
    }

    /// The next operation; the state is the one after it.
    pub(super) fn advance(&mut self) -> Operation {
        self.operations += 1;
        let Some(queue) = &mut self.queue else {
            self.queue = Some(VecDeque::new());
            return Operation::Subscribe;
        };
        let payload = Numbered(self.operations, Payload::any(&mut self.rng, self.kind, self.bytes_max));
        let topic = self.rng.below(RETAINED_TOPICS);
        match self.rng.below(100) {
            0 => {
                self.queue = None;
                Operation::Discard
            }
            1..8 => {
                self.retained.remove(&topic);
                Operation::Retain(topic)
            }
            8..25 => {
                self.retained.insert(topic, payload);
                Operation::Retain(topic)
            }
            _ if queue.len() >= self.queued_max => {
                queue.drain(..=self.rng.below(queue.len() as u64 - 1) as usize);
                Operation::Take
            }
            drawn => {
                queue.push_back(payload);
                if drawn < 40 { Operation::PublishConnected } else { Operation::Publish }
            }
        }
    }
}
