//! What the brokers of two shards send each other.

use crate::Broker;
use crate::publish::{Event, PeerMessage};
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

impl Broker {
    /// Takes a message from another shard.
    pub fn handle_peer(&mut self, from: ShardId, message: ShardMessage) {
        self.clients.work += 1;
        match message {
            ShardMessage::Service(message) => self.services.ask().receive(self.now, from, message),
            ShardMessage::Publish(message) => self.route(Event::FromShard(from, message)),
            ShardMessage::Tenant(tenant) => {
                if self.clients.tenants.learn(&tenant) {
                    self.services.ask().set_tenant(tenant);
                }
            }
            ShardMessage::Emptied => self.peers_emptied += 1,
            ShardMessage::Gap(ended_at) => self.gaps.begin_closing(ended_at),
            ShardMessage::Clock(node, clock) => self.note_clock(node, clock),
        }
        self.run_effects();
    }

    /// Sends a message to every other shard.
    pub(crate) fn broadcast(&mut self, message: impl Fn() -> ShardMessage) {
        for shard in (0..self.settings.shards).map(ShardId).filter(|&shard| shard != self.shard) {
            self.to_peers.push((shard, message()));
        }
    }
}
