//! A subscriber without a persistent session never misses QoS 1 or 2 messages and stays connected.
//!
//! Publishers do not wait for a node that is declared dead. If that node is alive after all, its subscribers have a
//! *gap*. Nobody has kept the messages, so the node disconnects these subscribers. It learns of a gap in two ways:
//!
//! - A shard that has routed such a message without the node *reports* that, first thing on its next link. A node that
//!   is cut off routes none, so it reports nothing, and the clients of the other nodes stay. Within the node's grace,
//!   the services name the filters that were [`Missed`]. Later, the report is for all filters.
//! - A report may never come, because its sender dies or stays out of reach. So a shard that was *absent* (frozen, or
//!   in contact with only a minority) assumes a gap unless all its peers are back within [`REPORTS_AWAITED_FOR`].

use crate::clients::Clients;
use crate::clients::fanout::Route;
use crate::frames;
use crate::hub::peers::{Peers, ShardMessage};
use crate::hub::remotes::Remotes;
use crate::mutation::Mutation;
use crate::publish::Routed;
use bifro_core::absence::{Missed, filter_id, filter_name};
use bifro_core::ids::{NodeIdx, ShardId, Slot};
use bifro_core::message::QoS;
use bifro_core::nodes::{Node, Nodes};
use bifro_core::pause::Pause;
use bifro_core::ports::{ClusterView, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::INBOX_ORPHANED_MAX;
use bifro_mqtt::reason::Reason;
use bifro_services::RangeServices;
use hashbrown::HashMap;
use litemap::LiteMap;
use std::time::Duration;

/// Persistent sessions stay connected for as long without their leader. A longer grace extends both.
const REPORTS_AWAITED_FOR: Duration = INBOX_ORPHANED_MAX;

/// Connections and subscriptions that are checked in one turn.
const CHECKS_PER_TURN: usize = if cfg!(test) { 2 } else { 4_096 };

/// What a shard knows of another process.
#[derive(Debug, Default)]
struct Peer {
    /// What had been routed when the peer was last declared dead.
    routed: Routed,
    /// When the last message was routed without the peer. Every new link repeats it, because a link may lose it.
    bypassed_at: Option<Instant>,
}

/// A peer that may owe this shard a report.
#[derive(Debug)]
struct Awaited {
    until: Instant,
    /// When this shard was last absent during the wait. If it never was, the peer has simply failed.
    absent_at: Option<Instant>,
}

/// The gaps that one shard has caused and suffered.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    peers: LiteMap<NodeIdx, Peer>,
    awaited: LiteMap<NodeIdx, Awaited>,
    /// The last report of each shard, by its own clock. A repetition is ignored, because clocks drift apart.
    reported: LiteMap<(NodeIdx, ShardId), Instant>,
    /// Connections that are not younger than this have a gap.
    ended_at: Instant,
    /// The same for the subscribers of single filters, by their names.
    filters: HashMap<u64, Instant>,
    /// Subscriptions that are not granted yet have a gap too, because it goes on.
    is_open: bool,
    /// The next connection to check.
    place: Option<u32>,
}

impl Gaps {
    /// Call it before the router learns of the change. `is_noted` is asked about each node that returns after messages
    /// were routed without it.
    pub(crate) fn set_nodes(
        &mut self,
        now: Instant,
        before: &Nodes,
        nodes: &Nodes,
        routed: Routed,
        mut is_noted: impl FnMut(&Node) -> bool,
    ) {
        for gone in before.others.iter().filter(|node| nodes.get(node.idx).is_none()) {
            self.peers.entry(gone.idx).or_default().routed = routed;
            // A node that has left routes nothing more. If this shard was absent before, it is awaited already.
            if !nodes.away.left.contains(&gone.id) {
                self.await_report(now, nodes, gone.idx);
            }
        }
        for new in nodes.others.iter().filter(|node| before.get(node.idx).is_none()) {
            let peer = self.peers.entry(new.idx).or_default();
            if peer.routed != routed && !is_noted(new) {
                peer.bypassed_at = Some(routed.last_at);
            }
        }
    }

    fn await_report(&mut self, now: Instant, nodes: &Nodes, node: NodeIdx) -> &mut Awaited {
        self.awaited
            .entry(node)
            .or_insert(Awaited { until: now + REPORTS_AWAITED_FOR.max(nodes.grace), absent_at: None })
    }

    pub(crate) fn handle_pause(&mut self, pause: Pause, nodes: &Nodes) {
        for node in nodes.others.iter().filter(|_| pause.may_be_long()) {
            self.await_report(pause.ended_at, nodes, node.idx).absent_at = Some(pause.ended_at);
        }
    }

    /// Whether a peer may still report on an absence of this shard.
    pub(crate) fn awaits_reports(&self) -> bool {
        self.awaited.values().any(|awaited| awaited.absent_at.is_some())
    }

