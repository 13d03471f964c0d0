//! OpenID discovery, against mocks with the paths and the members of well-known identity providers.

use super::*;
use axum::http::{StatusCode, Uri};
use reqwest::Url;
use std::collections::HashMap;
use std::sync::mpsc::{Receiver, channel};

const DOCUMENT: &str = "/.well-known/openid-configuration";

/// A web server whose pages the test changes. Paths must match exactly, so a doubled slash finds nothing.
struct Site {
    url: String,
    pages: Arc<Mutex<HashMap<String, String>>>,
    /// The path of each request.
    asked: Receiver<String>,
}

impl Site {
    fn start(runtime: &Runtime) -> Self {
        let pages = Arc::new(Mutex::new(HashMap::<String, String>::new()));
        let (current, (sender, asked)) = (Arc::clone(&pages), channel());
        let handler = move |uri: Uri| {
            let page = current.lock().expect("no panic inside").get(uri.path()).cloned();
            let _ = sender.send(uri.path().to_owned());
            async move { page.ok_or(StatusCode::NOT_FOUND) }
        };
        Self { url: serve(runtime, Router::new().fallback(handler)), pages, asked }
    }

    /// Publishes a page, and returns its URL.
    fn put(&self, path: &str, page: String) -> String {
        self.pages.lock().expect("no panic inside").insert(path.to_owned(), page);
        format!("{}{path}", self.url)
    }
}

fn document(issuer: &str, jwks_uri: &str) -> String {
    json!({"issuer": issuer, "jwks_uri": jwks_uri, "scopes_supported": ["openid"], "mtls_endpoint_aliases": {}})
        .to_string()
}

fn plane(runtime: Runtime, issuer: &str) -> Plane {
    Plane::on(runtime, &fetching("issuer_url", issuer), &[ProviderKind::Jwt])
}

fn token(issuer: &str, kid: &str, key: &[u8]) -> AuthRequest {
    bearer(&sign(Algorithm::EdDSA, Some(kid), &claims_with("iss", json!(issuer)), key))
}

#[test]
fn keys_are_found_where_keycloak_auth0_and_entra_have_them() {
    for (issuer, below, keys) in [
        ("/realms/iot", "/realms/iot", "/realms/iot/protocol/openid-connect/certs"),
        ("/", "", "/.well-known/jwks.json"),
        ("", "", "/keys"),
        ("/1f2e/v2.0", "/1f2e/v2.0", "/1f2e/discovery/v2.0/keys"),
        ("/1f2e/", "/1f2e", "/common/discovery/keys"),
    ] {
        let ((key, mut jwk), runtime) = (ed25519("k"), Runtime::start());
        let (site, key_site) = (Site::start(&runtime), Site::start(&runtime));
        let issuer = format!("{}{issuer}", site.url);
        // Entra adds members to its keys and leaves out `alg`; Keycloak lists a key for encryption as well.
        jwk["issuer"] = json!(issuer);
        jwk["x5c"] = json!(["AAAA"]);
        jwk.as_object_mut().expect("an object").remove("alg");
        let encrypts = json!({"kty": "RSA", "kid": "e", "use": "enc", "alg": "RSA-OAEP", "n": "AQ", "e": "AQAB"});
        let jwks_uri = key_site.put(keys, set(&[&encrypts, &jwk]));
        site.put(&format!("{below}{DOCUMENT}"), document(&issuer, &jwks_uri));
        let mut plane = plane(runtime, &issuer);
        granted(plane.ask(token(&issuer, "k", &key)));
        // Entra signs for all directories with the same keys, so only `iss` keeps them apart.
        let told = reason(plane.ask(token(&format!("{}/9a8b/v2.0", site.url), "k", &key)));
        assert!(told.contains("which auth.jwt.issuer_url does not list"), "{told}");
    }
}

