//! The routes of persistent sessions belong to their range, and outlive its leaders.
//!
//! Every node has a *copy* of the routes of every range, on the shard that is home to the range. The leader's copy
//! follows its table ([`leading`]). The other nodes *watch* the leader ([`watching`]). They fetch the buckets in which
//! their copies differ ([`fetching`]), and then get each change. So a change of leader costs one comparison of digests.
//!
//! # Why a publish after SUBACK matches on every node
//! A node acknowledges publishes only while it holds a *lease* on every range. The lease says that the copy has every
//! subscription that was confirmed. A lease has one of two sources:
//! - The leader grants it to a copy that has all confirmed changes. It does so only if a majority of the voters has
//!   just said that there is no later term.
//! - If the leader grants nothing, a [`coalition`] of nodes *attests* to the copy ([`attesting`]).
//!
//! The ranges of a shard share their messages for this ([`renewal`]).
//!
//! SUBACK waits until these nodes have the route in their sections:
//! 1. Each node to which this leader has granted a lease that may still run.
//! 2. A coalition. It shares a node with every coalition that attests. If that node had the route when it attested, it
//!    has passed it on. If not, it names the holder of the lease when it confirms the route, and rule 1 includes that
//!    holder.
//! 3. All members, for as long as a lease may run that this leader cannot know of: one from an earlier leader, or one
//!    that a node had attested to before it restarted.
//!
//! Rule 3 costs nothing after a planned transfer. The leader of the term before names all nodes for which it would have
//! waited by rule 1, unless it was still bound by rule 3 itself. It grants no more, and no leader came between the two.

mod attesting;
mod coalition;
mod copy;
mod fetching;
mod holders;
mod leading;
mod notes;
mod post;
mod renewal;
mod watching;

pub(crate) use notes::{Note, Reply, Request};
pub(crate) use post::{RangeMessage, route_requests};
pub(crate) use renewal::{Renewal, route_renewal};

use super::additions::Additions;
use crate::FindTenant;
use crate::context::{Context, Layout};
use crate::inbox::Leader;
use crate::leases::{RangeCells, next_renewal};
use crate::wire::Remote;
use attesting::Attestation;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{self, PortError, Via};
use bifro_core::time::Instant;
use bifro_core::timing::{ROUTE_LEASE, ROUTE_LEASE_RENEWAL, ROUTE_LEASE_STALE};
use bifro_range::ReplyTo;
use bifro_range::dist::Route;
use bifro_range::inbox::InboxTable;
use coalition::Coalition;
use copy::{Copy, Tenants, Then};
use fetching::Fetches;
use holders::Holders;
use leading::{Leading, Legacy};
use post::{Post, Sender};
use std::collections::VecDeque;
use std::time::Duration;
use watching::Watch;

/// How often a SUBACK that is held checks whether the leases that it waits for are over.
const RELEASE_INTERVAL: Duration = Duration::from_millis(25);

/// The answer to a subscribe request.
pub(crate) type Subscribed = (ReplyTo, Result<ports::Subscribed, PortError>);

/// What the caller must pass on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RangeEvent {
    /// The routes of this node's new leadership are in its sections.
    Opened { range: RangeIdx, term: u64 },
    /// No node can miss the subscription any more.
    Confirmed(Subscribed),
}

#[derive(Debug, Default)]
enum Role {
    #[default]
    Idle,
    Watching(Watch),
    Leading(Leading),
}

/// What this node knows of one range.
#[derive(Debug)]
struct Range {
    idx: RangeIdx,
    copy: Copy,
    role: Role,
    /// The announced leader, if it is another node.
    leader: Option<Leader>,
    /// The term of the last leader that the copy has followed.
    term: u64,
    /// The start of the last lease that a leader has granted.
    granted_at: Option<Instant>,
    /// The start of the last lease that a coalition has attested to.
    attested_at: Option<Instant>,
    /// The copy has had a lease, so it has all routes that this node has ever confirmed, also in an earlier process.
    is_based: bool,
    /// The nodes to whose copies this one has attested.
    holders: Holders,
    legacy: Option<Legacy>,
    attestations: Vec<Attestation>,
}

