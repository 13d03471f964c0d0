//! Dist, the routing table from topic filters to subscribers.
//!
//! Each shard has one section of the node's routes, and a cache of matches for its own publishers.
//! [`bifro_range::dist`] explains where a route is, and why a cache never misses a subscription after its SUBACK.
//!
//! # Why a publish after SUBACK matches on every node
//! The routes of replicated sessions belong to their [`ranges`]. All others belong to their node: each shard
//! [`exports`] them to every live node. The other node [`imports`] a route like one of its own clients, and confirms it
//! when none of its caches contradicts it. Only then is SUBACK sent ([`additions`]).
//!
//! A link that ends may have lost routes. So a node is *unsynced* until each of its shards has sent all routes over
//! its current link, and any message may concern it. A subscriber does not wait for a node whose link has lapsed,
//! because that node counts this one as unsynced. It waits for a dead node until its [lease](super::leases) is over.

mod additions;
mod answers;
mod exports;
mod imports;
mod message;
mod ranges;

pub(crate) use additions::{Added, Requester};
pub(crate) use message::DistMessage;
pub(crate) use ranges::{Note, RangeEvent, RangeMessage, RangeRoutes, Reply, Request, route_requests};

use super::context::{Context, Layout};
use super::leases::Grants;
use additions::Additions;
use answers::Answers;
use bifro_core::ids::{ReqId, ShardId, TenantIdx};
use bifro_core::limits::{MATCH_CACHE_BUDGET_PARTS, MATCH_CACHE_BYTES_MAX};
use bifro_core::metrics::ShardMetrics;
use bifro_core::ports::{Matches, Receiver};
use bifro_core::time::Instant;
use bifro_range::TenantKeyRef;
use bifro_range::dist::{Answer, DistEffect, MatchCache, Progress, Questions, RouteFilter, RouteSection};
use bifro_range::inbox::InboxRoute;
use exports::Exports;
use imports::Imports;
use ranges::Ranges;
use std::rc::Rc;
use std::sync::Arc;

/// Memory of a route in its section and at its receiver, without the filter.
const ROUTE_BYTES: usize = 300;
/// Copies of the filter that a route keeps in memory.
const FILTER_COPIES: usize = 4;

/// A tenant's filter, with its group if it has one.
pub(crate) type RouteKey = (TenantIdx, Arc<RouteFilter>);

/// Sorts routes from a hash table, in the simulator only. Any order is correct, but runs must be repeatable.
fn sort_for_replay<T>(cx: &Context, routes: &mut [T], key: impl Fn(&T) -> (&RouteKey, u32)) {
    if cx.is_simulated() {
        routes.sort_by_cached_key(|route| {
            let ((tenant, filter), nth) = key(route);
            (tenant.0, filter.filter.clone(), filter.group.as_ref().map(|it| (it.name.clone(), it.ordered)), nth)
        });
    }
}

/// One receiver of one filter.
#[derive(Clone, Debug)]
pub struct Route {
    pub(crate) tenant: TenantIdx,
    pub(crate) filter: Arc<RouteFilter>,
    pub(crate) receiver: Receiver,
}

impl From<InboxRoute<'_>> for Route {
    fn from(route: InboxRoute<'_>) -> Self {
        let filter = Arc::new(RouteFilter::from_parts(route.filter, route.group));
        Self { tenant: route.tenant, filter, receiver: route.receiver }
    }
}

impl Route {
    /// Removes the route from the sections of this node. Other nodes keep it.
    pub(crate) fn remove_here(&self, cx: &mut Context) {
        for section in self.sections(&cx.layout) {
            cx.out.send(section, DistMessage::RemoveRoute(self.clone()));
        }
    }

    /// Notifies the sections whether the client of this group member is disconnected.
    pub(crate) fn mark(&self, cx: &mut Context, is_away: bool) {
        for section in self.sections(&cx.layout) {
            cx.out.send(section, DistMessage::Mark { route: self.clone(), is_away });
        }
    }

    /// The shards whose sections need the route.
    fn sections(&self, layout: &Layout) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        match layout.spread().owner_of(self.tenant, &self.filter.filter) {
            Some(ShardId(owner)) => (owner..owner + 1).map(ShardId),
            None => (0..layout.shards).map(ShardId),
        }
    }

    fn key(&self) -> RouteKey {
        (self.tenant, self.filter.clone())
    }

    fn bytes(&self) -> u64 {
        (ROUTE_BYTES + FILTER_COPIES * self.filter.filter.len()) as u64
    }
}

