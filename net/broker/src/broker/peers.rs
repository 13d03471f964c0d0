//! Input from other shards and from other nodes.

use super::Broker;
use crate::cluster::receiving::{receive_part, receive_run, receive_service};
use crate::cluster::{self, Cluster};
use crate::frames::{self, Frame, Last};
use crate::hub::peers::ShardMessage;
use crate::publish::Event;
use bifro_core::ids::ShardId;
use bifro_core::ports::Via;
use bifro_transport::links::{Lane, LinkVersion};

impl Broker {
    /// Takes a message from another shard.
    pub fn handle_peer(&mut self, from: ShardId, message: ShardMessage) {
        let Self { hub, cluster: Cluster { nodes, clocks, gaps, .. }, .. } = self;
        hub.clients.work += 1;
        match message {
            ShardMessage::Service(message) => hub.services.ask().receive(hub.clients.now, from, message),
            ShardMessage::Publish(message) => hub.route(Event::FromShard(from, message)),
            ShardMessage::Tenant(tenant) => {
                let is_new = hub.clients.tenants.learn(&tenant);
                if is_new {
                    hub.services.ask().set_tenant(tenant);
                }
            }
            ShardMessage::Emptied => hub.peers.note_emptied(),
            ShardMessage::Gap(ended_at) => gaps.begin_closing(ended_at),
            ShardMessage::Clock(node, clock) => clocks.set_other(hub, nodes, node, clock),
        }
        self.run_effects();
    }

    pub(crate) fn link_up(&mut self, via: Via, version: LinkVersion) {
        self.cluster.link_up(&mut self.hub, via, version);
        self.run_effects();
    }

    pub(crate) fn link_down(&mut self, via: Via) {
        cluster::link_down(&mut self.hub, via);
        self.run_effects();
    }

    /// Takes frames until the turn has done `work_max` work. Returns the bytes taken, or `None` if a frame is not
    /// understood and the link must be closed.
    pub(crate) fn receive_batch(&mut self, via: Via, batch: &[u8], work_max: usize) -> Option<usize> {
        let head = self.hub.remotes.last_head(via).map_or_default(std::mem::take);
        let (mut rest, mut last) = (batch, Last::of(&head));
        while !rest.is_empty() && self.hub.clients.work < work_max {
            self.hub.clients.work += 1;
            let is_understood = match (frames::next(&mut rest, self.now(), &mut last)?, via) {
                (Frame::ServicePart(bytes), _) => receive_part(&mut self.hub.remotes, via, Lane::Control, bytes),
                (Frame::Service { tenant, bytes }, _) => {
                    let is_understood = receive_service(&mut self.hub, via, Lane::Control, tenant, bytes);
                    // If this ends a leadership, the replies behind it must not count.
                    self.run_effects();
                    is_understood
                }
                (Frame::DeliverMore(payload), Via::From(node, shard)) => {
                    receive_run(&mut self.hub, node, shard, last.forward()?, payload, &mut rest, work_max);
                    true
                }
                (frame, Via::From(node, shard)) => self.cluster.receive_request(&mut self.hub, node, shard, &frame),
                (frame, Via::To(node)) => self.cluster.receive_reply(&mut self.hub, node, &frame),
            };
            if !is_understood {
                return None;
            }
        }
        let newer = (!std::ptr::eq(last.head(), &*head)).then(|| last.head().to_vec());
        let taken = batch.len() - rest.len();
        if let Some(kept) = self.hub.remotes.last_head(via) {
            *kept = newer.unwrap_or(head);
        }
        self.run_effects();
        Some(taken)
    }

    /// Takes all frames of a batch from a lane that only the services use. Returns like [`Self::receive_batch`].
    pub(crate) fn receive_services(&mut self, via: Via, lane: Lane, batch: &[u8]) -> Option<usize> {
        let mut rest = batch;
        while !rest.is_empty() {
            self.hub.clients.work += 1;
            let is_understood = match frames::next(&mut rest, self.now(), &mut Last::of(&[]))? {
                Frame::ServicePart(bytes) => receive_part(&mut self.hub.remotes, via, lane, bytes),
                Frame::Service { tenant, bytes } => receive_service(&mut self.hub, via, lane, tenant, bytes),
                _ => false,
            };
            self.run_effects();
            if !is_understood {
                return None;
            }
        }
        Some(batch.len())
    }
}
