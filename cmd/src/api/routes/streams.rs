//! Server-sent events: presence, the trace of a client, the tail of a filter.

use super::{Http, Route, serve_raw};
use crate::api::sse::respond;
use axum::response::Response;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Query;
use bifro_api_types::streams::{PresenceQuery, TailQuery, TraceQuery, route};
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::selector::ANY_TOPIC;
use bifro_control::streams::Spec;
use bifro_mqtt::topic::check_filter;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve_raw(route::StreamPresence, stream_presence),
        serve_raw(route::StreamTrace, stream_trace),
        serve_raw(route::StreamTail, stream_tail),
    ]
}

async fn stream_presence(
    control: Arc<Control>,
    who: Principal,
    Query(query): Query<PresenceQuery>,
    Http { connection, headers, .. }: Http,
) -> Answer<Response> {
    respond(&control, Spec::Presence { tenant: who.scope(query.tenant)? }, who, connection, &headers).await
}

async fn stream_trace(
    control: Arc<Control>,
    who: Principal,
    Query(TraceQuery { tenant, client_id }): Query<TraceQuery>,
    Http { connection, headers, .. }: Http,
) -> Answer<Response> {
    let spec = Spec::Trace { tenant: who.scope(tenant)?, client_id, with_unauthenticated: who.tenant.is_none() };
    respond(&control, spec, who, connection, &headers).await
}

async fn stream_tail(
    control: Arc<Control>,
    who: Principal,
    Query(TailQuery { tenant, filter }): Query<TailQuery>,
    Http { connection, headers, .. }: Http,
) -> Answer<Response> {
    check_filter(&filter, &ANY_TOPIC).map_err(|error| Problem::invalid("filter", error.to_string()))?;
    respond(&control, Spec::Tail { tenant: who.tenant(tenant)?, filter }, who, connection, &headers).await
}
