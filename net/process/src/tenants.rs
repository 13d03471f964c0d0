//! The registry of all tenants of the process. Each shard caches it.

use crate::demand::Demand;
use bifro_core::ids::TenantIdx;
use bifro_core::metrics::TenantTraffic;
use bifro_core::settings::{FanOut, Quota, QuotaLimits, QuotaScope, TenantSettings};
use bifro_core::tenant::{DEFAULT_TENANT, TenantCtx, TenantName};
use bifro_core::time::Instant;
use hashbrown::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of tenants in one process. Clients of further tenants are refused.
pub const TENANTS_MAX: usize = 1 << 20;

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
pub struct TenantRegistry {
    inner: Mutex<Inner>,
    demand: Arc<Demand>,
}

impl TenantRegistry {
    /// A registry that knows the default tenant.
    pub fn new(policy: Arc<dyn TenantPolicy>) -> Self {
        let inner =
            Inner { policy, by_name: HashMap::new(), tenants: Vec::new(), nodes: None, traffic: HashMap::new() };
        let registry = Self { inner: Mutex::new(inner), demand: Arc::default() };
        let default = registry.intern(&DEFAULT_TENANT.into());
        assert_eq!(default.map(|tenant| tenant.idx), Some(TenantIdx(0)));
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
        let quota = Arc::new(Quota::new(&limits).waking(self.demand.clone().into()));
        quota.set_suspended(settings.suspended);
        quota.divide(inner.nodes_of(&settings));
        let idx = TenantIdx(u32::try_from(index).expect("it is below TENANTS_MAX"));
        let tenant = Arc::new(TenantCtx { idx, name: name.clone(), settings, quota });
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
    /// `AdminCommand::Tenant`.
    pub fn refresh(&self, name: &str) -> bool {
        let mut inner = self.lock();
        let Some(&index) = inner.by_name.get(name) else { return false };
        inner.apply_policy(index);
        true
    }

    /// The traffic counters of a tenant, one set for each shard that has had a client of it.
    pub fn traffic(&self, tenant: TenantIdx) -> Vec<Arc<TenantTraffic>> {
        self.lock().traffic.get(&tenant).cloned().unwrap_or_default()
    }

    /// Makes the traffic counters of one more shard for a tenant.
    #[cold]
    pub fn add_traffic(&self, tenant: TenantIdx) -> Arc<TenantTraffic> {
        let cells = Arc::<TenantTraffic>::default();
        self.lock().traffic.entry(tenant).or_default().push(cells.clone());
        cells
    }

    /// Sets the number of nodes in the cluster. A quota for the whole cluster begins as equal parts for them.
    pub fn set_nodes(&self, nodes: u64) {
        let mut inner = self.lock();
        let before = inner.nodes.replace(nodes.max(1));
        if before != inner.nodes {
            inner.tenants.iter().for_each(|tenant| tenant.quota.divide(inner.nodes_of(&tenant.settings)));
        }
    }

    /// The tenants whose quotas hold for the whole cluster.
    pub fn divided(&self) -> Vec<Arc<TenantCtx>> {
        let inner = self.lock();
        inner.tenants.iter().filter(|tenant| inner.nodes_of(&tenant.settings).is_some()).cloned().collect()
    }

    /// Waits until the quota of some tenant has a [new demand](Quota::waking). Only one task may wait.
    pub async fn demand(&self) {
        self.demand.wait().await;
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

    /// Applies a new policy and keeps the tenants' quota usage. Pass the result to the shards in a `Reload`.
    pub fn reload(&self, policy: Arc<dyn TenantPolicy>) -> Vec<Arc<TenantCtx>> {
        let mut inner = self.lock();
        inner.policy = policy;
        (0..inner.tenants.len()).for_each(|index| inner.apply_policy(index));
        inner.tenants.clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        // The registry is changed only by pushes and whole replacements, so it is valid even after a panic elsewhere.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
