//! What a running node shows of itself. The shards, the membership thread and the main thread write these cells, and
//! the admin thread reads them. Neither side ever waits for the other.

mod certificates;
mod cluster;
mod health;
pub(crate) mod nodes;
mod reach;
mod shards;

pub use bifro_events::beat::ShardBeat;
pub use certificates::{CertificateCell, Terms, load_revocations, load_tls, now_s, warn};
pub use cluster::{ClusterCell, traffic};
pub use health::{Phase, Readiness};
pub use shards::ShardsCell;

use bifro_broker::TenantRegistry;
use bifro_core::ids::RangeId;
use bifro_core::metrics::{ShardMetrics, TenantTraffic};
use bifro_core::settings::Quota;
use bifro_core::tenant::TenantName;
use bifro_events::logging::EventLog;
use bifro_store::host::StorageCells;
use bifro_transport::ring::Backend;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

/// Lists the tenants. Called for each scrape, on the admin thread.
pub trait TenantSource: Send + Sync + std::fmt::Debug {
    /// Every tenant with its quota, the most interesting first: those beyond `tenant_metrics_max` are summed up as
    /// `other`.
    fn tenants(&self) -> Vec<(TenantName, Arc<Quota>)>;

    /// A tenant's traffic on each shard.
    fn traffic(&self, _tenant: &str) -> Vec<Arc<TenantTraffic>> {
        Vec::new()
    }
}

/// The tenants this node has met, in the order of their first client.
#[derive(Debug)]
pub struct Registered(pub Arc<TenantRegistry>);

impl TenantSource for Registered {
    fn tenants(&self) -> Vec<(TenantName, Arc<Quota>)> {
        self.0.all().iter().map(|tenant| (tenant.name.clone(), tenant.quota.clone())).collect()
    }

    fn traffic(&self, tenant: &str) -> Vec<Arc<TenantTraffic>> {
        self.0.find(tenant).map_or_default(|tenant| self.0.traffic(tenant.idx))
    }
}

/// What the endpoint reads.
#[derive(Clone, Debug)]
pub struct AdminState {
    /// The kernel interface that the shards use.
    pub backend: Backend,
    /// Metric cells, one per shard.
    pub metrics: Vec<Arc<ShardMetrics>>,
    /// Heartbeats, one per shard.
    pub beats: Vec<Arc<ShardBeat>>,
    /// The tenants.
    pub tenants: Arc<dyn TenantSource>,
    /// Phase of the node.
    pub readiness: Arc<Readiness>,
    /// Event counters.
    pub events: Arc<EventLog>,
    /// Log lines dropped.
    pub lines_dropped: Arc<AtomicU64>,
    /// Storage metrics, set once the storage is open. Never set if nothing is stored.
    pub storage: Arc<OnceLock<Arc<StorageCells>>>,
    /// The seeds that the node waits for until it knows its cluster. `None` for a standalone node.
    pub seeds: Option<Vec<String>>,
    /// The cluster, once the node has joined one.
    pub cluster: ClusterCell,
    /// The shards, once they have been started.
    pub shards: ShardsCell,
    /// The node's certificates, once they are loaded.
    pub certificates: CertificateCell,
}

impl AdminState {
    /// Ranges of persistent sessions without a known leader.
    pub(crate) fn unled(&self) -> Vec<RangeId> {
        self.storage.get().map_or_default(|cells| cells.unled())
    }
}