/// One shard's part of dist.
pub(crate) struct DistService {
    section: RouteSection,
    cache: MatchCache,
    answers: Answers,
    additions: Additions,
    /// None if inboxes are not replicated.
    ranges: Option<Box<RangeRoutes>>,
    exports: Exports,
    imports: Imports,
    grants: Grants,
}

impl DistService {
    pub(crate) fn new(layout: &Layout) -> Self {
        Self {
            section: RouteSection::new(layout.spread()),
            cache: MatchCache::new(MATCH_CACHE_BYTES_MAX),
            answers: Answers::default(),
            additions: Additions::default(),
            ranges: None,
            exports: Exports::default(),
            imports: Imports::default(),
            grants: Grants::default(),
        }
    }

    /// From now on, the routes of persistent sessions belong to their ranges.
    pub(crate) fn replicate(&mut self, ranges: RangeRoutes) {
        self.ranges = Some(Box::new(ranges));
    }

    /// None if inboxes are not replicated.
    pub(crate) fn ranges<'a>(&'a mut self, cx: &'a mut Context) -> Option<Ranges<'a>> {
        Some(self.ranges.as_mut()?.with(cx, &mut self.additions))
    }

    #[inline]
    pub(crate) fn pop_range_event(&mut self) -> Option<RangeEvent> {
        self.ranges.as_mut()?.pop_event()
    }

    pub(crate) fn next_range_timeout(&self) -> Option<Instant> {
        self.ranges.as_ref()?.next_timeout()
    }

    pub(crate) const fn exports(&self) -> &Exports {
        &self.exports
    }

    pub(crate) const fn imports(&self) -> &Imports {
        &self.imports
    }

    pub(crate) const fn imports_mut(&mut self) -> &mut Imports {
        &mut self.imports
    }

    pub(crate) const fn grants(&self) -> &Grants {
        &self.grants
    }

    pub(crate) const fn grants_mut(&mut self) -> &mut Grants {
        &mut self.grants
    }

    pub(crate) fn set_memory_budget(&mut self, bytes: u64) {
        let part = usize::try_from(bytes).unwrap_or(usize::MAX) / MATCH_CACHE_BUDGET_PARTS;
        self.cache.set_bytes_max(part.min(MATCH_CACHE_BYTES_MAX));
    }

    /// The receivers of a topic, if they are cached.
    #[inline]
    pub(crate) fn matches(&mut self, cx: &Context, tenant: TenantIdx, topic: &str) -> Option<Rc<Matches>> {
        let found = self.cache.matches(TenantKeyRef { tenant, name: topic }).cloned();
        let counter = if found.is_some() { &cx.metrics.match_cache_hits } else { &cx.metrics.match_cache_misses };
        counter.add(1);
        found
    }

    /// Asks the topic's sections, unless an earlier request for the topic is still open.
    pub(crate) fn request_matches(&mut self, cx: &mut Context, req: ReqId, tenant: TenantIdx, topic: &str) {
        self.answers.expect(req);
        let questions = self.cache.ask(TenantKeyRef { tenant, name: topic }, req, cx.layout.spread());
        send_questions(cx, tenant, questions);
    }

    /// Handles a message. Returns the addition that it completes, if any.
    #[must_use]
    pub(crate) fn handle(&mut self, cx: &mut Context, from: ShardId, message: DistMessage) -> Option<Added> {
        let mut effects = Vec::new();
        match message {
            DistMessage::AddRoute { token, route, is_admitted } => {
                let Route { tenant, filter, receiver } = &route;
                let is_owned_for_another = from != cx.layout.shard && route.sections(&cx.layout).len() == 1;
                if is_owned_for_another && self.section.hand_over(from, token, *tenant, filter, *receiver, &mut effects)
                {
                    cx.out.send(from, DistMessage::KeepRoute { token, route });
                } else {
                    self.add_to_section(cx, from, token, &route, is_admitted, &mut effects);
                }
            }
            DistMessage::KeepRoute { token, route } => {
                self.await_overflow(token);
                if !self.add_to_section(cx, cx.layout.shard, token, &route, true, &mut effects) {
                    cx.out.send(from, DistMessage::Released { tenant: route.tenant, route: route.filter });
                }
            }
            DistMessage::RouteAdded { token, result } => return self.section_answered(cx, token, result),
            DistMessage::RemoveRoute(route) => {
                if !self.remove_from_section(cx, &route, &mut effects)
                    && self.section.has_overflow(from, route.tenant, &route.filter)
                {
                    cx.out.send(from, DistMessage::RemoveKept(route));
                }
            }
            DistMessage::RemoveKept(route) => {
                if self.remove_from_section(cx, &route, &mut effects) {
                    cx.out.send(from, DistMessage::Released { tenant: route.tenant, route: route.filter });
                }
            }
            DistMessage::Released { tenant, route } => self.section.released(from, tenant, &route),
            DistMessage::Mark { route, is_away } => {
                self.section.mark(route.tenant, &route.filter, route.receiver, is_away, &mut effects);
            }
            DistMessage::Forget { tenant, route, ack } => {
                let interested = self.cache.forget(tenant, &route.filter);
                if let Some(ack) = ack {
                    cx.out.send(from, DistMessage::Forgotten { tenant, ack, interested });
                }
            }
            DistMessage::Forgotten { tenant, ack, interested } => {
                self.section.forgotten(from, tenant, ack, interested, &mut effects);
            }
            DistMessage::MatchTopic { tenant, question } => {
                let steps = self.section.match_topic(from, tenant, question, &mut effects);
                cx.tenants.get(tenant).inspect(|tenant| tenant.quota.note_match(steps));
            }
            DistMessage::TopicMatched { tenant, answer } => self.take_answer(cx, from, tenant, *answer),
        }
        carry_out(cx, effects);
        None
    }

