//! Tracks the leader of each inbox range and handles leader changes. [`frames`] carries Raft's messages between nodes.
//!
//! # Why no publish misses a range that changes its leader
//! A leader *announces* "this node leads range r in term t" once its sections have the routes of the range. The
//! announcement goes to all shards of its node. Each passes it on, back over the links that arrive there. It is valid
//! as long as that link and that node. A publish that matches a route of r goes to the announced leader, or waits for
//! one. That node matches it again, and stores it in the ranges that it has announced.
//!
//! The end of a leadership takes the same path. So:
//! - A publish that arrived earlier is stored by a leader, or refused by the range's shard, and then it fails.
//! - For a publish that arrives later, the sender sees the end before the answer, because both use one link. It then
//!   counts its messages for the range as failed (`Completion::LeaderLost`).
//!
//! A leader that does not know yet that it is replaced might lack a route. But then it has no lease on the range
//! either, and takes no publish over. See [`coverage`].
//!
//! # Why messages keep their order
//! The driver retries a failed message, and later messages of its publisher wait for it. That is enough if nothing
//! sent *before* the failure was known is stored *after* it, in another leadership. Three rules ensure this:
//! - A shard hands messages to a range only while it sees this node as the announced leader. The range stores them
//!   only while it is served, not while its routes are still being added. All shards confirm the end of a leadership,
//!   after everything they have handed over, before the next one begins.
//! - A peer acknowledges each announcement. Messages that it sent before are not stored in that leadership
//!   (`RangeServices::followed_by`). If they were for the range, they went to the previous leader too.
//! - When an announcement ends or is superseded, all messages for the range that are in flight to that node fail at
//!   once. Later messages go to the new leader, after the retries.
//!
//! A planned change of leader needs no retries: see [`transfers`].

mod allowance;
mod announcer;
mod balancer;
mod cleanup;
mod coverage;
mod distances;
mod frames;
mod graces;
mod holds;
mod lifecycle;
mod message;
mod placement;
mod stop;
mod table;
mod transfers;
mod warmth;

pub(crate) use balancer::is_slow;
pub(crate) use frames::{RaftFrame, route_frame};
pub use lifecycle::FindTenant;
pub(crate) use message::{Announcement, LeadershipMessage, Notice};
pub(crate) use placement::{first_leader, founding, likely_replicas};
pub(crate) use transfers::Urgency;

use super::context::{Context, Layout};
use super::dist::DistService;
use super::inbox::InboxService;
use super::leases::RangeCells;
use super::links::Peer;
use super::ranges::inbox_range;
use announcer::Announcer;
use balancer::Balancer;
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ShardId};
use bifro_core::nodes::Nodes;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{ROUTE_LEASE, TRANSFER_CHECK_INTERVAL};
use bifro_store::fatal::Fatal;
use bifro_store::host::{Change, Host, StorageCells};
use cleanup::Cleanup;
use coverage::Coverage;
use graces::Graces;
use holds::Holds;
use lifecycle::Lifecycle;
use std::sync::Arc;
use table::LeaderTable;

/// One shard's part in the leaderships of replicated inbox ranges.
pub(crate) struct Leaderships {
    table: LeaderTable,
    /// [`LeaderTable::changes`] when it was last passed on.
    passed_on: u64,
    coverage: Coverage,
    announcer: Announcer,
    lifecycle: Lifecycle,
    cleanup: Cleanup,
    pub(crate) balancer: Balancer,
    pub(crate) holds: Holds,
    /// When transfers and holds are next checked, if there are any.
    check_at: Instant,
    graces: Graces,
}

impl Leaderships {
    /// Starts with no known leaders. The first shard publishes the leaderless ranges in `cells`.
    pub(crate) fn new(
        layout: &Layout,
        find_tenant: FindTenant,
        fatal: Fatal,
        cells: Arc<StorageCells>,
        leases: RangeCells,
    ) -> Self {
        Self {
            table: LeaderTable::new(layout.ranges, (layout.shard.0 == 0).then(|| cells.clone())),
            passed_on: 0,
            coverage: Coverage::new(leases),
            announcer: Announcer::default(),
            lifecycle: Lifecycle::new(layout, find_tenant, fatal, cells),
            cleanup: Cleanup::default(),
            balancer: Balancer::default(),
            holds: Holds::default(),
            check_at: Instant::default(),
            graces: Graces::default(),
        }
    }

