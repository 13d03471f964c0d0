//! Determines where a WebSocket client is, from the headers that proxies and browsers add.
//!
//! A local connection does not imply a local client: a web server may forward it, and a browser opens it for any page.
//! Neither is refused, since most clients authenticate with credentials. But they must not be admitted merely for being
//! local ([`Provenance::elsewhere`]).

use super::WsConfig;
use std::net::{IpAddr, SocketAddr};
use tungstenite::http::HeaderMap;
use tungstenite::http::header::{HOST, ORIGIN};

/// Headers that mark a request as forwarded by a proxy.
const FORWARDING: [&str; 11] = [
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-forwarded-server",
    "x-real-ip",
    "x-client-ip",
    "cf-connecting-ip",
    "true-client-ip",
    "x-envoy-external-address",
    "via",
];

/// Maximum bytes of a header in the log.
const SHOWN_BYTES_MAX: usize = 100;

/// The client's location according to its request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Provenance {
    /// The client's address according to a trusted proxy; port 0 means unknown.
    pub(super) forwarded_for: Option<SocketAddr>,
    /// Why the connection's address, or `forwarded_for`, may not be the client's real location.
    pub(super) elsewhere: Option<Box<str>>,
}

impl Provenance {
    /// Examines a request from `peer`.
    pub(super) fn of(headers: &HeaderMap, peer: Option<SocketAddr>, config: &WsConfig) -> Self {
        let forwarded_for = forwarded_for(headers, peer, config);
        let proxy = || forwarded_for.is_none().then(|| forwarded_by_proxy(headers)).flatten();
        let elsewhere = foreign_origin(headers, config).or_else(proxy).map(String::into_boxed_str);
        Self { forwarded_for, elsewhere }
    }
}

/// Whether the request's `Origin`, if it has one, is allowed.
pub(super) fn is_origin_allowed(headers: &HeaderMap, config: &WsConfig) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return true };
    if config.origins.is_empty() {
        return !config.verifies_clients || is_own_host(origin.to_str().unwrap_or_default(), headers);
    }
    is_listed(origin.as_bytes(), config)
}

/// Libraries such as paho send the broker's address as their origin. A web page has that origin only if its server has
/// a certificate for the broker's name.
fn is_own_host(origin: &str, headers: &HeaderMap) -> bool {
    let requested = headers.get(HOST).and_then(|host| host.to_str().ok());
    let both = origin.strip_prefix("https://").zip(requested);
    both.is_some_and(|(page, requested)| host_of(page) == host_of(requested))
}

fn is_listed(origin: &[u8], config: &WsConfig) -> bool {
    config.origins.iter().any(|listed| listed == "*" || listed.as_bytes().eq_ignore_ascii_case(origin))
}

/// Returns a reason if the request's `Origin` is neither listed nor local.
fn foreign_origin(headers: &HeaderMap, config: &WsConfig) -> Option<String> {
    let origin = headers.get(ORIGIN)?;
    let text = origin.to_str().unwrap_or_default();
    // The origin `null` is not local: files have it, but so do frames that any page can create.
    let host = text.split_once("://").map_or("", |(_, authority)| authority);
    let is_ours = is_listed(origin.as_bytes(), config) || is_this_machine(host);
    (!is_ours).then(|| format!("it is a web page of {}, which ws_origins does not list", shown(text)))
}

/// Returns a reason if a header shows that a proxy forwarded the request.
fn forwarded_by_proxy(headers: &HeaderMap) -> Option<String> {
    let header = FORWARDING.iter().find(|header| headers.contains_key(**header))?;
    Some(format!("it comes through a proxy ({header}) that trust_forwarded_for does not trust"))
}

fn shown(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// The host of `authority` in lower case, without its port.
fn host_of(authority: &str) -> String {
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// Whether `authority`, a host with an optional port, is a loopback name or address.
fn is_this_machine(authority: &str) -> bool {
    let host = host_of(authority);
    let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    // RFC 6761, 6.3
    is_loopback || host == "localhost" || host.ends_with(".localhost")
}

/// The client's address according to `X-Forwarded-For`, if the peer is a trusted proxy.
///
/// Each proxy appends its peer's address, so only the end of the list is reliable. The client is the last address that
/// is not a trusted proxy.
fn forwarded_for(headers: &HeaderMap, peer: Option<SocketAddr>, config: &WsConfig) -> Option<SocketAddr> {
    let trusted = |ip: IpAddr| crate::stage::within(&config.trust_forwarded_for, ip);
    // A unix socket's peer is a local process that was let in by the file's permissions.
    let is_trusted = !config.trust_forwarded_for.is_empty() && peer.is_none_or(|peer| trusted(peer.ip()));
    if !is_trusted {
        return None;
    }
    // Invalid bytes from the client must not hide what the proxies append after them.
    let lines: Vec<_> =
        headers.get_all("x-forwarded-for").iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    let mut client = None;
    for hop in lines.iter().rev().flat_map(|line| line.rsplit(',')) {
        let Some(address) = parse_hop(hop.trim()) else { break };
        client = Some(address);
        if !trusted(address.ip()) {
            break;
        }
    }
    client
}

/// `address`, `address:port`, `[address]` or `[address]:port`; port 0 stands for none.
fn parse_hop(hop: &str) -> Option<SocketAddr> {
    if let Ok(address) = hop.parse::<SocketAddr>() {
        return Some(crate::stage::canonical(address));
    }
    let bare = hop.strip_circumfix('[', ']').unwrap_or(hop);
    bare.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip.to_canonical(), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_pages_and_those_of_the_own_host_may_use_a_browsers_certificate() {
        let unlisted = WsConfig { verifies_clients: true, ..WsConfig::default() };
        let listed = WsConfig { origins: vec!["https://app.example".to_owned()], ..unlisted.clone() };
        for (origin, expected) in [
            (None, [true, true]),
            (Some("https://app.example"), [false, true]),
            (Some("https://Broker.example:8084"), [true, false]),
            (Some("https://broker.example"), [true, false]),
            (Some("http://broker.example:8084"), [false, false]),
            (Some("https://broker.example.other.example"), [false, false]),
            (Some("null"), [false, false]),
        ] {
            let fields = [(HOST, "broker.example:8084")].into_iter().chain(origin.map(|origin| (ORIGIN, origin)));
            let headers = HeaderMap::from_iter(fields.map(|(name, value)| (name, value.parse().expect("a header"))));
            assert_eq!([&unlisted, &listed].map(|config| is_origin_allowed(&headers, config)), expected, "{origin:?}");
        }
    }
}
