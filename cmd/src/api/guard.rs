//! What every request goes through, except those for probes, metrics and the dashboard's files.

use super::credentials::{is_local, key_of};
use super::dashboard::requests::change_of;
use super::{Api, Connection, problem};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::Response;
use bifro_access::journal::Journaled;
use bifro_access::lock;
use bifro_access::turns::Turn;
use bifro_api_types::keys::Principal;
use bifro_api_types::{Access, PREFIX, Problem};
use bifro_control::keys::{Permissions, without_key};
use bifro_control::queues::Arrival;
use bifro_control::records::freshness;
use bifro_core::timing::api::REQUEST_DEADLINE;
use futures_util::future::OptionFuture;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Bytes of a request's body: the largest payload of a cluster as base64, and some room.
const BODY_BYTES_MAX: usize = 24 << 20;

/// Bytes of a part of a backup, which may hold the largest payload of a node without a cluster.
const RESTORED_BYTES_MAX: usize = 512 << 20;

const STARTING: &str = "the node is starting: try again";
const KEYS_DAMAGED: &str = "this node's copy of the keys is damaged, and is being fetched again: use another node";

/// Authenticates a request, waits for its turn, and audits it if it writes.
pub(crate) async fn guard(State(api): State<Arc<Api>>, mut request: Request, next: Next) -> Response {
    let metrics = &api.control.local.metrics;
    metrics.requests.add(1);
    let connection = request.extensions().get::<Arc<Connection>>().cloned().expect("the server adds it");
    if may_change_queue(&request) {
        request.extensions_mut().insert(Arrival::now(&api.control.queues));
    }
    freshness::until_current(&api.control.store).await;
    let who = match authenticate(&api, &connection, &request) {
        Ok(who) => who,
        Err(refusal) => return problem::response(refusal),
    };
    // Its route admits it, because the limit depends on the tenant in its body.
    let awaits_reply =
        request.method() == Method::POST && request.uri().path().strip_prefix(PREFIX) == Some("/request");
    if !awaits_reply && let Err(refusal) = api.turns.admit(&connection, who.tenant.as_deref()).await {
        metrics.requests_refused.add(1);
        return problem::response(refusal);
    }
    let allowed = check_ready(&api, &request);
    request.extensions_mut().insert(who.clone());
    if request.method().is_safe() && !begins_export(request.uri()) {
        return run(allowed, request.map(|_| Body::empty()), next).await;
    }
    // On its own task, so that a caller who hangs up can neither cut a write in two nor escape the audit.
    let (_caller, hung_up) = oneshot::channel();
    let written = tokio::spawn(write(api, connection, who, allowed, (request, next), awaits_reply.then_some(hung_up)));
    written.await.unwrap_or_else(|_| problem::response(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "see the log")))
}

fn authenticate(api: &Api, connection: &Connection, request: &Request) -> Result<Principal, Problem> {
    let (control, is_local) = (&api.control, is_local(connection, request.headers()));
    if control.store.directory.store.damage().is_some() {
        // No key can be checked, but the repair may need the removal of lost nodes.
        return (is_local && is_about_cluster(request)).then(without_key).ok_or(Problem::unavailable(KEYS_DAMAGED));
    }
    control.api_keys.authenticate(key_of(request.headers(), &control.api_keys), is_local).map_err(|refusal| {
        // The key may be one that this node has not fetched yet.
        if control.local.state.readiness.is_starting() {
            return Problem::unavailable(STARTING);
        }
        control.local.metrics.requests_unauthorized.add(1);
        refusal
    })
}

