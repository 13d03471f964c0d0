//! Answers with server-sent events.

use super::Connection;
use axum::body::{Body, Bytes};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_control::Control;
use bifro_control::streams::{Reader, Spec};
use futures_util::{StreamExt, stream};
use std::convert::Infallible;
use std::sync::Arc;

/// The second header keeps nginx from buffering.
pub(super) const EVENT_STREAM_HEADERS: [(&str, &str); 2] =
    [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];

/// Answers with a stream of the cluster's events.
pub(super) async fn respond(
    control: &Arc<Control>,
    spec: Spec,
    who: Principal,
    connection: Arc<Connection>,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty()).map(|id| id.to_str().unwrap_or_default());
    let (first, reader) = Reader::open(control, spec, who, last_id).await?;
    // The server asks for more only when it could write, so a reader that has stalled runs into its deadline.
    let rest = stream::unfold(reader, move |reader| {
        connection.keep_streaming();
        reader.next_chunk()
    });
    let chunks = stream::iter([Bytes::from(first)]).chain(rest);
    Ok((EVENT_STREAM_HEADERS, Body::from_stream(chunks.map(Ok::<_, Infallible>))).into_response())
}