    /// Returns whether the route is new.
    fn add_to_section(
        &mut self,
        cx: &Context,
        requester: ShardId,
        token: u32,
        route: &Route,
        is_admitted: bool,
        effects: &mut Vec<DistEffect>,
    ) -> bool {
        let limit = cx.tenants.get(route.tenant).map_or(0, |tenant| tenant.settings.shared_group_members_max);
        let members_max = if is_admitted { u32::MAX } else { limit };
        let before = self.section.routes();
        self.section.add(requester, token, route.tenant, &route.filter, route.receiver, members_max, effects);
        let added = self.section.routes() - before;
        count_route_bytes(cx, route.tenant, 0, route.bytes() * added);
        added > 0
    }

    /// Returns whether the route was there.
    fn remove_from_section(&mut self, cx: &Context, route: &Route, effects: &mut Vec<DistEffect>) -> bool {
        let before = self.section.routes();
        self.section.remove(route.tenant, &route.filter, route.receiver, effects);
        let removed = before - self.section.routes();
        count_route_bytes(cx, route.tenant, route.bytes() * removed, 0);
        removed > 0
    }

    fn take_answer(&mut self, cx: &mut Context, from: ShardId, tenant: TenantIdx, answer: Answer) {
        match self.cache.answered(tenant, from, answer) {
            Progress::Open(questions) => send_questions(cx, tenant, questions),
            Progress::Done { matches, waiting, late } => {
                for req in waiting {
                    self.answers.finish(req, matches.clone());
                }
                while let Some(completion) = self.answers.pop() {
                    cx.out.complete(completion);
                }
                if let Some((topic, requests)) = late {
                    for req in requests {
                        self.request_matches(cx, req, tenant, &topic);
                    }
                }
            }
        }
    }

    pub(crate) fn update_metrics(&self, metrics: &ShardMetrics) {
        metrics.match_cache_bytes.set(self.cache.bytes() as u64);
        metrics.routes.set(self.section.routes());
    }

    pub(crate) fn validate(&self, cx: &Context) {
        self.section.validate();
        self.cache.validate();
        self.exports.validate();
        self.validate_additions(cx);
    }

    #[cfg(test)]
    pub(crate) const fn section(&self) -> &RouteSection {
        &self.section
    }

    pub(crate) fn describe(&self) -> String {
        let ranges = self.ranges.as_ref().map(|ranges| ranges.describe()).unwrap_or_default();
        format!("{}; {ranges}", self.additions.describe())
    }
}

fn count_route_bytes(cx: &Context, tenant: TenantIdx, removed: u64, added: u64) {
    cx.metrics.route_bytes.add(added.wrapping_sub(removed));
    if let Some(tenant) = cx.tenants.get(tenant) {
        tenant.quota.recount_filters(removed, added);
    }
}

fn send_questions(cx: &mut Context, tenant: TenantIdx, questions: Questions) {
    for (section, question) in questions {
        cx.out.send(section, DistMessage::MatchTopic { tenant, question });
    }
}

fn carry_out(cx: &mut Context, effects: Vec<DistEffect>) {
    for effect in effects {
        let (to, message) = match effect {
            DistEffect::Forget { shard, tenant, route, ack } => (shard, DistMessage::Forget { tenant, route, ack }),
            DistEffect::Added { shard, token, result } => (shard, DistMessage::RouteAdded { token, result }),
            DistEffect::Matched { shard, tenant, answer } => (shard, DistMessage::TopicMatched { tenant, answer }),
        };
        cx.out.send(to, message);
    }
}
