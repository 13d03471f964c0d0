//! Server-sent events: presence, the trace of a client, the tail of a filter.

use super::{Answer, Route, Transport, serve_raw};
use crate::api::Api;
use crate::api::access::Permissions;
use crate::api::selector::ANY_TOPIC;
use crate::api::streams::{self, Spec};
use axum::response::Response;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Query;
use bifro_api_types::streams::{PresenceQuery, TailQuery, TraceQuery, route};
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
    api: Arc<Api>,
    who: Principal,
    Query(query): Query<PresenceQuery>,
    Transport { connection, headers, .. }: Transport,
) -> Answer<Response> {
    streams::respond(&api, Spec::Presence { tenant: who.scope(query.tenant)? }, who, connection, &headers).await
}

async fn stream_trace(
    api: Arc<Api>,
    who: Principal,
    Query(TraceQuery { tenant, client_id }): Query<TraceQuery>,
    Transport { connection, headers, .. }: Transport,
) -> Answer<Response> {
    let spec = Spec::Trace { tenant: who.scope(tenant)?, client_id, with_unauthenticated: who.tenant.is_none() };
    streams::respond(&api, spec, who, connection, &headers).await
}

async fn stream_tail(
    api: Arc<Api>,
    who: Principal,
    Query(TailQuery { tenant, filter }): Query<TailQuery>,
    Transport { connection, headers, .. }: Transport,
) -> Answer<Response> {
    check_filter(&filter, &ANY_TOPIC).map_err(|error| Problem::invalid("filter", error.to_string()))?;
    streams::respond(&api, Spec::Tail { tenant: who.tenant(tenant)?, filter }, who, connection, &headers).await
}
