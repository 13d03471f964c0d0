//! Leases on a range whose leader grants none. It may be dead, cut off, or without its majority.
//!
//! A node then *polls* the others. One that gets no grants either attests: it shows its copy, and records the poller as
//! a holder. The poller adds the routes that it lacks. It removes none, because it cannot know which copy is newer.
//! With the attestations of a coalition it has a lease.
//!
//! A node that still gets grants does not attest. The leader lives then, and the poller would hold up every SUBACK.

use super::coalition::NodeIds;
use super::copy::Then;
use super::notes::{Reply, Request};
use super::post::Sender;
use super::{Env, Range, Role};
use crate::mutation::Mutation;
use bifro_core::ids::{NodeId, NodeIdx};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE;
use bifro_range::dist::digest_of;

/// A node's answer to a poll.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attestation {
    pub(super) node: NodeId,
    /// The time of the poll.
    at: Instant,
    /// The term of the last leader that the node's copy has followed.
    pub(super) term: u64,
}

impl Range {
    pub(super) fn poll(&mut self, env: &mut Env<'_>) {
        let now = env.common.now;
        self.attestations.retain(|attestation| now < attestation.at + ROUTE_LEASE);
        // A new copy that has a leader waits for its turn to fetch. Polls would only add to that work.
        let is_filling = !self.is_based && matches!(self.role, Role::Watching(_));
        if self.is_granted(now) || is_filling || env.common.is_retiring {
            return;
        }
        let nodes = env.cx.links.nodes();
        for node in nodes.others.iter().filter(|node| node.duties.roles.has(Roles::INBOX)) {
            let request = Request::Poll { at: now.as_micros(), digest: self.copy.routes().digest() };
            env.common.post.request(node.idx, self.idx, request);
        }
        if self.is_based {
            self.copy.end_step(Then::Attested(Attestation { node: nodes.me, at: now, term: self.term }));
        }
    }

    pub(super) fn attest(&mut self, env: &mut Env<'_>, sender: Sender, at: u64, digest: u64) {
        let Some(node) = env.cx.links.nodes().get(sender.peer.node) else { return };
        if self.is_based && !self.is_granted(env.common.now) {
            self.holders.add(env.common.now, node.id);
            let reply = Reply::Attested { at, term: self.term, digests: self.copy.digests_for(digest) };
            env.common.post.reply(sender, self.idx, reply);
        }
    }

    pub(super) fn handle_attested(&mut self, env: &mut Env<'_>, node: NodeIdx, at: u64, term: u64, digests: &[u64]) {
        let Some(id) = env.cx.links.nodes().get(node).map(|node| node.id) else { return };
        let attestation = Attestation { node: id, at: Instant::from_micros(at).min(env.common.now), term };
        if matches!(&self.role, Role::Watching(watch) if watch.leader.term < term) {
            // That leader is replaced. Its stream might remove routes that its successor has added.
            self.end_watch(env);
        }
        let buckets = self.copy.lacking(digests);
        if buckets.is_empty() {
            self.copy.end_step(Then::Attested(attestation));
        } else if !matches!(self.role, Role::Leading(_)) {
            env.common.fetches.push_for_attestation(self.idx, node, attestation, digest_of(digests), buckets);
        }
    }

    /// The sections have all routes of a node that attests.
    pub(super) fn count_attestation(&mut self, env: &mut Env<'_>, attestation: Attestation) {
        self.attestations.retain(|other| other.node != attestation.node);
        let at = self.attestations.partition_point(|other| other.at >= attestation.at);
        self.attestations.insert(at, attestation);
        // The lease counts from the oldest poll that the coalition needs. Polls that would not extend it are not
        // counted.
        let mut nodes = NodeIds::new();
        let polls = self.attestations.chunk_by(|one, next| one.at == next.at);
        let last = polls.take_while(|poll| Some(poll[0].at) > self.attested_at).find(|poll| {
            nodes.extend(poll.iter().map(|attestation| attestation.node));
            env.common.coalition.is_reached_by(&nodes) || env.cx.is_planted(Mutation::AttestWithoutCoalition)
        });
        if let Some(at) = last.map(|poll| poll[0].at) {
            self.attested_at = Some(at);
            self.extend_lease(env, at);
        }
    }
}