/// What the ranges of a shard share.
struct Common {
    /// The start of the turn.
    now: Instant,
    post: Post,
    coalition: Coalition,
    fetches: Fetches,
    tenants: Tenants,
    cells: RangeCells,
    /// A lease has come late, so other shards may be waiting for it.
    must_wake: bool,
    events: VecDeque<RangeEvent>,
    last_watch: u32,
    /// Requests wait for the next turn. Only its time is surely later than theirs, and leases are counted from it.
    requests: Vec<Asked>,
    renew_at: Instant,
    /// When the held SUBACKs are checked again.
    release_at: Instant,
    /// The node is about to end, and asks for no more leases.
    is_retiring: bool,
}

/// Everything that a [`Range`] uses.
struct Env<'a> {
    cx: &'a mut Context,
    additions: &'a mut Additions,
    common: &'a mut Common,
}

/// What another node has asked.
enum Asked {
    Notes(Sender, Vec<Note<Request>>),
    /// With its link, and the shard where that ends.
    Renewal(Via, ShardId, Renewal),
}

/// The copies of the ranges of one shard.
pub(crate) struct RangeRoutes {
    ranges: Vec<Range>,
    common: Common,
}

impl RangeRoutes {
    pub(crate) fn new(layout: &Layout, find_tenant: FindTenant, cells: RangeCells) -> Self {
        let range = |idx| Range {
            idx,
            copy: Copy::new(idx, layout.seed),
            role: Role::Idle,
            leader: None,
            term: 0,
            granted_at: None,
            attested_at: None,
            is_based: false,
            holders: Holders::default(),
            legacy: None,
            attestations: Vec::new(),
        };
        let common = Common {
            now: Instant::default(),
            post: Post::default(),
            coalition: Coalition::new(layout.ranges),
            fetches: Fetches::default(),
            tenants: Tenants::new(find_tenant),
            cells,
            must_wake: false,
            events: VecDeque::new(),
            last_watch: 0,
            requests: Vec::new(),
            renew_at: Instant::default(),
            release_at: Instant::NEVER,
            is_retiring: false,
        };
        Self { ranges: layout.local_ranges().map(range).collect(), common }
    }

    pub(super) const fn with<'a>(&'a mut self, cx: &'a mut Context, additions: &'a mut Additions) -> Ranges<'a> {
        Ranges { ranges: &mut self.ranges, env: Env { cx, additions, common: &mut self.common } }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let due_at = self.common.renew_at.min(self.common.release_at);
        (!self.ranges.is_empty()).then(|| if self.common.requests.is_empty() { due_at } else { Instant::default() })
    }

    pub(super) fn pop_event(&mut self) -> Option<RangeEvent> {
        self.common.events.pop_front()
    }

    pub(super) fn describe(&self) -> String {
        let one = |Range { idx, role, granted_at, is_based, holders, attestations, copy, .. }: &Range| {
            let digest = copy.routes().digest();
            format!(
                "{idx:?} {role:?}, {digest:x} granted {granted_at:?}, based {is_based}, {holders:?}, {attestations:?}"
            )
        };
        format!("{:?}, {:?}", self.ranges.iter().map(one).collect::<Vec<_>>(), self.common.fetches)
    }
}

/// [`RangeRoutes`], with the rest of the shard at hand.
pub(crate) struct Ranges<'a> {
    ranges: &'a mut Vec<Range>,
    env: Env<'a>,
}

