//! OpenID Connect Discovery 1.0: from an issuer's URL to the URL of its key set. The fetching is done by `remote`.

use super::claims::shown;
use reqwest::Url;
use serde::Deserialize;

/// Where the document is, below the issuer's URL.
const WELL_KNOWN: &str = "/.well-known/openid-configuration";

/// The two members that matter, of the dozens that providers send.
#[derive(Deserialize)]
struct Document {
    issuer: String,
    jwks_uri: String,
}

/// Parses a URL that the broker is willing to fetch.
///
/// # Errors
/// What is wrong with it. The text does not repeat the URL, which may hold a secret.
pub(super) fn web_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("is not a URL ({error}); it must begin with https://"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("has the scheme {:?}, but must be http or https", url.scheme()));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("holds credentials, which would appear in the log; use a URL without them".to_owned());
    }
    Ok(url)
}

/// Checks the value of `issuer_url`.
///
/// # Errors
/// What is wrong with it, and what would be right.
pub(super) fn check_issuer_url(text: &str) -> Result<(), String> {
    let url = web_url(text)?;
    // The parser drops blanks at the ends, but the comparison with `iss` would not.
    if url.query().is_some() || url.fragment().is_some() || text.contains(char::is_whitespace) {
        return Err("has a query, a fragment or a blank; write it exactly as tokens have it in `iss`".to_owned());
    }
    if url.path().trim_end_matches('/').ends_with(WELL_KNOWN) {
        return Err(format!("leave out {WELL_KNOWN}: write it exactly as tokens have it in `iss`"));
    }
    Ok(())
}

/// The URL of an issuer's document. A slash at the issuer's end, as Auth0 has one, is not doubled (section 4.1).
pub(super) fn document_url(issuer: &Url) -> Url {
    let mut url = issuer.clone();
    url.set_path(&format!("{}{WELL_KNOWN}", issuer.path().trim_end_matches('/')));
    url
}

/// The URL of the key set in `body`, the document of `issuer` that was fetched from `origin`. The set may be on another
/// host, as it is for Entra's tokens of version 1.
///
/// # Errors
/// Why the document is not trusted.
pub(super) fn key_set_url(issuer: &str, origin: &Url, body: &[u8]) -> Result<Url, String> {
    let document: Document =
        serde_json::from_slice(body).map_err(|error| format!("not an OpenID configuration ({error})"))?;
    // Section 4.3: the two must be identical, or one issuer could pass its keys off as another's.
    if document.issuer != issuer {
        let remedy = if document.issuer.contains("{tenantid}") {
            "put the id of one directory into issuer_url"
        } else {
            "if that is the issuer you mean, write issuer_url exactly so"
        };
        return Err(format!("its issuer is {}, not {issuer:?}; {remedy}", shown(&document.issuer.into())));
    }
    endpoint(origin, "jwks_uri", &document.jwks_uri)
}

/// Parses the URL that the document from `origin` has in its member `name`.
///
/// # Errors
/// Why it is not trusted.
pub(super) fn endpoint(origin: &Url, name: &str, text: &str) -> Result<Url, String> {
    let url = web_url(text).map_err(|problem| format!("its {name} {problem}"))?;
    if origin.scheme() == "https" && url.scheme() != "https" {
        return Err(format!("its {name} is plain http, which others could read or change; make the issuer use https"));
    }
    Ok(url)
}
