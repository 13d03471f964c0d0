//! Protects the admin endpoint from web pages. It may answer this machine without a key, and a browser there can reach
//! it on behalf of any page.
//!
//! A page can send cross-site commands without reading the responses; the browser then names the page in `Origin`. Or
//! it can point its own name at the endpoint (DNS rebinding); that name then appears in `Host`. Scripts and `bifroctl`
//! send no `Origin`, and use an address or a private name. Probes and metrics are served to such pages too, but
//! without the names of tenants.

use super::Context;
use crate::api::{TOKEN_HEADER, problem};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bifro_api_types::{PREFIX, Problem};
use std::net::IpAddr;
use std::sync::Arc;

/// Domain suffixes that resolve only in private networks.
const PRIVATE: [&str; 9] =
    [".localhost", ".local", ".localdomain", ".internal", ".intranet", ".lan", ".home.arpa", ".svc", ".test"];

/// Responds with 403 to requests that a foreign web page may have sent.
pub(super) async fn guard(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    // With TLS, a browser has checked that the name is in the certificate. HAProxy's check sends any name.
    let is_name_safe = context.has_tls || request.method() == Method::OPTIONS;
    let checked = check(request.method(), request.headers(), &context.hosts, is_name_safe);
    match checked {
        Ok(()) => next.run(request).await,
        Err(why) if request.uri().path().starts_with(PREFIX) => problem::response(Problem::forbidden(why)),
        Err(why) => (StatusCode::FORBIDDEN, why + "\n").into_response(),
    }
}

/// Whether a foreign web page may be able to read the response.
pub(super) fn is_foreign(context: &Context, headers: &HeaderMap) -> bool {
    check(&Method::GET, headers, &context.hosts, context.has_tls).is_err()
}

/// # Errors
/// Why the request may come from a foreign page, and how to allow it.
fn check(method: &Method, headers: &HeaderMap, hosts: &[String], is_name_safe: bool) -> Result<(), String> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let called = text(HOST).unwrap_or_default();
    let is_listed = |authority: &str| hosts.iter().any(|listed| listed.eq_ignore_ascii_case(host(authority)));
    if !is_name_safe && !is_private(host(called)) && !is_listed(called) {
        return Err(format!(
            "this endpoint is not called {:?}: use its address, or list the name in admin.hosts",
            host(called)
        ));
    }
    // A page can make cross-site GET requests, but cannot read the responses.
    let Some(origin) = text(ORIGIN).filter(|_| !method.is_safe()) else { return Ok(()) };
    let page = origin.split_once("://").map_or("", |(_, authority)| authority);
    // A proxy may pass on the name without its port. Browsers let no foreign page set these headers.
    let has_own_headers = headers.contains_key(TOKEN_HEADER)
        || headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer "));
    let is_own = page.eq_ignore_ascii_case(called) || has_own_headers && host(page).eq_ignore_ascii_case(called);
    if !page.is_empty() && (is_own || is_listed(page)) {
        return Ok(());
    }
    Err(format!("a web page of {origin:?} may not send commands: to allow that, list its name in admin.hosts"))
}

/// An authority without its port.
fn host(authority: &str) -> &str {
    match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    }
}

/// Whether `host` is an address, or a name that cannot be registered on the internet.
fn is_private(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host.parse::<IpAddr>().is_ok() || !host.contains('.') || PRIVATE.iter().any(|end| host.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(method: &Method, headers: &[(&'static str, &str)]) -> bool {
        let headers =
            headers.iter().map(|(name, value)| (name.parse().expect("a header"), value.parse().expect("a value")));
        check(method, &headers.collect(), &["ops.example.com".to_owned()], false).is_ok()
    }

    #[test]
    fn scripts_call_the_endpoint_by_address_or_private_name() {
        for host in [
            "127.0.0.1:9091",
            "localhost:9091",
            "[::1]:9091",
            "10.0.0.5:9091",
            "broker-1:9091",
            "node.lan",
            "ops.example.com:9091",
            "bifro-0.bifro.default.svc.cluster.local:9091",
            "Broker.Internal.:9091",
        ] {
            assert!(checked(&Method::GET, &[("host", host)]) && checked(&Method::POST, &[("host", host)]), "{host}");
        }
        assert!(checked(&Method::POST, &[]), "HTTP/1.0 has no Host");
    }

    #[test]
    fn a_name_that_was_pointed_here_reads_and_changes_nothing() {
        for host in [
            "evil.example:9091",
            "evil.example",
            "127.0.0.1.evil.example:9091",
            "notops.example.com",
            "x.ops.example.com",
        ] {
            assert!(!checked(&Method::GET, &[("host", host)]) && !checked(&Method::POST, &[("host", host)]), "{host}");
        }
    }

    #[test]
    fn the_dashboard_signs_in_through_a_proxy_that_drops_the_port() {
        let (host, origin) = (("host", "broker.lan"), ("origin", "http://broker.lan:8443"));
        assert!(checked(&Method::POST, &[host, origin, ("authorization", "Bearer key")]));
        assert!(checked(&Method::POST, &[host, origin, (TOKEN_HEADER, "token")]));
        assert!(!checked(&Method::POST, &[host, origin, ("authorization", "Basic cached")]));
    }

    #[test]
    fn pages_of_others_send_no_commands() {
        let host = ("host", "127.0.0.1:9091");
        for origin in ["https://evil.example", "null", "http://127.0.0.1:8000", "http://localhost:9091", "", "file://"]
        {
            assert!(!checked(&Method::POST, &[host, ("origin", origin)]), "{origin}");
            assert!(checked(&Method::GET, &[host, ("origin", origin)]), "{origin} cannot read the answer");
        }
        for origin in ["http://127.0.0.1:9091", "https://ops.example.com"] {
            assert!(checked(&Method::POST, &[host, ("origin", origin)]), "{origin}");
        }
    }
}
