//! Tracks the leader of each inbox range and handles leader changes.
//!
//! # Why no publish misses a range that changes its leader
//! A leader *announces* "this node leads range r in term t" once all live nodes have confirmed the routes of the
//! range. The announcement goes to all shards of its node. Each passes it on, back over the links that arrive there.
//! It is valid as long as that link and that node. A shard routes publishes of QoS 1 and 2 only while every range has
//! an announced leader.
//!
//! The end of a leadership takes the same path. The routes leave the node's own partitions only when all its shards
//! have seen the end. So:
//! - A publish that arrived earlier is stored by a leader, or refused by the range's shard, and then it fails.
//! - For a publish that arrives later, the sender sees the end before the answer, because both use one link. It then
//!   counts everything in flight to that node as failed (`Completion::LeaderLost`).
//!
//! A route is never removed before its announcement. See [`cleanup`].
//!
//! # Why messages keep their order
//! The driver retries a failed message, and later messages of its publisher wait for it. That is enough if nothing
//! sent *before* the failure was known is stored *after* it, in another leadership. Three rules ensure this:
//! - A shard hands messages to a range only while it sees this node as the announced leader. The range stores them
//!   only while it is served, not while its routes are still being added. All shards confirm the end of a leadership,
//!   after everything they have handed over, before the next one begins.
//! - A peer acknowledges each announcement and each end. Messages that it sent before the acknowledgement are refused
//!   (`Inbox::is_followed_by`). So are messages that waited here for their matches during the change
//!   (`ClusterView::leadership_version`).
//! - When an announcement arrives, ends or is superseded, everything in flight to that node fails at once. This
//!   includes what that node will refuse by the previous rule. Later messages go to the new leader, after the retries.

mod announcer;
mod balancer;
mod cleanup;
mod frames;
mod lifecycle;
mod message;
mod placement;
mod table;
mod warmth;

pub(crate) use balancer::is_handed_over;
pub(crate) use frames::route_frame;
pub use lifecycle::FindTenant;
pub(crate) use message::LeadershipMessage;
pub(crate) use placement::{first_leader, founding};

use super::context::{Context, Layout};
use super::dist::DistService;
use super::inbox::InboxService;
use super::links::Peer;
use super::ranges::inbox_range;
use super::wire::Remote;
use crate::fatal::Fatal;
use crate::host::{Change, Host, StorageCells};
use announcer::Announcer;
use balancer::Balancer;
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ShardId, Slot};
use bifro_core::nodes::Nodes;
use bifro_core::ports::Via;
use bifro_core::time::{Instant, earlier};
use cleanup::Cleanup;
use lifecycle::Lifecycle;
use std::sync::Arc;
use table::LeaderTable;

/// One shard's part in the leaderships of replicated inbox ranges.
pub(crate) struct Leaderships {
    table: LeaderTable,
    announcer: Announcer,
    lifecycle: Lifecycle,
    cleanup: Cleanup,
    balancer: Balancer,
}

impl Leaderships {
    /// Starts with no known leaders. One shard of the node gets `cells`, where it publishes the leaderless ranges.
    pub(crate) fn new(
        layout: &Layout,
        find_tenant: FindTenant,
        fatal: Fatal,
        cells: Option<Arc<StorageCells>>,
    ) -> Self {
        Self {
            table: LeaderTable::new(layout.ranges, cells),
            announcer: Announcer::default(),
            lifecycle: Lifecycle::new(layout, find_tenant, fatal),
            cleanup: Cleanup::default(),
            balancer: Balancer::default(),
        }
    }

    #[inline]
    pub(crate) const fn table(&self) -> &LeaderTable {
        &self.table
    }

    pub(crate) const fn balancer_mut(&mut self) -> &mut Balancer {
        &mut self.balancer
    }

    /// Whether a peer has acknowledged every leadership change of this node.
    pub(crate) fn is_followed_by(&self, peer: Peer) -> bool {
        self.announcer.is_followed_by(peer)
    }

    /// Handles the host's changes to the local replicas, and sends their frames.
    pub(crate) fn follow_host(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService) {
        while let Some(changes) = cx.host.as_mut().map(Host::take_changes).filter(|changes| !changes.is_empty()) {
            for change in changes {
                self.handle_change(cx, now, inbox, change);
            }
        }
        frames::send_frames(cx);
    }