#[test]
fn a_key_set_that_moves_is_followed() {
    let ((old_key, old_jwk), (new_key, new_jwk), runtime) = (ed25519("old"), ed25519("new"), Runtime::start());
    let site = Site::start(&runtime);
    site.put(DOCUMENT, document(&site.url, &site.put("/old", set(&[&old_jwk]))));
    let mut plane = plane(runtime, &site.url);
    granted(plane.ask(token(&site.url, "old", &old_key)));
    site.put(DOCUMENT, document(&site.url, &site.put("/new", set(&[&new_jwk]))));
    granted(plane.ask(token(&site.url, "new", &new_key)));
    assert_eq!(refused(plane.ask(token(&site.url, "old", &old_key))), Refusal::BadCredentials);
}

#[test]
fn keys_survive_a_failing_document_and_a_reload_but_not_a_change_of_issuer() {
    let ((key, jwk), runtime) = (ed25519("k"), Runtime::start());
    let site = Site::start(&runtime);
    site.put(DOCUMENT, document(&site.url, &site.put("/keys", set(&[&jwk]))));
    let mut plane = plane(runtime, &site.url);
    granted(plane.ask(token(&site.url, "k", &key)));
    site.put(DOCUMENT, "<html>".to_owned());
    assert_eq!(refused(plane.ask(token(&site.url, "unknown", &key))), Refusal::BadCredentials);
    let mut after_reload = |issuer: &str| {
        let config = fetching("issuer_url", issuer);
        plane.plane.reload(&config, &[vec![ProviderKind::Jwt]], &[]).expect("valid");
        plane.ask(token(issuer, "k", &key))
    };
    granted(after_reload(&site.url));
    assert_eq!(refused(after_reload(&format!("{}/other", site.url))), Refusal::Unavailable);
}

#[test]
fn the_document_of_another_issuer_gives_no_keys_and_is_asked_for_again() {
    let ((key, jwk), runtime) = (ed25519("k"), Runtime::start());
    let (site, handle) = (Site::start(&runtime), runtime.handle.clone());
    let jwks_uri = site.put("/keys", set(&[&jwk]));
    site.put(DOCUMENT, document(&format!("{}/other", site.url), &jwks_uri));
    let config = config(&format!("issuer_url = '{}'", site.url)).jwt.expect("just set");
    let remote = RemoteKeys::start(&config, &site.url, &handle).expect("valid");
    assert!(handle.block_on(remote.refetch(0).expect("the first fetch")).is_none());
    site.put(DOCUMENT, document(&site.url, &jwks_uri));
    // No token asks for a fetch here, so it is the retry that brings the keys.
    while site.asked.recv_timeout(Duration::from_secs(60)).expect("a retry") != "/keys" {}
    let Fetched { keys, finished } = remote.snapshot();
    let keys = keys.or_else(|| handle.block_on(remote.refetch(finished)?)).expect("the retry completes");
    assert!(keys.verify(&sign(Algorithm::EdDSA, Some("k"), &claims(), &key), &[]).is_ok());
}

#[test]
fn a_document_must_name_its_issuer_and_keep_to_https() {
    let issuer = "https://id.example/";
    let origin = discovery::document_url(&Url::parse(issuer).expect("a URL"));
    let read = |body: String| discovery::key_set_url(issuer, &origin, body.as_bytes());
    let keys = "https://keys.example/set?app=1";
    assert_eq!(read(document(issuer, keys)).expect("in order").as_str(), keys);
    for (body, expected) in [
        (document("https://id.example", keys), "its issuer is \"https://id.example\", not \"https://id.example/\""),
        (document("https://id.example/{tenantid}/v2.0", keys), "the id of one directory"),
        (document(issuer, "http://id.example/keys"), "plain http"),
        (document(issuer, "HTTP://id.example/keys"), "plain http"),
        (document(issuer, "ftp://id.example/keys"), "must be http or https"),
        (document(issuer, "https://ann:pw@id.example/keys"), "holds credentials"),
        (document(issuer, "/keys"), "its jwks_uri is not a URL"),
        (json!({"issuer": issuer}).to_string(), "missing field `jwks_uri`"),
    ] {
        let told = read(body).expect_err(expected);
        assert!(told.contains(expected), "{told}");
    }
}
