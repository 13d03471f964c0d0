//! The admin thread: the HTTP endpoint for operators, off the data cores, on a tokio runtime that outgoing calls of
//! plugins share. [`crate::api`] serves `/api/v1` on it.
//!
//! ```text
//!   GET /         the dashboard for a browser; for others, a list of the routes
//!   GET /metrics  for Prometheus; ?per=shard tells shards apart
//!   GET /healthz  200 while the node lives, also while it starts; 503 if a shard has stopped turning, and which
//!   GET /foundedz 200 once the node knows its cluster, else 503 and for whom it waits
//!   GET /readyz   200 while clients are welcome and this node can serve them, else 503 and why not: see reach.rs
//!   GET /cluster  the nodes of the cluster, as JSON; ?loads adds their loads
//!   GET /ranges   the ranges with their replicas, as JSON
//!   POST /ranges/RANGE/...  admin commands to a range: see ranges.rs
//!   GET /traffic  traffic rules and groups of nodes, as JSON
//!   POST /traffic/SERVICE?tenants=PREFIX&groups=WEIGHTS  assigns tenants to groups; without groups: removes the rule
//!   POST /cluster/nodes/ID/drain   moves its replicas and clients away; undrain cancels that
//!   POST /cluster/nodes/ID/remove  removes a dead or drained node; ?lost: permanently
//! ```
//! Handlers and shards never block each other. Handlers read cells that the shards and the cluster thread write, send
//! commands for other nodes through that thread, and queue commands for the shards ([`shards`]). Connections are
//! limited in number, duration and header size ([`server`]), so at worst a client delays other operators by seconds.
//! Requests from web pages are refused ([`guard`]).

mod certificates;
pub(crate) mod cluster;
mod exposition;
mod guard;
mod health;
mod metrics;
pub(crate) mod moving;
mod process;
pub(crate) mod ranges;
mod reach;
pub(crate) mod recovery;
mod server;
mod shards;
mod survival;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;

pub use certificates::{CertificateCell, Terms, now_s};
pub use cluster::{ClusterCell, ClusterPage, LoadPage, NodePage};
pub use health::{Phase, Readiness, ShardBeat};
pub use moving::Moving;
pub use ranges::{Leaderless, RangePage, RangesPage, ReplicaPage};
pub(crate) use server::{CONNECTION_DEADLINE, Connection};
pub use shards::ShardsCell;
pub use survival::Survival;
pub use traffic::{PlacePage, RulePage, TrafficPage};

use crate::api::{self, Api};
use crate::config::{Loaded, Source};
use crate::logging::EventLog;
use crate::node::Policies;
use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bifro_core::config::AdminConfig;
use bifro_core::ids::RangeId;
use bifro_core::metrics::{ShardMetrics, TenantTraffic};
use bifro_core::settings::Quota;
use bifro_core::tenant::TenantName;
use bifro_net::broker::TenantRegistry;
use bifro_net::clock::Clock;
use bifro_net::ring::Backend;
use bifro_store::host::StorageCells;
use cluster::Reply;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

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
        self.storage.get().map(|cells| cells.unled()).unwrap_or_default()
    }
}

/// The running admin thread; stops when dropped.
#[derive(Debug)]
pub struct AdminHandle {
    address: Option<SocketAddr>,
    runtime: tokio::runtime::Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl AdminHandle {
    /// Address the endpoint listens on; none if it is switched off.
    pub const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The thread's runtime, for outgoing HTTP. Tasks on it must not block.
    pub const fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }

    /// Runs a task on the thread, and waits for it.
    pub(crate) fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        // A panic has been reported already.
        let _ = self.runtime.block_on(self.runtime.spawn(task));
    }
}

