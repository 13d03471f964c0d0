//! Parses addresses, including the short forms `localhost:1883`, `*:1883` and a bare port.

use super::LOOPBACK;
use alloc::format;
use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use serde::de::{Error, Visitor};
use serde::{Deserializer, Serializer};

const EVERYWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Splits `host:port`, `[::1]:port`, `host`, `:port` or `port`. The host is not validated, and is empty if absent.
///
/// # Errors
/// What is wrong, as a sentence, with the right form.
pub fn split_host_port(text: &str) -> Result<(&str, Option<u16>), String> {
    let text = text.trim();
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, "")) => (host, None),
        Some((host, rest)) if rest.starts_with(':') => (host, Some(&rest[1..])),
        None if text.parse::<Ipv6Addr>().is_ok() => {
            let is_port = |port: &str| port.parse::<u16>().is_ok();
            let meant = text.rsplit_once(':').filter(|(ip, port)| ip.parse::<Ipv6Addr>().is_ok() && is_port(port));
            let (ip, port) = meant.unwrap_or((text, "PORT"));
            return Err(format!("an IPv6 address needs brackets: write \"[{ip}]:{port}\""));
        }
        None if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => ("", Some(text)),
        None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
        Some(_) => return Err(format!("{text:?} is not of the form \"host:port\"")),
    };
    let port = match port.map(str::parse) {
        None => None,
        Some(Ok(port)) => Some(port),
        Some(Err(_)) => return Err(format!("{:?} is not a port: use 1 to 65535", port.unwrap_or_default())),
    };
    Ok((host, port))
}

/// An address of this machine to listen on. `localhost` is the loopback address; a star, or no host at all, is every
/// address. `usual` is the port that messages show.
///
/// # Errors
/// What is wrong, as a sentence, with the right form.
pub fn parse_bind(text: &str, usual: u16) -> Result<SocketAddr, String> {
    if let Some((_, rest)) = text.split_once("://") {
        return Err(format!("an address has no \"://\": write \"{}\"", rest.split('/').next().unwrap_or(rest)));
    }
    let (host, port) = split_host_port(text)?;
    let ip = match host {
        "" | "*" => Some(EVERYWHERE),
        name if name.eq_ignore_ascii_case("localhost") => Some(LOOPBACK),
        other => other.parse().ok(),
    };
    match (ip, port) {
        (Some(ip), Some(port)) => Ok(SocketAddr::new(ip, port)),
        (Some(_), None) if host.is_empty() => Err(format!("is empty: write \"127.0.0.1:{usual}\", for example")),
        (Some(ip), None) => Err(format!("the port is missing: write \"{}\"", SocketAddr::new(ip, usual))),
        (None, port) => {
            let port = port.unwrap_or(usual);
            Err(format!(
                "{host:?} is not an address of this machine: write \"127.0.0.1:{port}\" for this machine alone, \
                 \"0.0.0.0:{port}\" for all, or the IP address of one network card"
            ))
        }
    }
}

/// `listener.bind`.
pub(super) fn of_listener<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    deserializer.deserialize_any(Written(|text: &str| parse_bind(text, 1883))).map(Some)
}

/// `cluster.bind`.
pub(super) fn of_node<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    deserializer.deserialize_any(Written(|text: &str| parse_bind(text, 7946)))
}

/// An address of `[admin]`: empty for none. Some routes need no key, so a wildcard address must be explicit.
pub(super) fn of_admin<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    deserializer.deserialize_any(Written(|text: &str| {
        if text.is_empty() {
            return Ok(None);
        }
        match split_host_port(text) {
            Ok(("", Some(port))) => Err(format!(
                "does not say who may reach it, and some routes need no key: write \"127.0.0.1:{port}\" for this machine alone, or \
                 \"0.0.0.0:{port}\" for everybody"
            )),
            _ => parse_bind(text, 9091).map(Some),
        }
    }))
}

/// An optional address as text: empty for none, since TOML has no null.
pub(super) fn or_empty<S: Serializer>(address: &Option<SocketAddr>, serializer: S) -> Result<S::Ok, S::Error> {
    match address {
        Some(address) => serializer.collect_str(address),
        None => serializer.serialize_str(""),
    }
}

/// A string, or a port as a number.
struct Written<F>(F);

impl<T, F: Fn(&str) -> Result<T, String>> Visitor<'_> for Written<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an address such as \"127.0.0.1:1883\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.0)(text).map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, port: i64) -> Result<T, E> {
        self.visit_str(&format!("{port}"))
    }

    fn visit_u64<E: Error>(self, port: u64) -> Result<T, E> {
        self.visit_str(&format!("{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    fn read(text: &str) -> String {
        parse_bind(text, 1883).map_or_else(|problem| problem, |address| address.to_string())
    }

    #[test]
    fn an_address_is_what_people_mean_by_it() {
        for (text, address) in [
            ("127.0.0.1:1", "127.0.0.1:1"),
            ("[::1]:1883", "[::1]:1883"),
            ("localhost:1883", "127.0.0.1:1883"),
            ("LocalHost:0", "127.0.0.1:0"),
            (":1883", "0.0.0.0:1883"),
            ("*:1883", "0.0.0.0:1883"),
            ("1883", "0.0.0.0:1883"),
            (" 10.0.0.1:1883\t", "10.0.0.1:1883"),
            ("[::]:1883", "[::]:1883"),
        ] {
            assert_eq!(read(text), address, "{text:?}");
        }
    }

    #[test]
    fn what_is_no_address_is_told_with_the_right_form() {
        for (text, told) in [
            ("", "is empty: write \"127.0.0.1:1883\", for example"),
            ("localhost", "the port is missing: write \"127.0.0.1:1883\""),
            ("*", "the port is missing: write \"0.0.0.0:1883\""),
            ("10.0.0.1", "the port is missing: write \"10.0.0.1:1883\""),
            ("[::1]", "the port is missing: write \"[::1]:1883\""),
            ("::1:1883", "an IPv6 address needs brackets: write \"[::1]:1883\""),
            ("::1", "an IPv6 address needs brackets: write \"[::1]:PORT\""),
            ("[::1]1883", "\"[::1]1883\" is not of the form \"host:port\""),
            ("tcp://0.0.0.0:1883/", "an address has no \"://\": write \"0.0.0.0:1883\""),
            ("127.0.0.1:70000", "\"70000\" is not a port: use 1 to 65535"),
            ("127.0.0.1:", "\"\" is not a port: use 1 to 65535"),
            ("-1", "\"-1\" is not an address of this machine: write \"127.0.0.1:1883\" for this"),
            (
                "broker.example.com:8883",
                "\"broker.example.com\" is not an address of this machine: write \"127.0.0.1:8883\" for",
            ),
            ("10.0.0:1", "\"10.0.0\" is not an address of this machine"),
        ] {
            assert!(read(text).starts_with(told), "{text:?}: {}", read(text));
        }
    }
}