    #[inline]
    pub(crate) const fn table(&self) -> &LeaderTable {
        &self.table
    }

    /// Whether this shard knows the routes of all ranges.
    #[inline]
    pub(crate) const fn are_ranges_known(&self) -> bool {
        self.coverage.is_complete()
    }

    /// Passes new leaders on to the copies of the routes, and checks the leases. Call it at the start of a turn, and
    /// after anything that may have changed either.
    #[inline]
    pub(crate) fn follow_table(&mut self, cx: &mut Context, now: Instant, dist: &mut DistService) {
        let has_changed = std::mem::replace(&mut self.passed_on, self.table.changes()) != self.passed_on;
        if has_changed {
            self.pass_on_leaders(cx, dist);
        }
        let now = cx.lease_clock.read(now, ROUTE_LEASE);
        if has_changed || self.coverage.is_stale(now) {
            self.coverage.read(now);
        }
    }

    #[cold]
    fn pass_on_leaders(&self, cx: &mut Context, dist: &mut DistService) {
        let local = cx.layout.local_ranges();
        if let Some(mut ranges) = dist.ranges(cx) {
            local.for_each(|range| ranges.set_leader(range, self.table.leader(range)));
        }
    }

    /// See `RangeServices::followed_by`.
    pub(crate) fn followed_by(&self, peer: Peer) -> u64 {
        self.announcer.first_unacknowledged(peer).map_or(self.table.changes(), |version| version - 1)
    }

    /// Handles the host's changes to the local replicas, and sends their frames.
    #[inline]
    pub(crate) fn follow_host(&mut self, cx: &mut Context, inbox: &mut InboxService, dist: &mut DistService) {
        while let Some(host) = cx.host.as_mut().filter(|host| host.has_changes()) {
            host.take_changes().into_iter().for_each(|change| self.handle_change(cx, inbox, dist, change));
        }
        if cx.host.as_ref().is_some_and(Host::has_frames) {
            frames::send_frames(cx);
        }
    }

    #[inline(never)]
    fn handle_change(&mut self, cx: &mut Context, inbox: &mut InboxService, dist: &mut DistService, change: Change) {
        match change {
            Change::Leads { range, term } => {
                let Some(range) = inbox_range(range) else { return };
                self.step_down(cx, inbox, dist, range);
                self.lifecycle.elect(cx, range, term.0);
                if !self.cleanup.is_ending(range) {
                    self.lifecycle.begin_load(cx, inbox, range);
                }
            }
            Change::Follows { range, .. } => {
                let Some(range) = inbox_range(range) else { return };
                self.balancer.transfers.end(cx, range);
                self.step_down(cx, inbox, dist, range);
            }
            Change::Loaded { range, pairs, is_last } => {
                let Some(range) = inbox_range(range) else { return };
                self.lifecycle.load(cx, range, &pairs, is_last);
            }
            Change::LoadFailed { range, error } => self.lifecycle.fail(&format!("{range} cannot be read: {error}")),
        }
    }

    /// Ends this node's leadership of a range, if it has one.
    pub(crate) fn step_down(
        &mut self,
        cx: &mut Context,
        inbox: &mut InboxService,
        dist: &mut DistService,
        range: RangeIdx,
    ) {
        if let Some(term) = self.lifecycle.step_down(cx, inbox, range) {
            self.balancer.transfers.end(cx, range);
            inbox.retire(cx, range);
            dist.ranges(cx).expect("leaderships come with ranges").step_down(range);
            self.cleanup.end_leadership(cx, range, term);
        }
    }

    /// Whether this shard gives a leadership away.
    pub(crate) fn is_transferring(&self) -> bool {
        self.balancer.is_transferring()
    }

    /// Whether this shard takes part in a transfer, as the leader or as a sender.
    #[inline]
    pub(crate) fn has_transfers(&self) -> bool {
        self.is_transferring() || !self.holds.ranges().is_empty()
    }

    /// Call it when the driver has handled all completions.
    pub(crate) fn advance_holds(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService) {
        self.check_at = now + TRANSFER_CHECK_INTERVAL;
        self.holds.advance(cx, now, inbox, &self.table, &self.announcer);
    }

