//! Keeps web pages from the admin endpoint. It has no authentication, so whoever reaches it may command, and a browser on the same machine
//! reaches it for any page that it shows.
//!
//! A page can send commands without being able to read the answers: its browser says by `Origin` whose it is. Or it has its own name point to the
//! endpoint's address, and is then its own: the browser calls that name in `Host`. Scripts and `bifroctl` send no `Origin`, and call the
//! endpoint by an address or a name that nobody can have on the internet. [`FREE`] pages tell nothing that would matter.

use super::Context;
use axum::extract::{Request, State};
use axum::http::header::{HOST, ORIGIN};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::IpAddr;
use std::sync::Arc;

/// Pages for monitoring, which may call the node by whatever name.
const FREE: [&str; 4] = ["/metrics", "/healthz", "/readyz", "/foundedz"];

/// Ends of names that mean something in private networks alone.
const PRIVATE: [&str; 9] =
    [".localhost", ".local", ".localdomain", ".internal", ".intranet", ".lan", ".home.arpa", ".svc", ".test"];

/// Answers 403 to what a web page of somebody else may have sent.
pub(super) async fn guard(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    let checked = match FREE.contains(&request.uri().path()) {
        true => Ok(()),
        false => check(request.method(), request.headers(), &context.hosts),
    };
    match checked {
        Ok(()) => next.run(request).await,
        Err(why) => (StatusCode::FORBIDDEN, why + "\n").into_response(),
    }
}

/// # Errors
/// Why the request may be a strange page's, and what to do if it is not.
fn check(method: &Method, headers: &HeaderMap, hosts: &[String]) -> Result<(), String> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let called = text(HOST).unwrap_or_default();
    let is_listed = |authority: &str| hosts.iter().any(|listed| listed.eq_ignore_ascii_case(host(authority)));
    if !is_private(host(called)) && !is_listed(called) {
        return Err(format!(
            "this endpoint is not called {:?}: use its address, or list the name in admin.hosts",
            host(called)
        ));
    }
    // Pages may have others' pages fetched, but do not get to read them.
    let Some(origin) = text(ORIGIN).filter(|_| !method.is_safe()) else { return Ok(()) };
    let page = origin.split_once("://").map_or("", |(_, authority)| authority);
    if !page.is_empty() && (page.eq_ignore_ascii_case(called) || is_listed(page)) {
        return Ok(());
    }
    Err(format!("a web page of {origin:?} may not give orders: list its name in admin.hosts if it is to"))
}

/// An authority without its port.
fn host(authority: &str) -> &str {
    match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    }
}

/// An address, or a name that nobody can have on the internet.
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
        check(method, &headers.collect(), &["ops.example.com".to_owned()]).is_ok()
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
