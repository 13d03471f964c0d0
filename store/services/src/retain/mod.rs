//! Retained messages.
//!
//! A topic's message is in one range. [`searches`] ask the shards whose [`summary`] may have a match, and each of these
//! finds the ranges in its index of [`branches`]. Payloads that are not in use are on disk only ([`paging`]).
//!
//! In a cluster, each node with the retain role is a *retain node*: it has all messages, and [`replication`] keeps the
//! copies equal. A node without the role sends [`lookups`] to a retain node, which [serves them](requests).
//!
//! Retain nodes that meet make [comparisons](anti_entropy), in [`steps`]. Meanwhile, searches may have to wait for
//! [`freshness`]. The loss of a node causes [`repeats`]. Old deletions are known by the [`horizon`].

mod anti_entropy;
mod branches;
mod conversion;
mod freshness;
mod horizon;
mod lookups;
mod message;
mod paging;
mod ranges;
mod remote;
mod repeats;
mod replication;
mod requests;
mod searches;
mod steps;
mod summary;

#[cfg(test)]
pub(super) use anti_entropy::{STEP_BYTES, STEP_TOPICS};
pub(crate) use message::{ReplicaAnswer, ReplicaRequest, RetainMessage};
pub(crate) use summary::Summaries;

use super::blobs::{self, Need, Waiter};
use super::context::{Context, Layout};
use super::ranges::RangeSet;
use super::wire::Remote;
use crate::small::SmallSet;
use anti_entropy::Comparison;
use bifro_core::admin::{Reply, RetainedScan, Slice, Versioned};
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::nodes::{Node, Nodes};
use bifro_core::ports::{Completion, Flush, RetainAnswer, RetainRequest, RetainWrite};
use bifro_core::roles::Roles;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::retain::{FindLimits, Replica, RetainEffect, RetainTable};
use branches::Branches;
use conversion::Conversion;
use freshness::Freshness;
use litemap::LiteMap;
use lookups::Lookups;
use message::{Offer, Progress};
use paging::Paging;
use ranges::SearchBudget;
use replication::Replication;
use requests::{RemoteRequests, remote_request_of};
use searches::Searches;
use std::collections::VecDeque;
use steps::Steps;

/// Searches that have waited and are begun in one turn.
pub(super) const RELEASED_PER_TURN: usize = if cfg!(test) { 2 } else { 64 };

/// Takes one slice of an operator's list.
type ListReply = Reply<Slice<Versioned, Box<str>>>;

/// One shard's part of the retain service.
pub(crate) struct RetainService {
    pub(crate) ranges: RangeSet<RetainTable, 5>,
    branches: Branches,
    summaries: Summaries,
    budget: SearchBudget,
    paging: Paging,
    conversion: Conversion,
    /// When the postponed changes of all ranges are written.
    flush_at: Option<Instant>,
    searches: Searches,
    pub(crate) replication: Replication,
    lookups: Lookups,
    pub(crate) requests: RemoteRequests,
    comparisons: LiteMap<NodeIdx, Comparison>,
    /// Nodes whose comparison has finished, while that link is up.
    compared: SmallSet<NodeIdx>,
    /// When comparisons are repeated.
    repeat_at: Option<Instant>,
    /// When the ranges next note with which nodes they are in step.
    in_step_due_at: Instant,
    steps: Steps,
    freshness: Freshness,
    /// Searches that wait until the ranges are fresh, oldest first, and the shards that have sent them. They wait here
    /// and not there, because only this shard knows whether it has merged all that was fetched.
    held: VecDeque<(ShardId, RetainMessage)>,
    /// Lists of operators and backups that wait for the same.
    held_lists: Vec<(RetainedScan, ListReply)>,
    /// Scratch space, empty between calls.
    effects: Vec<RetainEffect>,
}

