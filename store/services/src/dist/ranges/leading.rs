//! The copy of a range that this node leads. It streams its changes, grants leases, and holds SUBACKs back.
//!
//! An idle Raft group sends no heartbeats, so a leader that was paused does not know that it is replaced. Therefore it
//! asks its voters as often as leases are renewed. Without a recent answer of a majority, it begins no stream and
//! grants no lease. That bounds the time for which its successor has to wait.

use super::coalition::{NodeIds, Replicas};
use super::copy::{Surplus, Then};
use super::holders::Holders;
use super::notes::{Item, Reply, Report};
use super::post::{Post, Sender};
use super::{Env, RELEASE_INTERVAL, Range, RangeEvent, Role, Subscribed};
use crate::context::Context;
use crate::mutation::Mutation;
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeId, NodeIdx, RangeIdx, TenantIdx};
use bifro_core::ports::Receiver;
use bifro_core::time::Instant;
use bifro_core::timing::{EARLIER_LEASES_OVER, ROUTE_LEASE_OVER, ROUTE_LEASE_STALE};
use bifro_raft::Membership;
use bifro_range::dist::{PackedRoute, Route, RouteSet};
use bifro_range::inbox::InboxTable;
use std::collections::VecDeque;

/// Another node that watches the range.
#[derive(Debug)]
struct Watcher {
    id: NodeId,
    sender: Sender,
    watch: u32,
    /// When the leases are over to which an earlier process of that node may have attested.
    counts_from: Instant,
    /// The digest of its copy, until its stream begins.
    asks_with: Option<u64>,
    /// Its request for a lease, until that is granted.
    renews_at: Option<u64>,
    /// The last change that is in its sections.
    installed: Option<u64>,
    /// When the last question was asked to which it has answered that the term is current.
    current_at: Option<Instant>,
    /// The replicas that its last grant has named.
    replicas: Option<Replicas>,
}

impl Watcher {
    fn send(&self, post: &mut Post, range: RangeIdx, item: Item) {
        post.reply(self.sender, range, Reply::Stream { watch: self.watch, item });
    }
}

/// The leases that may outlast a leadership of this node. There are no others, except those from attestations.
#[derive(Debug)]
pub(super) struct Legacy {
    pub(super) term: u64,
    pub(super) holders: Holders,
}

#[derive(Debug, Default)]
pub(super) struct Leading {
    term: u64,
    /// Until then, a node that is not in `holders` may have a lease from an earlier leader.
    unsure_until: Instant,
    /// The nodes with a lease from this leader, and those that watchers have named.
    holders: Holders,
    /// The number of the last change.
    seq: u64,
    /// The last change that a SUBACK has relied on.
    confirmed: u64,
    /// No later leader was elected before this time.
    current_at: Option<Instant>,
    watchers: Vec<Watcher>,
    /// Answers to subscribe requests, each with the last change before it.
    held: VecDeque<(u64, Subscribed)>,
}

impl Leading {
    /// None if this leader does not know all leases yet.
    pub(super) fn into_legacy(mut self, env: &Env<'_>) -> Option<Legacy> {
        self.holders.add(env.common.now, env.cx.links.nodes().me);
        (self.unsure_until <= env.common.now).then_some(Legacy { term: self.term, holders: self.holders })
    }

    pub(super) fn remove_watcher(&mut self, node: NodeIdx) {
        self.watchers.retain(|watcher| watcher.sender.peer.node != node);
    }

    fn watcher_mut(&mut self, node: NodeIdx) -> Option<&mut Watcher> {
        self.watchers.iter_mut().find(|watcher| watcher.sender.peer.node == node)
    }

    /// Whether a majority has confirmed the term lately.
    fn may_grant(&self, env: &Env<'_>) -> bool {
        let now = env.cx.lease_clock.read(env.common.now, ROUTE_LEASE_STALE);
        self.current_at.is_some_and(|at| now < at + ROUTE_LEASE_STALE)
    }

