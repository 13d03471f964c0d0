//! All that tells whether something is wrong, in one answer or as a stream. It costs one call to each node, and reads
//! only counters: no shard is asked.

use super::{Shared, routes};
use crate::admin::Leaderless;
use crate::admin::{Connection, NodePage, cluster};
use crate::api::access::{Principal, Viewer};
use crate::api::calls::{Call, Unanswered};
use crate::api::dashboard::reconnects::Reconnecting;
use crate::api::dashboard::recorder::RefusalCount;
use crate::api::extract::{Nothing, Params};
use crate::api::figures::{Count, Figures};
use crate::api::streams::EVENT_STREAM_HEADERS;
use crate::api::timestamp::Timestamp;
use crate::api::{Api, Problem, lock};
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bifro_core::settings::Resource;
use futures_util::stream;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Time between two events of the stream.
const INTERVAL: Duration = Duration::from_secs(2);
/// Quotas, and reconnecting clients, in an answer.
const QUOTAS_MAX: usize = 100;
const RECONNECTING_MAX: usize = 20;
/// Connections in a series, over all nodes, from which a client is listed.
const RECONNECTS_MIN: u64 = 5;

routes! {
    GET "/status" => show_status,
    GET "/streams/status" => stream_status,
}

/// The use of a quota on the node where it is highest. Quotas per second are left out.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct QuotaUse {
    tenant: String,
    /// Such as `quota.total_connections`.
    key: String,
    node: String,
    used: u64,
    limit: u64,
}

/// Keeps the fullest quotas, each once.
fn keep_fullest(quotas: &mut Vec<QuotaUse>) {
    let share = |quota: &QuotaUse| quota.used as f64 / quota.limit as f64;
    quotas.sort_by(|one, other| share(other).total_cmp(&share(one)));
    let mut known = BTreeSet::new();
    quotas.retain(|quota| known.len() < QUOTAS_MAX && known.insert((quota.tenant.clone(), quota.key.clone())));
}

fn keep_most_restless(clients: &mut Vec<Reconnecting>) {
    clients.sort_by_key(|client| Reverse(client.connects));
    clients.truncate(RECONNECTING_MAX);
}

/// The figures of one node. Rates follow from two of these.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct NodeFigures {
    node: String,
    at: Timestamp,
    figures: Figures,
    /// CONNECT packets accepted. None for the key of a tenant.
    connects: Option<u64>,
    /// Messages dropped because a client was too slow, or its queue full. Likewise.
    dropped: Option<u64>,
}

/// Asks a node for its part of the status: of one tenant, or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct Examine {
    tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct Examined {
    figures: NodeFigures,
    quotas: Vec<QuotaUse>,
    reconnecting: Vec<Reconnecting>,
    refusals: BTreeMap<String, RefusalCount>,
    changed_at: Option<Timestamp>,
}

impl Call for Examine {
    const NAME: &str = "examine";
    const TIMEOUT: Duration = INTERVAL;
    type Answer = Examined;

    async fn run(self, api: &Arc<Api>) -> Result<Examined, Problem> {
        let (tenant, node, at) = (self.tenant.as_deref(), api.node().to_string(), Timestamp::now());
        let counted = Count { tenants: self.tenant.iter().cloned().collect() }.run(api).await?;
        let (figures, totals) = counted.in_scope();
        let (connects, dropped) = totals.map(|totals| (totals.connects, totals.dropped)).unzip();
        let mut reconnecting = api.memory.reconnects.list(tenant, at);
        keep_most_restless(&mut reconnecting);
        let (quotas, refusals) = (api.quotas_in_use(tenant), api.recent_refusals());
        let changes = lock(&api.memory.changes);
        let changed_at = changes.seen(tenant).chain(changes.own(tenant)).map(|change| change.at).max();
        let figures = NodeFigures { node, at, figures, connects, dropped };
        Ok(Examined { figures, quotas, reconnecting, refusals, changed_at })
    }
}

/// What only keys of the whole cluster see.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ClusterStatus {
    /// Without their loads. Empty on a node without a cluster.
    nodes: Vec<NodePage>,
    leaderless: Option<Leaderless>,
    /// By the kind of event, as in the log.
    refusals: BTreeMap<String, RefusalCount>,
}

/// The state of the cluster, or of the key's tenant.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Status {
    /// The node that answers.
    node: String,
    /// Its release.
    version: &'static str,
    /// Its time.
    at: Timestamp,
    figures: Figures,
    by_node: Vec<NodeFigures>,
    /// The 100 fullest quotas.
    quotas: Vec<QuotaUse>,
    /// The 20 clients with the longest series of at least 5 connections.
    reconnecting: Vec<Reconnecting>,
    /// The time of the newest item of `/changes`.
    changed_at: Option<Timestamp>,
    cluster: Option<ClusterStatus>,
    unanswered: Vec<Unanswered>,
}

