//! Keeps a browser signed in, with no state on the nodes.
//!
//! The cookie is the API key with a deadline, sealed. The seal's secret comes from the key's hash, which every node
//! has, and from a random token, which the page keeps and sends in a header. So:
//!
//! - any node opens the cookie, and none does once the key is revoked;
//! - a forged request lacks the token, and so does another server on the same host, which browsers send the cookie too;
//! - the page's scripts lack the cookie, and never see the key again;
//! - a backup has the hashes, but a cookie cannot be made from one: it must contain the key.

use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_api_types::Timestamp;
use bifro_control::keys::hash;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use std::time::Duration;

/// How long a sign-in lasts.
pub(in crate::api) const LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// The header with the token.
pub(crate) const TOKEN_HEADER: &str = "x-bifro-token";

/// A secret seals one cookie only, because its token is new. So the nonce may be constant.
fn cipher(key_hash: &str, token: &str) -> (LessSafeKey, Nonce) {
    let secret = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key_hash.as_bytes()), token.as_bytes());
    let key = UnboundKey::new(&CHACHA20_POLY1305, secret.as_ref()).expect("both have 256 bits");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
}

/// Cookies ignore ports. A name for each sign-in keeps apart the brokers of one host.
fn name(token: &str) -> String {
    format!("bifro-{}", &hash(token)[..8])
}

/// `NAME=VALUE` of the cookie for a key. `token` must be random, and never used before.
pub(in crate::api) fn seal(id: &str, key: &str, token: &str, until: Timestamp) -> String {
    let (cipher, nonce) = cipher(&hash(key), token);
    let mut sealed = [&until.0.to_le_bytes(), key.as_bytes()].concat();
    cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed).expect("a key is short");
    format!("{}={id}.{}", name(token), URL_SAFE_NO_PAD.encode(sealed))
}

/// `NAME=` of the request's cookie.
pub(in crate::api) fn emptied(headers: &HeaderMap) -> Option<String> {
    token(headers).map(|token| name(token) + "=")
}

fn token(headers: &HeaderMap) -> Option<&str> {
    headers.get(TOKEN_HEADER)?.to_str().ok()
}

/// The key in a request's cookie, unless that has expired. `hash_of` looks up a key by its id.
pub(in crate::api) fn open(
    headers: &HeaderMap,
    now: Timestamp,
    hash_of: impl FnOnce(&str) -> Option<String>,
) -> Option<String> {
    let (token, start) = (token(headers)?, emptied(headers)?);
    // Other cookies of the host need not be ASCII.
    let mut cookies =
        headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
    let value = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(start.as_bytes()))?;
    let (id, sealed) = str::from_utf8(value).ok()?.split_once('.')?;
    let ((cipher, nonce), mut sealed) = (cipher(&hash_of(id)?, token), URL_SAFE_NO_PAD.decode(sealed).ok()?);
    let (until, key) = cipher.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?.split_first_chunk()?;
    String::from_utf8(key.to_vec()).ok().filter(|_| now.0 < u64::from_le_bytes(*until))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "bfk_7_secret";

    fn opened(cookie: &str, token: &str, now: u64, stored: Option<&str>) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(header::COOKIE, format!("other=ä; {cookie}").into_bytes().try_into().expect("a header"));
        headers.insert(TOKEN_HEADER, token.parse().expect("a header"));
        open(&headers, Timestamp(now), |id| stored.filter(|_| id == "7").map(hash))
    }

    #[test]
    fn a_cookie_opens_with_its_token_until_it_expires_or_the_key_is_gone() {
        let cookie = seal("7", KEY, "token", Timestamp(100));
        assert_eq!(opened(&cookie, "token", 99, Some(KEY)).as_deref(), Some(KEY));
        assert_eq!(opened(&cookie, "token", 100, Some(KEY)), None);
        assert_eq!(opened(&cookie, "token", 99, None), None);
        assert_eq!(opened(&cookie, "token", 99, Some("another key with this id")), None);
        assert_eq!(opened(&cookie.replace(&name("token"), &name("guess")), "guess", 99, Some(KEY)), None);
    }

    #[test]
    fn a_cookie_that_was_changed_or_cut_does_not_open() {
        let cookie = seal("7", KEY, "token", Timestamp(100));
        for at in 0..cookie.len() {
            let other = if &cookie[at..=at] == "A" { "B" } else { "A" };
            let changed = [&cookie[..at], other, &cookie[at + 1..]].concat();
            assert_eq!(opened(&changed, "token", 0, Some(KEY)), None, "{changed}");
            assert_eq!(opened(&cookie[..at], "token", 0, Some(KEY)), None, "cut at {at}");
        }
    }
}
