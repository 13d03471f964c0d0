//! The routes that nodes exchange, and what a node misses while it is absent.

use crate::RangeServices;
use crate::dist::{FromExporter, FromImporter};
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, TenantIdx};
use bifro_core::nodes::Node;
use bifro_core::time::Instant;
use bifro_range::dist::Peers;

impl RangeServices {
    /// Live nodes that may still owe this shard a lease, or a report of what it has missed.
    pub fn unsynced(&self) -> &[NodeIdx] {
        self.leases.unsynced()
    }

    /// Those of them that are known to be out of contact.
    pub fn silent(&self) -> &[NodeIdx] {
        self.leases.silent()
    }

    /// The peers that are alive or in their grace.
    pub fn known_nodes(&self) -> impl Iterator<Item = &Node> {
        self.cx.links.nodes().others.iter().chain(self.absences.nodes())
    }

    /// A QoS 1 or 2 message has missed the subscribers on a node that have the filter with this
    /// [name](bifro_core::absence::filter_name). None stands for any filter.
    pub fn note_missed(&mut self, now: Instant, node: NodeIdx, name: Option<u64>) {
        self.turn.is_touched = true;
        self.absences.note_filter(&mut self.cx, now, node, name);
    }

    /// Messages were routed without a node that the next [`Self::set_nodes`] brings back. Returns true if the services
    /// tell the node what it has missed. Publishers then do not wait for its links.
    pub fn pass_over(&mut self, now: Instant, node: NodeIdx) -> bool {
        self.turn.is_touched = true;
        let is_noted = self.absences.pass_over(now, node);
        if is_noted {
            self.leases.pass_over(now, node);
        }
        is_noted
    }

    /// Call it when nodes have come or gone, and after a report about a lease.
    pub(super) fn update_peers(&mut self) {
        let live = self.cx.links.nodes().others.iter().map(|node| node.idx).collect();
        self.dist.table.set_peers(Peers { live, copying: self.leases.copying().to_vec() });
    }

    /// A peer sends its routes, grants a lease on them, or reports.
    pub(super) fn handle_exporter(
        &mut self,
        now: Instant,
        peer: Peer,
        tenant: Option<TenantIdx>,
        message: FromExporter,
    ) -> bool {
        let (cx, dist) = (&mut self.cx, &mut self.dist);
        match (tenant, message) {
            (Some(tenant), FromExporter::Add { token, route, nth }) => {
                if let Some(route) = dist.imports.add(cx, peer, ((tenant, route), nth)) {
                    dist.import_route(cx, peer, token, route);
                }
            }
            (Some(tenant), FromExporter::Routes { routes }) => {
                cx.metrics.routes_copied.add(routes.len() as u64);
                for (route, nth) in routes {
                    if let Some(route) = dist.imports.add_fetched(cx, peer, ((tenant, route), nth)) {
                        dist.import_route(cx, peer, None, route);
                    }
                }
            }
            (Some(tenant), FromExporter::Remove { route, nth }) => {
                dist.imports.remove(cx, peer, ((tenant, route), nth))
            }
            (None, FromExporter::RouteDigests { seed, digests }) => {
                dist.imports.compare(peer, seed, &digests.into_iter().collect())
            }
            (None, FromExporter::RoutesSynced) => dist.imports.finish_fetch(cx, peer),
            (None, FromExporter::LeaseGranted { at }) => {
                self.inbox.note_round_trip(peer.node, now.since(Instant::from_micros(at)));
                self.leases.extend(now, peer, Instant::from_micros(at));
            }
            (None, FromExporter::Missed(report)) => {
                let reported = report.arrive(cx, now, peer.node);
                cx.out.broadcast(reported);
                cx.send_remote(peer.via(), None, &Remote::FromImporter(FromImporter::MissedNoted));
            }
            _ => return false,
        }
        dist.imports.advance(cx, &mut self.leases, peer);
        true
    }

    /// A node confirms what this shard has sent, or asks for routes or a lease.
    pub(super) fn handle_importer(&mut self, now: Instant, node: NodeIdx, message: &FromImporter) -> bool {
        match *message {
            FromImporter::Added { token } => self.release_additions([token], &[node]),
            FromImporter::RenewLease { at } => self.dist.grants.request(node, at),
            FromImporter::FetchRoutes { ref buckets, was_complete } if buckets.is_sorted_by(|one, next| one < next) => {
                if !was_complete {
                    self.copies.begin_anew(&mut self.cx, now, node);
                }
                self.dist.exports.send_buckets(&mut self.cx, node, buckets);
            }
            FromImporter::RoutesCopied => self.copies.set_completed(node, Some(now)),
            FromImporter::MissedNoted => self.absences.confirm(node),
            FromImporter::FetchRoutes { .. } => return false,
        }
        true
    }

    /// These additions of routes no longer wait for these nodes.
    pub(super) fn release_additions(&mut self, tokens: impl IntoIterator<Item = u32>, nodes: &[NodeIdx]) {
        for token in tokens {
            if let Some(added) = self.dist.stop_waiting(&mut self.cx, token, nodes) {
                self.dispatch_added(added);
            }
        }
    }

    /// Completes additions without the confirmations of these nodes.
    pub(super) fn skip_nodes(&mut self, now: Instant, nodes: &[NodeIdx]) {
        let tokens = self.dist.waiting_for(nodes);
        self.copies.skip(&mut self.cx, now, |node| !tokens.is_empty() && nodes.contains(&node));
        self.release_additions(tokens, nodes);
    }

    pub(super) fn handle_route_timeout(&mut self, now: Instant) {
        let is_synced = |node| self.cx.links.is_up(node) && !self.leases.unsynced().contains(&node);
        self.copies.settle(now, is_synced);
        for node in self.absences.handle_timeout(now, is_synced) {
            self.dist.imports.remove_node(node);
            self.copies.remove_node(node);
        }
        self.dist.imports.remove_dropped(&mut self.cx);
    }
}
