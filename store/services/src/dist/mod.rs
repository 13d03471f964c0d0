//! Dist, the routing table from topic filters to subscribers.
//!
//! Each shard has one section of the node's [`table`], and can search all of them.
//!
//! # Why a publish after SUBACK matches on every node
//! The routes of replicated sessions belong to their [`ranges`]. All others belong to their node: each shard
//! [`exports`] them to every live node. The other node [`imports`] a route like one of its own clients, and confirms it
//! when all its shards find it. Only then is SUBACK sent ([`additions`]).
//!
//! A link that ends may have lost routes. So a node is *unsynced* until its group members are known again,
//! and publishers wait. While its other routes are copied, it gets every message and nobody waits. A subscriber does
//! not wait for a node whose link has lapsed, because that node counts this one as unsynced. It waits for a dead node
//! until its [lease](super::leases) is over.

mod additions;
mod buckets;
mod exports;
mod imports;
mod message;
mod ranges;
mod table;

pub(crate) use additions::{Added, Requester};
pub(crate) use buckets::Digest;
pub(crate) use message::{DistMessage, FromExporter, FromImporter};
pub(crate) use ranges::{
    Note, RangeEvent, RangeMessage, RangeRoutes, Renewal, Reply, Request, route_renewal, route_requests,
};
pub(crate) use table::RouteCells;

use super::context::{Context, Layout};
use super::leases::Grants;
use additions::Additions;
use bifro_core::ids::{ShardId, TenantIdx};
use bifro_core::time::Instant;
use bifro_mqtt::topic::Root;
use bifro_range::dist::{Route, RouteFilter};
use exports::Exports;
use imports::Imports;
use ranges::Ranges;
use std::sync::Arc;
use table::RouteTable;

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

/// Removes a route from the table of this node. Other nodes keep it.
fn remove_here(cx: &mut Context, route: Route) {
    cx.out.send(owner_of(&cx.layout, &route), DistMessage::RemoveRoute(route));
}

/// Tells the table whether the client of a group member is disconnected.
pub(crate) fn mark(cx: &mut Context, route: Route, is_away: bool) {
    cx.out.send(owner_of(&cx.layout, &route), DistMessage::Mark { route, is_away });
}

/// The shard whose section has a route.
fn owner_of(layout: &Layout, route: &Route) -> ShardId {
    layout.owner_of(Root::new(layout.seed, route.tenant).prefix_of(&route.filter.filter))
}

fn key_of(route: &Route) -> RouteKey {
    (route.tenant, route.filter.clone())
}

/// One shard's part of dist.
pub(crate) struct DistService {
    pub(crate) table: RouteTable,
    /// Answers that wait until the table is published.
    confirmations: Vec<(ShardId, DistMessage)>,
    additions: Additions,
    /// None if inboxes are not replicated.
    ranges: Option<Box<RangeRoutes>>,
    pub(crate) exports: Exports,
    pub(crate) imports: Imports,
    pub(crate) grants: Grants,
}

impl DistService {
    pub(crate) fn new(layout: &Layout, cells: Arc<RouteCells>) -> Self {
        Self {
            table: RouteTable::new(layout, cells),
            confirmations: Vec::new(),
            additions: Additions::default(),
            ranges: None,
            exports: Exports::new(layout.seed),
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

    /// Handles a message. Returns the addition that it completes, if any.
    #[must_use]
    pub(crate) fn handle(&mut self, cx: &mut Context, from: ShardId, message: DistMessage) -> Option<Added> {
        match message {
            DistMessage::AddRoute { token, route, is_admitted } => {
                let answer = DistMessage::RouteAdded { token, result: self.table.add(cx, &route, is_admitted) };
                if self.table.is_published() {
                    cx.out.send(from, answer);
                } else {
                    self.confirmations.push((from, answer));
                }
            }
            DistMessage::RouteAdded { token, result } => return self.owner_answered(cx, token, result),
            DistMessage::RemoveRoute(route) => self.table.remove(cx, &route),
            DistMessage::Mark { route, is_away } => self.table.mark(cx, &route, is_away),
        }
        None
    }

    /// Shows the changes of this shard's section to all shards, and confirms the new routes.
    pub(crate) fn publish(&mut self, cx: &mut Context) {
        self.table.publish(&cx.layout);
        self.confirmations.drain(..).for_each(|(to, answer)| cx.out.send(to, answer));
    }

    pub(crate) fn validate(&self, cx: &Context) {
        self.table.section().validate();
        self.exports.validate(cx);
        self.validate_additions(cx);
    }

    pub(crate) fn describe(&self) -> String {
        let ranges = self.ranges.as_ref().map_or_default(|ranges| ranges.describe());
        format!("{}; {ranges}", self.additions.describe())
    }
}
