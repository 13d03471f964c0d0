//! All that tells whether something is wrong, in one answer or as a stream. It costs one call to each node, and reads
//! only counters: no shard is asked.

use super::{Http, Route, serve, serve_raw};
use crate::api::Connection;
use crate::api::sse::EVENT_STREAM_HEADERS;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Nothing, Query};
use bifro_api_types::status::{Status, route};
use bifro_control::Control;
use bifro_control::operations::Answer;
use bifro_control::operations::status::{INTERVAL, status};
use futures_util::stream;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::ShowStatus, show_status), serve_raw(route::StreamStatus, stream_status)]
}

async fn show_status(control: Arc<Control>, who: Principal, _: Query<Nothing>) -> Answer<Status> {
    Ok(status(&control, &who).await)
}

/// An open stream, which counts against the limits of streams.
struct Watcher {
    control: Arc<Control>,
    who: Principal,
    connection: Arc<Connection>,
    pause: Duration,
}

impl Watcher {
    async fn next_event(mut self) -> Option<(Result<String, Infallible>, Self)> {
        self.connection.keep_streaming();
        tokio::time::sleep(std::mem::replace(&mut self.pause, INTERVAL)).await;
        let json = serde_json::to_string(&status(&self.control, &self.who).await).expect("a status is JSON");
        self.control.api_keys.still_admits(&self.who).then(|| (Ok(format!("event: status\ndata: {json}\n\n")), self))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.control.streams.release_reader(&self.who);
    }
}

async fn stream_status(
    control: Arc<Control>,
    who: Principal,
    _: Query<Nothing>,
    Http { connection, .. }: Http,
) -> Answer<Response> {
    control.streams.admit_reader(&who)?;
    let events = stream::unfold(Watcher { control, who, connection, pause: Duration::ZERO }, Watcher::next_event);
    Ok((EVENT_STREAM_HEADERS, Body::from_stream(events)).into_response())
}
