//! The admin thread, which serves HTTP to operators away from the shards.
//!
//! | module | job |
//! |---|---|
//! | [`server`] | accepts connections, with TLS or without, and limits them |
//! | [`guard`] | refuses requests from foreign web pages |
//! | [`monitoring`] | `/healthz`, `/foundedz`, `/readyz` and `/metrics` |
//!
//! [`crate::api`] has `/api/v1` and the dashboard's files.

mod exposition;
mod guard;
mod metrics;
mod monitoring;
mod process;
mod queue_metrics;
mod server;
mod session_metrics;
#[cfg(test)]
mod tests;

use crate::api::{self, Api};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::get;
use bifro_access::auth::LoadError;
use bifro_config::{ADMIN_CONNECTIONS_MAX, MONITORING_CONNECTIONS_MAX};
use bifro_control::Control;
use bifro_control::cells::{AdminState, load_tls};
use bifro_core::config::AdminConfig;
use bifro_transport::stage::tls::{ListenerTls, TlsCell};
use server::Server;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// The running admin thread; stops when dropped.
#[derive(Debug)]
pub(crate) struct AdminHandle {
    /// Address the endpoint listens on; none if it is switched off.
    pub(crate) address: Option<SocketAddr>,
    /// The address in `admin.monitoring_bind`, if there is one.
    pub(crate) monitoring_address: Option<SocketAddr>,
    /// The certificates of `[admin.tls]`, which a reload replaces.
    pub(crate) tls: Option<Arc<TlsCell>>,
    /// The thread's runtime. Tasks on it must not block.
    pub(crate) runtime: tokio::runtime::Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl AdminHandle {
    /// Runs a task on the thread, and waits for it. `None` after a panic, which has been reported already.
    pub(crate) fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        self.runtime.block_on(self.runtime.spawn(task)).ok()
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
    control: Arc<Control>,
    stall: Duration,
    tenant_metrics_max: usize,
    /// Accepted host names, besides private ones.
    hosts: Vec<String>,
    has_tls: bool,
}

/// Reads the files of `[admin.tls]`, if there is such a table.
pub(crate) fn load_certificates(config: &AdminConfig) -> Result<Option<ListenerTls>, LoadError> {
    config.tls.as_ref().map(load_tls).transpose().map_err(|error| LoadError::setting("admin.tls", error.to_string()))
}

/// Binds the endpoint, if it is switched on, and starts the admin thread.
///
/// # Errors
/// The address cannot be bound (the error names it), a file of `config` cannot be read, or the thread cannot start.
pub(crate) fn start(config: &AdminConfig, state: AdminState, control: Arc<Control>) -> io::Result<AdminHandle> {
    let tls = load_certificates(config).map_err(io::Error::other)?.map(|tls| Arc::new(TlsCell::new(tls)));
    let metrics = control.local.metrics.clone();
    let context = Arc::new(Context {
        state,
        control,
        stall: Duration::from_secs(config.stall_s.into()),
        tenant_metrics_max: config.tenant_metrics_max as usize,
        hosts: config.hosts.clone(),
        has_tls: tls.is_some(),
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = |key: &str, address: SocketAddr, router, tls, connections_max, control| {
        let _entered = runtime.enter();
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{key} = \"{address}\": {error}"));
        let listener = server::bind(address).map_err(named)?;
        let address = listener.local_addr();
        runtime.spawn(Server { router, tls, connections_max, control, metrics: metrics.clone() }.run(listener));
        address
    };
    let all = |address| {
        let (router, control) = (router(&context), Some(context.control.clone()));
        serve("admin.bind", address, router, tls.clone(), ADMIN_CONNECTIONS_MAX, control)
    };
    let monitoring = |address| {
        let router = monitoring::probes().merge(monitoring::full_metrics()).with_state(context.clone());
        serve("admin.monitoring_bind", address, router, None, MONITORING_CONNECTIONS_MAX, None)
    };
    let address = config.bind.map(all).transpose()?;
    let monitoring_address = config.monitoring_bind.map(monitoring).transpose()?;
    let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
    let thread = std::thread::Builder::new().name("admin".to_owned()).spawn(move || {
        // Stop on a message or when the sender is dropped.
        let _ = runtime.block_on(stopped);
        // Tasks still running, such as slow clients and outgoing calls, end here with the runtime.
        runtime.shutdown_background();
    })?;
    Ok(AdminHandle { address, monitoring_address, tls, runtime: handle, stop: Some(stop), thread: Some(thread) })
}

fn router(context: &Arc<Context>) -> Router {
    let api = Api::new(context.control.clone());
    let open = monitoring::probes().merge(monitoring::guarded_metrics());
    let for_browsers = api::router(api.clone())
        .route_layer(from_fn_with_state(api.clone(), api::guard))
        .merge(api::oidc::router(api))
        .route("/dashboard/{*name}", get(api::dashboard_files::file))
        .route("/", get(index).options(async || ()));
    for_browsers.layer(from_fn_with_state(context.clone(), guard::guard)).merge(open).with_state(context.clone())
}

async fn index(State(context): State<Arc<Context>>, headers: HeaderMap) -> impl IntoResponse {
    let page = api::dashboard_files::page(&context.control, &headers);
    ([(header::VARY, "Accept")], page.unwrap_or_else(|| list_of_routes().into_response()))
}

fn list_of_routes() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "bifro-uring {version}

/api/v1/openapi.json  describes the management API

/metrics            for Prometheus
/metrics?per=shard  the same for each shard
/healthz            is the node alive
/foundedz           does it know its cluster
/readyz             does it accept clients
"
    )
}
