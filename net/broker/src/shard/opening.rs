//! When a shard that starts accepts clients: after all shards have recovered.

use crate::broker::Broker;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What the shards of a node wait for before they accept clients.
#[derive(Debug)]
pub struct Gate {
    /// The shards that are still recovering, plus one until the node admits clients.
    recovering: AtomicUsize,
}

impl Gate {
    /// A closed gate for that many shards.
    pub const fn new(shards: usize) -> Self {
        Self { recovering: AtomicUsize::new(shards + 1) }
    }

    /// Whether a shard is still recovering. Ask only before [`Self::admit_clients`].
    pub fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire) > 1
    }

    /// The node itself is ready. Call it once.
    pub fn admit_clients(&self) {
        self.recovering.fetch_sub(1, Ordering::Release);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Recovering,
    Recovered,
    Open,
}

/// One shard's way through the [`Gate`].
#[derive(Debug)]
pub(crate) struct Opening {
    gate: Arc<Gate>,
    stage: Stage,
}

impl Opening {
    pub(crate) const fn new(gate: Arc<Gate>) -> Self {
        Self { gate, stage: Stage::Recovering }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Goes on as far as possible.
    pub(crate) fn advance(&mut self, broker: &mut Broker) {
        if self.stage == Stage::Recovering && broker.services().is_recovered() {
            self.gate.recovering.fetch_sub(1, Ordering::Release);
            self.stage = Stage::Recovered;
        }
        if self.stage == Stage::Recovered && self.gate.recovering.load(Ordering::Acquire) == 0 {
            broker.publish_early();
            self.stage = Stage::Open;
        }
    }
}
