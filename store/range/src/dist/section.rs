//! The routes of one section.

use super::{FilterRoutes, RouteFilter};
use bifro_core::ids::{ShardId, TenantIdx};
use bifro_core::ports::{PortError, Receiver};
use bifro_mqtt::topic::{FilterIndex, Root};

/// The routes of a section. A clone is a snapshot, and costs almost nothing.
pub type Routes = FilterIndex<FilterRoutes>;

/// One section of all tenants' routes. Adding and removing are idempotent, and return whether they changed anything.
#[derive(Debug)]
pub struct RouteSection {
    seed: u64,
    routes: Routes,
    count: u64,
    /// The lowest 16 bits are the shard, so no two sections use the same version.
    last_version: u64,
}

impl RouteSection {
    /// A section without routes. `seed` is that of the [`Root`]s.
    pub fn new(shard: ShardId, seed: u64) -> Self {
        Self { seed, routes: Routes::default(), count: 0, last_version: shard.0.into() }
    }

    /// The present routes.
    pub const fn routes(&self) -> &Routes {
        &self.routes
    }

    /// The number of routes.
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Adds a route.
    ///
    /// # Errors
    /// `QuotaExceeded` if its group has `members_max` members already.
    pub fn add(
        &mut self,
        tenant: TenantIdx,
        route: &RouteFilter,
        receiver: Receiver,
        members_max: u32,
    ) -> Result<bool, PortError> {
        let mut result = Ok(false);
        self.count += u64::from(self.change(tenant, route, |routes| {
            result = routes.add(route, receiver, members_max);
            result == Ok(true)
        }));
        result
    }

    /// Removes a route.
    pub fn remove(&mut self, tenant: TenantIdx, route: &RouteFilter, receiver: Receiver) -> bool {
        let is_removed = self.change(tenant, route, |routes| routes.remove(route, receiver));
        self.count -= u64::from(is_removed);
        is_removed
    }

    /// Records whether the client of a group member is disconnected.
    pub fn mark(&mut self, tenant: TenantIdx, route: &RouteFilter, member: Receiver, is_away: bool) -> bool {
        self.change(tenant, route, |routes| routes.mark(route, member, is_away))
    }

    fn change(
        &mut self,
        tenant: TenantIdx,
        route: &RouteFilter,
        change: impl FnOnce(&mut FilterRoutes) -> bool,
    ) -> bool {
        let before = self.last_version;
        self.routes.update(Root::new(self.seed, tenant), &route.filter, |routes| {
            if change(routes) {
                self.last_version += 1 << u16::BITS;
                routes.set_version(self.last_version);
            }
            !routes.is_empty()
        });
        self.last_version != before
    }

    /// Checks the invariants. For tests and the simulator.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        let mut count = 0;
        self.routes.for_each(|filter, routes| count += routes.validate(filter));
        assert_eq!(self.count, count as u64);
    }
}
