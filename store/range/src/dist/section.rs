//! The routes of one section, and the caches that depend on them.

use super::routes::RouteTable;
use super::{Answer, Question, RouteFilter, Spread};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{ShardId, TenantIdx};
use bifro_core::ports::{PortError, Receiver};
use hashbrown::HashMap;
use slab::Slab;

/// A message from a section to a shard.
#[derive(Debug)]
pub enum DistEffect {
    /// Invalidate all that depends on the filter. If `ack` is set, answer with
    /// [`RouteSection::forgotten`].
    Forget {
        /// The shard of the cache.
        shard: ShardId,
        /// Tenant.
        tenant: TenantIdx,
        /// The filter.
        route: Arc<RouteFilter>,
        /// Identifies the route addition.
        ack: Option<u32>,
    },
    /// The route is in place in this section, and no cache contradicts it.
    Added {
        /// The requester.
        shard: ShardId,
        /// The requester's id for the addition.
        token: u32,
        /// On an error, the section has not stored the route.
        result: Result<(), PortError>,
    },
    /// The answer to a match.
    Matched {
        /// The requester.
        shard: ShardId,
        /// Tenant.
        tenant: TenantIdx,
        /// What this section knows of the topic.
        answer: Box<Answer>,
    },
}

#[derive(Debug)]
struct TenantSection {
    routes: RouteTable,
    /// Shards that may cache or await a match of this tenant. Sorted, so that effects are deterministic.
    interested: BTreeSet<ShardId>,
}

impl TenantSection {
    /// Invalidates a route's topics in all interested caches, without acknowledgements.
    fn forget(&self, tenant: TenantIdx, route: &Arc<RouteFilter>, effects: &mut Vec<DistEffect>) {
        let forget = |&shard| DistEffect::Forget { shard, tenant, route: route.clone(), ack: None };
        effects.extend(self.interested.iter().map(forget));
    }
}

/// A stored route that waits for the caches' acknowledgements.
#[derive(Debug)]
struct Adding {
    shard: ShardId,
    token: u32,
    unacknowledged: usize,
}

/// One section of all tenants' routes.
#[derive(Debug)]
pub struct RouteSection {
    /// A section that is alone is never asked for summaries.
    has_summaries: bool,
    tenants: HashMap<TenantIdx, TenantSection>,
    adding: Slab<Adding>,
    routes: u64,
}

impl RouteSection {
    /// A section without routes.
    pub fn new(spread: Spread) -> Self {
        Self { has_summaries: spread.sections > 1, tenants: HashMap::new(), adding: Slab::new(), routes: 0 }
    }

    /// Routes held.
    pub const fn routes(&self) -> u64 {
        self.routes
    }

    /// Routes stored whose addition some cache has not acknowledged yet.
    pub fn adding(&self) -> usize {
        self.adding.len()
    }

    /// Adds a route for `shard`, which knows the addition as `token`. `members_max` bounds the group, if there is one.
    #[expect(clippy::too_many_arguments, reason = "the request's fields, each of another type")]
    pub fn add(
        &mut self,
        shard: ShardId,
        token: u32,
        tenant: TenantIdx,
        route: &Arc<RouteFilter>,
        receiver: Receiver,
        members_max: u32,
        effects: &mut Vec<DistEffect>,
    ) {
        let routes = &mut self.tenant(tenant).routes;
        let before = routes.len();
        let result = routes.add(route, receiver, members_max);
        self.routes += routes.len() - before;
        match result {
            // An existing route may still have invalidations in flight, so the caches are invalidated again.
            Ok(()) => self.confirm(shard, token, tenant, route, effects),
            Err(_) => effects.push(DistEffect::Added { shard, token, result }),
        }
    }

    /// Like [`Self::add`], but records `shard` as the overflow shard of the route. Returns false, and does nothing,
    /// unless the receiver is a persistent session of a crowded filter. Other receivers are few: one for each shard, or
    /// a group.
    pub fn hand_over(
        &mut self,
        shard: ShardId,
        token: u32,
        tenant: TenantIdx,
        route: &Arc<RouteFilter>,
        receiver: Receiver,
        effects: &mut Vec<DistEffect>,
    ) -> bool {
        let is_handed_over = route.group.is_none()
            && matches!(receiver, Receiver::Inbox { .. })
            && self.tenant(tenant).routes.hand_over(&route.filter, receiver, shard);
        if is_handed_over {
            self.confirm(shard, token, tenant, route, effects);
        }
        is_handed_over
    }

    /// Whether `shard` may keep receivers of this route's filter.
    pub fn has_overflow(&self, shard: ShardId, tenant: TenantIdx, route: &RouteFilter) -> bool {
        let has_overflow = |section: &TenantSection| section.routes.has_overflow(&route.filter, shard);
        route.group.is_none() && self.tenants.get(&tenant).is_some_and(has_overflow)
    }