    /// Call it when the effects of all durable changes are carried out.
    pub(crate) fn advance_transfers(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
    ) {
        // A transfer that has succeeded must not be taken for one that has failed.
        self.follow_host(cx, inbox, dist);
        self.balancer.advance_transfers(cx, now, inbox, self.holds.is_calm(now));
    }

    fn hold(&mut self, now: Instant, inbox: &mut InboxService, range: RangeIdx, leader: NodeIdx, round: u64) {
        let Some(term) = self.table.term_of(range, leader) else { return };
        let peers = self.announcer.peers().filter(|_| leader == NodeIdx::HERE).collect();
        self.holds.begin(now, (range, leader, term), round, peers);
        inbox.client().hold(range);
    }

    /// Whether [`Self::open_loaded`] has work.
    pub(crate) fn has_loaded(&self) -> bool {
        self.lifecycle.can_open()
    }

    /// Builds the table of the next range that has been read, and adds the routes that this node lacks.
    pub(crate) fn open_loaded(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
    ) {
        let Some((term, mut table, effects)) = self.lifecycle.open_next(cx, now) else { return };
        let range = table.range();
        // In a planned transfer, all shards hold their messages until the heir leads.
        if !self.holds.ranges().contains(&range) {
            table.note_interruption(now);
        }
        let lacked = dist.ranges(cx).expect("leaderships come with ranges").lead(term, &table);
        self.lifecycle.await_routes(cx, range, term, lacked);
        inbox.install(cx, dist, range, table, effects);
    }