impl Ranges<'_> {
    /// Calls a range, and then does what no longer waits for the sections.
    fn call<T>(&mut self, idx: RangeIdx, call: impl FnOnce(&mut Range, &mut Env<'_>) -> T) -> T {
        let range = &mut self.ranges[self.env.cx.layout.local(idx)];
        let result = call(range, &mut self.env);
        range.advance(&mut self.env);
        result
    }

    /// Answers the requests of the last turn. Returns false if there were none.
    pub(crate) fn begin_turn(&mut self, now: Instant) -> bool {
        self.env.common.now = self.env.common.now.max(now);
        let has_requests = !self.env.common.requests.is_empty();
        if has_requests {
            self.answer_requests();
        }
        has_requests
    }

    #[inline(never)]
    fn answer_requests(&mut self) {
        for asked in std::mem::take(&mut self.env.common.requests) {
            match asked {
                Asked::Notes(sender, notes) => notes.into_iter().for_each(|(range, request)| {
                    self.call(range, |range, env| range.handle_request(env, sender, request));
                }),
                Asked::Renewal(via, arrival, renewal) => self.answer_renewal(via, arrival, &renewal),
            }
        }
    }

    /// Whether this shard has routes to fetch.
    pub(crate) fn is_fetching(&self) -> bool {
        !self.env.common.fetches.is_empty()
    }

    /// Whether this node and its live peers are a [`coalition`].
    pub(crate) fn is_coalition(&mut self, nodes: &Nodes) -> bool {
        let live: Vec<_> = nodes.others.iter().map(|node| node.id).chain([nodes.me]).collect();
        self.env.common.coalition.is_reached_by(&live)
    }

    /// Lets the leases of this node run out. It goes on confirming routes.
    pub(crate) const fn retire(&mut self) {
        self.env.common.is_retiring = true;
    }

    /// Checks the held SUBACKs and renews the leases, if that is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.env.common.now = self.env.common.now.max(now);
        if self.env.common.release_at <= now {
            self.env.common.release_at = Instant::NEVER;
            self.ranges.iter_mut().for_each(|range| range.release(&mut self.env));
        }
        if self.env.common.renew_at > now {
            return;
        }
        self.env.common.renew_at = next_renewal(now);
        for idx in self.env.cx.layout.local_ranges() {
            self.call(idx, Range::renew);
        }
    }

    /// Sends what the turn has produced.
    pub(crate) fn end_turn(&mut self) {
        let Env { cx, common, .. } = &mut self.env;
        common.fetches.send_next(&mut common.post);
        common.post.flush(cx, common.now);
        if std::mem::take(&mut common.must_wake) {
            cx.out.broadcast(RangeMessage::Leased);
        }
    }

    pub(crate) fn handle(&mut self, message: RangeMessage) {
        let Env { cx, common, .. } = &mut self.env;
        match message {
            RangeMessage::Requests { sender, notes } => common.requests.push(Asked::Notes(sender, notes)),
            RangeMessage::Renew { via, arrival, asked } => common.requests.push(Asked::Renewal(via, arrival, asked)),
            RangeMessage::Renewed { via, answer } => cx.send_remote(via, None, &Remote::Renewed(answer)),
            RangeMessage::Replies { peer, notes } => cx.send_remote(peer.via(), None, &Remote::RangeReplies(notes)),
            RangeMessage::Replicas { range, replicas } => common.coalition.set(range, replicas),
            RangeMessage::Leased => {}
        }
    }

    /// Takes the replies of another node. Returns false if one is invalid.
    pub(crate) fn receive_replies(&mut self, node: NodeIdx, notes: Vec<Note<Reply>>) -> bool {
        let layout = self.env.cx.layout;
        let is_here = |range: RangeIdx| range.0 < layout.ranges && layout.home(range) == layout.shard;
        if !notes.iter().all(|(range, reply)| is_here(*range) && reply.is_valid()) {
            return false;
        }
        for (range, reply) in notes {
            self.call(range, |range, env| range.handle_reply(env, node, reply));
        }
        true
    }

    /// Sets the announced leader of a range.
    pub(crate) fn set_leader(&mut self, range: RangeIdx, leader: Option<Leader>) {
        self.call(range, |range, env| range.set_leader(env, leader.filter(|leader| leader.node != NodeIdx::HERE)));
    }

    /// This shard's link to a node has ended.
    pub(crate) fn link_down(&mut self, node: NodeIdx) {
        self.env.common.fetches.cancel(|fetch| fetch.node == node);
    }

    /// A node has died. Its leases still count until they are over.
    pub(crate) fn remove_node(&mut self, node: NodeIdx) {
        self.link_down(node);
        for range in self.ranges.iter_mut() {
            if let Role::Leading(leading) = &mut range.role {
                leading.remove_watcher(node);
            }
        }
    }

    /// This node has loaded a range as its leader. [`RangeEvent::Opened`] follows. Returns the number of routes that
    /// the copy has lacked.
    pub(crate) fn lead(&mut self, term: u64, table: &InboxTable) -> usize {
        self.call(table.range(), |range, env| range.lead(env, term, table))
    }

    /// This node's leadership is over. The routes stay.
    pub(crate) fn step_down(&mut self, range: RangeIdx) {
        self.call(range, |range, env| {
            if let Role::Leading(leading) = std::mem::take(&mut range.role) {
                range.legacy = leading.into_legacy(env);
            }
            range.watch(env);
        });
    }

    /// The table of a range has added or removed a route. The caller changes the sections.
    pub(super) fn change(&mut self, range: RangeIdx, route: &Route, is_added: bool) {
        self.call(range, |range, env| range.change(env, route, is_added));
    }

    /// Holds the answer to a subscribe request back until [`RangeEvent::Confirmed`].
    pub(crate) fn confirm(&mut self, range: RangeIdx, answer: Subscribed) {
        self.call(range, |range, env| range.hold(env, answer));
    }

    /// A route of this step is in all its sections.
    pub(crate) fn route_added(&mut self, range: RangeIdx, step: u32) {
        self.call(range, |range, _| range.copy.route_added(step));
    }
}