/// Runs a request that is audited. With `hung_up`, it only waits for a reply, and ends when its caller has gone.
async fn write(
    api: Arc<Api>,
    connection: Arc<Connection>,
    who: Principal,
    allowed: Result<(), Problem>,
    (request, next): (Request, Next),
    hung_up: Option<oneshot::Receiver<()>>,
) -> Response {
    let (parts, body) = request.into_parts();
    let (method, uri) = (parts.method.clone(), parts.uri.clone());
    let (body, room, allowed) = match read_body(&api, &who, &parts, body).await {
        Ok((body, room)) => (body, room, allowed),
        Err(problem) => (Bytes::new(), None, Err(problem)),
    };
    let _room = room.filter(|_| hung_up.is_none());
    let response = tokio::select! {
        response = run(allowed, Request::from_parts(parts, body.clone().into()), next) => response,
        Some(_) = OptionFuture::from(hung_up) => {
            problem::response(Problem::new(StatusCode::REQUEST_TIMEOUT, "the caller has hung up"))
        }
    };
    if response.status().is_success()
        && let Some(change) = change_of(&who, &method, &uri, &body)
    {
        lock(&api.control.history.changes).see_request(change);
    }
    let (status, problem) = (response.status(), response.extensions().get());
    api.audit.record(&who, connection.peer, (&method, &uri, &body), status, problem).await;
    response
}

/// The first part of the path below [`PREFIX`].
fn resource(request: &Request) -> Option<&str> {
    request.uri().path().strip_prefix(PREFIX)?.split('/').nth(1)
}

/// Whether a request publishes messages. Programs send these at a high rate, and the answers are small.
pub(crate) fn is_publish(uri: &Uri) -> bool {
    matches!(uri.path().strip_prefix(PREFIX), Some("/publish" | "/publish/batch"))
}

fn may_change_queue(request: &Request) -> bool {
    !request.method().is_safe() && matches!(resource(request), Some("queue" | "connector"))
}

/// A node serves these routes while it starts, because it may be waiting for a lost node or range.
fn is_about_cluster(request: &Request) -> bool {
    matches!(resource(request), Some("nodes" | "ranges" | "traffic"))
}

/// An export changes nothing, but who has taken data or hashes is worth a line in the audit log.
fn begins_export(uri: &Uri) -> bool {
    let mut query =
        form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).filter(|(_, value)| !value.is_empty());
    let is_export = match uri.path().strip_prefix(PREFIX) {
        Some("/backup") => true,
        Some("/users") => query.clone().any(|(name, _)| name == "with_hashes"),
        _ => false,
    };
    is_export && query.all(|(name, _)| name != "cursor")
}

fn check_ready(api: &Api, request: &Request) -> Result<(), Problem> {
    if api.control.local.state.readiness.is_starting() && !is_about_cluster(request) {
        return Err(Problem::unavailable(STARTING));
    }
    let makes_key = request.method() == Method::POST && resource(request) == Some("keys");
    if makes_key && !api.control.store.freshness.has_compared() {
        return Err(Problem::unavailable(
            "this node has reached no other node since its start, so its keys may be out of date: start another \
             node, or remove the lost nodes on this node's machine",
        ));
    }
    Ok(())
}

async fn run(allowed: Result<(), Problem>, request: Request, next: Next) -> Response {
    match allowed {
        Ok(()) => next.run(request).await,
        Err(refusal) => problem::response(refusal),
    }
}

/// Returns the body, and its room among all bodies.
async fn read_body(api: &Api, who: &Principal, parts: &Parts, body: Body) -> Result<(Bytes, Option<Turn>), Problem> {
    let is_restore =
        parts.uri.path().strip_prefix(PREFIX) == Some("/restore") && who.require(Access::ClusterAdmin).is_ok();
    let most = if is_restore { RESTORED_BYTES_MAX } else { BODY_BYTES_MAX };
    let announced = body.size_hint().upper().map_or(most, |bytes| bytes.min(most as u64) as usize);
    let room = api.turns.reserve_body(announced, who.tenant.as_deref()).await;
    let room = room.inspect_err(|_| api.control.local.metrics.requests_refused.add(1))?;
    let Ok(Ok(bytes)) = tokio::time::timeout(REQUEST_DEADLINE, axum::body::to_bytes(body, most)).await else {
        api.control.local.metrics.requests_too_large.add(1);
        let detail = format!("the body is incomplete, or larger than {} MiB: send less at once", most >> 20);
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
    };
    Ok((bytes, room))
}