    /// The copy of a range's routes is in the sections.
    pub(crate) fn routes_added(&mut self, cx: &mut Context, inbox: &mut InboxService, range: RangeIdx, term: u64) {
        if !self.lifecycle.try_lead(cx, range, term) {
            return;
        }
        inbox.serve(cx, range, term);
        self.balancer.run_soon();
        tracing::info!(range = range.0, term, sessions = inbox.table(cx, range).totals().inboxes, "leads");
        cx.out.broadcast(LeadershipMessage::Announcement(Announcement::Leads { range, term }));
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
            LeadershipMessage::Announcement(announcement) => self.announce(cx, now, inbox, from, announcement),
            LeadershipMessage::Notice { node, nonce, notice } => match notice {
                Notice::Settled { range, round } => self.balancer.transfers.handle_settled(range, round),
                Notice::FansOut => self.balancer.handle_fanout(now),
                Notice::Cold => self.balancer.cold.handle_report(now, node),
                Notice::Stops => self.balancer.transfers.handle_stop(node, nonce),
                Notice::Distances { round_trips_ms } => {
                    self.balancer.distances.handle_report(now, node, round_trips_ms)
                }
                Notice::Follows => unreachable!("it stays on the shard where its link arrives"),
            },
            LeadershipMessage::Ended { range } => {
                if self.cleanup.handle_ended(range) {
                    self.lifecycle.begin_load(cx, inbox, range);
                }
            }
            LeadershipMessage::Forget { node } => {
                // The sender may learn late that a node was wrongly declared dead. If the node is back, it would not
                // repeat the announcements it has made since. If this shard is the late one, it learns next that the
                // node is unsynced.
                if from == cx.layout.shard || !cx.links.is_up(node) {
                    self.table.remove_node(cx, now, inbox, node);
                }
            }
            LeadershipMessage::OwnersLost { peer } => self.lose_owners(cx, now, inbox, dist, peer),
            LeadershipMessage::Frame { from, frame } => {
                if let Some(host) = &mut cx.host {
                    host.receive(now, from, frame);
                }
            }
        }
    }

    /// Follows an announcement of the shard `from` of this node, and passes it on to the peers of this shard.
    fn announce(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        from: ShardId,
        announcement: Announcement,
    ) {
        match announcement {
            Announcement::Leads { range, term } => {
                if from == cx.layout.shard {
                    inbox.table_mut(cx, range).expect_owners(now);
                    inbox.table_mut(cx, range).review_owners(now, self.graces.at(cx, now, range));
                }
                self.follow(cx, now, inbox, NodeIdx::HERE, announcement);
                self.announcer.announce(cx, self.table.changes(), range, term);
            }
            Announcement::Ends { range, .. } => {
                self.follow(cx, now, inbox, NodeIdx::HERE, announcement);
                cx.out.send(from, LeadershipMessage::Ended { range });
                self.announcer.pass_on(cx, announcement);
            }
            Announcement::Hold { .. } | Announcement::Release { .. } => {
                self.announcer.pass_on(cx, announcement);
                self.follow(cx, now, inbox, NodeIdx::HERE, announcement);
            }
        }
    }

    /// Follows an announcement of a node, which may be this one.
    pub(crate) fn follow(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        node: NodeIdx,
        announcement: Announcement,
    ) {
        match announcement {
            Announcement::Leads { range, term } => self.table.add(cx, now, inbox, range, node, term),
            Announcement::Ends { range, term } => self.table.remove(cx, now, inbox, range, node, term),
            Announcement::Hold { range, round } => self.hold(now, inbox, range, node, round),
            Announcement::Release { range } => self.holds.release(range, node),
        }
    }

    /// Waits for the connections of a peer to reattach.
    fn lose_owners(
        &self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
        peer: Peer,
    ) {
        let is_lost = |conn: ConnRef| (conn.node, conn.shard) == (peer.node, peer.shard);
        let is_dead = cx.links.nodes().get(peer.node).is_none();
        for range in self.lifecycle.ranges_with_table(cx.layout) {
            let graces = self.graces.at(cx, now, range);
            inbox.call(cx, dist, range, |table, _, effects| {
                table.lose_owners(now, is_lost, effects);
                if is_dead {
                    table.review_owners(now, graces);
                }
            });
        }
    }

    /// Takes the notice of a peer whose link arrives at this shard.
    pub(crate) fn receive_notice(&mut self, cx: &mut Context, peer: Peer, notice: Notice) {
        match notice {
            Notice::Follows => self.announcer.handle_follows(peer),
            Notice::Settled { range, round } => self.holds.peer_settled(peer, range, round),
            notice => {
                if let Some(node) = cx.links.nodes().get(peer.node) {
                    cx.out.broadcast(LeadershipMessage::Notice { node: node.id, nonce: node.nonce, notice });
                }
            }
        }
    }

    pub(crate) fn set_nodes(&mut self, cx: &Context, now: Instant, inbox: &mut InboxService, before: &Nodes) {
        let nodes = cx.links.nodes();
        self.balancer.set_nodes(now, before, nodes);
        self.table.set_nodes(nodes);
        if self.graces.set_nodes(now, before, &cx.links) {
            for range in self.lifecycle.ranges_with_table(cx.layout) {
                inbox.table_mut(cx, range).review_owners(now, self.graces.at(cx, now, range));
            }
        }
    }

    /// A node is declared dead. Its owners are lost only with its links: if this shard is late, they may be back.
    pub(crate) fn remove_node(&mut self, cx: &mut Context, node: NodeIdx) {
        self.announcer.remove_peers(|peer| peer.node == node);
        cx.out.broadcast(LeadershipMessage::Forget { node });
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
        self.announcer.remove_peers(|other| other == peer);
        cx.out.broadcast(LeadershipMessage::OwnersLost { peer });
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        if self.has_loaded() {
            return Some(Instant::default());
        }
        let check = self.has_transfers().then_some(self.check_at);
        earlier(check, Some(self.balancer.next_timeout()))
    }

    pub(crate) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
    ) {
        if self.balancer.next_timeout() <= now {
            inbox.clock_steps.forget_old(cx, now);
        }
        self.balancer.handle_timeout(cx, now, inbox, dist, self.table.unled(), self.lifecycle.ranges_led(cx.layout));
    }

    pub(crate) fn validate(&self, cx: &Context, inbox: &InboxService) {
        self.table.validate();
        let served = cx.layout.local_ranges().filter(|&range| inbox.serves(cx, range));
        assert!(served.eq(self.lifecycle.ranges_led(cx.layout)), "a range is served exactly while it is led");
        let mut open = self.lifecycle.ranges_with_table(cx.layout);
        assert!(!open.any(|range| self.cleanup.is_ending(range)), "a leadership ends before the next one begins");
    }

    pub(crate) fn describe(&self) -> String {
        format!("unled {:?}, {}", self.table.unled_ranges().collect::<Vec<_>>(), self.lifecycle.describe())
    }
}