    /// This node, and those watchers that count and have a change.
    fn having(&self, me: NodeId, seq: u64, counts: impl Fn(&Watcher) -> bool) -> NodeIds {
        let watchers = self.watchers.iter().filter(|watcher| watcher.installed >= Some(seq) && counts(watcher));
        watchers.map(|watcher| watcher.id).chain([me]).collect()
    }
}

impl Range {
    /// Makes the copy equal to the table. Returns the number of routes that it has lacked.
    pub(super) fn lead(&mut self, env: &mut Env<'_>, term: u64, table: &InboxTable) -> usize {
        self.end_watch(env);
        env.common.fetches.cancel(|fetch| fetch.range == self.idx);
        let (mut routes, mut record) = (RouteSet::new(env.cx.layout.seed), Vec::new());
        for route in table.routes() {
            pack(env.cx, route.tenant, route.filter, route.group, route.receiver, &mut record);
            routes.push(&record);
        }
        // If a successor was elected during the load, the copy may have routes that only the successor knows.
        let is_replaced = self.term > term || self.attestations.iter().any(|attestation| attestation.term > term);
        self.copy.take_set(env, &routes, if is_replaced { Surplus::Keep } else { Surplus::Remove });
        let lacked = self.copy.end_step(Then::Opened { term });
        self.term = self.term.max(term);
        let unsure_until = env.common.now + EARLIER_LEASES_OVER;
        self.role = Role::Leading(Leading { term, unsure_until, ..Leading::default() });
        self.ask_voters(env);
        lacked
    }

    pub(super) fn change(&mut self, env: &mut Env<'_>, route: &Route, is_added: bool) {
        let group = route.filter.group.as_ref().map(|group| (&*group.name, group.ordered));
        let mut record = Vec::new();
        pack(env.cx, route.tenant, &route.filter.filter, group, route.receiver, &mut record);
        let routes = self.copy.routes_mut();
        let has_changed = if is_added { routes.insert(&record) } else { routes.remove(&record) };
        let (Role::Leading(leading), true) = (&mut self.role, has_changed) else { return };
        leading.seq += 1;
        for watcher in leading.watchers.iter().filter(|watcher| watcher.asks_with.is_none()) {
            let item = Item::Changed { seq: leading.seq, is_added, record: record.clone() };
            watcher.send(&mut env.common.post, self.idx, item);
        }
    }

    pub(super) fn hold(&mut self, env: &mut Env<'_>, answer: Subscribed) {
        if env.cx.is_planted(Mutation::ConfirmOnLeader) {
            return env.common.events.push_back(RangeEvent::Confirmed(answer));
        }
        let Role::Leading(leading) = &mut self.role else { return };
        leading.held.push_back((leading.seq, answer));
        self.release(env);
    }

    pub(super) fn add_watcher(&mut self, env: &mut Env<'_>, sender: Sender, watch: u32, term: u64, digest: u64) {
        let (Role::Leading(leading), Some(node)) = (&mut self.role, env.cx.links.nodes().get(sender.peer.node)) else {
            return;
        };
        let is_known = |watcher: &Watcher| (watcher.sender, watcher.watch) == (sender, watch);
        if leading.term != term || leading.watchers.iter().any(is_known) {
            return;
        }
        let (id, now, asks_with) = (node.id, env.common.now, Some(digest));
        let counts_from = env.cx.links.met_at(node.idx).unwrap_or(now) + ROUTE_LEASE_OVER;
        let watcher = Watcher {
            id,
            sender,
            watch,
            counts_from,
            asks_with,
            renews_at: None,
            installed: None,
            current_at: None,
            replicas: None,
        };
        watcher.send(&mut env.common.post, self.idx, Item::IsTermCurrent { at: now.as_micros() });
        leading.remove_watcher(node.idx);
        leading.watchers.push(watcher);
        self.serve_watchers(env);
    }