impl Range {
    fn handle_request(&mut self, env: &mut Env<'_>, sender: Sender, request: Request) {
        match request {
            Request::Watch { watch, term, digest } => self.add_watcher(env, sender, watch, term, digest),
            Request::Watcher { watch, report } => self.handle_report(env, sender, watch, report),
            Request::Fetch { fetch, buckets } => {
                let buckets = self.first_buckets(env, &buckets);
                env.common.post.reply(sender, self.idx, Reply::Buckets { fetch, buckets });
            }
            Request::Poll { at, digest } => self.attest(env, sender, at, digest),
        }
    }

    fn handle_reply(&mut self, env: &mut Env<'_>, node: NodeIdx, reply: Reply) {
        match reply {
            Reply::Stream { watch, item } => self.handle_item(env, watch, item),
            Reply::Buckets { fetch, buckets } => self.handle_buckets(env, fetch, &buckets),
            Reply::Attested { at, term, digests } => self.handle_attested(env, node, at, term, &digests),
        }
    }

    fn renew(&mut self, env: &mut Env<'_>) {
        match self.role {
            Role::Leading(_) => self.ask_voters(env),
            Role::Idle | Role::Watching(_) => self.renew_watch(env),
        }
        self.poll(env);
    }

    fn advance(&mut self, env: &mut Env<'_>) {
        while let Some(then) = self.copy.pop_step() {
            match then {
                Then::Opened { term } => env.common.events.push_back(RangeEvent::Opened { range: self.idx, term }),
                Then::Changed { watch, seq } => self.change_installed(env, watch, seq),
                Then::Fetched { fetch } => self.fetch_installed(env, fetch),
                Then::Granted { at } => self.extend_lease(env, at),
                Then::Attested(attestation) => self.count_attestation(env, attestation),
            }
        }
    }

    /// A leader has granted the lease that was requested at `at`. It counts when the copy is in the sections.
    fn take_grant(&mut self, at: Instant) {
        self.granted_at = self.granted_at.max(Some(at));
        self.copy.end_step(Then::Granted { at });
    }

    /// Whether a leader has granted a lease lately.
    fn is_granted(&self, now: Instant) -> bool {
        self.granted_at.is_some_and(|at| now < at + ROUTE_LEASE_STALE)
    }

    fn extend_lease(&mut self, env: &mut Env<'_>, from: Instant) {
        self.is_based = true;
        let before = env.common.cells.extend(self.idx, from + ROUTE_LEASE);
        // The turn of another shard may have begun later than this one.
        env.common.must_wake |= before < env.cx.lease_clock.read(env.common.now, ROUTE_LEASE) + ROUTE_LEASE_RENEWAL / 2;
    }
}
