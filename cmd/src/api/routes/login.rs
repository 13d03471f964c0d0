//! Signs a browser in and out. [`cookie`] says how that is kept.

use super::routes;
use crate::api::Problem;
use crate::api::access::{Viewer, presented};
use crate::api::dashboard::cookie::{self, LIFETIME};
use crate::api::extract::{Nothing, Params};
use crate::api::timestamp::Timestamp;
use axum::Json;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{AppendHeaders, IntoResponse};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SystemRandom, generate};
use serde::Serialize;
use std::time::Duration;

routes! {
    POST "/login" => sign_in,
    DELETE "/login" => sign_out,
}

/// A sign-in.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Login {
    /// The cookie counts only with this in the header `X-Bifro-Token`. None after signing out.
    token: Option<String>,
    expires_at: Timestamp,
}

/// Without `Path` the cookie goes to the routes beside this one, whatever prefix a proxy has put before them.
fn set_cookie(pair: &str, lifetime: Duration, request: &HeaderMap) -> (HeaderName, String) {
    // The endpoint has no TLS, but a proxy before it may.
    let is_secure = request.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let (seconds, secure) = (lifetime.as_secs(), if is_secure { "; Secure" } else { "" });
    (header::SET_COOKIE, format!("{pair}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"))
}

/// Exchange the key in `Authorization` for a cookie and a token.
///
/// Together they stand for the key on every node, for 12 hours or until it is revoked.
#[cfg_attr(test, utoipa::path(post, path = "/login", responses((status = 200, body = Login))))]
async fn sign_in(Viewer(who): Viewer, _: Params<Nothing>, headers: HeaderMap) -> Result<impl IntoResponse, Problem> {
    // A cookie must not renew itself.
    let (id, key) = who.id.zip(presented(&headers)).ok_or_else(|| Problem::forbidden("signing in takes a key"))?;
    let random = generate::<[u8; 32]>(&SystemRandom::new())
        .map_err(|_| Problem::unavailable("the system gives no random numbers"))?;
    let (token, expires_at) = (URL_SAFE_NO_PAD.encode(random.expose()), Timestamp::now().after(LIFETIME));
    let cookie = set_cookie(&cookie::seal(&id, &key, &token, expires_at), LIFETIME, &headers);
    Ok(([cookie], Json(Login { token: Some(token), expires_at })))
}

/// Make the browser drop its cookie.
#[cfg_attr(test, utoipa::path(delete, path = "/login", responses((status = 200, body = Login))))]
async fn sign_out(_: Viewer, _: Params<Nothing>, headers: HeaderMap) -> impl IntoResponse {
    let cookie = cookie::emptied(&headers).map(|pair| set_cookie(&pair, Duration::ZERO, &headers));
    (AppendHeaders(cookie), Json(Login { token: None, expires_at: Timestamp::now() }))
}
