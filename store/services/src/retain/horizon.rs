//! Keeps a node that has missed a deletion from bringing the message back after its tombstone was dropped.
//!
//! Each range notes with which nodes it is in step, and so [recognises](bifro_range::retain::RetainTable::was_deleted)
//! such a message when it is offered. The answer is `Deleted` in place of `Want`. The offering node deletes its copy,
//! and tells all retain nodes, because a new one may have taken the message from it.

use super::{Offer, ReplicaAnswer, ReplicaRequest, RetainMessage, RetainService, retain_nodes};
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{RangeIdx, ShardId, TenantIdx};
use bifro_core::ports::{Flush, Lane, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::version::LinkVersion;
use std::time::Duration;

/// How often the ranges note with which nodes they are in step.
const IN_STEP_INTERVAL: Duration = Duration::from_secs(10);

impl RetainService {
    /// It needs no timer of its own, because leases are renewed more often.
    pub(super) fn note_in_step(&mut self, cx: &Context, now: Instant) {
        if now < self.in_step_due_at || !cx.links.has_role(Roles::RETAIN) {
            return;
        }
        self.in_step_due_at = now + IN_STEP_INTERVAL;
        let in_step = retain_nodes(cx.links.nodes()).filter(|node| self.freshness.has_caught_up(&cx.links, node));
        let nodes: Vec<_> = in_step.map(|node| node.id).collect();
        if !nodes.is_empty() {
            self.ranges.change_all(|table| table.note_in_step(now, &nodes));
        }
    }

    /// Answers a peer's offers for one range, through the shard `from` where its link arrives.
    pub(super) fn answer_offers(
        &self,
        cx: &mut Context,
        (from, peer): (ShardId, Peer),
        (range, tenant): (RangeIdx, TenantIdx),
        offers: Vec<Offer>,
    ) {
        let table = self.table(cx, range);
        // A node of release 0.5 would keep its copy, and the nodes would differ for ever.
        let node = cx.links.nodes().get(peer.node).filter(|_| cx.links.version(peer.node) >= LinkVersion::V0_6);
        let (mut topics, mut deleted) = (Vec::new(), Vec::new());
        for (topic, version) in offers {
            if node.is_some_and(|node| table.was_deleted(node.id, tenant, &topic, version)) {
                deleted.push((topic, version));
            } else if table.is_older(tenant, &topic, version) {
                topics.push(topic);
            }
        }
        let to_peer = |answer| RetainMessage::ToPeer { peer, generation: None, tenant: Some(tenant), answer };
        if !topics.is_empty() {
            cx.out.send(from, to_peer(ReplicaAnswer::Want { topics }));
        }
        if !deleted.is_empty() {
            cx.out.send(from, to_peer(ReplicaAnswer::Deleted { offers: deleted }));
        }
    }

    /// Deletes messages that this shard has offered, and that the other node knows to be deleted.
    pub(super) fn delete_offered(&mut self, cx: &mut Context, now: Instant, tenant: TenantIdx, offers: &[Offer]) {
        let Some(of) = cx.tenants.get(tenant).cloned() else { return };
        let nodes: Vec<_> = cx.links.up().into_iter().filter(|&it| cx.links.node_has_role(it, Roles::RETAIN)).collect();
        for (topic, version) in offers {
            let range = cx.layout.range_of(&of, topic);
            if cx.layout.home(range) != cx.layout.shard {
                continue;
            }
            self.write(cx, now, range, Flush::Awaited, |table, cx, _, _| {
                let Some(tombstone) = table.delete_version(tenant, topic, *version) else { return };
                let message =
                    Remote::ReplicaRequest(ReplicaRequest::Retain { token: None, replica: tombstone.encode(now) });
                // In the lane of comparisons, it cannot overtake the message that it deletes.
                nodes.iter().for_each(|&node| cx.send_remote_in(Lane::Bulk, Via::To(node), Some(tenant), &message));
            });
        }
    }
}
