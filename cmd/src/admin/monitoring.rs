//! The probes and the metrics. They need no key and never wait for the API, unless `admin.metrics_need_key` is set.

use super::{Context, exposition, metrics};
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bifro_control::cells::Phase;
use std::sync::Arc;

pub(super) fn metrics_route() -> Router<Arc<Context>> {
    Router::new().route("/metrics", get(metrics_page))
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

async fn metrics_page(
    State(context): State<Arc<Context>>,
    headers: HeaderMap,
    Query(query): Query<MetricsQuery>,
) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    match metrics::encode(&context.state, &context.control, context.tenant_metrics_max, query.per.is_some()) {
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
            (
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "waits for its cluster: all of the seeds {seeds} must be running, or one that has the cluster\n"
                ),
            )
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