impl RetainService {
    pub(crate) fn new(layout: &Layout, summaries: Summaries) -> Self {
        Self {
            ranges: RangeSet::new(layout.local_ranges().map(|range| (range, RetainTable::default())), ranges::figures),
            branches: Branches::new(layout.seed, summaries.of(layout.shard).clone()),
            summaries,
            budget: SearchBudget::default(),
            paging: Paging::default(),
            conversion: Conversion::default(),
            flush_at: None,
            searches: Searches::default(),
            replication: Replication::default(),
            lookups: Lookups::default(),
            requests: RemoteRequests::default(),
            comparisons: LiteMap::new(),
            compared: SmallSet::default(),
            repeat_at: None,
            in_step_due_at: Instant::default(),
            steps: Steps::default(),
            freshness: Freshness::default(),
            held: VecDeque::new(),
            held_lists: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Takes a request of the driver.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        now: Instant,
        req: ReqId,
        tenant: &TenantCtx,
        request: RetainRequest,
    ) {
        match request {
            request if !cx.links.has_role(Roles::RETAIN) => self.lookups.start(cx, now, req, tenant.idx, request),
            RetainRequest::Set(write) => send_set(cx, req, tenant, write),
            RetainRequest::Find { filter, rest: None } => {
                self.start_search(cx, now, req, tenant, &filter, FindLimits::of(&tenant.settings));
            }
            RetainRequest::Find { filter, rest: Some(rest) } => {
                self.searches.resume(cx, req, tenant.idx, filter.into(), &rest);
            }
        }
    }

    pub(crate) fn handle(&mut self, cx: &mut Context, now: Instant, from: ShardId, message: RetainMessage) {
        let is_search = matches!(message, RetainMessage::Find { .. } | RetainMessage::FindAll { .. });
        if is_search && now < self.freshness.fresh_at() {
            self.held.push_back((from, message));
        } else {
            self.execute(cx, now, from, message);
        }
    }

    /// Answers a list when the ranges are fresh, so that a backup gets no deleted messages. A node that knows no other
    /// retain node answers at once.
    pub(crate) fn list_when_fresh(&mut self, cx: &mut Context, now: Instant, scan: RetainedScan, reply: ListReply) {
        if now < self.freshness.fresh_at() && retain_nodes(cx.links.nodes()).next().is_some() {
            self.held_lists.push((scan, reply));
        } else {
            self.list(cx, now, &scan, reply);
        }
    }

    /// Begins some of the searches that have waited, if the ranges are fresh.
    fn release_searches(&mut self, cx: &mut Context, now: Instant) {
        if self.freshness.fresh_at() <= now {
            for (scan, reply) in std::mem::take(&mut self.held_lists) {
                self.list(cx, now, &scan, reply);
            }
            for _ in 0..RELEASED_PER_TURN {
                let Some((from, search)) = self.held.pop_front() else { return };
                self.execute(cx, now, from, search);
            }
        }
    }

    fn execute(&mut self, cx: &mut Context, now: Instant, from: ShardId, message: RetainMessage) {
        let to = |req| ReplyTo { node: NodeIdx::HERE, shard: from, announcement: 0, req };
        match message {
            RetainMessage::Set { req, range, tenant, write } => self.store(cx, now, to(req), (range, tenant), &write),
            RetainMessage::Answer { req, answer } => self.reply(cx, now, req, answer),
            RetainMessage::Merge { req, range, tenant, replica, flush } => {
                self.merge(cx, now, req.map(to), (range, tenant), replica, flush)
            }
            RetainMessage::Merged { req } => self.replication.handle_merged(cx, req),
            RetainMessage::Compare { peer, generation, range, theirs, digests } => {
                let buckets = self.table(cx, range).digests().differing(&digests);
                if !buckets.is_empty() {
                    // The peer's next link begins its own comparison.
                    let (generation, answer) = (Some(generation), ReplicaAnswer::Differing { range: theirs, buckets });
                    cx.out.send(from, RetainMessage::ToPeer { peer, generation, tenant: None, answer });
                }
            }
            RetainMessage::ToPeer { peer, generation, tenant, answer } => {
                if generation.is_none_or(|generation| generation == cx.links.generation(peer)) {
                    cx.send_remote(peer.via(), tenant, &Remote::ReplicaAnswer(answer));
                }
            }
            RetainMessage::Progress { peer, progress } => {
                if progress == Progress::Finished && self.freshness.has_finished((peer, from)) {
                    self.repeat_as_hub(cx, now);
                }
                self.freshness.note(&cx.links, now, (peer, from), progress);
                if let Progress::Step(step) = progress {
                    cx.out.send(from, RetainMessage::Stepped { peer, step });
                }
            }
            RetainMessage::Stepped { peer, step } => self.steps.confirm(cx, peer, step),
            RetainMessage::Offered { peer, range, tenant, offers } => {
                self.answer_offers(cx, (from, peer), (range, tenant), offers);
            }
            RetainMessage::Find { req, range, find, is_later } => {
                self.read(cx, now, range, |table, effects| match is_later {
                    true => table.find_later(to(req), *find),
                    false => table.find(now, to(req), *find, effects),
                });
            }
            RetainMessage::FindAll { req, reach, find } => self.search_all(cx, now, to(req), reach, &find),
            RetainMessage::Found { req, ranges, messages, reached } => {
                if let Some(page) = self.searches.handle_found(cx, req, ranges, messages, reached) {
                    self.reply(cx, now, req, page);
                }
            }
        }
    }

    /// Stores another node's change. If nobody waits for it, its blob follows later, and holds up no range.
    fn merge(
        &mut self,
        cx: &mut Context,
        now: Instant,
        to: Option<ReplyTo>,
        (range, tenant): (RangeIdx, TenantIdx),
        replica: Replica,
        flush: Flush,
    ) {
        let message = replica.retained.message.clone();
        if let Some(blob) = message.blob().filter(|_| to.is_none()) {
            blobs::want(cx, blob.clone(), Need::Disk, None, Waiter::Retained);
        }
        self.write(cx, now, range, flush, |table, cx, _, effects| {
            if let Some(tenant) = cx.tenants.get(tenant) {
                table.merge(now, tenant, replica);
            }
            if let Some(to) = to {
                ranges::require_blob(table, &message);
                effects.push(RetainEffect::Merged { to });
            }
        });
    }

    /// The retain nodes that have all messages of this shard, though perhaps not their blobs.
    pub(crate) fn compared<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = NodeIdx> {
        retain_nodes(nodes).map(|node| node.idx).filter(|node| self.compared.contains(node))
    }

    /// Answers the driver, or the node that has asked.
    fn reply(&mut self, cx: &mut Context, now: Instant, req: ReqId, answer: RetainAnswer) {
        match remote_request_of(req) {
            Some(key) => self.requests.answer(cx, now, key, answer),
            None => cx.out.complete(Completion::Retain(req, answer)),
        }
    }

    pub(crate) fn validate(&self, cx: &Context) {
        assert!(self.effects.is_empty(), "all effects are carried out or held");
        self.ranges.validate(RetainTable::validate);
        self.branches.validate(self.ranges.all().iter().map(|range| (range.idx, &range.machine)));
        self.searches.validate();
        self.replication.validate(&cx.links);
        self.lookups.validate(&cx.links);
        let mut compared = self.comparisons.keys().chain(self.compared.iter());
        assert!(compared.all(|&node| cx.links.is_up(node)), "a comparison ends with its link");
    }

    /// Whether no operation is open or planned.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.has_nothing_open() && self.repeat_at.is_none()
    }

    /// Whether no operation is open. A comparison may still be planned for later.
    #[cfg(test)]
    pub(crate) fn has_nothing_open(&self) -> bool {
        let is_compared = self.comparisons.is_empty() && self.steps.is_empty();
        let is_answered = self.searches.is_empty() && self.lookups.is_empty() && self.requests.is_empty();
        is_compared && is_answered && self.replication.is_empty() && self.paging.is_empty()
    }
}

/// The other live nodes that keep retained messages.
fn retain_nodes(nodes: &Nodes) -> impl Iterator<Item = &Node> {
    nodes.others.iter().filter(|node| node.duties.roles.has(Roles::RETAIN))
}

fn send_set(cx: &mut Context, req: ReqId, tenant: &TenantCtx, write: RetainWrite) {
    let range = cx.layout.range_of(tenant, write.retained.message.topic());
    cx.out.send_to_range(range, RetainMessage::Set { req, range, tenant: tenant.idx, write });
}