    /// Returns the end of a gap that must be assumed now.
    fn check_awaited(
        &mut self,
        now: Instant,
        nodes: &Nodes,
        cluster: &ClusterView<'_>,
        silent: &[NodeIdx],
    ) -> Option<Instant> {
        let is_minority_with = |peers: usize| !cluster.are_ranges_known && 2 * (peers + 1) < nodes.members.len();
        // The others declare a node that is cut off dead long before it declares them dead. Only its leases show that.
        if is_minority_with(nodes.others.len().saturating_sub(silent.len())) {
            for &node in cluster.unsynced {
                self.await_report(now, nodes, node).absent_at = Some(now);
            }
        }
        let is_minority = is_minority_with(nodes.others.len());
        let mut assumed = None;
        if is_minority {
            self.awaited.iter_mut().for_each(|(_, awaited)| awaited.absent_at = Some(now));
        }
        self.awaited.retain(|node, awaited| {
            // A report comes before the routes, so a peer that is synced owes none.
            if nodes.get(*node).is_some() {
                return cluster.unsynced.contains(node);
            }
            if awaited.until <= now {
                // Front ends may outnumber the nodes that go on without them.
                let is_cut_off = !cluster.are_ranges_known && lacks_most_stores(nodes);
                assumed = assumed.max(if is_cut_off { Some(now) } else { awaited.absent_at });
            }
            awaited.until > now
        });
        assumed
    }

    /// Begins to disconnect the subscribers of a gap.
    pub(crate) fn begin_closing(&mut self, ended_at: Instant) {
        (self.ended_at, self.place) = (self.ended_at.max(ended_at), Some(0));
    }

    /// Begins to disconnect those who have missed a message.
    pub(crate) fn note_missed(&mut self, now: Instant, missed: &Missed) {
        let Some(filters) = &missed.filters else {
            self.is_open |= now < missed.until;
            return self.begin_closing(missed.until.min(now));
        };
        for &name in filters {
            let until = self.filters.entry(name).or_default();
            (*until, self.place) = (missed.until.max(*until), Some(0));
        }
    }

    /// Whether connections are left to check.
    pub(crate) const fn is_closing(&self) -> bool {
        self.place.is_some()
    }

    /// Tells a node over a new link that messages were routed without it.
    pub(super) fn report(&self, now: Instant, remotes: &mut Remotes, node: NodeIdx) {
        if !Mutation::HideGaps.is_planted()
            && let Some(at) = self.peers.get(&node).and_then(|peer| peer.bypassed_at)
            && let Some(batch) = remotes.batch(Via::To(node))
        {
            frames::put_gap(at, now, batch);
        }
    }

    /// Takes the [report](frames::Frame::Gap) of a shard. The gap has ended `at` a time of that shard's clock, which is
    /// `ended_at` here.
    pub(super) fn receive_report(
        &mut self,
        peers: &mut Peers,
        from: (NodeIdx, ShardId),
        at: Instant,
        ended_at: Instant,
    ) {
        let last = self.reported.insert(from, at);
        if last != Some(at) {
            self.announce(peers, ended_at);
        }
    }

    fn announce(&mut self, peers: &mut Peers, ended_at: Instant) {
        self.begin_closing(ended_at);
        peers.broadcast(|| ShardMessage::Gap(ended_at));
    }

    /// Assumes a gap if reports stay away, and disconnects the next few subscribers that have a gap.
    pub(crate) fn advance(
        &mut self,
        clients: &mut Clients,
        services: &RangeServices,
        peers: &mut Peers,
        nodes: &Nodes,
    ) {
        let cluster = ClusterView { unsynced: services.unsynced(), ..services.cluster() };
        if (!cluster.are_ranges_known || !self.awaited.is_empty())
            && let Some(ended_at) = self.check_awaited(clients.now, nodes, &cluster, services.silent())
        {
            self.announce(peers, ended_at);
        }
        let Some(mut place) = self.place else { return };
        let mut checks = 0;
        while checks < CHECKS_PER_TURN && place < clients.conns.bound() {
            let slot = clients.conns.at(place);
            place += 1;
            checks += 1 + slot.and_then(|slot| clients.conns.get(slot)).map_or(0, |conn| conn.subs.len());
            if let Some(slot) = slot.filter(|slot| self.has_gap(clients, *slot)) {
                clients.metrics.subscribers_bypassed.add(1);
                clients.close(slot, Reason::SERVER_BUSY);
            }
        }
        self.place = (place < clients.conns.bound()).then_some(place);
        if self.place.is_none() {
            (self.ended_at, self.filters, self.is_open) = Default::default();
        }
    }

