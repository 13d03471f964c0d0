//! Announces the beginning and the end of a leadership to other shards and nodes, and takes in what they announce.

use super::{Peer, Withdrawal};
use crate::services::RangeServices;
use crate::services::cluster::Announced;
use crate::services::message::{Leadership, Message};
use crate::services::wire::Remote;
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::{Receiver, Via};
use bifro_core::time::Instant;
use bifro_core::timing::LINK_LEASE;
use std::collections::btree_map::Entry;

impl RangeServices {
    /// This node leads a range of this shard, and all who live have its routes.
    pub(in crate::services) fn announce_leadership(&mut self, range: RangeIdx, term: u64) {
        for shard in self.all_shards() {
            self.send(shard, Message::Leadership(Leadership::Leads { range, term }));
        }
    }

    /// It does not lead it any more. These are its routes.
    pub(in crate::services) fn abdicate(
        &mut self,
        now: Instant,
        range: RangeIdx,
        term: u64,
        routes: Vec<(Announced, Receiver)>,
    ) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let unconfirmed = usize::from(self.shards);
        leaderships.ending.insert(range, (term, unconfirmed));
        let not_before = now + LINK_LEASE;
        leaderships.withdrawals.push(Withdrawal { range, term, not_before, unconfirmed, routes });
        for shard in self.all_shards() {
            self.send(shard, Message::Leadership(Leadership::Ends { range, term }));
        }
    }

    pub(in crate::services) fn handle_leadership(&mut self, now: Instant, from: ShardId, message: Leadership) {
        match message {
            Leadership::Leads { range, term } => {
                if from == self.shard {
                    self.expect_owners(now, range);
                }
                self.take_announcement(now, range, NodeIdx::HERE, term);
                self.tell_peers(&Remote::Leads { range: range.0, term });
                self.await_followers();
            }
            Leadership::Ends { range, term } => {
                self.end_announcement(now, range, NodeIdx::HERE, term);
                self.tell_peers(&Remote::Ends { range: range.0, term });
                self.send(from, Message::Leadership(Leadership::Ended { range, term }));
                if let Some(leaderships) = &mut self.leaderships {
                    let peers = leaderships.peers.clone();
                    leaderships.unconfirmed.insert((range, term), peers);
                }
                self.confirm_ends();
            }
            Leadership::Ended { range, term } => self.handle_ended(range, term),
            Leadership::Confirmed { range, term } => {
                let withdrawals = self.leaderships.iter_mut().flat_map(|leaderships| &mut leaderships.withdrawals);
                for withdrawal in withdrawals.filter(|of| (of.range, of.term) == (range, term)) {
                    withdrawal.unconfirmed -= 1;
                }
            }
            Leadership::Forget { node } => {
                let is_back = self.cluster.as_ref().is_some_and(|cluster| cluster.is_up(node));
                // Another shard may hear late of a death that was none. What the node has announced since it is back would not be said again. Should
                // this shard be the late one, it is to hear next that nobody has heard the node, and sends it everything.
                if from == self.shard || !is_back {
                    self.drop_announcements(now, node);
                }
                self.send(from, Message::Leadership(Leadership::Forgotten { node }));
            }
            Leadership::Forgotten { node } => self.handle_forgotten(node),
            Leadership::OwnersLost { node, shard } => {
                let is_lost = |conn: ConnRef| conn.node == node && shard.is_none_or(|shard| conn.shard == shard);
                self.lose_owners(now, &is_lost, shard.is_some());
            }
            Leadership::Frame { from, bytes } => self.receive_frame(now, from, &bytes),
        }
    }

    fn tell_peers(&mut self, message: &Remote) {
        let peers: Vec<_> = self.leaderships.iter().flat_map(|leaderships| &leaderships.peers).copied().collect();
        for (node, shard) in peers {
            self.send_remote(Via::From(node, shard), None, message);
        }
    }

    /// Every peer has been told of one more announcement.
    fn await_followers(&mut self) {
        let Some(leaderships) = &mut self.leaderships else { return };
        for &peer in &leaderships.peers {
            *leaderships.unfollowed.entry(peer).or_default() += 1;
        }
    }

    /// A peer has heard of one of them.
    fn hear_follower(&mut self, peer: Peer) {
        let Some(leaderships) = &mut self.leaderships else { return };
        if let Entry::Occupied(mut unheard) = leaderships.unfollowed.entry(peer) {
            *unheard.get_mut() -= 1;
            if *unheard.get() == 0 {
                unheard.remove();
            }
        }
    }

    /// Whether this shard counts on this node for the range.
    pub(in crate::services) fn is_led_here(&self, range: RangeIdx) -> bool {
        self.leaderships.as_ref().is_none_or(|leaderships| {
            leaderships.leader(range).is_some_and(|announcement| announcement.node == NodeIdx::HERE)
        })
    }

    fn handle_ended(&mut self, range: RangeIdx, term: u64) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let Some((of, unanswered)) = leaderships.ending.get_mut(&range) else { return };
        if *of != term {
            return;
        }
        *unanswered -= 1;
        if *unanswered > 0 {
            return;
        }
        leaderships.ending.remove(&range);
        let withdrawal = leaderships.withdrawals.iter().find(|of| (of.range, of.term) == (range, term));
        let routes = withdrawal.map(|withdrawal| withdrawal.routes.clone()).unwrap_or_default();
        for ((tenant, route), receiver) in routes {
            self.remove_from_partitions(tenant, &route, receiver);
        }
        self.begin_leadership_that_waits(range);
    }

    /// Whether a leadership of the range has not ended for all shards here.
    pub(in crate::services) fn is_ending(&self, range: RangeIdx) -> bool {
        self.leaderships.as_ref().is_some_and(|leaderships| leaderships.ending.contains_key(&range))
    }

    /// Tells the ranges' shards of ends that all peers know of.
    fn confirm_ends(&mut self) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let done: Vec<_> =
            leaderships.unconfirmed.iter().filter(|(_, peers)| peers.is_empty()).map(|(&end, _)| end).collect();
        for (range, term) in done {
            if let Some(leaderships) = &mut self.leaderships {
                leaderships.unconfirmed.remove(&(range, term));
            }
            self.send(self.home(range), Message::Leadership(Leadership::Confirmed { range, term }));
        }
    }

    /// Takes back what the other nodes were told of leaderships that have long ended.
    pub(in crate::services) fn withdraw_leaderships(&mut self, now: Instant) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let is_due = |of: &mut Withdrawal| of.unconfirmed == 0 && of.not_before <= now;
        let due: Vec<_> = leaderships.withdrawals.extract_if(.., is_due).collect();
        for ((tenant, route), receiver) in due.into_iter().flat_map(|withdrawal| withdrawal.routes) {
            // Led here again, the range may have the subscription still.
            if !self.has_subscription(receiver) {
                self.withdraw(tenant, &route, receiver);
            }
        }
    }

    /// A node has died: its routes may go when nobody here counts on its announcements. False if they may go at once.
    pub(in crate::services) fn forget_announcements(&mut self, node: NodeIdx) -> bool {
        let sessions = self.sessions_of(node);
        let Some(leaderships) = &mut self.leaderships else { return false };
        let forgetting = leaderships.forgetting.entry(node).or_default();
        // It may have died before, and been back, since the last of them has answered.
        forgetting.unanswered += usize::from(self.shards);
        forgetting.sessions = sessions;
        leaderships.peers.retain(|(of, _)| *of != node);
        leaderships.unfollowed.retain(|(of, _), _| *of != node);
        for peers in leaderships.unconfirmed.values_mut() {
            peers.retain(|(of, _)| *of != node);
        }
        self.confirm_ends();
        // Every shard hears by itself who has died, so each sees to its own ranges.
        self.send(self.shard, Message::Leadership(Leadership::OwnersLost { node, shard: None }));
        for shard in self.all_shards() {
            self.send(shard, Message::Leadership(Leadership::Forget { node }));
        }
        true
    }

    fn handle_forgotten(&mut self, node: NodeIdx) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let Some(forgetting) = leaderships.forgetting.get_mut(&node) else { return };
        forgetting.unanswered -= 1;
        if forgetting.unanswered == 0
            && let Some(forgetting) = leaderships.forgetting.remove(&node)
        {
            self.remove_node(node, Some(&forgetting.sessions));
        }
    }

    /// Nothing that a node has announced to this shard is worth anything any more.
    pub(in crate::services) fn drop_announcements(&mut self, now: Instant, node: NodeIdx) {
        let ranges = self.leaderships.as_ref().map_or(0, |leaderships| leaderships.announcements.len());
        for range in (0..).map(RangeIdx).take(ranges) {
            self.change_announcements(now, range, |announcements| {
                announcements.retain(|announcement| announcement.node != node)
            });
        }
    }

    /// A peer's link arrives: it is told what this node leads.
    pub(in crate::services) fn greet_peer(&mut self, node: NodeIdx, shard: ShardId) {
        if self.leaderships.as_ref().is_some_and(|leaderships| leaderships.peers.contains(&(node, shard))) {
            // Nobody has said yet that its earlier link is over.
            self.lose_peer(node, shard);
        }
        let Some(leaderships) = &mut self.leaderships else { return };
        leaderships.peers.insert((node, shard));
        let led = leaderships.led_here();
        if !led.is_empty() {
            leaderships.unfollowed.insert((node, shard), led.len());
        }
        for (range, term) in led {
            self.send_remote(Via::From(node, shard), None, &Remote::Leads { range: range.0, term });
        }
    }

    /// A peer's link has ended: it will notice, and so will whoever counts on its connections.
    pub(in crate::services) fn lose_peer(&mut self, node: NodeIdx, shard: ShardId) {
        let Some(leaderships) = &mut self.leaderships else { return };
        leaderships.peers.remove(&(node, shard));
        leaderships.unfollowed.remove(&(node, shard));
        for peers in leaderships.unconfirmed.values_mut() {
            peers.remove(&(node, shard));
        }
        self.confirm_ends();
        for to in self.all_shards() {
            self.send(to, Message::Leadership(Leadership::OwnersLost { node, shard: Some(shard) }));
        }
    }

    /// What another node says of who leads. False if nobody says such a thing.
    pub(in crate::services) fn hear_leadership(&mut self, now: Instant, via: Via, message: &Remote) -> bool {
        match (via, message) {
            (Via::To(node), &Remote::Leads { range, term }) => {
                self.take_announcement(now, RangeIdx(range), node, term);
                self.send_remote(via, None, &Remote::Follows);
            }
            (Via::To(node), &Remote::Ends { range, term }) => {
                self.end_announcement(now, RangeIdx(range), node, term);
                self.send_remote(via, None, &Remote::Ended { range, term });
            }
            (Via::From(node, shard), Remote::Follows) => self.hear_follower((node, shard)),
            (Via::From(node, shard), &Remote::Ended { range, term }) => {
                let leaderships = self.leaderships.as_mut();
                let peers =
                    leaderships.and_then(|leaderships| leaderships.unconfirmed.get_mut(&(RangeIdx(range), term)));
                if let Some(peers) = peers {
                    peers.remove(&(node, shard));
                }
                self.confirm_ends();
            }
            _ => return false,
        }
        true
    }
}
