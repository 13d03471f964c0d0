//! What the shards report to the API: refusals, reconnects, and the events of streams, webhooks and queues.

pub mod event;
mod presence;
pub mod reconnects;
pub mod refusals;
mod tap;

pub use event::Stamped;
pub use presence::{Hooks, as_level};
pub use tap::{Spec, Tap, Taps};

use crate::clock::ClusterClock;
use crate::logging::EventLog;
use bifro_core::event::EventKind;
use bifro_core::ids::{NodeId, ShardId};
use bifro_process::EventSink;
use std::sync::{Arc, OnceLock};

/// Takes the events of all shards of a node.
#[derive(Debug)]
pub struct Reporter {
    clock: ClusterClock,
    log: Arc<EventLog>,
    /// The node and the nonce of its process. Set it before the shards start.
    pub process: OnceLock<(NodeId, u64)>,
    pub refusals: refusals::Refusals,
    pub reconnects: reconnects::Reconnects,
    /// The tap of `admin.events_url`, and the kinds of the log's events that go to it.
    pub webhook: OnceLock<(Arc<Tap>, Vec<EventKind>)>,
}

impl Reporter {
    pub fn new(clock: ClusterClock, log: Arc<EventLog>) -> Self {
        let (process, refusals, reconnects, webhook) = Default::default();
        Self { clock, log, process, refusals, reconnects, webhook }
    }

    fn node(&self) -> NodeId {
        self.process.get().map_or(NodeId(0), |process| process.0)
    }

    fn nonce(&self) -> u64 {
        self.process.get().map_or(0, |process| process.1)
    }

    /// Drops what the next owner of a tenant's name could see.
    pub fn forget(&self, tenant: &str) {
        self.refusals.forget(tenant);
        self.reconnects.forget(tenant);
    }

    /// Where a shard's events go.
    pub fn sink(self: Arc<Self>, shard: ShardId) -> EventSink {
        Arc::new(move |event| {
            self.log.log_event(shard.index(), event);
            self.refusals.note(&self, event);
            self.reconnects.note(event);
            if let Some((tap, _)) = self.webhook.get().filter(|(_, kinds)| kinds.contains(&event.kind)) {
                tap.offer(&self, || event::logged(&self, event));
            }
        })
    }
}