    fn handle_change(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService, change: Change) {
        match change {
            Change::Leads { range, term } => {
                let Some(range) = inbox_range(range) else { return };
                self.step_down(cx, now, inbox, range);
                self.lifecycle.elect(cx, range, term.0);
                if !self.cleanup.is_ending(range) {
                    self.lifecycle.begin_load(cx, inbox, range);
                }
            }
            Change::Follows { range, .. } => {
                let Some(range) = inbox_range(range) else { return };
                self.step_down(cx, now, inbox, range);
            }
            Change::Loaded { range, pairs, is_last } => {
                let Some(range) = inbox_range(range) else { return };
                self.lifecycle.load(cx, range, &pairs, is_last);
            }
            Change::LoadFailed { range, error } => self.lifecycle.fail(&format!("{range} cannot be read: {error}")),
        }
    }

    /// Ends this node's leadership of a range, if it has one.
    pub(crate) fn step_down(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService, range: RangeIdx) {
        if let Some(term) = self.lifecycle.step_down(cx, inbox, range) {
            let routes = inbox.retire(cx, range);
            self.cleanup.end_leadership(cx, now, range, term, routes);
        }
    }

    /// Whether [`Self::open_loaded`] has work.
    pub(crate) fn has_loaded(&self) -> bool {
        self.lifecycle.can_open()
    }

    /// Builds the tables of the ranges that have been read, and adds their routes, a few ranges at a time.
    pub(crate) fn open_loaded(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
    ) {
        while let Some((range, table, effects)) = self.lifecycle.open_next(cx, now) {
            inbox.install(cx, dist, range, table, effects);
            self.try_announce(cx, inbox, range);
        }
    }

    /// Records that all live nodes have the route of a subscription.
    pub(crate) fn route_added(
        &mut self,
        cx: &mut Context,
        inbox: &mut InboxService,
        range: RangeIdx,
        place: (Slot, u32),
    ) {
        self.lifecycle.route_added(cx, range, place);
        self.try_announce(cx, inbox, range);
    }

