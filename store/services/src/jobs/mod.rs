//! Carries jobs between the [dispatchers and supervisors](bifro_range::jobs) of all shards and nodes.
//!
//! ```text
//! supervisor ◄── its shard's own link ──► gateway: the shard where that link arrives ◄── mesh ──► dispatcher
//! ```
//! All messages between a worker and a dispatcher take this one way, so they keep their order. When the link ends, the
//! gateway declares its workers lost. The supervisor announces them again over the next link.

mod dispatchers;

use super::context::Context;
use super::links::Peer;
use super::wire::Remote;
use crate::small::extract;
use bifro_core::ids::{NodeIdx, TenantIdx};
use bifro_core::ports::{Completion, Via};
use bifro_core::time::{Instant, earlier};
use bifro_range::jobs::{FromWorker, Site, Supervisor, SupervisorEffect, ToWorker, WorkerRef};
use dispatchers::Dispatchers;
use litemap::LiteMap;

/// A message between the job services of two shards.
#[derive(Clone, Debug)]
pub enum JobMessage {
    /// For the gateway of a site.
    Order(Site, ToWorker),
    /// From a gateway. Announcements have a tenant.
    Worker(Option<TenantIdx>, WorkerRef, FromWorker),
    /// The link of a site has ended.
    Lost(Site),
}

/// One shard's part in the way of jobs.
#[derive(Default)]
pub(crate) struct JobService {
    supervisor: Supervisor,
    pub(crate) dispatchers: Dispatchers,
    /// The sites whose gateway is this shard.
    sites: LiteMap<Peer, Site>,
    last_link: u32,
}

impl JobService {
    /// Calls the supervisor, and carries out its effects.
    pub(crate) fn with_supervisor(&mut self, cx: &mut Context, call: impl FnOnce(&mut Supervisor)) {
        call(&mut self.supervisor);
        let site = Site::here(cx.layout.shard);
        for effect in self.supervisor.effects() {
            match effect {
                SupervisorEffect::Announce(tenant, number, message) => {
                    cx.send_to_nodes(&cx.links.up(), tenant, &Remote::FromWorker { number, message: message.clone() });
                    pass_on(cx, Some(tenant), WorkerRef { site, number }, message);
                }
                SupervisorEffect::Tell(NodeIdx::HERE, number, message) => {
                    pass_on(cx, None, WorkerRef { site, number }, message)
                }
                SupervisorEffect::Tell(node, number, message) => {
                    cx.send_remote(Via::To(node), None, &Remote::FromWorker { number, message });
                }
                SupervisorEffect::Send(handout) => {
                    cx.metrics.jobs_sent.add(handout.jobs.len() as u64);
                    cx.metrics
                        .jobs_retried
                        .add(handout.jobs.iter().filter(|(delivery, _)| *delivery > 1).count() as u64);
                    cx.out.complete(Completion::Jobs(handout));
                }
                SupervisorEffect::Dismiss(slot) => cx.out.complete(Completion::WorkerHangs(slot)),
            }
        }
    }

    pub(crate) const fn is_held(&self) -> bool {
        self.supervisor.is_held()
    }

    pub(crate) fn has_workers(&self) -> bool {
        self.supervisor.offers().next().is_some()
    }

    pub(crate) fn handle(&mut self, cx: &mut Context, now: Instant, message: JobMessage) {
        match message {
            JobMessage::Order(Site { node: NodeIdx::HERE, .. }, order) => {
                self.with_supervisor(cx, |supervisor| supervisor.handle_order(now, NodeIdx::HERE, order));
            }
            JobMessage::Order(site, order) => {
                let peer = Peer { node: site.node, shard: site.shard };
                if self.sites.get(&peer) == Some(&site) {
                    cx.send_remote(peer.via(), None, &Remote::ToWorker(order));
                }
            }
            JobMessage::Worker(tenant, worker, message) => self.dispatchers.handle(cx, now, tenant, worker, message),
            JobMessage::Lost(site) => self.dispatchers.lose(site),
        }
    }

    /// Takes a message about a worker of a peer.
    pub(crate) fn receive_from_worker(
        &mut self,
        cx: &mut Context,
        peer: Peer,
        tenant: Option<TenantIdx>,
        number: u64,
        message: FromWorker,
    ) {
        let site = *self.sites.entry(peer).or_insert_with(|| {
            self.last_link = self.last_link.wrapping_add(1);
            Site { node: peer.node, shard: peer.shard, gateway: cx.layout.shard, link: self.last_link }
        });
        pass_on(cx, tenant, WorkerRef { site, number }, message);
    }

    pub(crate) fn link_up(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        // The end of the previous link may not have been reported.
        self.link_down(cx, now, node);
        for (tenant, number, offer) in self.supervisor.offers() {
            let message = FromWorker::Offers(offer.clone());
            cx.send_remote(Via::To(node), Some(tenant), &Remote::FromWorker { number, message });
        }
    }

    pub(crate) fn link_down(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        self.with_supervisor(cx, |supervisor| supervisor.link_down(now, node));
    }

    /// The links from some peers have ended, or are replaced.
    pub(crate) fn lose_peers(&mut self, cx: &mut Context, is_lost: impl Fn(Peer) -> bool) {
        for (_, site) in extract(&mut self.sites, |&peer, _| is_lost(peer)) {
            cx.out.broadcast(JobMessage::Lost(site));
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        earlier(self.supervisor.next_timeout(), self.dispatchers.next_timeout())
    }
}

/// Sends a worker's message to the shards of this node that it is for.
fn pass_on(cx: &mut Context, tenant: Option<TenantIdx>, worker: WorkerRef, message: FromWorker) {
    match message {
        // An earlier process of this node may have had more shards.
        FromWorker::Reports { to, .. } if to.shard.0 >= cx.layout.shards => {}
        FromWorker::Reports { to, .. } => cx.out.send(to.shard, JobMessage::Worker(tenant, worker, message)),
        _ => cx.out.broadcast(JobMessage::Worker(tenant, worker, message)),
    }
}
