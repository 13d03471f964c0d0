//! Copies each change of a retained message to all retain nodes. [`bifro_range::retain`] decides which version wins.
//!
//! A change travels while it is synced here. The publisher is answered when all retain nodes have stored it. It does
//! not wait for a node whose link has lapsed, which catches up over its next link. Nor does it wait for an impaired
//! node (one that the cluster has found slow), which stores the change when it can.

use super::{ReplicaAnswer, ReplicaRequest, RetainMessage};
use crate::context::Context;
use crate::links::{Links, NodeList, Peer};
use crate::token_of;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, ReqId, TenantIdx};
use bifro_core::ports::{Flush, RetainAnswer, Via};
use bifro_core::roles::Roles;
use bifro_range::ReplyTo;
use bifro_range::retain::Replica;
use slab::Slab;

/// A change made here that some retain nodes have not confirmed, perhaps including this one.
#[derive(Debug)]
struct Outgoing {
    /// None once only impaired nodes are awaited. The entry stays, so that a late answer cannot hit a reused token.
    to: Option<ReplyTo>,
    tenant: TenantIdx,
    /// The [`ReplicaRequest`], for the next link.
    message: Remote,
    awaited: NodeList,
}

/// A peer's change that is not durable here yet.
#[derive(Debug)]
struct Incoming {
    peer: Peer,
    /// The generation of the link that delivered it. On a later link, the token may refer to another change.
    generation: u32,
    token: u32,
}

/// Changes in flight between this shard and other nodes.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    outgoing: Slab<Outgoing>,
    incoming: Slab<Incoming>,
}

impl Replication {
    /// Sends a change to the other retain nodes. Call [`Self::confirm`] with its token when it is stored here.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        to: ReplyTo,
        tenant: TenantIdx,
        replica: Vec<u8>,
        flush: Flush,
    ) -> u32 {
        let links = &cx.links;
        let retain_nodes = |nodes: NodeList| nodes.into_iter().filter(|&node| links.node_has_role(node, Roles::RETAIN));
        let others = retain_nodes(links.not_lapsed()).filter(|&node| !is_impaired(links, node));
        let awaited = others.chain([NodeIdx::HERE]).collect();
        let (impaired, healthy): (NodeList, NodeList) =
            retain_nodes(links.up()).partition(|&node| is_impaired(links, node));
        if !impaired.is_empty() {
            let message = Remote::ReplicaRequest(ReplicaRequest::Retain { token: None, replica: replica.clone() });
            cx.send_to_nodes(&impaired, tenant, &message);
        }
        let token = token_of(self.outgoing.vacant_key());
        let message = match flush {
            Flush::Postponed => Remote::ReplicaRequest(ReplicaRequest::RetainLazily { token, replica }),
            _ => Remote::ReplicaRequest(ReplicaRequest::Retain { token: Some(token), replica }),
        };
        cx.send_to_nodes(&healthy, tenant, &message);
        self.outgoing.insert(Outgoing { to: Some(to), tenant, message, awaited });
        token
    }

    /// Stops waiting for `nodes` to store a change. Answers the publisher once no healthy node is awaited.
    pub(super) fn confirm(&mut self, cx: &mut Context, token: u32, nodes: &[NodeIdx]) {
        let Some(change) = self.outgoing.get_mut(token as usize) else { return };
        change.awaited.retain(|node| !nodes.contains(node));
        if change.awaited.iter().all(|&node| is_impaired(&cx.links, node))
            && let Some(to) = change.to.take()
        {
            cx.out.send(to.shard, RetainMessage::Answer { req: to.req, answer: RetainAnswer::Set(Ok(())) });
        }
        if change.awaited.is_empty() {
            self.outgoing.remove(token as usize);
        }
    }

    /// Stops all publishers from waiting for these nodes, and for impaired ones.
    pub(crate) fn stop_waiting(&mut self, cx: &mut Context, nodes: &[NodeIdx]) {
        for token in self.outgoing.iter().map(|(key, _)| token_of(key)).collect::<Vec<_>>() {
            self.confirm(cx, token, nodes);
        }
    }

    /// Resends the changes that a node has not confirmed, over its new link.
    pub(crate) fn resend(&self, cx: &mut Context, node: NodeIdx) {
        for (_, change) in self.outgoing.iter().filter(|(_, change)| change.awaited.contains(&node)) {
            cx.send_remote(Via::To(node), Some(change.tenant), &change.message);
        }
    }

    /// Passes a peer's change to its range.
    pub(super) fn merge(
        &mut self,
        cx: &mut Context,
        peer: Peer,
        tenant: TenantIdx,
        token: Option<u32>,
        replica: Replica,
        flush: Flush,
    ) {
        if !cx.links.has_role(Roles::RETAIN) {
            // The sender does not know yet that this node is not a retain node.
            if let Some(token) = token {
                cx.send_remote(peer.via(), None, &Remote::ReplicaAnswer(ReplicaAnswer::Retained { token }));
            }
            return;
        }
        let Some(tenant) = cx.tenants.get(tenant) else { return };
        let range = cx.layout.range_of(tenant, replica.retained.message.topic());
        let generation = cx.links.generation(peer);
        let req = token.map(|token| ReqId(self.incoming.insert(Incoming { peer, generation, token }) as u64));
        let merge = RetainMessage::Merge { req, range, tenant: tenant.idx, replica, flush };
        cx.out.send_to_range(range, merge);
    }

    pub(super) fn handle_merged(&mut self, cx: &mut Context, req: ReqId) {
        if let Some(Incoming { peer, generation, token }) = self.incoming.try_remove(req.0 as usize)
            && cx.links.generation(peer) == generation
        {
            cx.send_remote(peer.via(), None, &Remote::ReplicaAnswer(ReplicaAnswer::Retained { token }));
        }
    }

    pub(super) fn validate(&self, links: &Links) {
        for (_, change) in &self.outgoing {
            assert!(!change.awaited.is_empty(), "a confirmed change is forgotten");
            assert!(
                change.awaited.iter().all(|node| *node == NodeIdx::HERE || links.not_lapsed().contains(node)),
                "awaited nodes may answer"
            );
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.is_empty()
    }
}

fn is_impaired(links: &Links, node: NodeIdx) -> bool {
    links.nodes().get(node).is_some_and(|node| !node.is_well)
}
