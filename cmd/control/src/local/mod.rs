//! This node, as the API sees it: its cells, its clock and its shards.

mod cursors;
pub(crate) mod metrics;
pub(crate) mod shards;
pub(crate) mod tasks;
mod throttle;

use self::cursors::Cursors;
use self::metrics::ApiMetrics;
use self::shards::Shards;
use self::tasks::start_threads;
use crate::cells::AdminState;
use crate::policies::Policies;
use bifro_access::auth::AuthPlane;
use bifro_api_types::Problem;
use bifro_broker::TenantRegistry;
use bifro_core::config::{NodeConfig, StoreDurability};
use bifro_core::event::Setting;
use bifro_core::ids::NodeId;
use bifro_core::ports::PortError;
use bifro_core::settings::Resource;
use bifro_events::clock::ClusterClock;
use bifro_events::reports::Reporter;
use bifro_transport::clock::Clock;
use bifro_transport::limiter::Descriptors;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long a start or a stop waits for a web service, or for other nodes.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// Shards for each thread that calls web services.
const SHARDS_PER_WEBHOOK_THREAD: usize = 2;

/// What is known once the node's shards run.
#[derive(Debug)]
pub struct Process {
    /// The node's id; 0 if it is alone.
    pub node: NodeId,
    /// Tells this process from others of the node.
    pub nonce: u64,
    /// Protocol and address of each listener.
    pub listeners: Vec<(&'static str, String)>,
    pub auth: AuthPlane,
    /// The pool of the clients' connections.
    pub descriptors: Option<Arc<Descriptors>>,
}

#[derive(Debug)]
pub struct Local {
    pub state: AdminState,
    /// None on a node without a disk.
    pub data_dir: Option<PathBuf>,
    /// Known before the listeners are open.
    pub(crate) listener_count: usize,
    pub(crate) cursors: Cursors,
    pub registry: Arc<TenantRegistry>,
    pub policies: Arc<Policies>,
    pub clock: ClusterClock,
    pub(crate) shards: Shards,
    pub metrics: Arc<ApiMetrics>,
    pub(crate) reporter: Arc<Reporter>,
    started: Instant,
    pub(crate) process: OnceLock<Process>,
    webhook_runtime: OnceLock<Handle>,
}

impl Local {
    pub(crate) fn new(
        config: &NodeConfig,
        state: AdminState,
        registry: Arc<TenantRegistry>,
        policies: Arc<Policies>,
        clock: Clock,
    ) -> Self {
        let is_durable = config.store.durability != StoreDurability::Volatile;
        Self {
            data_dir: is_durable.then(|| PathBuf::from(&config.node.data_dir)),
            listener_count: config.listener.len(),
            cursors: Cursors::default(),
            shards: Shards::new(state.shards.clone(), state.metrics.len()),
            clock: ClusterClock::new(clock),
            reporter: Arc::new(Reporter::new(ClusterClock::new(clock), state.events.clone())),
            metrics: Arc::default(),
            started: Instant::now(),
            process: OnceLock::new(),
            webhook_runtime: OnceLock::new(),
            state,
            registry,
            policies,
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        // Other nodes call this one before its shards run.
        let announced = || self.state.cluster.view().map_or(NodeId(0), |view| view.me.id);
        self.process.get().map_or_else(announced, |process| process.node)
    }

    pub(crate) fn nonce(&self) -> u64 {
        self.process.get().map_or(0, |process| process.nonce)
    }

    pub fn listeners(&self) -> &[(&'static str, String)] {
        self.process.get().map_or(&[], |process| &process.listeners)
    }

    pub fn auth(&self) -> Option<&AuthPlane> {
        self.process.get().map(|process| &process.auth)
    }

    pub fn descriptors(&self) -> Option<&Arc<Descriptors>> {
        self.process.get()?.descriptors.as_ref()
    }

    /// The threads that call web services for logins, permissions and events.
    pub fn webhook_runtime(&self) -> &Handle {
        let count = self.shards.all().len().div_ceil(SHARDS_PER_WEBHOOK_THREAD);
        self.webhook_runtime.get_or_init(|| start_threads("webhook", count))
    }

    /// Copies the load of authentication into the metrics.
    pub(crate) fn measure_logins(&self) {
        let Some(usage) = self.auth().map(AuthPlane::usage) else { return };
        self.metrics.password_checks.set(usage.hashes_pending as u64);
        self.metrics.password_checks_refused.set(usage.hashes_refused);
        self.metrics.weak_hashes_postponed.set(usage.weak_hashes_postponed);
        self.metrics.login_calls.set(usage.http_pending as u64);
        self.metrics.database_logins.set(usage.database_pending);
        self.metrics.database_failures.set(usage.database_failures);
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Why the storage has refused something of a tenant.
    pub(crate) fn refused(&self, tenant: &str, error: PortError) -> Problem {
        if error != PortError::QuotaExceeded {
            return Problem::unavailable("the storage is unavailable, so the outcome is unknown: try again");
        }
        match self.registry.find(tenant).and_then(|tenant| tenant.quota.take_refusal(Resource::ALL)) {
            Some(Setting::Tenant(key)) => Problem::conflict(format!("the tenant's {key} is reached")),
            _ => Problem::conflict(
                "a queue is full, subscriptions_per_session_max or a quota of the tenant is reached, or a node is \
                 short of disk or memory",
            ),
        }
    }
}
