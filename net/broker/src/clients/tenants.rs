//! A shard's copy of the tenants in the registry, and its traffic counters for them.

use bifro_core::ids::TenantIdx;
use bifro_core::metrics::TenantTraffic;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_process::TenantRegistry;
use hashbrown::HashMap;
use std::sync::Arc;

/// The tenants known to one shard.
#[derive(Debug)]
pub(crate) struct TenantTable {
    registry: Arc<TenantRegistry>,
    by_name: HashMap<TenantName, TenantIdx>,
    known: Vec<Option<Arc<TenantCtx>>>,
    default: Arc<TenantCtx>,
}

impl TenantTable {
    /// Starts with all tenants of the registry, because the services may have read their data from the disk.
    pub(crate) fn new(registry: Arc<TenantRegistry>) -> Self {
        let all = registry.all();
        let default = all.first().expect("the default tenant is the first").clone();
        let mut table = Self { registry, by_name: HashMap::new(), known: Vec::new(), default };
        all.into_iter().for_each(|tenant| table.set(tenant));
        table
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<TenantCtx>> {
        self.known.iter().flatten()
    }

    /// Returns the tenant, or the default tenant for an unknown id. Only an unauthenticated session has such an id.
    pub(crate) fn ctx(&self, idx: TenantIdx) -> &Arc<TenantCtx> {
        self.known.get(idx.0 as usize).and_then(Option::as_ref).unwrap_or(&self.default)
    }

    /// Looks up a tenant that this shard already knows.
    pub(crate) fn find(&self, name: &str) -> Option<TenantIdx> {
        self.by_name.get(name).copied()
    }

    /// Adds a tenant that another shard announced, and returns true if it is new. An existing entry is kept, because a
    /// reload may have updated it.
    pub(crate) fn learn(&mut self, tenant: &Arc<TenantCtx>) -> bool {
        let is_new = self.known.get(tenant.idx.0 as usize).is_none_or(Option::is_none);
        if is_new {
            self.set(tenant.clone());
        }
        is_new
    }

    /// Takes a tenant anew from the registry, which creates it if necessary.
    pub(crate) fn refresh(&mut self, name: &TenantName) -> Option<Arc<TenantCtx>> {
        let tenant = self.registry.intern(name)?;
        self.set(tenant.clone());
        Some(tenant)
    }

    /// An empty table for this shard's traffic counters.
    pub(crate) fn traffic_table(&self) -> TrafficTable {
        TrafficTable { registry: self.registry.clone(), cells: Vec::new(), tenants: 0 }
    }

    /// Remembers a tenant, or its new settings.
    pub(crate) fn set(&mut self, tenant: Arc<TenantCtx>) {
        let index = tenant.idx.0 as usize;
        if index >= self.known.len() {
            self.known.resize(index + 1, None);
        }
        if self.known[index].is_none() {
            self.by_name.insert(tenant.name.clone(), tenant.idx);
        }
        if index == 0 {
            self.default = tenant.clone();
        }
        self.known[index] = Some(tenant);
    }
}

/// One shard's traffic counters, by tenant. They are made at first use, because most tenants are on few shards.
#[derive(Debug)]
pub(crate) struct TrafficTable {
    registry: Arc<TenantRegistry>,
    cells: Vec<Option<Arc<TenantTraffic>>>,
    /// The number of cells.
    tenants: usize,
}

impl TrafficTable {
    #[inline(always)]
    pub(crate) fn of(&mut self, tenant: TenantIdx) -> &TenantTraffic {
        let index = tenant.0 as usize;
        if index >= self.cells.len() {
            self.cells.resize(index + 1, None);
        }
        self.cells[index].get_or_insert_with(|| {
            self.tenants += 1;
            self.registry.add_traffic(tenant)
        })
    }

    /// Whether the shard has had clients of several tenants.
    pub(crate) const fn is_shared(&self) -> bool {
        self.tenants > 1
    }

    /// Sets the counters of a tenant to zero.
    pub(crate) fn reset(&self, tenant: TenantIdx) {
        if let Some(Some(cells)) = self.cells.get(tenant.0 as usize) {
            let TenantTraffic { messages_received, messages_sent, bytes_received, bytes_sent, .. } = &**cells;
            [messages_received, messages_sent, bytes_received, bytes_sent].into_iter().for_each(|cell| cell.set(0));
        }
    }
}
