//! What the brokers of two shards send each other.

use crate::publish::PeerMessage;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use std::sync::Arc;

/// Heap bytes assumed for a message of the services. Inserted payloads are counted by their inboxes.
const SERVICE_MESSAGE_BYTES: usize = 256;

/// A message over the mesh.
#[derive(Debug)]
pub enum ShardMessage {
    /// From services to services.
    Service(bifro_services::Message),
    /// From router to router.
    Publish(PeerMessage),
    /// A tenant that is new to the sender. It precedes any message that concerns the tenant.
    Tenant(Arc<TenantCtx>),
    /// The sender is stopping and has no connections left.
    Emptied,
    /// Other nodes have routed messages without this node, until this time.
    Gap(Instant),
    /// The wall clock of another node.
    Clock(NodeIdx, Calendar),
}

impl ShardMessage {
    /// Roughly how many bytes it keeps allocated.
    pub(crate) fn footprint_bytes(&self) -> usize {
        let heap_bytes = match self {
            Self::Service(_) => SERVICE_MESSAGE_BYTES,
            Self::Publish(message) => message.heap_bytes(),
            Self::Tenant(_) | Self::Emptied | Self::Gap(_) | Self::Clock(..) => 0,
        };
        size_of::<Self>() + heap_bytes
    }
}

/// The other shards of this node.
pub(crate) struct Peers {
    shard: ShardId,
    shards: u16,
    /// Messages for them, which the mesh takes once in a turn.
    pub(crate) queued: Vec<(ShardId, ShardMessage)>,
    /// How many have sent [`ShardMessage::Emptied`].
    emptied: u16,
}

impl Peers {
    pub(super) const fn new(shard: ShardId, shards: u16) -> Self {
        Self { shard, shards, queued: Vec::new(), emptied: 0 }
    }

    /// Sends a message to every other shard.
    pub(crate) fn broadcast(&mut self, message: impl Fn() -> ShardMessage) {
        for shard in (0..self.shards).map(ShardId).filter(|&shard| shard != self.shard) {
            self.queued.push((shard, message()));
        }
    }

    pub(crate) const fn note_emptied(&mut self) {
        self.emptied += 1;
    }

    pub(crate) const fn are_all_empty(&self) -> bool {
        self.emptied + 1 >= self.shards
    }
}
