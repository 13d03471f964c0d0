//! Handles messages from other nodes, link changes and membership changes for the retain service.

use super::requests::REQUEST_BYTES_MAX;
use super::steps::{compare_digests, compare_offers, report};
use super::{Progress, ReplicaAnswer, ReplicaRequest, RetainService, send_set};
use crate::context::Context;
use crate::links::Peer;
use crate::wire::{Remote, is_filter};
use bifro_core::ids::{NodeId, NodeIdx, RangeIdx, ReqId, TenantIdx};
use bifro_core::ports::{Flush, RetainRequest, Via};
use bifro_core::time::{Instant, earlier};
use bifro_range::retain::{FindLimits, Replica};

impl RetainService {
    /// From now on, changes get versions with this node's id.
    pub(crate) fn join(&mut self, me: NodeId) {
        self.ranges.change_all(|table| table.replicate(me));
    }

    /// Divides the shard's memory budget among its ranges, for their tombstones. The cached payloads share one part.
    pub(crate) fn set_memory_budget(&mut self, bytes: u64) {
        self.paging.set_memory_budget(bytes);
        let ranges = self.ranges.all().len() as u64;
        self.ranges.change_all(|table| table.set_memory_budget(bytes / ranges));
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
            (Via::From(node, shard), _, Remote::ReplicaRequest(request)) => {
                return self.receive_replica_request(cx, now, Peer { node, shard }, tenant, request);
            }
            (Via::To(node), _, Remote::ReplicaAnswer(answer)) => {
                return self.receive_replica_answer(cx, now, node, tenant, answer);
            }
            (Via::From(node, shard), Some(tenant), Remote::RetainRequest { req, request }) => {
                return self.serve_request(cx, now, Peer { node, shard }, tenant, req, request);
            }
            (Via::From(node, shard), None, Remote::FindOn { key }) => {
                self.requests.send_more(cx, now, &mut self.searches, Peer { node, shard }, key);
            }
            (Via::To(node), _, Remote::RetainedChunk { req, key, messages }) => {
                self.lookups.receive_chunk(cx, node, req, key, messages);
            }
            (Via::To(node), _, Remote::RetainAnswer { req, answer }) => {
                self.lookups.receive_answer(cx, node, req, answer)
            }
            _ => return false,
        }
        true
    }

    fn receive_replica_request(
        &mut self,
        cx: &mut Context,
        now: Instant,
        peer: Peer,
        tenant: Option<TenantIdx>,
        request: ReplicaRequest,
    ) -> bool {
        match (tenant, request) {
            (Some(tenant), ReplicaRequest::Retain { token, replica }) => {
                let Ok(replica) = Replica::decode(&replica, now) else { return false };
                self.replication.merge(cx, peer, tenant, token, replica, Flush::Awaited);
            }
            (Some(tenant), ReplicaRequest::RetainLazily { token, replica }) => {
                let Ok(replica) = Replica::decode(&replica, now) else { return false };
                self.replication.merge(cx, peer, tenant, Some(token), replica, Flush::Postponed);
            }
            (Some(tenant), ReplicaRequest::Offer { offers }) => compare_offers(cx, peer, tenant, offers),
            (None, ReplicaRequest::Digests { range, digests }) => return compare_digests(cx, peer, range, digests),
            (None, ReplicaRequest::StepSent) => self.steps.begin(cx, peer),
            (None, ReplicaRequest::RetainedSynced) => report(cx, peer, Progress::Finished),
            _ => return false,
        }
        true
    }

    fn receive_replica_answer(
        &mut self,
        cx: &mut Context,
        now: Instant,
        node: NodeIdx,
        tenant: Option<TenantIdx>,
        answer: ReplicaAnswer,
    ) -> bool {
        match (tenant, answer) {
            (None, ReplicaAnswer::Retained { token }) => self.replication.confirm(cx, token, &[node]),
            (None, ReplicaAnswer::Differing { range, buckets }) => {
                return self.list_buckets(cx, node, RangeIdx(range), &buckets);
            }
            (Some(tenant), ReplicaAnswer::Want { topics }) => self.note_wanted(node, tenant, topics),
            (Some(tenant), ReplicaAnswer::Deleted { offers }) => self.delete_offered(cx, now, tenant, &offers),
            (None, ReplicaAnswer::StepAnswered) => self.handle_step_answered(cx, now, node),
            _ => return false,
        }
        true
    }

    fn serve_request(
        &mut self,
        cx: &mut Context,
        now: Instant,
        peer: Peer,
        tenant: TenantIdx,
        req: ReqId,
        request: RetainRequest,
    ) -> bool {
        let Some(tenant) = cx.tenants.get(tenant).cloned() else { return true };
        match request {
            // It could replace a newer value. This ends the link, and the peer repeats what is still open.
            RetainRequest::Set(_) if self.requests.may_be_stale(now, peer) => return false,
            RetainRequest::Set(write) => send_set(cx, self.requests.admit(peer, tenant.idx, req, ""), &tenant, write),
            RetainRequest::Find { filter, rest: None } if is_filter(&filter) => {
                let req = self.requests.admit(peer, tenant.idx, req, &filter);
                let limits = FindLimits::of(&tenant.settings).within_bytes(REQUEST_BYTES_MAX);
                self.start_search(cx, now, req, &tenant, &filter, limits);
            }
            RetainRequest::Find { .. } => return false,
        }
        true
    }

    /// Takes the nodes that have no valid lease. Call it before a search is begun or handled, and before the effects of
    /// any call are drained, because it also tells the other shards whether this one is fresh.
    #[inline]
    pub(crate) fn follow_leases(&mut self, cx: &Context, now: Instant, unsynced: &[NodeIdx]) {
        self.freshness.follow_leases(&cx.links, now, unsynced);
        self.summaries.of(cx.layout.shard).set_fresh_at(self.freshness.fresh_at());
    }

    /// Nodes may have become impaired, or become retain nodes.
    pub(crate) fn nodes_changed(&mut self, cx: &mut Context, now: Instant) {
        self.freshness.review(&cx.links, now);
        self.replication.stop_waiting(cx, &[]);
        self.lookups.send_waiting(cx, now);
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        self.start_comparison(cx, now, node);
        self.lookups.send_waiting(cx, now);
    }

    pub(crate) fn link_down(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        self.comparisons.remove(&node);
        self.paging.cancel_step(node);
        self.compared.remove(&node);
        self.freshness.forget_offered(node);
        self.lookups.fail_over(cx, now, node);
    }

    pub(crate) fn peer_up(&mut self, cx: &mut Context, peer: Peer) {
        self.requests.add_peer(peer);
        self.steps.remove_peer(peer);
        report(cx, peer, Progress::Begun);
    }

    pub(crate) fn peer_down(&mut self, cx: &mut Context, peer: Peer) {
        self.requests.remove_peer(peer);
        self.steps.remove_peer(peer);
        report(cx, peer, Progress::Lost);
    }

    pub(crate) fn next_cluster_timeout(&self) -> Option<Instant> {
        let held = (self.held.len() + self.held_lists.len() > 0).then(|| self.freshness.fresh_at());
        let steps = self.comparisons.values().filter_map(|comparison| comparison.next_timeout()).min();
        earlier(earlier(self.lookups.next_timeout(), steps), earlier(held, self.repeat_at))
    }

    pub(crate) fn handle_cluster_timeout(&mut self, cx: &mut Context, now: Instant, unsynced: &[NodeIdx]) {
        self.lookups.handle_timeout(cx, now);
        self.resume_comparisons(cx, now);
        self.repeat_if_due(cx, now);
        self.freshness.follow_leases(&cx.links, now, unsynced);
        self.freshness.review(&cx.links, now);
        self.note_in_step(cx, now);
        self.release_searches(cx, now);
    }
}
