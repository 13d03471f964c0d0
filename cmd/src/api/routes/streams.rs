//! Server-sent events: presence, the trace of a client, the tail of a filter, and the status.

use super::{Http, Route, serve_raw};
use crate::api::Connection;
use axum::body::{Body, Bytes};
use axum::response::{IntoResponse, Response};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_api_types::streams::{PresenceQuery, TailQuery, TraceQuery, route};
use bifro_control::cluster::status::{INTERVAL, status};
use bifro_control::keys::Permissions;
use bifro_control::streams::{Reader, Spec, Streams};
use bifro_control::{Answer, Control};
use bifro_mqtt::topic::{TopicLimits, check_filter};
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// The second header keeps nginx from buffering.
const EVENT_STREAM_HEADERS: [(&str, &str); 2] = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve_raw(route::StreamPresence, stream_presence),
        serve_raw(route::StreamTrace, stream_trace),
        serve_raw(route::StreamTail, stream_tail),
        serve_raw(bifro_api_types::status::route::StreamStatus, stream_status),
    ]
}

async fn stream_presence(streams: Arc<Streams>, who: Principal, query: PresenceQuery, http: Http) -> Answer<Response> {
    respond(&streams, Spec::Presence { tenant: who.scope(query.tenant)? }, who, http).await
}

async fn stream_trace(streams: Arc<Streams>, who: Principal, query: TraceQuery, http: Http) -> Answer<Response> {
    let TraceQuery { tenant, client_id } = query;
    let spec = Spec::Trace { tenant: who.scope(tenant)?, client_id, with_unauthenticated: who.tenant.is_none() };
    respond(&streams, spec, who, http).await
}

async fn stream_tail(streams: Arc<Streams>, who: Principal, query: TailQuery, http: Http) -> Answer<Response> {
    let TailQuery { tenant, filter } = query;
    check_filter(&filter, &TopicLimits::HARD).map_err(|error| Problem::invalid("filter", error.to_string()))?;
    respond(&streams, Spec::Tail { tenant: who.tenant(tenant)?, filter }, who, http).await
}

/// Answers with a stream of the cluster's events.
async fn respond(streams: &Arc<Streams>, spec: Spec, who: Principal, http: Http) -> Answer<Response> {
    let Http { connection, headers, .. } = http;
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty()).map(|id| id.to_str().unwrap_or_default());
    let (first, reader) = Reader::open(streams, spec, who, last_id).await?;
    // The server asks for more only when it could write, so a reader that has stalled runs into its deadline.
    let rest = stream::unfold(reader, move |reader| {
        connection.keep_streaming();
        reader.next_chunk()
    });
    let chunks = stream::iter([Bytes::from(first)]).chain(rest);
    Ok((EVENT_STREAM_HEADERS, Body::from_stream(chunks.map(Ok::<_, !>))).into_response())
}

/// An open stream, which counts against the limits of streams.
struct Watcher {
    control: Arc<Control>,
    who: Principal,
    connection: Arc<Connection>,
    pause: Duration,
}

impl Watcher {
    async fn next_event(mut self) -> Option<(Result<String, !>, Self)> {
        self.connection.keep_streaming();
        tokio::time::sleep(std::mem::replace(&mut self.pause, INTERVAL)).await;
        let json = serde_json::to_string(&status(&self.control.history, &self.who).await).expect("a status is JSON");
        self.control.api_keys.still_admits(&self.who).then(|| (Ok(format!("event: status\ndata: {json}\n\n")), self))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.control.streams.release_reader(&self.who);
    }
}

async fn stream_status(streams: Arc<Streams>, who: Principal, _: Nothing, http: Http) -> Answer<Response> {
    streams.admit_reader(&who)?;
    let control = http.api.control.clone();
    let watcher = Watcher { control, who, connection: http.connection, pause: Duration::ZERO };
    let events = stream::unfold(watcher, Watcher::next_event);
    Ok((EVENT_STREAM_HEADERS, Body::from_stream(events)).into_response())
}
