//! Handles messages from other nodes, link changes and membership changes for the retain service.
//!
//! When a link between two keepers comes up, the shard offers the versions of all its topics, and the other node
//! fetches those that are newer than its own.

use super::guests::GUEST_BYTES_MAX;
use super::{RetainMessage, RetainService, TopicVersion, send_set};
use crate::services::context::Context;
use crate::services::links::{Links, Peer};
use crate::services::sort_for_replay;
use crate::services::wire::{Offer, Remote, is_filter};
use bifro_core::ids::{NodeId, NodeIdx, TenantIdx};
use bifro_core::ports::Via;
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_range::retain::{FindLimits, Replica};
use std::collections::BTreeMap;

impl RetainService {
    /// From now on, changes get versions with this node's id.
    pub(crate) fn join(&mut self, me: NodeId) {
        self.ranges.change_all(|table| table.replicate(me));
    }

    /// Returns false if the message is invalid.
    pub(crate) fn receive_remote(
        &mut self,
        cx: &mut Context,
        now: Instant,
        via: Via,
        tenant: Option<TenantIdx>,
        message: Remote,
    ) -> bool {
        match (via, tenant, message) {
            (Via::To(node), None, Remote::Retained { token }) => self.replication.confirm(cx, token, &[node]),
            (Via::To(node), Some(tenant), Remote::Want { topics }) => self.send_wanted(cx, now, node, tenant, &topics),
            (Via::To(node), _, answer) => return self.lookups.receive_answer(cx, now, node, answer),
            (Via::From(node, shard), None, Remote::FindOn { guest }) => {
                self.guests.send_more(cx, now, &mut self.searches, Peer { node, shard }, guest);
            }
            (Via::From(node, shard), Some(tenant), Remote::Retain { token, replica }) => {
                let Ok(replica) = Replica::decode(&replica, now) else { return false };
                self.replication.merge(cx, Peer { node, shard }, tenant, token, replica);
            }
            (Via::From(node, shard), Some(tenant), Remote::Offer { offers }) => {
                compare_offers(cx, Peer { node, shard }, tenant, offers);
            }
            (Via::From(node, shard), Some(tenant), request) => {
                return self.serve_guest(cx, now, Peer { node, shard }, tenant, request);
            }
            _ => return false,
        }
        true
    }

    fn serve_guest(&mut self, cx: &mut Context, now: Instant, peer: Peer, tenant: TenantIdx, request: Remote) -> bool {
        let Some(tenant) = cx.tenants.get(tenant).cloned() else { return true };
        match request {
            Remote::SetRetained { req, replica } => {
                let Ok(replica) = Replica::decode(&replica, now) else { return false };
                send_set(cx, self.guests.admit(peer, tenant.idx, req, ""), &tenant, replica.retained);
            }
            Remote::FindRetained { req, filter } if is_filter(&filter) => {
                let req = self.guests.admit(peer, tenant.idx, req, &filter);
                let limits = FindLimits::of(&tenant.settings).within_bytes(GUEST_BYTES_MAX);
                self.searches.start(cx, req, &tenant, &filter, limits);
            }
            _ => return false,
        }
        true
    }

    /// The topic versions that this shard offers to a node. Empty unless both nodes are keepers.
    pub(crate) fn versions_for(&self, links: &Links, node: NodeIdx) -> Vec<TopicVersion> {
        if !links.has_role(Roles::RETAIN) || !links.node_has_role(node, Roles::RETAIN) {
            return Vec::new();
        }
        let all = self.ranges.all().iter().flat_map(|range| range.machine.versions());
        let mut topics: Vec<TopicVersion> =
            all.map(|(tenant, topic, version)| (tenant, topic.into(), version)).collect();
        sort_for_replay(&mut topics, |(tenant, topic, _)| (tenant.0, topic.clone()));
        topics
    }

    fn send_wanted(&self, cx: &mut Context, now: Instant, node: NodeIdx, tenant: TenantIdx, topics: &[String]) {
        let Some(tenant) = cx.tenants.get(tenant) else { return };
        for topic in topics {
            let range = cx.layout.range_of(tenant, topic);
            if cx.layout.home(range) == cx.layout.shard
                && let Some(replica) = self.table(cx, range).replica(tenant.idx, topic)
            {
                let message = Remote::Retain { token: None, replica: replica.encode(now) };
                cx.out.send_remote(Via::To(node), Some(tenant.idx), &message);
            }
        }
    }

    /// Nodes may have become impaired, or become keepers.
    pub(crate) fn nodes_changed(&mut self, cx: &mut Context, now: Instant) {
        self.replication.stop_waiting(cx, &[]);
        self.lookups.send_waiting(cx, now);
    }

    /// Resends the changes that a node has not confirmed, over its new link.
    pub(crate) fn resend_changes(&self, cx: &mut Context, node: NodeIdx) {
        self.replication.resend(cx, node);
    }

    /// Stops waiting for nodes that have died or whose links have lapsed.
    pub(crate) fn stop_waiting(&mut self, cx: &mut Context, nodes: &[NodeIdx]) {
        self.replication.stop_waiting(cx, nodes);
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context, now: Instant) {
        self.lookups.send_waiting(cx, now);
    }

    pub(crate) fn link_down(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        self.lookups.fail_over(cx, now, node);
    }

    pub(crate) fn peer_down(&mut self, peer: Peer) {
        self.guests.remove_peer(peer);
    }

    pub(crate) fn next_lookup_timeout(&self) -> Option<Instant> {
        self.lookups.next_timeout()
    }

    pub(crate) fn handle_lookup_timeout(&mut self, cx: &mut Context, now: Instant) {
        self.lookups.handle_timeout(cx, now);
    }
}

/// Passes a peer's offers to the ranges of their topics.
fn compare_offers(cx: &mut Context, peer: Peer, tenant: TenantIdx, offers: Vec<Offer>) {
    let Some(tenant) = cx.tenants.get(tenant).filter(|_| cx.links.has_role(Roles::RETAIN)) else { return };
    let mut by_range: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for offer in offers {
        let version = offer.version();
        by_range.entry(cx.layout.range_of(tenant, &offer.topic)).or_default().push((offer.topic, version));
    }
    for (range, offers) in by_range {
        cx.out.send_to_range(range, RetainMessage::Offered { peer, range, tenant: tenant.idx, offers });
    }
}