impl Api {
    fn quotas_in_use(&self, only: Option<&str>) -> Vec<QuotaUse> {
        let tenants = only.map_or_else(|| self.registry.all(), |name| self.registry.find(name).into_iter().collect());
        let mut quotas = Vec::new();
        for tenant in tenants {
            for &resource in Resource::ALL.iter().filter(|resource| !resource.is_rate()) {
                let (used, limit) = (tenant.quota.used(resource), tenant.quota.limit(resource));
                if used > 0 && limit > 0 {
                    let (tenant, key) = (tenant.name.to_string(), format!("quota.{}", resource.key()));
                    quotas.push(QuotaUse { tenant, key, node: self.node().to_string(), used, limit });
                }
            }
        }
        keep_fullest(&mut quotas);
        quotas
    }

    async fn status(self: &Arc<Self>, who: &Principal) -> Status {
        let (nodes, unanswered) = self.call_all(Examine { tenant: who.tenant.clone() }).await.split();
        let (mut by_node, mut quotas, mut changed_at) = (Vec::new(), Vec::new(), None);
        let (mut series, mut refusals) = (BTreeMap::new(), BTreeMap::<_, RefusalCount>::new());
        for node in nodes {
            by_node.push(node.figures);
            quotas.extend(node.quotas);
            changed_at = changed_at.max(node.changed_at);
            for part in node.reconnecting {
                let name = (part.tenant.clone(), part.client_id.clone());
                let sum = series.entry(name).or_insert_with(|| Reconnecting { connects: 0, ..part.clone() });
                (sum.connects, sum.since) = (sum.connects + part.connects, sum.since.min(part.since));
            }
            for (kind, part) in node.refusals {
                let sum = refusals.entry(kind).or_default();
                (sum.last_minute, sum.last_hour) = (sum.last_minute + part.last_minute, sum.last_hour + part.last_hour);
            }
        }
        let mut reconnecting: Vec<_> = series.into_values().filter(|one| one.connects >= RECONNECTS_MIN).collect();
        keep_most_restless(&mut reconnecting);
        keep_fullest(&mut quotas);
        let nodes = cluster::page(&self.admin.cluster, false).await.0.nodes;
        Status {
            node: self.node().to_string(),
            version: env!("CARGO_PKG_VERSION"),
            at: Timestamp::now(),
            figures: by_node.iter().fold(Figures::default(), |sum, node| sum.join(node.figures)),
            by_node,
            quotas,
            reconnecting,
            changed_at,
            cluster: who.tenant.is_none().then(|| ClusterStatus { nodes, leaderless: self.leaderless(), refusals }),
            unanswered,
        }
    }
}

/// Show what may need attention: nodes, leaderless ranges, full quotas, refusals, and clients that keep reconnecting.
#[cfg_attr(test, utoipa::path(get, path = "/status", responses((status = 200, body = Status))))]
async fn show_status(State(api): Shared, Viewer(who): Viewer, _: Params<Nothing>) -> Json<Status> {
    Json(api.status(&who).await)
}

/// An open stream, which counts against the limits of streams.
struct Watcher {
    api: Arc<Api>,
    who: Principal,
    connection: Arc<Connection>,
    pause: Duration,
}

impl Watcher {
    async fn next_event(mut self) -> Option<(Result<String, Infallible>, Self)> {
        self.connection.keep_streaming();
        tokio::time::sleep(std::mem::replace(&mut self.pause, INTERVAL)).await;
        let json = serde_json::to_string(&self.api.status(&self.who).await).expect("a status is JSON");
        self.api.still_admits(&self.who).then(|| (Ok(format!("event: status\ndata: {json}\n\n")), self))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.api.release_reader(&self.who);
    }
}

/// Follow the status: one event at once, and then one every two seconds.
#[cfg_attr(test, utoipa::path(
    get, path = "/streams/status", responses((status = 200, body = Status, content_type = "text/event-stream"))
))]
async fn stream_status(
    State(api): Shared,
    Viewer(who): Viewer,
    _: Params<Nothing>,
    Extension(connection): Extension<Arc<Connection>>,
) -> Result<Response, Problem> {
    api.admit_reader(&who)?;
    let events = stream::unfold(Watcher { api, who, connection, pause: Duration::ZERO }, Watcher::next_event);
    Ok((EVENT_STREAM_HEADERS, Body::from_stream(events)).into_response())
}
