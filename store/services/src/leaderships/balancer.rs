//! Moves replicas and leaderships of the ranges that this shard leads, as [`placement`](super::placement) plans it.
//!
//! A transfer waits for the broadcasts of its range, and holds other messages meanwhile. So a shard on which broadcasts
//! wait tells all shards of the cluster, and their leaders stay where they are.

use super::Notice;
use super::allowance::Allowance;
use super::distances::{Distances, Proximity};
use super::placement::{
    LAG_MAX, Move, attainable, hosts, is_placed, leader_order, next_step, preferred_leader, trusted_lag, wanted,
};
use super::stop::Stop;
use super::transfers::{Transfers, Urgency};
use super::warmth::{self, ColdNodes};
use crate::context::Context;
use crate::dist::DistService;
use crate::inbox::InboxService;
use crate::ranges::inbox_id;
use crate::small::SmallSet;
use bifro_core::ids::{NodeId, RangeId, RangeIdx};
use bifro_core::nodes::{Node, Nodes, State};
use bifro_core::spread::Spread;
use bifro_core::time::Instant;
use bifro_core::timing::{
    FANOUT_REPORT_INTERVAL, FANOUT_REPORT_LASTS, JOINS_GATHERED_FOR, LEADERS_BALANCED_AFTER, PLACEMENT_INTERVAL,
    VOTERS_KEPT_FOR, ZONE_KNOWN_WITHIN,
};
use bifro_store::host::Host;
use bifro_store::wal::Space;
use std::time::Duration;

/// Decides when replicas and leaderships move.
#[derive(Debug, Default)]
pub(crate) struct Balancer {
    run_at: Instant,
    nodes_changed_at: Instant,
    /// When a node last began to accept replicas.
    joined_at: Instant,
    /// When this shard may next report its broadcasts.
    report_at: Instant,
    /// When the last report of broadcasts, from any shard of the cluster, lapses.
    fans_out_until: Instant,
    pub(super) cold: ColdNodes,
    pub(crate) distances: Distances,
    pub(crate) transfers: Transfers,
    stop: Option<Stop>,
    /// Ranges that an operator wants this node to lead, until a node joins, leaves or changes.
    pinned: SmallSet<RangeIdx>,
}

impl Balancer {
    pub(crate) fn set_pinned(&mut self, range: RangeIdx, is_pinned: bool) {
        if is_pinned {
            self.pinned.insert(range);
        } else {
            self.pinned.remove(&range);
        }
    }

    pub(super) fn set_nodes(&mut self, now: Instant, before: &Nodes, nodes: &Nodes) {
        self.run_at = now;
        if before.state != nodes.state
            || before.others != nodes.others
            || before.members != nodes.members
            || before.spread != nodes.spread
        {
            self.nodes_changed_at = now;
            self.pinned = SmallSet::default();
        }
        let known = before.hosts();
        if nodes.hosts().iter().any(|host| known.binary_search(host).is_err()) {
            self.joined_at = now;
        }
    }

    pub(super) fn run_soon(&mut self) {
        self.run_at = Instant::default();
    }

    /// Some shard of the cluster has reported broadcasts.
    pub(super) fn handle_fanout(&mut self, now: Instant) {
        self.fans_out_until = now + FANOUT_REPORT_LASTS;
    }

    /// Whether transfers wait for broadcasts. Those of a draining node do not, because the next pause may never come.
    pub(crate) fn waits_for_fanouts(&self, now: Instant, nodes: &Nodes) -> bool {
        now < self.fans_out_until && !nodes.my_duties().is_draining
    }

    fn report_fanout(&mut self, cx: &mut Context, now: Instant) {
        self.report_at = now + FANOUT_REPORT_INTERVAL;
        // This shard gets its own message only after the run that may follow.
        self.handle_fanout(now);
        Notice::FansOut.send_to_all(cx);
    }

    pub(super) const fn next_timeout(&self) -> Instant {
        self.run_at
    }

