//! The two steps by which a person signs in at the [identity provider](bifro_access::auth::oidc). They need no key.
//!
//! A sign-in ends in a *login*: an API key that expires, and is no part of lists or backups. So all nodes know it, and
//! the cookie, the audit log and revocation work as for any key.

use super::access::{hash, new_key};
use super::{Api, Connection, clock, problem, replication};
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use bifro_access::auth::LoadError;
use bifro_access::auth::oidc::{Callback, Failure, Person, Provider, Rights};
use bifro_access::directory::Record;
use bifro_access::directory::keys::StoredKey;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_core::config::OidcConfig;
use bifro_core::ids::hex;
use bifro_core::time::Instant;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Sign-ins that wait for the provider at one time. Anybody can begin one.
const SIGN_INS_MAX: usize = 64;
/// Bytes of a request. The codes of some providers have kilobytes.
const BODY_BYTES_MAX: usize = 32 << 10;
const FINISH: &str = "/oidc/finish";

#[derive(Debug)]
pub(super) struct Oidc {
    provider: Provider,
    /// The beginning of the ids of logins. It depends on the provider and the grants, so logins under others fail.
    pub(super) id_prefix: String,
    turns: Semaphore,
}

impl Oidc {
    pub(super) fn load(config: &OidcConfig) -> Result<Self, LoadError> {
        let terms = json!([config.issuer_url, config.client_id, config.grant]).to_string();
        Ok(Self {
            provider: Provider::load(config)?,
            id_prefix: [StoredKey::LOGIN_IDS, &hex(&digest(&SHA256, terms.as_bytes()).as_ref()[..8])].concat(),
            turns: Semaphore::new(SIGN_INS_MAX),
        })
    }

    pub(super) fn lifetime(&self) -> Duration {
        Duration::from_secs(self.provider.config().lifetime_s.into())
    }

    /// Whether somebody could sign in for this tenant.
    pub(super) fn may_grant(&self, tenant: &str) -> bool {
        let grants = &self.provider.config().grant;
        grants.iter().any(|grant| grant.tenant_claim.is_some() || grant.tenant.as_deref() == Some(tenant))
    }
}

pub(crate) fn router<S>(api: Arc<Api>) -> Router<S> {
    let begin = async |State(api): State<Arc<Api>>, body: Bytes| respond(&api, begin(&api, &body).await);
    let finish = async |State(api): State<Arc<Api>>, Extension(connection): Extension<Arc<Connection>>, body: Bytes| {
        respond(&api, finish(&api, &connection, &body).await)
    };
    let router = Router::new().route("/oidc/begin", post(begin)).route(FINISH, post(finish));
    router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).with_state(api)
}

fn respond(api: &Api, outcome: Result<Value, Problem>) -> Response {
    api.metrics().sign_ins_failed.add(outcome.is_err().into());
    outcome.map_or_else(problem::response, |body| ([(header::CACHE_CONTROL, "no-store")], Json(body)).into_response())
}

fn take_turn(api: &Api) -> Result<(&Oidc, SemaphorePermit<'_>), Problem> {
    let oidc = api.oidc.as_ref().ok_or_else(|| Problem::not_found("this node has no [admin.oidc]: use an API key"))?;
    if api.state().readiness.is_starting() {
        return Err(Problem::unavailable("the node is starting: try again"));
    }
    if !api.access.has_keys() {
        return Err(Problem::conflict(
            "first create an API key, which works when the identity provider is down: run \
             `bifroctl keys add NAME --role admin` on a node",
        ));
    }
    let busy = |_| Problem::unavailable(format!("{SIGN_INS_MAX} sign-ins wait for the identity provider: try again"));
    Ok((oidc, oidc.turns.try_acquire().map_err(busy)?))
}

fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| Problem::new(StatusCode::BAD_REQUEST, error.to_string()))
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
    replication::write(api, vec![record]).await?;
    Ok(json!({ "key": key }))
}