    pub(super) fn handle_report(&mut self, env: &mut Env<'_>, sender: Sender, watch: u32, report: Report) {
        let is_it = |watcher: &Watcher| (watcher.sender, watcher.watch) == (sender, watch);
        let found = match &mut self.role {
            Role::Leading(leading) => leading.watchers.iter().position(is_it).map(|at| (leading, at)),
            Role::Idle | Role::Watching(_) => None,
        };
        let Some((leading, at)) = found else {
            return env.common.post.reply(sender, self.idx, Reply::Stream { watch, item: Item::Unknown });
        };
        let watcher = &mut leading.watchers[at];
        match report {
            Report::Preceded { holders } => {
                holders.into_iter().for_each(|holder| leading.holders.add(env.common.now, NodeId(holder)));
                // This node may have attested before a restart, too. It has run since it met the watcher.
                leading.unsure_until = leading.unsure_until.min(watcher.counts_from);
            }
            Report::Installed { seq, holders } => {
                watcher.installed = Some(seq);
                holders.into_iter().for_each(|holder| leading.holders.add(env.common.now, NodeId(holder)));
                self.release(env);
            }
            Report::Renew { at } => {
                watcher.renews_at = Some(at);
                self.serve_watchers(env);
            }
            Report::TermIsCurrent { at } => {
                self.note_term_is_current(env, sender.peer.node, Instant::from_micros(at).min(env.common.now));
            }
        }
    }

    /// A node has answered the question that was asked at `at`.
    pub(super) fn note_term_is_current(&mut self, env: &mut Env<'_>, node: NodeIdx, at: Instant) {
        if let Role::Leading(leading) = &mut self.role
            && let Some(watcher) = leading.watcher_mut(node)
        {
            watcher.current_at = watcher.current_at.max(Some(at));
            self.count_voters(env);
        }
    }

    /// Grants a lease to a watcher that has nothing to learn. Otherwise it returns false, and the grant is a note.
    pub(super) fn grant_unchanged(&mut self, env: &mut Env<'_>, node: NodeIdx, at: u64) -> bool {
        let (Role::Leading(leading), Some(members)) = (&mut self.role, membership(env.cx, self.idx)) else {
            return false;
        };
        let (seq, may_grant) = (leading.seq, leading.may_grant(env));
        let Some(watcher) = leading.watcher_mut(node) else { return false };
        if !may_grant || watcher.installed != Some(seq) || watcher.replicas != Some(members.into()) {
            watcher.renews_at = Some(at);
            self.serve_watchers(env);
            return false;
        }
        let id = watcher.id;
        if !env.cx.is_planted(Mutation::ForgetRenewedHolder) {
            leading.holders.add(env.common.now, id);
        }
        true
    }

    pub(super) fn ask_voters(&mut self, env: &mut Env<'_>) {
        let (Role::Leading(leading), Some(members)) = (&self.role, membership(env.cx, self.idx)) else { return };
        for watcher in leading.watchers.iter().filter(|watcher| members.is_voter(watcher.id)) {
            env.common.post.renewal(watcher.sender.peer.node).ask_term(&env.cx.layout, self.idx);
        }
        if !env.common.coalition.replicas(self.idx).is_some_and(|known| known.are(members)) {
            let replicas = members.into();
            self.set_replicas(env, replicas);
        }
        self.count_voters(env);
        self.release(env);
    }

    /// Extends the leader's own lease as far as a majority has confirmed its term.
    fn count_voters(&mut self, env: &mut Env<'_>) {
        let (Role::Leading(leading), Some(members)) = (&mut self.role, membership(env.cx, self.idx)) else { return };
        let (me, now) = (env.cx.links.nodes().me, env.common.now);
        let is_assumed = env.cx.is_planted(Mutation::GrantWithoutVoters);
        let of_watcher = |id| leading.watchers.iter().filter(|it| it.id == id).filter_map(|it| it.current_at).max();
        let current_at =
            members.reached_by_quorum(|id| if id == me || is_assumed { Some(now) } else { of_watcher(id) });
        if let Some(at) = current_at.filter(|_| current_at > leading.current_at) {
            leading.current_at = current_at;
            self.take_grant(at);
            self.serve_watchers(env);
        }
    }