    /// Takes at most one step for each range in `led`, if a run is due. `unled` counts the ranges without a leader.
    ///
    /// It also reports broadcasts. That needs no timer, because each of their steps is a timeout of the services.
    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &InboxService,
        dist: &mut DistService,
        unled: usize,
        led: impl Iterator<Item = RangeIdx>,
    ) {
        if self.report_at <= now && inbox.fanouts.len() > 0 {
            self.report_fanout(cx, now);
        }
        if self.run_at > now {
            return;
        }
        self.run_at = now + PLACEMENT_INTERVAL;
        warmth::report(cx, dist, self.stop.is_some());
        self.distances.handle_timeout(cx, now);
        // A range may have come to this node after its last wave.
        self.begin_wave(cx, now, inbox);
        if is_slow(cx) {
            // Clients already wait for these ranges, so all may move at once. A draining node would pass them on.
            for (range, heir) in
                heirs(cx, now, &self.cold, &self.distances, |node| node.is_well && !node.duties.is_draining)
            {
                self.transfers.begin(now, range, heir, Urgency::Immediate);
            }
        }
        let led = led.map(|range| (range, inbox.table(cx, range).totals().inboxes)).collect();
        self.place(cx, now, unled, led);
        self.count_replicas(cx);
    }

    /// `led` has each range with the number of its sessions.
    fn place(&mut self, cx: &mut Context, now: Instant, unled: usize, led: Vec<(RangeIdx, u64)>) {
        let Some(host) = &mut cx.host else { return };
        let nodes = cx.links.nodes();
        let lives = |node: NodeId| node == nodes.me || nodes.lives(node);
        let is_well = |node: NodeId| nodes.is_well(node) && !self.cold.contains(now, node);
        // A transfer would prolong the wait for another leader.
        let is_stable = unled == 0 && now.since(self.nodes_changed_at) >= LEADERS_BALANCED_AFTER;
        let filling = led.iter().filter(|&&(range, _)| is_filling(host, nodes, inbox_id(range))).count();
        let mut allowance = self.allowance(now, nodes, led.len(), filling);
        let (mut moving, mut degraded, mut fragile, mut critical) = (0, 0, 0, 0);
        for (range, sessions) in led {
            let id = inbox_id(range);
            let Some(members) = host.membership(id) else { continue };
            let hosts = hosts(nodes, members);
            let wanted = wanted(id, &hosts, &nodes.spread);
            moving += u64::from(!is_placed(members, &wanted));
            degraded += u64::from(!members.voters.iter().all(|voter| lives(*voter)));
            let counts = |node| lives(node) && host.is_complete_on(id, node);
            fragile += u64::from(!nodes.spread.survives_another(&members.voters, counts));
            // This count keeps sick nodes in the cluster, so a sick node's own incomplete replicas must not raise it.
            critical += u64::from(!Spread::default().survives_another(&members.voters, lives));
            // A zone that is not known yet would send replicas the wrong way.
            let is_early = now.since(self.nodes_changed_at) < ZONE_KNOWN_WITHIN;
            if nodes.spread.is_partial(&hosts) && (is_early || hosts.iter().any(|&host| nodes.may_come(host))) {
                continue;
            }
            let lag = |node: NodeId| trusted_lag(nodes, node, host.lag(id, node));
            let target = attainable(members, &wanted, &hosts, &nodes.spread, lives);
            let proximity = |node| self.distances.proximity(node, &members.voters);
            let suits = |node| is_well(node) && proximity(node) != Proximity::Far;
            let mut step = next_step(nodes.me, members, &target, &nodes.spread, lag, suits);
            if step.is_none() && is_stable && !self.pinned.contains(&range) {
                let order = leader_order(id, wanted);
                step = preferred_leader(nodes.me, members, &order, lag, is_well, proximity).map(Move::Transfer);
            }
            let stays = self.transfers.has_declined(now, range) && !nodes.my_duties().is_draining;
            let waits = |step: &Move| matches!(step, Move::Transfer(to) if stays || self.cold.contains(now, *to));
            if let Some(step) = step.filter(|step| !waits(step) && allowance.take(step, members, sessions)) {
                execute(host, &mut self.transfers, now, nodes, range, &step);
            }
        }
        cx.metrics.ranges_moving.set(moving);
        cx.metrics.ranges_degraded.set(degraded);
        cx.metrics.ranges_fragile.set(fragile);
        cx.metrics.ranges_critical.set(critical);
    }

    fn count_replicas(&self, cx: &Context) {
        let Some(host) = &cx.host else { return };
        let held = || cx.layout.local_ranges().map(inbox_id).filter(|&id| host.has_replica(id));
        cx.metrics.ranges_held.set(held().count() as u64);
        let (me, memberships) = (cx.links.nodes().me, held().filter_map(|id| host.membership(id)));
        let far = memberships
            .filter(|it| it.is_voter(me) && self.distances.proximity(me, &it.voters) != Proximity::Near)
            .count();
        if far > 0 && cx.metrics.ranges_distant.read() == 0 {
            tracing::info!(
                ranges = far,
                "this node is far from the other replicas, so nearer nodes are preferred as leaders"
            );
        }
        cx.metrics.ranges_distant.set(far as u64);
    }

    fn allowance(&self, now: Instant, nodes: &Nodes, led: usize, filling: usize) -> Allowance {
        let mut allowance = Allowance::new(led, filling);
        if self.waits_for_fanouts(now, nodes) || self.transfers.is_resting(now) && !nodes.my_duties().is_draining {
            allowance.forbid_transfers();
        }
        if now.since(self.joined_at) < JOINS_GATHERED_FOR {
            allowance.forbid_filling();
        }
        if now.since(self.nodes_changed_at) < VOTERS_KEPT_FOR {
            allowance.forbid_weakening();
        }
        allowance
    }

    /// Begins to give all leaderships away, because the node must end `within` this time.
    pub(crate) fn begin_stop(&mut self, cx: &Context, now: Instant, inbox: &InboxService, within: Duration) {
        self.stop.get_or_insert_with(|| Stop::new(now, within));
        self.run_soon();
        self.begin_wave(cx, now, inbox);
    }

    pub(super) fn is_transferring(&self) -> bool {
        !self.transfers.is_empty() || self.stop.as_ref().is_some_and(Stop::has_more)
    }

    pub(super) fn advance_transfers(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        is_calm: bool,
    ) {
        self.begin_wave(cx, now, inbox);
        if self.stop.is_none() {
            self.transfers.cancel_to_leaving(cx, inbox);
        }
        let may_begin = is_calm || self.is_hurried(now);
        self.transfers.advance(cx, now, inbox, may_begin);
    }

    /// Whether a stop moves all remaining ranges at once: time is short, or each wave would be a failure of its own.
    fn is_hurried(&self, now: Instant) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.is_late(now) || self.transfers.is_resting(now))
    }

    /// Queues the next transfers of a node that stops, if the last ones are over.
    fn begin_wave(&mut self, cx: &Context, now: Instant, inbox: &InboxService) {
        let is_hurried = self.is_hurried(now);
        let Some(stop) = self.stop.as_mut().filter(|_| is_hurried || self.transfers.is_empty()) else { return };
        let sessions = |range| if inbox.serves(cx, range) { inbox.table(cx, range).totals().inboxes } else { 0 };
        let led =
            heirs(cx, now, &self.cold, &self.distances, |_| true).map(|(range, heir)| (range, heir, sessions(range)));
        for (range, heir) in stop.next_wave(led, cx.layout.shards, is_hurried) {
            self.transfers.begin(now, range, heir, Urgency::Required);
        }
    }
}

