//! Route leases: for how long a node may assume that it has all routes of another node.
//!
//! SUBACK waits until every other node has confirmed the route, or no longer assumes that it has all routes. A dead
//! node assumes nothing. But a node that is declared dead may be alive, cut off in one direction, and unaware of it.
//! So routes are leased, and the holder's clock ends the lease:
//!
//! ```text
//!   shard r of node A, which grants                      shard s of node B, which holds
//!             │ ◄────────── RenewLease { at: t } ────────────────┤ at t, every ROUTE_LEASE_RENEWAL
//!    at e ≥ t ├──────────── LeaseGranted { at: t } ────────────► │ valid until t + ROUTE_LEASE
//! ```
//! The request comes before the grant, so t ≤ e in true time. If B's clock is at most a tenth slower than A's, the
//! lease is over when A's clock shows e + `ROUTE_LEASE_OVER`, whatever was delayed or paused. That is how long r waits
//! for a node that is declared dead ([`Grants`]). A killed process stops renewing at once, and declaring it dead takes
//! about as long (a probe, then 800 ms of suspicion), so the lease adds no delay then. If B's clock may have stood
//! still, B [gives its leases up](bifro_core::pause).
//!
//! Without a lease, B counts A as *unsynced*: any message may concern A. If A is out of reach, publishers wait for its
//! answer or its death. Short pauses do no harm, because two renewals may be lost.
//!
//! A node that stops *retires* first: it renews nothing, but confirms routes until its leases are over. So nobody waits
//! for them when it has gone.
//!
//! Requests and grants overtake a link's backlog, routes included. A grant says only that r will go on waiting for B.
//! It does not say that earlier routes have arrived: B confirms each, and their SUBACK waits for that.

mod cells;
mod grants;

pub(crate) use cells::LeaseCells;
pub(crate) use cells::RangeCells;
pub(crate) use grants::Grants;

use super::context::Context;
use super::dist::FromImporter;
use super::links::{Links, Peer};
use super::wire::Remote;
use crate::small::extract;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::nodes::Node;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{EARLIER_LEASES_OVER, ROUTE_LEASE, ROUTE_LEASE_RENEWAL};
use cells::CellView;
use litemap::LiteMap;
use std::sync::Arc;

/// When leases of any kind are renewed next. All use the same moments, so that they share wake-ups and datagrams. So do
/// the other nodes, as far as their clocks agree.
pub(crate) fn next_renewal(now: Instant) -> Instant {
    now.next_tick(ROUTE_LEASE_RENEWAL)
}

/// Whether this node has the routes of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncState {
    /// This node has all routes and a valid lease.
    Synced,
    /// This node has the routes of shared groups and a valid lease. It is fetching the other routes.
    Copying,
    /// This node had these routes, but the lease has expired.
    Expired,
    /// Some routes may be missing or out of date.
    Unsynced,
}

impl SyncState {
    pub(crate) const fn has_lease(self) -> bool {
        matches!(self, Self::Synced | Self::Copying)
    }
}

/// A message about leases between the shards of a node.
#[derive(Clone, Copy, Debug)]
pub enum LeaseMessage {
    /// The state of a peer whose link arrives at the sender.
    Report { peer: Peer, state: SyncState },
    /// Asks for a `Report` of each shard of the node that is synced with the receiver.
    Query { node: NodeIdx },
}

#[derive(Debug, Default)]
struct Lease {
    until: Instant,
    /// The latest report to the shards here, if it rests on this lease.
    reported: Option<SyncState>,
}

/// The leases that this shard holds, and which nodes are synced according to all shards here.
#[derive(Debug)]
pub(crate) struct Leases {
    /// The start of the turn, by the lease clock.
    now: Instant,
    /// One for each peer whose link to this shard is up.
    held: LiteMap<Peer, Lease>,
    /// When the first lease of a synced peer ends.
    until: Instant,
    renew_at: Option<Instant>,
    is_retiring: bool,
    /// The latest report about each peer that has a lease.
    reports: LiteMap<Peer, SyncState>,
    cells: CellView,
    unsynced: Vec<NodeIdx>,
    silent: Vec<NodeIdx>,
    /// The unsynced nodes that publishers wait for.
    awaited: Vec<NodeIdx>,
    /// The others, and until when. See [`Self::pass_over`].
    passed_over: LiteMap<NodeIdx, Instant>,
    copying: Vec<NodeIdx>,
    /// See [`Self::is_cut_off`].
    cut_off_until: Option<Instant>,
}

