//! Finds the key of a request, and tells whether it comes from this machine.

use super::Connection;
use super::dashboard::cookie;
use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_control::keys::ApiKeys;
use bifro_events::clock;

/// The key in `Authorization`. With Basic it is the password, or the user name if there is no password.
pub(crate) fn presented(headers: &HeaderMap) -> Option<String> {
    let value = String::from_utf8_lossy(headers.get(header::AUTHORIZATION)?.as_bytes());
    let (scheme, credentials) = value.trim().split_once(' ').unwrap_or_default();
    if !scheme.eq_ignore_ascii_case("basic") {
        return Some(if scheme.eq_ignore_ascii_case("bearer") { credentials.trim().to_owned() } else { String::new() });
    }
    let pair = STANDARD.decode(credentials.trim()).ok().and_then(|pair| String::from_utf8(pair).ok());
    let (user, password) = pair.as_deref().and_then(|pair| pair.split_once(':')).unwrap_or_default();
    Some(if password.is_empty() { user } else { password }.to_owned())
}

/// Whether a request comes from this machine, and not through a proxy that says so.
pub(crate) fn is_local(connection: &Connection, headers: &HeaderMap) -> bool {
    let is_forwarded =
        ["forwarded", "x-forwarded-for", "x-real-ip", "via"].iter().any(|name| headers.contains_key(*name));
    connection.is_from_this_machine && !is_forwarded
}

/// The key in `Authorization`, or else in the cookie of a browser that has signed in.
pub(super) fn key_of(headers: &HeaderMap, keys: &ApiKeys) -> Option<String> {
    presented(headers).or_else(|| cookie::open(headers, clock::now(), |id| keys.hash_of(id)))
}
