//! Server-sent events: presence, the trace of a client, the tail of a filter.

use super::{Shared, routes};
use crate::admin::Connection;
use crate::api::Problem;
use crate::api::access::Viewer;
use crate::api::extract::Params;
use crate::api::selector::ANY_TOPIC;
use crate::api::streams::Spec;
#[cfg(test)]
use crate::api::streams::StreamEvent;
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bifro_mqtt::topic::check_filter;
use serde::Deserialize;
use std::sync::Arc;

routes! {
    GET "/streams/presence" => stream_presence,
    GET "/streams/trace" => stream_trace,
    GET "/streams/tail" => stream_tail,
}

type Peer = Extension<Arc<Connection>>;

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct PresenceQuery {
    /// The tenant. Default: all that the key may see.
    tenant: Option<String>,
}

/// Follow clients that connect and disconnect.
///
/// The header `Last-Event-ID` resumes any stream on the same node.
#[cfg_attr(test, utoipa::path(
    get, path = "/streams/presence", params(PresenceQuery),
    responses((status = 200, body = StreamEvent, content_type = "text/event-stream"))
))]
async fn stream_presence(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(query): Params<PresenceQuery>,
    Extension(connection): Peer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    api.stream(Spec::Presence { tenant: who.scope(query.tenant)? }, who, connection, &headers).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct TraceQuery {
    /// The tenant. Default: all that the key may see.
    tenant: Option<String>,
    /// The client id.
    client_id: String,
}

/// Follow the packets and events of a client, connected or not yet.
///
/// Only a key for the whole cluster sees what happens before authentication.
#[cfg_attr(test, utoipa::path(
    get, path = "/streams/trace", params(TraceQuery),
    responses((status = 200, body = StreamEvent, content_type = "text/event-stream"))
))]
async fn stream_trace(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(TraceQuery { tenant, client_id }): Params<TraceQuery>,
    Extension(connection): Peer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let spec = Spec::Trace { tenant: who.scope(tenant)?, client_id, with_strangers: who.tenant.is_none() };
    api.stream(spec, who, connection, &headers).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct TailQuery {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    /// A topic filter. In a URL, write `+` as `%2B` and `#` as `%23`.
    filter: String,
}

/// Follow the messages that are published to a filter.
#[cfg_attr(test, utoipa::path(
    get, path = "/streams/tail", params(TailQuery),
    responses((status = 200, body = StreamEvent, content_type = "text/event-stream"))
))]
async fn stream_tail(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(TailQuery { tenant, filter }): Params<TailQuery>,
    Extension(connection): Peer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    check_filter(&filter, &ANY_TOPIC).map_err(|error| Problem::invalid("filter", error.to_string()))?;
    api.stream(Spec::Tail { tenant: who.tenant(tenant)?, filter }, who, connection, &headers).await
}