    /// Begins the streams and grants the leases that were asked for, if the term was confirmed lately.
    fn serve_watchers(&mut self, env: &mut Env<'_>) {
        let (Role::Leading(leading), Some(members)) = (&mut self.role, membership(env.cx, self.idx)) else { return };
        if !leading.may_grant(env) {
            return;
        }
        for watcher in &mut leading.watchers {
            if let Some(digest) = watcher.asks_with.take() {
                let item = Item::Digests { seq: leading.seq, digests: self.copy.digests_for(digest) };
                watcher.send(&mut env.common.post, self.idx, item);
            }
            if let Some(at) = watcher.renews_at.take() {
                leading.holders.add(env.common.now, watcher.id);
                let (confirmed, seq, digest) = (leading.confirmed, leading.seq, self.copy.routes().digest());
                let replicas = watcher.replicas.insert(members.into()).clone();
                let item = Item::Granted { at, confirmed, seq, digest, replicas };
                watcher.send(&mut env.common.post, self.idx, item);
            }
        }
    }

    /// Passes on the answers whose subscriptions no node can miss any more.
    pub(super) fn release(&mut self, env: &mut Env<'_>) {
        while let Role::Leading(leading) = &self.role
            && leading.held.front().is_some_and(|&(seq, _)| self.is_confirmed(env, leading, seq))
            && let Role::Leading(leading) = &mut self.role
            && let Some((seq, answer)) = leading.held.pop_front()
        {
            leading.confirmed = seq;
            env.common.events.push_back(RangeEvent::Confirmed(answer));
        }
        if matches!(&self.role, Role::Leading(leading) if !leading.held.is_empty()) {
            env.common.release_at = env.common.release_at.min(env.common.now + RELEASE_INTERVAL);
        }
    }

    /// The three rules of the [parent module](super).
    fn is_confirmed(&self, env: &mut Env<'_>, leading: &Leading, seq: u64) -> bool {
        let (nodes, now) = (env.cx.links.nodes(), env.common.now);
        let mut having = leading.having(nodes.me, seq, |_| true);
        // Each report asks. In a large cluster, counting spares all but the last one a search for every holder.
        if having.len() < leading.holders.at(now).count() {
            return false;
        }
        having.sort_unstable();
        let has_it = |node: NodeId| having.binary_search(&node).is_ok();
        if !leading.holders.at(now).chain(self.holders.at(now)).all(has_it) {
            return false;
        }
        let counted = if nodes.members.iter().all(|member| has_it(member.id)) {
            having
        } else if leading.unsure_until <= now {
            leading.having(nodes.me, seq, |watcher| watcher.counts_from <= now)
        } else {
            return false;
        };
        env.common.coalition.is_reached_by(&counted) || env.cx.is_planted(Mutation::ConfirmWithoutCoalition)
    }
}

fn membership(cx: &Context, range: RangeIdx) -> Option<&Membership> {
    cx.host.as_ref()?.membership(inbox_id(range))
}

fn pack(
    cx: &Context,
    tenant: TenantIdx,
    filter: &str,
    group: Option<(&str, bool)>,
    receiver: Receiver,
    record: &mut Vec<u8>,
) {
    let Receiver::Inbox { inbox, subscription, .. } = receiver else { unreachable!("{receiver:?} is in no range") };
    let tenant = &cx.tenants.get(tenant).expect("every shard knows the tenants of a loaded range").name;
    PackedRoute { tenant, filter, group, inbox, subscription }.write(record);
}