impl Leases {
    pub(crate) fn new(shard: ShardId, cells: Arc<LeaseCells>) -> Self {
        Self {
            now: Instant::default(),
            held: LiteMap::new(),
            until: Instant::NEVER,
            renew_at: None,
            is_retiring: false,
            reports: LiteMap::new(),
            cells: CellView::new(shard, cells),
            unsynced: Vec::new(),
            silent: Vec::new(),
            awaited: Vec::new(),
            passed_over: LiteMap::new(),
            copying: Vec::new(),
            cut_off_until: None,
        }
    }

    /// The cells in which the shards of this node share their leases on ranges.
    pub(crate) fn range_cells(&self, ranges: u16) -> RangeCells {
        self.cells.of_ranges(ranges)
    }

    /// Live nodes whose routes may be incomplete here.
    #[inline]
    pub(crate) fn unsynced(&self) -> &[NodeIdx] {
        &self.unsynced
    }

    /// The unsynced nodes that are known to lack a lease or a link. While another shard reports the loss of one lease,
    /// all of its peers are unsynced for a moment, but the others are not silent.
    pub(crate) fn silent(&self) -> &[NodeIdx] {
        &self.silent
    }

    /// The unsynced nodes that publishers wait for.
    #[inline]
    pub(crate) fn awaited(&self) -> &[NodeIdx] {
        &self.awaited
    }

    /// Nodes that are [`SyncState::Copying`].
    #[inline]
    pub(crate) fn copying(&self) -> &[NodeIdx] {
        &self.copying
    }

    /// Goes by the old routes of a node that is about to return, for as long as a lease lasts. The node must be
    /// [told](super::absences).
    pub(crate) fn pass_over(&mut self, now: Instant, node: NodeIdx) {
        self.passed_over.insert(node, now + ROUTE_LEASE);
    }

    /// Whether this node has just lost its coalition. Its leases on ranges may still run, but it must not use them: it
    /// would acknowledge messages without the healthy nodes, which would then have to disconnect their subscribers.
    #[inline]
    pub(crate) const fn is_cut_off(&self) -> bool {
        self.cut_off_until.is_some()
    }

    pub(crate) fn lose_coalition(&mut self, now: Instant) {
        self.cut_off_until = Some(now + EARLIER_LEASES_OVER);
    }

    pub(crate) const fn regain_coalition(&mut self) {
        self.cut_off_until = None;
    }

    /// Computes [`Self::unsynced`] again. A node is also unsynced while this shard has no link to it: a shard that was
    /// paused learns from its own links that time has passed, whatever the other shards know.
    pub(crate) fn refresh(&mut self, links: &Links) {
        self.cells.read(self.now);
        self.unsynced.clear();
        self.silent.clear();
        self.copying.clear();
        for &Node { idx: node, shards, .. } in &links.nodes().others {
            let [first, end] = [0, shards].map(|shard| {
                let (Ok(at) | Err(at)) = self.reports.find_index(&Peer { node, shard: ShardId(shard) });
                at
            });
            let mut reports = self.reports.as_slice()[first..end].iter();
            let is_silent = reports.clone().count() < shards.into() || !links.is_up(node);
            let is_trusted = reports.clone().all(|(peer, _)| self.cells.trusts(links.arrives_at(*peer)));
            self.silent.extend(is_silent.then_some(node));
            self.unsynced.extend((is_silent || !is_trusted).then_some(node));
            self.copying.extend(reports.any(|(_, state)| *state == SyncState::Copying).then_some(node));
        }
        self.passed_over.retain(|node, until| {
            self.now < *until && (self.unsynced.contains(node) || links.nodes().get(*node).is_none())
        });
        self.awaited = self.unsynced.iter().copied().filter(|node| !self.passed_over.contains_key(node)).collect();
    }

    /// Checks the leases. Returns true if some have expired, in which case reports were sent.
    pub(crate) fn begin_turn(&mut self, cx: &mut Context, now: Instant) -> bool {
        self.now = self.now.max(cx.lease_clock.read(now, ROUTE_LEASE));
        self.cut_off_until.take_if(|until| *until <= now);
        if self.until <= self.now {
            self.expire(cx);
            return true;
        }
        if self.cells.is_stale(self.now) || !self.passed_over.is_empty() {
            self.refresh(&cx.links);
        }
        false
    }

    fn expire(&mut self, cx: &mut Context) {
        let mut expired = Vec::new();
        for (&peer, lease) in &mut self.held {
            if lease.until <= self.now && lease.reported.take().is_some() {
                expired.push(peer);
            }
        }
        for peer in expired {
            self.report(cx, peer, SyncState::Expired);
        }
    }

