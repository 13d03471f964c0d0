//! The probes and the metrics. They need no key, and never wait for a turn of the API.
//!
//! Customers may reach `admin.bind`. So there, only operators see the names of tenants, queues and connectors.

use super::metrics::{self, Names};
use super::{Context, exposition, guard};
use crate::api::{Connection, credentials, problem};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bifro_api_types::{Access, Problem};
use bifro_control::cells::Phase;
use bifro_control::keys::Permissions;
use std::sync::Arc;

/// The metrics for `admin.monitoring_bind`.
pub(super) fn full_metrics() -> Router<Arc<Context>> {
    let page = async |State(context): State<Arc<Context>>, headers: HeaderMap, Query(query): Query<MetricsQuery>| {
        metrics_page(&context, &headers, &query, Names::Shown)
    };
    Router::new().route("/metrics", get(page))
}

/// The metrics for `admin.bind`.
pub(super) fn guarded_metrics() -> Router<Arc<Context>> {
    Router::new().route("/metrics", get(guarded_metrics_page))
}

/// HAProxy checks with OPTIONS unless it is told otherwise.
pub(super) fn probes() -> Router<Arc<Context>> {
    Router::new()
        .route("/healthz", get(healthz).options(healthz))
        .route("/foundedz", get(foundedz).options(foundedz))
        .route("/readyz", get(readyz).options(readyz))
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

async fn guarded_metrics_page(
    State(context): State<Arc<Context>>,
    Extension(connection): Extension<Arc<Connection>>,
    headers: HeaderMap,
    Query(query): Query<MetricsQuery>,
) -> Response {
    match names_for(&context, &connection, &headers) {
        Ok(names) => metrics_page(&context, &headers, &query, names),
        Err(refusal) => problem::response(refusal),
    }
}

/// A wrong key is refused, so that a mistake in the collector's settings shows at once.
fn names_for(context: &Context, connection: &Connection, headers: &HeaderMap) -> Result<Names, Problem> {
    let is_operator = match credentials::presented(headers) {
        Some(key) => context.control.api_keys.authenticate(Some(key), false)?.require(Access::ClusterViewer).is_ok(),
        None => credentials::is_local(connection, headers) && !guard::is_foreign(context, headers),
    };
    Ok(if is_operator { Names::Shown } else { Names::Hidden })
}

fn metrics_page(context: &Context, headers: &HeaderMap, query: &MetricsQuery, names: Names) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics::encode(context, names, query.per.is_some()) {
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

/// A line for each stalled shard, if there is one.
fn stalled_shards(context: &Context) -> Option<String> {
    let silences = context.state.beats.iter().map(|beat| beat.silence()).enumerate();
    let lines: Vec<_> = silences
        .filter(|(_, silence)| *silence >= context.stall)
        .map(|(shard, silence)| format!("shard {shard} has been stalled for {} s", silence.as_secs()))
        .collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

async fn healthz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    match stalled_shards(&context) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(stalled) => (StatusCode::SERVICE_UNAVAILABLE, stalled + "\n"),
    }
}

async fn foundedz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    match context.state.readiness.phase() {
        Phase::Founding => {
            let seeds = context.state.seeds.as_deref().unwrap_or_default().join(", ");
            let advice = format!("all of the seeds {seeds} must be running, or one that has the cluster");
            (StatusCode::SERVICE_UNAVAILABLE, format!("waits for its cluster: {advice}\n"))
        }
        Phase::Starting | Phase::Ready | Phase::Draining => (StatusCode::OK, "founded\n".to_owned()),
    }
}

fn why_unready(context: &Context) -> Option<String> {
    context.state.cluster.why_unfit().or_else(|| stalled_shards(context)).or_else(|| context.state.why_out_of_reach())
}

async fn readyz(State(context): State<Arc<Context>>) -> (StatusCode, String) {
    let why_not = match context.state.readiness.phase() {
        Phase::Founding => "waits for its cluster: /foundedz says more".to_owned(),
        Phase::Starting => {
            context.state.cluster.why_unfit().map_or_else(|| "starting".to_owned(), |why| format!("starting: {why}"))
        }
        Phase::Ready if context.state.cluster.is_draining() => "draining: clients are sent to other nodes".to_owned(),
        Phase::Ready => match why_unready(&context) {
            None => return (StatusCode::OK, "ready\n".to_owned()),
            Some(why) => why,
        },
        Phase::Draining => "draining".to_owned(),
    };
    (StatusCode::SERVICE_UNAVAILABLE, why_not + "\n")
}
