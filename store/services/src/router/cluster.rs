//! Routes the events of a cluster to the services: nodes, links, remote messages and their timers.

use crate::inbox::Envelope;
use crate::leaderships::{Announcement, Notice};
use crate::leases::LeaseMessage;
use crate::links::Peer;
use crate::mutation::Mutation;
use crate::wire::Remote;
use crate::{RangeServices, dict, dist, leaderships};
use bifro_core::ids::{NodeIdx, TenantIdx};
use bifro_core::nodes::{Node, Nodes};
use bifro_core::ports::Via;
use bifro_core::roles::Roles;
use bifro_core::time::{Instant, earlier};
use std::sync::Arc;

impl RangeServices {
    pub(super) fn handle_nodes(&mut self, now: Instant, nodes: &Arc<Nodes>) {
        let before = self.cx.links.nodes().clone();
        let new = self.cx.links.set_nodes(now, nodes);
        new.iter().for_each(|&node| self.dist.grants.add_node(node));
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.set_nodes(&self.cx, now, &mut self.inbox, &before);
            if new.iter().any(|&node| self.cx.links.node_has_role(node, Roles::INBOX)) {
                self.inbox.client().expect_leaders(now);
            }
        }
        self.absences.set_nodes(now, &before, nodes);
        if let Some(mut ranges) = self.dist.ranges(&mut self.cx) {
            if ranges.is_coalition(nodes) {
                self.leases.regain_coalition();
            } else if ranges.is_coalition(&before) && !self.cx.is_planted(Mutation::RouteWhileCutOff) {
                self.leases.lose_coalition(now);
            }
        }
        for gone in before.others.iter().filter(|node| nodes.get(node.idx).is_none()) {
            self.remove_node(now, gone);
            self.retain.repeat_after_loss(&self.cx, now, gone);
        }
        self.leases.refresh(&self.cx.links);
        self.update_peers();
        self.dict.nodes_changed(&mut self.cx, now);
        self.retain.nodes_changed(&mut self.cx, now);
        // Each shard learns of membership changes independently. Another shard may have reported a returning node as
        // synced before this one learned of its death, and dropped that report.
        for node in new {
            self.cx.out.broadcast(LeaseMessage::Query { node });
        }
    }

    /// A node has left, or is declared dead.
    fn remove_node(&mut self, now: Instant, &Node { idx: node, id, .. }: &Node) {
        let cx = &mut self.cx;
        let may_hold_lease = self.dist.grants.remove_node(now, node);
        cx.links.remove_node(node);
        self.syncs.cancel(node);
        self.leases.remove_node(cx, node);
        self.inbox.link_down(cx, node);
        self.jobs.link_down(cx, now, node);
        self.jobs.lose_peers(cx, |peer| peer.node == node);
        self.dict.remove_node(cx, now, node);
        if let Some(mut ranges) = self.dist.ranges(cx) {
            ranges.remove_node(node);
        }
        if let Some(host) = &mut cx.host {
            host.node_down(now, id);
        }
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.remove_node(cx, node);
        }
        if !may_hold_lease {
            self.skip_nodes(now, &[node]);
        }
        self.retain.replication.stop_waiting(&mut self.cx, &[node]);
        self.retain.link_down(&mut self.cx, now, node);
    }

    pub(super) fn handle_link_up(&mut self, now: Instant, node: NodeIdx) {
        if !self.cx.links.set_up(node) {
            return;
        }
        self.leases.refresh(&self.cx.links);
        self.jobs.link_up(&mut self.cx, now, node);
        // A node that has the digests may count this shard as synced, so workers and reports go first.
        self.absences.link_up(&mut self.cx, now, node);
        self.copies.set_completed(node, None);
        self.dist.exports.send_digests(&mut self.cx, node);
        let removed = self.dist.resend_additions(&mut self.cx, node);
        self.release_additions(removed, &[node]);
        self.retain.replication.resend(&mut self.cx, node);
        self.syncs.start(&mut self.cx, node, &self.dict);
        self.retain.link_up(&mut self.cx, now, node);
    }

    pub(super) fn handle_link_down(&mut self, now: Instant, node: NodeIdx) {
        self.cx.links.set_down(now, node);
        self.inbox.link_down(&mut self.cx, node);
        self.jobs.link_down(&mut self.cx, now, node);
        self.leases.refresh(&self.cx.links);
        self.syncs.cancel(node);
        if let Some(mut ranges) = self.dist.ranges(&mut self.cx) {
            ranges.link_down(node);
        }
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.link_down(&mut self.cx, now, &mut self.inbox, node);
        }
        self.retain.link_down(&mut self.cx, now, node);
    }

    pub(super) fn handle_peer_up(&mut self, now: Instant, peer: Peer) {
        self.cx.links.accept(peer);
        self.jobs.lose_peers(&mut self.cx, |other| other == peer);
        self.retain.peer_up(&mut self.cx, peer);
        dict::announce_link(&mut self.cx, peer, true);
        self.dist.imports.peer_up(peer);
        self.leases.peer_up(&mut self.cx, now, peer);
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.peer_up(&mut self.cx, peer);
        }
    }

    pub(super) fn handle_peer_down(&mut self, peer: Peer) {
        self.cx.links.end_incoming(peer);
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.peer_down(&mut self.cx, peer);
        }
        dict::announce_link(&mut self.cx, peer, false);
        self.jobs.lose_peers(&mut self.cx, |other| other == peer);
        self.retain.peer_down(&mut self.cx, peer);
        self.dist.imports.peer_down(peer);
        self.leases.peer_down(&mut self.cx, peer);
    }

    /// Returns false if the message is invalid, or came over the wrong link.
    pub(super) fn dispatch_remote(
        &mut self,
        now: Instant,
        via: Via,
        tenant: Option<TenantIdx>,
        message: Remote,
    ) -> bool {
        let cx = &mut self.cx;
        match (via, tenant, message) {
            (_, None, Remote::Replicate(frame)) => leaderships::route_frame(cx, via.node(), frame.0),
            (_, Some(tenant), Remote::InboxRequest(_)) if cx.tenants.get(tenant).is_none() => true,
            (Via::From(..), _, Remote::InboxRequest(request)) => request.receive(cx),
            (Via::To(_), _, Remote::InboxAnswer(answer)) => answer.receive(cx),
            (Via::To(_), _, Remote::DictAnswer(answer)) => dict::receive_answer(cx, answer),
            (_, _, Remote::BlobRequest(request)) => self.blobs.receive_request(cx, now, via, request),
            (_, _, Remote::BlobAnswer(answer)) => self.blobs.receive_answer(cx, now, via.node(), answer),
            (Via::From(node, shard), _, Remote::FromExporter(export)) => {
                self.handle_exporter(now, Peer { node, shard }, tenant, export)
            }
            (Via::To(node), None, Remote::FromImporter(import)) => self.handle_importer(now, node, &import),
            (Via::From(node, shard), None, Remote::RangeRequests(notes)) => {
                self.leaderships.is_none() || dist::route_requests(cx, Peer { node, shard }, notes)
            }
            (Via::To(node), None, Remote::RangeReplies(notes)) => {
                self.dist.ranges(cx).is_some_and(|mut ranges| ranges.receive_replies(node, notes))
            }
            (_, None, Remote::Renew(asked)) => self.leaderships.is_none() || dist::route_renewal(cx, via, asked),
            (_, None, Remote::Renewed(answer)) => {
                self.dist.ranges(cx).is_some_and(|mut ranges| ranges.receive_renewed(via.node(), &answer))
            }
            (
                ..,
                message @ (Remote::RetainRequest { .. }
                | Remote::RetainAnswer { .. }
                | Remote::RetainedChunk { .. }
                | Remote::FindOn { .. }
                | Remote::ReplicaRequest(_)
                | Remote::ReplicaAnswer(_)),
            ) => {
                self.retain.follow_leases(cx, now, self.leases.unsynced());
                self.retain.receive_remote(cx, now, via, tenant, message)
            }
            (.., message) => self.dispatch_plain(now, via, tenant, message),
        }
    }

    /// Dispatches the messages whose services need not check them. Returns false if one is misdirected.
    fn dispatch_plain(&mut self, now: Instant, via: Via, tenant: Option<TenantIdx>, message: Remote) -> bool {
        let cx = &mut self.cx;
        match (via, message) {
            (Via::From(..), Remote::DictRequest(request)) => request.send(cx),
            (Via::To(_), Remote::PageSent(page)) => cx.send_remote(via, None, &Remote::PageReceived(page)),
            (Via::From(..), Remote::PageReceived(page @ (range, _))) if range.0 < cx.layout.ranges => {
                cx.out.send_to_range(range, Envelope::PageReceived(page));
            }
            (Via::From(node, shard), Remote::FromWorker { number, message }) => {
                self.jobs.receive_from_worker(cx, Peer { node, shard }, tenant, number, message);
            }
            (Via::To(node), Remote::ToWorker(order)) => {
                self.jobs.with_supervisor(cx, |supervisor| supervisor.handle_order(now, node, order));
            }
            (Via::From(node, shard), Remote::Notice(notice)) => {
                if let Some(leaderships) = &mut self.leaderships {
                    leaderships.receive_notice(cx, Peer { node, shard }, notice);
                }
            }
            (Via::To(node), Remote::Announcement(announcement)) => self.handle_announcement(now, node, announcement),
            _ => return false,
        }
        true
    }

    /// A leader waits for the answers of every node, also of one that does not replicate inboxes.
    fn handle_announcement(&mut self, now: Instant, node: NodeIdx, announcement: Announcement) {
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.follow(&mut self.cx, now, &mut self.inbox, node, announcement);
        }
        let answer = match announcement {
            Announcement::Leads { .. } => Notice::Follows,
            Announcement::Hold { range, round } if self.leaderships.is_none() => Notice::Settled { range, round },
            _ => return,
        };
        self.cx.send_remote(Via::To(node), None, &Remote::Notice(answer));
    }

    pub(super) fn cluster_timeout(&self) -> Option<Instant> {
        let links =
            earlier(self.cx.links.next_timeout(), earlier(self.syncs.next_timeout(), self.absences.next_timeout()));
        let leases = earlier(self.dist.grants.next_timeout(), self.leases.next_timeout());
        let leases = earlier(leases, earlier(self.dist.imports.next_timeout(), self.dist.next_range_timeout()));
        let requests = earlier(self.inbox.next_leader_timeout(), self.retain.next_cluster_timeout());
        let leaderships = self.leaderships.as_ref().and_then(|leaderships| leaderships.next_timeout());
        earlier(earlier(links, leases), earlier(requests, leaderships))
    }

    pub(super) fn handle_cluster_timeout(&mut self, now: Instant) {
        let lapsed = self.cx.links.handle_timeout(now);
        if !lapsed.is_empty() {
            self.skip_nodes(now, &lapsed);
            self.retain.replication.stop_waiting(&mut self.cx, &lapsed);
        }
        let expired = self.dist.grants.handle_timeout(now);
        if !expired.is_empty() {
            self.skip_nodes(now, &expired);
        }
        self.leases.handle_timeout(&mut self.cx, now);
        if let Some(mut ranges) = self.dist.ranges(&mut self.cx) {
            ranges.handle_timeout(now);
        }
        self.handle_route_timeout(now);
        if self.jobs.is_held() && self.cluster().are_receivers_known() {
            self.jobs.with_supervisor(&mut self.cx, |supervisor| supervisor.release(now));
        }
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.handle_timeout(&mut self.cx, now, &mut self.inbox, &mut self.dist);
            self.inbox.client().handle_timeout(&mut self.cx, now);
        }
        self.syncs.step(&mut self.cx, &self.dict);
        self.retain.handle_cluster_timeout(&mut self.cx, now, self.leases.unsynced());
    }
}
