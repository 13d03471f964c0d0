//! Signs a browser in and out. [`cookie`] says how that is kept.

use super::{Http, Route, serve_raw};
use crate::api::credentials::presented;
use crate::api::dashboard::cookie::{self, LIFETIME};
use axum::Json;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_access::directory::keys::StoredKey;
use bifro_api_types::Problem;
use bifro_api_types::keys::{Login, Principal, route};
use bifro_api_types::request::Nothing;
use bifro_control::Answer;
use bifro_control::keys::ApiKeys;
use bifro_control::keys::identity_provider::Oidc;
use bifro_control::records::{RecordStore, replication};
use bifro_events::clock;
use ring::rand::{SystemRandom, generate};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn routes() -> Vec<Route> {
    vec![serve_raw(route::SignIn, sign_in), serve_raw(route::SignOut, sign_out)]
}

/// Without `Path` the cookie goes to the routes beside this one, whatever prefix a proxy has put before them.
fn set_cookie(pair: &str, lifetime: Duration, request: &HeaderMap) -> (HeaderName, String) {
    // The origin also tells of a proxy that ends TLS before this endpoint.
    let is_secure = request.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let (seconds, secure) = (lifetime.as_secs(), if is_secure { "; Secure" } else { "" });
    (header::SET_COOKIE, format!("{pair}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"))
}

async fn sign_in(keys: Arc<ApiKeys>, who: Principal, _: Nothing, http: Http) -> Answer<Response> {
    // A cookie must not renew itself.
    let (id, key) = who.id.zip(presented(&http.headers)).ok_or_else(|| Problem::forbidden("signing in takes a key"))?;
    let random = generate::<[u8; 32]>(&SystemRandom::new())
        .map_err(|_| Problem::unavailable("the system gives no random numbers"))?;
    let lifetime = keys.oidc.as_ref().filter(|_| StoredKey::is_login(&id)).map_or(LIFETIME, Oidc::lifetime);
    let (token, expires_at) = (URL_SAFE_NO_PAD.encode(random.expose()), clock::now().after(lifetime));
    let cookie = set_cookie(&cookie::seal(&id, &key, &token, expires_at), lifetime, &http.headers);
    Ok(([cookie], Json(Login { token: Some(token), expires_at })).into_response())
}

async fn sign_out(store: Arc<RecordStore>, who: Principal, _: Nothing, http: Http) -> Answer<Response> {
    if let Some(id) = who.id.filter(|id| StoredKey::is_login(id)) {
        replication::write(&store, vec![StoredKey::revocation(&id, clock::now()).by(who.tenant)]).await?;
    }
    let cookie = cookie::emptied(&http.headers).map(|pair| set_cookie(&pair, Duration::ZERO, &http.headers));
    Ok((AppendHeaders(cookie), Json(Login { token: None, expires_at: clock::now() })).into_response())
}