/// Each range that this shard leads, with a voter that `may_lead`. It prefers healthy nodes, then those that are nearly
/// up to date, then near ones, then warm ones.
fn heirs(
    cx: &Context,
    now: Instant,
    cold: &ColdNodes,
    distances: &Distances,
    may_lead: fn(&Node) -> bool,
) -> impl Iterator<Item = (RangeIdx, NodeId)> {
    cx.layout.local_ranges().filter_map(move |range| {
        let (host, id) = (cx.host.as_ref()?, inbox_id(range));
        let members = host.membership(id)?;
        let voters = cx.links.nodes().others.iter().filter(|node| members.is_voter(node.id) && may_lead(node));
        // Only a leader knows lags, so a range that is led elsewhere has no candidates.
        let candidates = voters.filter_map(|node| {
            let lag = host.lag(id, node.id)?;
            Some((
                !node.is_well,
                lag > LAG_MAX,
                distances.proximity(node.id, &members.voters),
                cold.contains(now, node.id),
                lag,
                node.id,
            ))
        });
        // Without a candidate, the other voters hold an election once this node stops responding.
        candidates.min().map(|(.., heir)| (range, heir))
    })
}

/// Whether this node should lead nothing. The shard knows of a full disk before the verdict arrives. For a stalled
/// disk it needs the verdict, because the disks of the other nodes may be stalled too.
pub(crate) fn is_slow(cx: &Context) -> bool {
    cx.links.nodes().state == State::Slow || cx.host.as_ref().is_some_and(|host| host.space() == Space::Short)
}

/// Whether a range has a healthy learner that is still far behind.
fn is_filling(host: &Host, nodes: &Nodes, id: RangeId) -> bool {
    let is_behind = |node: &NodeId| nodes.is_well(*node) && host.lag(id, *node).is_none_or(|lag| lag > LAG_MAX);
    host.membership(id).is_some_and(|members| members.learners.iter().any(is_behind))
}

fn execute(host: &mut Host, transfers: &mut Transfers, now: Instant, nodes: &Nodes, range: RangeIdx, step: &Move) {
    let id = inbox_id(range);
    match step {
        _ if transfers.heir(range).is_some() => return,
        Move::Transfer(heir) if nodes.my_duties().is_draining => transfers.begin(now, range, *heir, Urgency::Required),
        Move::Transfer(heir) => transfers.begin(now, range, *heir, Urgency::Optional),
        Move::Change(target) => {
            if let Err(error) = host.change_membership(now, id, target.clone()) {
                // The next run tries again.
                return tracing::debug!(range = %id, ?step, %error, "replicas cannot move yet");
            }
        }
    }
    tracing::info!(range = %id, ?step, "replicas move");
}
