//! The copy of a range's routes, and its way into the sections.
//!
//! A route counts only when its section has published it. Sections answer in any order. So
//! changes are grouped into *steps*, and what follows from a step happens after all earlier steps.

use super::Env;
use super::attesting::Attestation;
use crate::FindTenant;
use crate::context::Context;
use crate::dist::{Requester, remove_here};
use bifro_core::ids::{RangeIdx, TenantIdx};
use bifro_core::ports::{Completion, Receiver};
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
use bifro_range::dist::{PackedRoute, Route, RouteFilter, RouteSet, difference, digest_of};
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// What follows from a step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Then {
    Opened { term: u64 },
    Changed { watch: u32, seq: u64 },
    Fetched { fetch: u32 },
    Granted { at: Instant },
    Attested(Attestation),
}

/// What becomes of routes that another copy does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Surplus {
    Remove,
    /// The other copy may be the older one.
    Keep,
}

/// The indexes of the tenants that routes have named.
pub(super) struct Tenants {
    known: HashMap<TenantName, TenantIdx>,
    find: FindTenant,
}

impl Tenants {
    pub(super) fn new(find: FindTenant) -> Self {
        Self { known: HashMap::new(), find }
    }

    fn index_of(&mut self, cx: &mut Context, name: &str) -> TenantIdx {
        if let Some(&idx) = self.known.get(name) {
            return idx;
        }
        let tenant = (self.find)(name);
        cx.out.complete(Completion::TenantFound { name: tenant.name.clone() });
        self.known.insert(name.into(), tenant.idx);
        tenant.idx
    }
}

#[derive(Debug)]
pub(super) struct Copy {
    range: RangeIdx,
    routes: RouteSet,
    /// For each step that has ended, its routes that are not in their sections yet.
    steps: VecDeque<(usize, Then)>,
    /// The number of the first of `steps`.
    first_step: u32,
    /// Routes added in the step that has not ended.
    added: usize,
    /// The digest of another copy whose routes were all fetched, and are all still here.
    includes: Option<u64>,
}

impl Copy {
    pub(super) fn new(range: RangeIdx, seed: u64) -> Self {
        Self { range, routes: RouteSet::new(seed), steps: VecDeque::new(), first_step: 0, added: 0, includes: None }
    }

    pub(super) const fn routes(&self) -> &RouteSet {
        &self.routes
    }

    /// For the leader, whose table changes the sections itself.
    pub(super) const fn routes_mut(&mut self) -> &mut RouteSet {
        &mut self.routes
    }

    /// The digests of the buckets; none if a copy with `digest` is equal.
    pub(super) fn digests_for(&self, digest: u64) -> Vec<u64> {
        if digest == self.routes.digest() { Vec::new() } else { self.routes.digests() }
    }

    /// The buckets in which a copy with these digests may have routes that this one lacks.
    pub(super) fn lacking(&self, digests: &[u64]) -> Vec<u8> {
        if self.includes == Some(digest_of(digests)) { Vec::new() } else { self.routes.differing(digests) }
    }

    /// Records that all routes of a copy with this digest are here. A copy with further routes never becomes equal to
    /// it, and would fetch the same buckets for every lease.
    pub(super) const fn set_includes(&mut self, digest: u64) {
        self.includes = Some(digest);
    }

    /// Adds a route. The caller must end the step before it returns.
    pub(super) fn add(&mut self, env: &mut Env<'_>, record: &[u8]) {
        if self.routes.insert(record) {
            self.install(env, record);
        }
    }

    pub(super) fn remove(&mut self, env: &mut Env<'_>, record: &[u8]) {
        if self.routes.remove(record) {
            self.includes = None;
            let route = self.route_of(env, record);
            remove_here(env.cx, route);
        }
    }

    /// Adds the routes of another copy's bucket. The caller must end the step before it returns.
    pub(super) fn take_bucket(&mut self, env: &mut Env<'_>, number: u8, other: &[u8], surplus: Surplus) {
        let own = self.routes.bucket(number).to_vec();
        if surplus == Surplus::Remove {
            difference(&own, other).into_iter().for_each(|record| self.remove(env, record));
        }
        for record in difference(other, &own) {
            self.routes.push(record);
            self.install(env, record);
        }
    }

    /// Adds the routes of another set. The caller must end the step before it returns.
    pub(super) fn take_set(&mut self, env: &mut Env<'_>, other: &RouteSet, surplus: Surplus) {
        for number in self.routes.differing(&other.digests()) {
            self.take_bucket(env, number, other.bucket(number), surplus);
        }
    }

    /// Returns the number of routes that the step has added.
    pub(super) fn end_step(&mut self, then: Then) -> usize {
        self.steps.push_back((self.added, then));
        std::mem::take(&mut self.added)
    }

    pub(super) fn route_added(&mut self, step: u32) {
        self.steps[step.wrapping_sub(self.first_step) as usize].0 -= 1;
    }

    /// What follows from the oldest step, if all its routes are in their sections.
    pub(super) fn pop_step(&mut self) -> Option<Then> {
        let (_, then) = self.steps.pop_front_if(|(open, _)| *open == 0)?;
        self.first_step = self.first_step.wrapping_add(1);
        Some(then)
    }

    fn install(&mut self, env: &mut Env<'_>, record: &[u8]) {
        let step = self.first_step.wrapping_add(self.steps.len() as u32);
        let route = self.route_of(env, record);
        env.additions.begin(env.cx, Requester::Copy { range: self.range, step }, route);
        self.added += 1;
    }

    fn route_of(&self, env: &mut Env<'_>, record: &[u8]) -> Route {
        let route = PackedRoute::read(record).expect("records are checked when they arrive");
        let receiver = Receiver::Inbox { range: self.range, inbox: route.inbox, subscription: route.subscription };
        let filter = Arc::new(RouteFilter::from_parts(route.filter, route.group));
        Route { tenant: env.common.tenants.index_of(env.cx, route.tenant), filter, receiver }
    }
}