    pub(crate) fn peer_up(&mut self, cx: &mut Context, now: Instant, peer: Peer) {
        self.renew_at.get_or_insert(next_renewal(now));
        if self.held.insert(peer, Lease::default()).is_some() {
            // The end of the previous link was not reported.
            self.report(cx, peer, SyncState::Unsynced);
        }
        cx.send_remote(peer.via(), None, &Remote::FromImporter(FromImporter::RenewLease { at: now.as_micros() }));
    }

    pub(crate) fn peer_down(&mut self, cx: &mut Context, peer: Peer) {
        self.held.remove(&peer);
        self.report(cx, peer, SyncState::Unsynced);
    }

    /// A node has died. Other shards may learn that later than this one.
    pub(crate) fn remove_node(&mut self, cx: &mut Context, node: NodeIdx) {
        self.reports.retain(|peer, _| peer.node != node);
        let lost = extract(&mut self.held, |peer, _| peer.node == node);
        for (peer, _) in lost.into_iter().filter(|(_, lease)| lease.reported.is_some()) {
            self.report(cx, peer, SyncState::Unsynced);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        earlier(earlier(self.renew_at, self.cut_off_until), Some(self.until).filter(|until| *until < Instant::NEVER))
    }

    /// Lets the leases run out.
    pub(crate) const fn retire(&mut self) {
        self.is_retiring = true;
    }

    /// Asks all peers for a renewal, if that is due.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        if self.renew_at.is_none_or(|at| at > now) {
            return;
        }
        self.renew_at = (!self.held.is_empty()).then_some(next_renewal(now));
        for peer in self.held.keys().filter(|_| !self.is_retiring) {
            cx.send_remote(peer.via(), None, &Remote::FromImporter(FromImporter::RenewLease { at: now.as_micros() }));
        }
    }

    /// A peer has granted the renewal that was requested at `requested_at`.
    pub(crate) fn extend(&mut self, now: Instant, peer: Peer, requested_at: Instant) {
        let Some(lease) = self.held.get_mut(&peer) else { return };
        // The time comes from the peer, so cap it at `now`.
        lease.until = lease.until.max(requested_at.min(now) + ROUTE_LEASE);
        self.publish();
    }

    /// These routes of a peer are in place. That counts only while this shard holds its lease.
    pub(crate) fn set_state(&mut self, cx: &mut Context, peer: Peer, state: SyncState) {
        if let Some(lease) = self.held.get_mut(&peer).filter(|lease| lease.until > self.now)
            && lease.reported.replace(state) != Some(state)
        {
            self.report(cx, peer, state);
        }
    }

    pub(crate) fn handle(&mut self, cx: &mut Context, from: ShardId, message: LeaseMessage) {
        match message {
            LeaseMessage::Report { peer, state } => self.handle_report(&cx.links, from, peer, state),
            LeaseMessage::Query { node } => {
                for (&peer, lease) in self.held.iter().filter(|(peer, _)| peer.node == node) {
                    if let Some(state) = lease.reported {
                        cx.out.send(from, LeaseMessage::Report { peer, state });
                    }
                }
            }
        }
    }

    fn handle_report(&mut self, links: &Links, from: ShardId, peer: Peer, state: SyncState) {
        if state.has_lease() {
            self.reports.insert(peer, state);
        } else {
            self.cells.count_loss_received(from);
            self.reports.remove(&peer);
        }
        self.refresh(links);
    }

    fn report(&mut self, cx: &mut Context, peer: Peer, state: SyncState) {
        if !state.has_lease() {
            self.cells.count_loss_sent();
        }
        cx.out.broadcast(LeaseMessage::Report { peer, state });
        self.publish();
    }

    /// Publishes to the other shards when this shard's reports expire.
    fn publish(&mut self) {
        self.until = self.first_expiry();
        self.cells.publish(self.until);
    }

    fn first_expiry(&self) -> Instant {
        self.held
            .values()
            .filter(|lease| lease.reported.is_some())
            .map(|lease| lease.until)
            .min()
            .unwrap_or(Instant::NEVER)
    }

    pub(crate) fn validate(&self, links: &Links) {
        assert_eq!(self.until, self.first_expiry(), "the published expiry is that of the first lease");
        assert!(self.held.is_empty() || self.renew_at.is_some(), "leases are renewed");
        for node in &links.nodes().others {
            assert!(links.is_up(node.idx) || self.unsynced.contains(&node.idx), "a node without a link is unsynced");
        }
    }
}