    /// Persistent sessions have no entries in the fan-out table, and nothing is promised before SUBACK.
    fn has_gap(&self, clients: &Clients, slot: Slot) -> bool {
        let Some(conn) = clients.conns.get(slot) else { return false };
        let (fanout, tenant) = (clients.fanout(), &clients.tenants.ctx(conn.session.tenant()).name);
        let mut gaps = conn.subs.iter().filter_map(|sub| {
            let entry = fanout
                .entry(fanout.place(sub.entry)?)
                .filter(|entry| self.is_open || matches!(entry.route, Route::Added))?;
            entry.subscribers.get(sub.position as usize).filter(|it| it.options.qos != QoS::AtMostOnce)?;
            let name = filter_name(tenant, filter_id(&entry.filter, entry.group.as_deref()));
            Some(self.filters.get(&name).copied().unwrap_or_default().max(self.ended_at))
        });
        conn.session.is_connected() && gaps.any(|ended_at| conn.traffic.since <= ended_at)
    }
}

/// Whether most of the members that store sessions are out of reach.
fn lacks_most_stores(nodes: &Nodes) -> bool {
    let stores = nodes.members.iter().filter(|member| member.duties.roles.has(Roles::INBOX)).map(|member| member.id);
    let missing = stores.clone().filter(|&id| id != nodes.me && nodes.others.iter().all(|node| node.id != id));
    2 * missing.count() > stores.count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::NodeId;
    use bifro_core::nodes::{Member, Node};
    use bifro_core::roles::Duties;

    /// Whether node 0 assumes a gap after the last node has gone. Before that, the `silent` nodes granted no leases,
    /// and all were unsynced, as they are while another shard reports that.
    fn assumes_gap(roles: &[Roles], silent: &[u16], knows_ranges_afterwards: bool) -> bool {
        assumes_gap_after(roles, silent, knows_ranges_afterwards, |_| {})
    }

    fn assumes_gap_after(roles: &[Roles], silent: &[u16], knows_ranges: bool, change: fn(&mut Nodes)) -> bool {
        let member = |(id, &roles)| Member { id: NodeId(id), duties: Duties { roles, ..Duties::default() } };
        let (members, address) = (Vec::from_iter((0..).zip(roles).map(member)), ([127, 0, 0, 1], 1).into());
        let node = |&Member { id, duties }| Node {
            idx: NodeIdx(id.0 as u16),
            id,
            nonce: 0,
            address,
            shards: 1,
            duties,
            is_well: true,
        };
        let before = Nodes { others: members[1..].iter().map(node).collect(), members, ..Nodes::alone(NodeId(0)) };
        let mut after = before.clone();
        after.others.pop();
        change(&mut after);
        let during = ClusterView {
            is_replicated: true,
            are_ranges_led: false,
            are_ranges_known: false,
            leads: &[],
            leads_version: 0,
            transfers: &[],
            unsynced: &Vec::from_iter(before.others.iter().map(|node| node.idx)),
            copying: &[],
            inbox_ranges: 1,
        };
        let (mut gaps, now) = (Gaps::default(), Instant::default());
        let silent = Vec::from_iter(silent.iter().copied().map(NodeIdx));
        assert_eq!(gaps.check_awaited(now, &before, &during, &silent), None);
        gaps.set_nodes(now, &before, &after, Routed::default(), |_| false);
        let later = ClusterView { are_ranges_known: knows_ranges, unsynced: &[], ..during };
        assert_eq!(gaps.check_awaited(now + REPORTS_AWAITED_FOR / 2, &after, &later, &[]), None);
        gaps.check_awaited(now + REPORTS_AWAITED_FOR, &after, &later, &[]).is_some()
    }

    #[test]
    fn a_death_is_a_gap_only_if_most_nodes_were_silent_before() {
        assert!(assumes_gap(&[Roles::INBOX; 3], &[1, 2], true));
        assert!(!assumes_gap(&[Roles::INBOX; 3], &[2], true));
        assert!(!assumes_gap(&[Roles::INBOX; 5], &[3, 4], true));
    }

    #[test]
    fn a_node_that_has_left_is_a_gap_only_if_this_one_was_absent_before() {
        let all_leave = |nodes: &mut Nodes| (nodes.others, nodes.away.left) = (vec![], vec![NodeId(1), NodeId(2)]);
        assert!(!assumes_gap_after(&[Roles::INBOX; 3], &[], false, all_leave));
        assert!(assumes_gap_after(&[Roles::INBOX; 3], &[1, 2], false, all_leave));
        assert!(assumes_gap_after(&[Roles::INBOX; 3], &[], false, |nodes| nodes.others.clear()));
    }

    #[test]
    fn front_ends_that_stay_cut_off_have_a_gap_however_many_they_are() {
        assert!(assumes_gap(&[Roles::MQTT, Roles::MQTT, Roles::INBOX], &[2], false));
        assert!(!assumes_gap(&[Roles::MQTT, Roles::MQTT, Roles::INBOX], &[2], true));
        assert!(!assumes_gap(&[Roles::INBOX; 2], &[1], false));
    }
}