impl Drop for AdminHandle {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Everything the handlers need.
#[derive(Debug)]
struct Context {
    state: AdminState,
    api: Arc<Api>,
    stall: Duration,
    tenant_metrics_max: usize,
    /// Accepted host names, besides private ones.
    hosts: Vec<String>,
}

/// Binds the endpoint, if it is switched on, and starts the admin thread. Its management API stores nothing.
///
/// # Errors
/// The address cannot be bound (the error names it), a file of `config` cannot be read, or the thread cannot start.
pub fn start(config: &AdminConfig, state: AdminState) -> io::Result<AdminHandle> {
    let mut loaded = Loaded::load(Source::Defaults).map_err(io::Error::other)?.volatile();
    loaded.config.admin = config.clone();
    let policies = Arc::new(Policies::of(&loaded));
    let tenants = Arc::new(TenantRegistry::new(policies.clone()));
    let api = Api::new(&loaded, state.clone(), tenants, policies, Clock::start()).map_err(io::Error::other)?;
    start_with(config, state, api)
}

/// As [`start`], with the node's own management API.
pub(crate) fn start_with(config: &AdminConfig, state: AdminState, api: Arc<Api>) -> io::Result<AdminHandle> {
    let listener = config.bind.map(bind).transpose()?;
    let address = listener.as_ref().map(std::net::TcpListener::local_addr).transpose()?;
    let context = Arc::new(Context {
        state,
        api,
        stall: Duration::from_secs(config.stall_s.into()),
        tenant_metrics_max: config.tenant_metrics_max as usize,
        hosts: config.hosts.clone(),
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel();
    let thread = std::thread::Builder::new().name("admin".to_owned()).spawn(move || {
        runtime.block_on(async {
            if let Some(listener) = listener {
                match tokio::net::TcpListener::from_std(listener) {
                    Ok(listener) => drop(tokio::spawn(server::serve(listener, router(context)))),
                    Err(error) => tracing::error!(%error, "admin endpoint cannot be served"),
                }
            }
            // Stop on a message or when the sender is dropped.
            let _ = stopped.await;
        });
        // Tasks still running, such as slow clients and outgoing calls, end here with the runtime.
        runtime.shutdown_background();
    })?;
    Ok(AdminHandle { address, runtime: handle, stop: Some(stop), thread: Some(thread) })
}

fn bind(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("admin.bind = \"{address}\": {error}"));
    let listener = std::net::TcpListener::bind(address).map_err(named)?;
    listener.set_nonblocking(true).map_err(named)?;
    Ok(listener)
}

fn router(context: Arc<Context>) -> Router {
    Router::new()
        .route("/cluster", get(cluster_page))
        .merge(ranges::routes())
        .route("/traffic", get(traffic_page))
        .route("/traffic/{service}", post(direct_traffic))
        .route("/cluster/nodes/{node}/drain", post(drain_node))
        .route("/cluster/nodes/{node}/undrain", post(undrain_node))
        .route("/cluster/nodes/{node}/remove", post(remove_node))
        .merge(api::router(context.api.clone()))
        .route_layer(axum::middleware::from_fn_with_state(context.api.clone(), api::guard))
        // These need no key.
        .route("/", get(index))
        .route("/dashboard/{*name}", get(api::dashboard_files::file))
        .route("/metrics", get(metrics_page))
        .route("/healthz", get(healthz))
        .route("/foundedz", get(foundedz))
        .route("/readyz", get(readyz))
        .layer(axum::middleware::from_fn_with_state(context.clone(), guard::guard))
        .with_state(context)
}

async fn index(State(context): State<Arc<Context>>, headers: HeaderMap) -> impl IntoResponse {
    let page = api::dashboard_files::page(&context.api, &headers);
    ([(header::VARY, "Accept")], page.unwrap_or_else(|| list_of_routes().into_response()))
}

fn list_of_routes() -> String {
    let (version, range_commands) = (env!("CARGO_PKG_VERSION"), ranges::COMMANDS);
    format!(
        "bifro-uring {version}

/api/v1/openapi.json  describes the management API

/metrics            for Prometheus
/metrics?per=shard  the same for each shard
/healthz            does the node live
/foundedz           does it know its cluster
/readyz             are clients welcome
/cluster            the nodes of the cluster
/cluster?loads      and what each bears
/ranges             the ranges with their replicas
/traffic            traffic rules and groups of nodes

POST {range_commands}: `bifroctl range`
POST /traffic/SERVICE: `bifroctl service direct`
POST /cluster/nodes/ID/drain, undrain and remove: `bifroctl node`
"
    )
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct MetricsQuery {
    per: Option<Per>,
}

#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Per {
    Shard,
}

async fn metrics_page(
    State(context): State<Arc<Context>>,
    headers: HeaderMap,
    Query(query): Query<MetricsQuery>,
) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics::encode(&context.state, &context.api, context.tenant_metrics_max, query.per.is_some()) {
        Ok(text) if exposition::prefers_openmetrics(accept) => {
            ([(header::CONTENT_TYPE, exposition::OPENMETRICS)], text).into_response()
        }
        Ok(text) => ([(header::CONTENT_TYPE, exposition::PLAIN)], exposition::to_plain(&text)).into_response(),
        Err(error) => {
            tracing::error!(%error, "metrics cannot be encoded");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn healthz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    let silences = context.state.beats.iter().map(|beat| beat.silence()).enumerate();
    let stalled: String = silences
        .filter(|(_, silence)| *silence >= context.stall)
        .map(|(shard, silence)| format!("shard {shard} has not turned for {} s\n", silence.as_secs()))
        .collect();
    if stalled.is_empty() { (StatusCode::OK, "ok\n".to_owned()) } else { (StatusCode::SERVICE_UNAVAILABLE, stalled) }
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterQuery {
    loads: Option<String>,
}

async fn cluster_page(State(context): State<Arc<Context>>, Query(query): Query<ClusterQuery>) -> Response {
    if context.state.seeds.is_some() && !context.state.cluster.has_joined() {
        let why = "the node has not joined its cluster yet: /foundedz and /readyz say more\n";
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    }
    cluster::page(&context.state.cluster, query.loads.is_some()).await.into_response()
}

async fn traffic_page(State(context): State<Arc<Context>>) -> axum::Json<TrafficPage> {
    traffic::page(&context.state)
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct TrafficQuery {
    #[serde(default)]
    tenants: String,
    groups: Option<String>,
}

async fn direct_traffic(
    State(context): State<Arc<Context>>,
    Path(service): Path<String>,
    Query(TrafficQuery { tenants, groups }): Query<TrafficQuery>,
) -> Reply {
    traffic::direct(&context.state, &service, &tenants, groups.as_deref()).await
}

async fn drain_node(State(context): State<Arc<Context>>, Path(node): Path<String>) -> Reply {
    cluster::drain(&context.state.cluster, &node, true).await
}

async fn undrain_node(State(context): State<Arc<Context>>, Path(node): Path<String>) -> Reply {
    cluster::drain(&context.state.cluster, &node, false).await
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveQuery {
    lost: Option<String>,
    force: Option<String>,
}

async fn remove_node(
    State(context): State<Arc<Context>>,
    Path(node): Path<String>,
    Query(query): Query<RemoveQuery>,
) -> Reply {
    match query.lost {
        Some(_) => cluster::remove_lost(&context.state, &node, query.force.is_some()).await,
        None => cluster::remove(&context.state, &node).await,
    }
}

async fn foundedz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    match context.state.readiness.phase() {
        Phase::Founding => {
            let seeds = context.state.seeds.as_deref().unwrap_or_default().join(", ");
            (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("waits for its cluster: a majority of the seeds {seeds} must be there\n"),
            )
        }
        Phase::Starting | Phase::Ready | Phase::Draining => (StatusCode::OK, "founded\n".to_owned()),
    }
}

async fn readyz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    let why_not = match context.state.readiness.phase() {
        Phase::Founding => "waits for its cluster: /foundedz says more".to_owned(),
        Phase::Starting => "starting".to_owned(),
        Phase::Ready if context.state.cluster.is_draining() => "draining: clients are sent to other nodes".to_owned(),
        Phase::Ready => match context.state.why_out_of_reach() {
            None => return (StatusCode::OK, "ready\n".to_owned()),
            Some(why) => why,
        },
        Phase::Draining => "draining".to_owned(),
    };
    (StatusCode::SERVICE_UNAVAILABLE, why_not + "\n")
}
