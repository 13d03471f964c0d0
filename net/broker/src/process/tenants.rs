//! Tenants: one registry for the process, and a table per shard that caches it.

use bifro_core::ids::TenantIdx;
use bifro_core::metrics::TenantTraffic;
use bifro_core::settings::{FanOut, Quota, QuotaLimits, QuotaScope, TenantSettings};
use bifro_core::tenant::{DEFAULT_TENANT, TenantCtx, TenantName};
use bifro_core::time::Instant;
use hashbrown::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of tenants in one process. Clients of further tenants are refused.
pub(crate) const TENANTS_MAX: usize = 1 << 20;

/// Settings and limits by tenant name; from configuration.
pub trait TenantPolicy: Send + Sync + std::fmt::Debug {
    /// The settings and limits of `tenant`, whether or not the configuration names it.
    fn policy(&self, tenant: &str) -> (TenantSettings, QuotaLimits);
}

#[derive(Debug)]
struct Inner {
    policy: Arc<dyn TenantPolicy>,
    by_name: HashMap<TenantName, usize>,
    tenants: Vec<Arc<TenantCtx>>,
    /// The nodes of the cluster. `None` on a standalone node.
    nodes: Option<u64>,
    /// The counters of each shard that has had a client of the tenant.
    traffic: HashMap<TenantIdx, Vec<Arc<TenantTraffic>>>,
}

impl Inner {
    /// The number of nodes that share the quotas of a tenant, if they hold for the whole cluster.
    fn nodes_of(&self, settings: &TenantSettings) -> Option<u64> {
        self.nodes.filter(|_| settings.quota_scope == QuotaScope::Cluster)
    }

    fn apply_policy(&mut self, index: usize) {
        let old = &self.tenants[index];
        let (settings, limits) = self.policy.policy(&old.name);
        old.quota.set_limits(&limits);
        old.quota.set_suspended(settings.suspended);
        old.quota.divide(self.nodes_of(&settings));
        let new = TenantCtx { idx: old.idx, name: old.name.clone(), settings, quota: old.quota.clone() };
        self.tenants[index] = Arc::new(new);
    }
}

/// All tenants known to this process.
#[derive(Debug)]
pub struct TenantRegistry(Mutex<Inner>);

impl TenantRegistry {
    /// A registry that knows the default tenant.
    pub fn new(policy: Arc<dyn TenantPolicy>) -> Self {
        let inner =
            Inner { policy, by_name: HashMap::new(), tenants: Vec::new(), nodes: None, traffic: HashMap::new() };
        let registry = Self(Mutex::new(inner));
        let default = registry.intern(&DEFAULT_TENANT.into());
        debug_assert_eq!(default.map(|tenant| tenant.idx), Some(TenantIdx(0)));
        registry
    }

    /// Finds or creates a tenant. Returns `None` if there are too many.
    pub fn intern(&self, name: &TenantName) -> Option<Arc<TenantCtx>> {
        let mut inner = self.lock();
        if let Some(&index) = inner.by_name.get(name) {
            return Some(inner.tenants[index].clone());
        }
        let index = inner.tenants.len();
        if index >= TENANTS_MAX {
            return None;
        }
        let (settings, limits) = inner.policy.policy(name);
        let quota = Arc::new(Quota::new(&limits));
        quota.set_suspended(settings.suspended);
        quota.divide(inner.nodes_of(&settings));
        let tenant =
            Arc::new(TenantCtx { idx: TenantIdx(u32::try_from(index).ok()?), name: name.clone(), settings, quota });
        inner.by_name.insert(name.clone(), index);
        inner.tenants.push(tenant.clone());
        Some(tenant)
    }

    /// Finds a tenant without creating it.
    pub fn find(&self, name: &str) -> Option<Arc<TenantCtx>> {
        let inner = self.lock();
        inner.by_name.get(name).map(|&index| inner.tenants[index].clone())
    }

    /// Asks the policy again about one tenant. Returns false if the tenant is not known. Tell the shards with
    /// [`crate::AdminCommand::Tenant`].
    pub fn refresh(&self, name: &str) -> bool {
        let mut inner = self.lock();
        let index = inner.by_name.get(name).copied();
        index.map(|index| inner.apply_policy(index)).is_some()
    }

    /// The traffic counters of a tenant, one set for each shard that has had a client of it.
    pub fn traffic(&self, tenant: TenantIdx) -> Vec<Arc<TenantTraffic>> {
        self.lock().traffic.get(&tenant).cloned().unwrap_or_default()
    }

    /// Sets the number of nodes in the cluster. A quota for the whole cluster begins as equal parts for them.
    pub fn set_nodes(&self, nodes: u64) {
        let mut inner = self.lock();
        if inner.nodes.replace(nodes.max(1)) != inner.nodes {
            inner.tenants.iter().for_each(|tenant| tenant.quota.divide(inner.nodes_of(&tenant.settings)));
        }
    }

    /// The tenants whose quotas hold for the whole cluster.
    pub fn divided(&self) -> Vec<Arc<TenantCtx>> {
        let inner = self.lock();
        inner.tenants.iter().filter(|tenant| inner.nodes_of(&tenant.settings).is_some()).cloned().collect()
    }

    /// The rates of fan-out for which other nodes must hold back their publishers.
    pub fn overdrawn(&self, now: Instant) -> Vec<(String, FanOut)> {
        let inner = self.lock();
        let limited = inner.tenants.iter().filter(|tenant| tenant.quota.slows_clients());
        let rates = limited.flat_map(|tenant| FanOut::ALL.map(|kind| (tenant, kind)));
        let overdrawn = rates.filter(|(tenant, kind)| tenant.quota.is_overdrawn(*kind, now));
        overdrawn.map(|(tenant, kind)| (tenant.name.to_string(), kind)).collect()
    }

    /// Every tenant, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<TenantCtx>> {
        self.lock().tenants.clone()
    }

    /// Applies a new policy and keeps the tenants' quota usage. Pass the result to the shards in a [`crate::Reload`].
    pub fn reload(&self, policy: Arc<dyn TenantPolicy>) -> Vec<Arc<TenantCtx>> {
        let mut inner = self.lock();
        inner.policy = policy;
        (0..inner.tenants.len()).for_each(|index| inner.apply_policy(index));
        inner.tenants.clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        // The registry is changed only by pushes and whole replacements, so it is valid even after a panic elsewhere.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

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

    /// Finds or creates a tenant. The flag is true if it is new to this shard, which must then notify the others.
    pub(crate) fn intern(&mut self, name: &TenantName) -> Option<(Arc<TenantCtx>, bool)> {
        if let Some(&idx) = self.by_name.get(name) {
            return Some((self.ctx(idx).clone(), false));
        }
        Some((self.refresh(name)?, true))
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
            register(&self.registry, tenant)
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

#[cold]
fn register(registry: &TenantRegistry, tenant: TenantIdx) -> Arc<TenantTraffic> {
    let cells = Arc::<TenantTraffic>::default();
    registry.lock().traffic.entry(tenant).or_default().push(cells.clone());
    cells
}
