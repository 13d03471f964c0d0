//! The two steps by which a person signs in at the [identity provider](bifro_access::auth::oidc). They need no key.
//!
//! A sign-in ends in a *login*: an API key that expires, and is no part of lists or backups. So all nodes know it, and
//! the cookie, the audit log and revocation work as for any key.

use super::{Api, Connection, problem};
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use bifro_access::auth::oidc::{Callback, Failure, Person, Rights};
use bifro_access::directory::Record;
use bifro_access::directory::keys::StoredKey;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_control::keys::identity_provider::{Oidc, SIGN_INS_MAX};
use bifro_control::keys::{hash, new_key};
use bifro_control::records::replication;
use bifro_core::time::Instant;
use bifro_events::clock;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::SemaphorePermit;

/// Bytes of a request. The codes of some providers have kilobytes.
const BODY_BYTES_MAX: usize = 32 << 10;
const FINISH: &str = "/oidc/finish";

pub(crate) fn router<S>(api: Arc<Api>) -> Router<S> {
    let begin = async |State(api): State<Arc<Api>>, body: Bytes| respond(&api, begin(&api, &body).await);
    let finish = async |State(api): State<Arc<Api>>, Extension(connection): Extension<Arc<Connection>>, body: Bytes| {
        respond(&api, finish(&api, &connection, &body).await)
    };
    let router = Router::new().route("/oidc/begin", post(begin)).route(FINISH, post(finish));
    router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).with_state(api)
}

fn respond(api: &Api, outcome: Result<Value, Problem>) -> Response {
    api.control.local.metrics.sign_ins_failed.add(outcome.is_err().into());
    outcome.map_or_else(problem::response, |body| ([(header::CACHE_CONTROL, "no-store")], Json(body)).into_response())
}

fn take_turn(api: &Api) -> Result<(&Oidc, SemaphorePermit<'_>), Problem> {
    let oidc = api.control.api_keys.oidc.as_ref();
    let oidc = oidc.ok_or_else(|| Problem::not_found("this node has no [admin.oidc]: use an API key"))?;
    if api.control.local.state.readiness.is_starting() {
        return Err(Problem::unavailable("the node is starting: try again"));
    }
    if !api.control.api_keys.has_keys() {
        return Err(Problem::conflict(
            "first create an API key, which works when the identity provider is down: run \
             `bifroctl keys add NAME --role admin` on a node",
        ));
    }
    let busy = |_| Problem::unavailable(format!("{SIGN_INS_MAX} sign-ins wait for the identity provider: try again"));
    Ok((oidc, oidc.turns.try_acquire().map_err(busy)?))
}

fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| Problem::malformed(error.to_string()))
}

fn explain(failure: Failure) -> Problem {
    tracing::warn!("{}", bifro_events::logging::printable(&failure.to_string()));
    match failure {
        Failure::Provider(_) => Problem::unavailable(failure.to_string()),
        Failure::Unproven(_) => Problem::forbidden(failure.to_string()),
    }
}

async fn begin(api: &Api, body: &[u8]) -> Result<Value, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Begin {
        /// The provider accepts only those that are registered.
        redirect_uri: String,
    }
    let (Begin { redirect_uri }, (oidc, _turn), (_, verifier)) = (decode(body)?, take_turn(api)?, new_key("")?);
    let url = oidc.provider.begin(&verifier, &redirect_uri).await.map_err(explain)?;
    Ok(json!({ "url": url, "verifier": verifier }))
}

async fn finish(api: &Arc<Api>, connection: &Connection, body: &[u8]) -> Result<Value, Problem> {
    let (callback, (oidc, _turn), now): (Callback, _, _) = (decode(body)?, take_turn(api)?, clock::now());
    let person = oidc.provider.finish(&callback, Instant::from_micros(now.0 * 1_000)).await;
    let Person { name, rights } = person.map_err(explain)?;
    let request = (&Method::POST, &Uri::from_static(FINISH), &[][..]);
    let Rights { role, tenant } = match rights {
        Ok(rights) => rights,
        Err(why) => {
            let refusal = Problem::forbidden(format!("{name} has no role here: {why}"));
            let who = Principal { id: None, name, role: bifro_api_types::keys::Role::Viewer, tenant: None };
            api.audit.record(&who, connection.peer, request, StatusCode::FORBIDDEN, Some(&refusal)).await;
            return Err(refusal);
        }
    };
    let (id, key) = new_key(&oidc.id_prefix)?;
    let who = Principal { id: Some(id.clone()), name: name.clone(), role, tenant: tenant.clone() };
    // First, so that no login exists without its line.
    api.audit.record(&who, connection.peer, request, StatusCode::OK, None).await;
    let stored = StoredKey { created_by: name.clone(), name, role, tenant, hash: hash(&key), created_at: now };
    let record = Record::new(StoredKey::record(&id), &stored, Some(now.after(oidc.lifetime()))).by(who.tenant);
    replication::write(&api.control.store, vec![record]).await?;
    Ok(json!({ "key": key }))
}