    fn try_announce(&mut self, cx: &mut Context, inbox: &mut InboxService, range: RangeIdx) {
        let Some(term) = self.lifecycle.try_lead(cx, range) else { return };
        inbox.serve(cx, range, term);
        self.balancer.run_soon();
        tracing::info!(range = range.0, term, sessions = inbox.table(cx, range).totals().inboxes, "leads");
        cx.out.broadcast(LeadershipMessage::Leads { range, term });
    }

    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
        from: ShardId,
        message: LeadershipMessage,
    ) {
        match message {
            LeadershipMessage::Leads { range, term } => {
                if from == cx.layout.shard {
                    inbox.expect_owners(cx, now, range);
                }
                self.table.add(cx, now, inbox, range, NodeIdx::HERE, term);
                self.announcer.announce(cx, range, term);
            }
            LeadershipMessage::Ends { range, term } => {
                self.table.remove(cx, now, inbox, range, NodeIdx::HERE, term);
                cx.out.send(from, LeadershipMessage::Ended { range, term });
                self.announcer.announce_end(cx, range, term);
            }
            LeadershipMessage::Ended { range, term } => {
                if self.cleanup.handle_ended(cx, range, term) {
                    self.lifecycle.begin_load(cx, inbox, range);
                }
            }
            LeadershipMessage::Confirmed { range, term } => self.cleanup.handle_confirmed(range, term),
            LeadershipMessage::Forget { node } => {
                // The sender may learn late that a node was wrongly declared dead. If the node is back, it would not
                // repeat the announcements it has made since. If this shard is the late one, it learns next that the
                // node is unsynced.
                if from == cx.layout.shard || !cx.links.is_up(node) {
                    self.table.remove_node(cx, now, inbox, node);
                }
                cx.out.send(from, LeadershipMessage::Forgotten { node });
            }
            LeadershipMessage::Forgotten { node } => self.cleanup.handle_forgotten(cx, dist, node),
            LeadershipMessage::OwnersLost { node, shard } => {
                let is_lost = |conn: ConnRef| conn.node == node && shard.is_none_or(|shard| conn.shard == shard);
                let may_reattach = shard.is_some();
                for range in self.lifecycle.ranges_with_table(cx.layout) {
                    inbox.call(cx, dist, range, |table, _, effects| {
                        table.lose_owners(now, is_lost, may_reattach, effects);
                    });
                }
            }
            LeadershipMessage::FansOut => self.balancer.handle_fanout(now),
            LeadershipMessage::Cold { node } => self.balancer.cold.handle_report(now, node),
            LeadershipMessage::Frame { from, bytes } => frames::receive_frame(cx, now, from, &bytes),
        }
    }

    /// Handles an announcement or an acknowledgement from another node. Call [`acknowledge`] afterwards.
    pub(crate) fn receive_remote(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        via: Via,
        message: &Remote,
    ) {
        match (via, message) {
            (Via::To(node), &Remote::Leads { range, term }) => {
                self.table.add(cx, now, inbox, RangeIdx(range), node, term);
            }
            (Via::To(node), &Remote::Ends { range, term }) => {
                self.table.remove(cx, now, inbox, RangeIdx(range), node, term);
            }
            (Via::From(node, shard), Remote::Follows) => self.announcer.handle_follows(Peer { node, shard }),
            (Via::From(..), Remote::FansOut) => cx.out.broadcast(LeadershipMessage::FansOut),
            (Via::From(node, _), Remote::Cold) => {
                if let Some(node) = cx.links.nodes().get(node).map(|node| node.id) {
                    cx.out.broadcast(LeadershipMessage::Cold { node });
                }
            }
            (Via::From(node, shard), &Remote::Ended { range, term }) => {
                self.announcer.handle_ended(cx, Peer { node, shard }, RangeIdx(range), term);
            }
            _ => {}
        }
    }

    pub(crate) fn set_nodes(&mut self, now: Instant, before: &Nodes, nodes: &Nodes) {
        self.balancer.set_nodes(now, before, nodes);
        self.table.set_nodes(nodes);
    }

    /// A node has died. Its routes are removed once no shard here uses its announcements.
    pub(crate) fn remove_node(&mut self, cx: &mut Context, node: NodeIdx) {
        self.announcer.remove_peers(cx, |peer| peer.node == node);
        // Every shard learns of the death by itself, so each one notifies only its own ranges.
        cx.out.send(cx.layout.shard, LeadershipMessage::OwnersLost { node, shard: None });
        self.cleanup.remove_node(cx, node);
    }

    /// Drops a node's announcements because the link to it has closed.
    pub(crate) fn link_down(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService, node: NodeIdx) {
        self.table.remove_node(cx, now, inbox, node);
    }

    pub(crate) fn peer_up(&mut self, cx: &mut Context, peer: Peer) {
        if self.announcer.has_peer(peer) {
            // The end of its previous link was not reported.
            self.peer_down(cx, peer);
        }
        self.announcer.add_peer(cx, peer, self.table.led_here());
    }

    /// A peer's link has ended. The peer notices that by itself, and drops this node's announcements.
    pub(crate) fn peer_down(&mut self, cx: &mut Context, peer: Peer) {
        self.announcer.remove_peers(cx, |other| other == peer);
        cx.out.broadcast(LeadershipMessage::OwnersLost { node: peer.node, shard: Some(peer.shard) });
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        if self.has_loaded() {
            return Some(Instant::default());
        }
        earlier(self.cleanup.next_timeout(), Some(self.balancer.next_timeout()))
    }

    pub(crate) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &InboxService,
        dist: &mut DistService,
    ) {
        self.cleanup.handle_timeout(cx, now, inbox, dist);
        self.balancer.handle_timeout(cx, now, inbox, self.table.unled(), self.lifecycle.ranges_led(cx.layout));
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn validate(&self, cx: &Context, inbox: &InboxService) {
        self.table.validate();
        self.announcer.validate();
        let served = cx.layout.local_ranges().filter(|&range| inbox.serves(cx, range));
        assert!(served.eq(self.lifecycle.ranges_led(cx.layout)), "a range is served exactly while it is led");
        let mut open = self.lifecycle.ranges_with_table(cx.layout);
        assert!(!open.any(|range| self.cleanup.is_ending(range)), "a leadership ends before the next one begins");
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn describe(&self) -> String {
        format!("unled {:?}, {}", self.table.unled_ranges().collect::<Vec<_>>(), self.lifecycle.describe())
    }
}

/// Acknowledges an announcement or its end, also on a node without [`Leaderships`]. Returns false if the message
/// came over the wrong link.
pub(crate) fn acknowledge(cx: &mut Context, via: Via, message: &Remote) -> bool {
    match (via, message) {
        (Via::To(_), Remote::Leads { .. }) => cx.out.send_remote(via, None, &Remote::Follows),
        (Via::To(_), &Remote::Ends { range, term }) => cx.out.send_remote(via, None, &Remote::Ended { range, term }),
        (Via::From(..), Remote::Follows | Remote::Ended { .. } | Remote::FansOut | Remote::Cold) => {}
        _ => return false,
    }
    true
}