    /// Records that `shard` has removed a route that it was handed, or was handed one that it had already.
    pub fn released(&mut self, shard: ShardId, tenant: TenantIdx, route: &RouteFilter) {
        if let Some(section) = self.tenants.get_mut(&tenant) {
            section.routes.release(&route.filter, shard);
            self.drop_if_idle(tenant);
        }
    }

    /// Confirms an addition as soon as all interested caches have forgotten its filter.
    fn confirm(
        &mut self,
        shard: ShardId,
        token: u32,
        tenant: TenantIdx,
        route: &Arc<RouteFilter>,
        effects: &mut Vec<DistEffect>,
    ) {
        let section = &self.tenants[&tenant];
        if section.interested.is_empty() {
            effects.push(DistEffect::Added { shard, token, result: Ok(()) });
            return;
        }
        let unacknowledged = section.interested.len();
        let ack = u32::try_from(self.adding.insert(Adding { shard, token, unacknowledged }))
            .expect("fewer than 2^32 routes are being added");
        effects.extend(section.interested.iter().map(|&shard| DistEffect::Forget {
            shard,
            tenant,
            route: route.clone(),
            ack: Some(ack),
        }));
    }

    /// Removes a route.
    pub fn remove(
        &mut self,
        tenant: TenantIdx,
        route: &Arc<RouteFilter>,
        receiver: Receiver,
        effects: &mut Vec<DistEffect>,
    ) {
        let Some(section) = self.tenants.get_mut(&tenant) else { return };
        if !section.routes.remove(route, receiver) {
            return;
        }
        self.routes -= 1;
        section.forget(tenant, route, effects);
        self.drop_if_idle(tenant);
    }

    /// Records whether the client of a group member is disconnected.
    pub fn mark(
        &mut self,
        tenant: TenantIdx,
        route: &Arc<RouteFilter>,
        member: Receiver,
        is_away: bool,
        effects: &mut Vec<DistEffect>,
    ) {
        let Some(section) = self.tenants.get_mut(&tenant) else { return };
        if section.routes.mark(route, member, is_away) {
            section.forget(tenant, route, effects);
        }
    }

    /// Handles a cache's acknowledgement for the addition `ack`. The cache is `interested` if it holds or awaits other
    /// topics.
    pub fn forgotten(
        &mut self,
        shard: ShardId,
        tenant: TenantIdx,
        ack: u32,
        interested: bool,
        effects: &mut Vec<DistEffect>,
    ) {
        if !interested && let Some(section) = self.tenants.get_mut(&tenant) {
            section.interested.remove(&shard);
            self.drop_if_idle(tenant);
        }
        let Some(adding) = self.adding.get_mut(ack as usize) else { return };
        adding.unacknowledged -= 1;
        if adding.unacknowledged == 0 {
            let Adding { shard, token, .. } = self.adding.remove(ack as usize);
            effects.push(DistEffect::Added { shard, token, result: Ok(()) });
        }
    }

    /// Answers the cache of `shard`, which is interested from now on. Returns the steps that the search took.
    pub fn match_topic(
        &mut self,
        shard: ShardId,
        tenant: TenantIdx,
        question: Question,
        effects: &mut Vec<DistEffect>,
    ) -> usize {
        let Question { topic, is_first, prefixes } = question;
        let TenantSection { routes, interested } = self.tenant(tenant);
        interested.insert(shard);
        let (matches, overflows, steps) = routes.matches(&topic, is_first);
        let summaries = prefixes.into_iter().map(|length| (length, routes.summary(&topic[..length]))).collect();
        let answer = Box::new(Answer { topic, matches, overflows, summaries });
        effects.push(DistEffect::Matched { shard, tenant, answer });
        steps
    }

    /// The members of one group. The result is not cached.
    #[cfg(test)]
    pub(super) fn match_group(
        &self,
        tenant: TenantIdx,
        route: &RouteFilter,
    ) -> Option<Arc<bifro_core::ports::GroupMatch>> {
        self.tenants.get(&tenant)?.routes.group(route)
    }

    /// Checks the invariants. For tests and the simulator.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        self.tenants.values().for_each(|section| section.routes.validate());
        assert_eq!(self.routes, self.tenants.values().map(|section| section.routes.len()).sum::<u64>());
        assert!(self.adding.iter().all(|(_, adding)| adding.unacknowledged > 0), "an open addition waits for a cache");
    }

    fn tenant(&mut self, tenant: TenantIdx) -> &mut TenantSection {
        let new = || TenantSection { routes: RouteTable::new(self.has_summaries), interested: BTreeSet::new() };
        self.tenants.entry(tenant).or_insert_with(new)
    }

    fn drop_if_idle(&mut self, tenant: TenantIdx) {
        let idle = |section: &TenantSection| section.routes.is_empty() && section.interested.is_empty();
        if self.tenants.get(&tenant).is_some_and(idle) {
            self.tenants.remove(&tenant);
        }
    }
}
