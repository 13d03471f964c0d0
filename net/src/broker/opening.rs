//! When a shard that starts accepts clients: after all shards have recovered, and have then published the wills that a
//! crash has left. A device that returns at once would otherwise announce itself before its old will.
//!
//! In a cluster, a session withdraws its will when its client returns, so nobody waits for wills.

use super::Broker;
use bifro_core::ports::Services;
use bifro_core::time::Instant;
use bifro_core::timing::RECOVERED_WILLS_WAIT_MAX;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What the shards of a node wait for before they accept clients.
#[derive(Debug)]
pub struct Gate {
    /// The shards that are still recovering, plus one until the node admits clients.
    recovering: AtomicUsize,
    /// The shards that have not published their wills yet.
    publishing: AtomicUsize,
}

impl Gate {
    /// A closed gate for that many shards.
    pub const fn new(shards: usize) -> Self {
        Self { recovering: AtomicUsize::new(shards + 1), publishing: AtomicUsize::new(shards) }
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
    Publishing { until: Instant },
    Published,
    Open,
}

/// One shard's way through the [`Gate`].
#[derive(Debug)]
pub(super) struct Opening {
    gate: Arc<Gate>,
    stage: Stage,
}

impl Opening {
    pub(super) const fn new(gate: Arc<Gate>) -> Self {
        Self { gate, stage: Stage::Recovering }
    }

    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Goes on as far as possible.
    pub(super) fn advance<S: Services>(&mut self, broker: &mut Broker<S>) {
        let Gate { recovering, publishing } = &*self.gate;
        loop {
            self.stage = match self.stage {
                Stage::Recovering if broker.services().is_recovered() => {
                    recovering.fetch_sub(1, Ordering::Release);
                    Stage::Recovered
                }
                Stage::Recovered if recovering.load(Ordering::Acquire) == 0 => {
                    broker.publish_early();
                    Stage::Publishing { until: broker.now + RECOVERED_WILLS_WAIT_MAX }
                }
                Stage::Publishing { until } if until <= broker.now || !broker.owes_wills() => {
                    broker.metrics.order_timeouts.add(broker.owes_wills().into());
                    publishing.fetch_sub(1, Ordering::Release);
                    Stage::Published
                }
                Stage::Published if publishing.load(Ordering::Acquire) == 0 => Stage::Open,
                _ => return,
            };
        }
    }
}

impl<S: Services> Broker<S> {
    fn owes_wills(&self) -> bool {
        let services = self.services();
        !services.cluster().is_replicated && (services.is_releasing_wills(self.now) || self.router.may_have_wills())
    }
}
