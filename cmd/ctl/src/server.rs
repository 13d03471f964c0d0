//! Server addresses as given on the command line.

use bifro_core::config::address::split_host_port;
use std::fmt;
use std::io::{Error, ErrorKind, Result as IoResult};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Default port of the admin endpoint.
pub(crate) const ADMIN_PORT: u16 = 9091;

/// A host, an optional port, and whether to use TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    pub(crate) tls: bool,
}

impl Server {
    /// Parses `host`, `host:port`, `:port` or `port`, optionally after `mqtt://` or `mqtts://`. The default host is
    /// localhost.
    ///
    /// # Errors
    /// What is wrong, as a sentence.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (scheme, place) = text.split_once("://").unwrap_or(("mqtt", text));
        let tls = match scheme {
            "mqtt" | "tcp" => false,
            "mqtts" | "ssl" | "tls" => true,
            "ws" | "wss" => {
                return Err("bifroctl does not support WebSocket; name a listener for tcp or tls".to_owned());
            }
            other => return Err(format!("{other:?} is not supported; write \"mqtt://\" or \"mqtts://\"")),
        };
        let (host, port) = split(place)?;
        Ok(Self { host, port, tls })
    }

    /// Parses the address of an admin endpoint; the port is optional.
    ///
    /// # Errors
    /// What is wrong, as a sentence.
    pub(crate) fn parse_admin(text: &str) -> Result<Self, String> {
        let (host, port) = split(text.strip_prefix("http://").unwrap_or(text))?;
        Ok(Self { host, port: port.or(Some(ADMIN_PORT)), tls: false })
    }

    /// Tries the host's addresses in turn, with `timeout` for each.
    ///
    /// # Errors
    /// The error of the last address.
    pub(crate) fn connect(&self, port: u16, timeout: Duration) -> IoResult<TcpStream> {
        let mut last = Error::new(ErrorKind::NotFound, "the host has no address");
        for address in (self.host.as_str(), port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, timeout) {
                Ok(socket) => return Ok(socket),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') { write!(f, "[{}]", self.host) } else { f.write_str(&self.host) }?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

fn split(place: &str) -> Result<(String, Option<u16>), String> {
    let place = place.trim().trim_end_matches('/');
    if place.parse::<IpAddr>().is_ok() {
        return Ok((place.to_owned(), None));
    }
    let (host, port) = split_host_port(place)?;
    let host = if matches!(host, "" | "*") { "localhost" } else { host };
    Ok((host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_where_people_mean() {
        let parsed = |text: &str| {
            let server = Server::parse(text).unwrap_or_else(|problem| panic!("{text}: {problem}"));
            (server.to_string(), server.tls)
        };
        for (text, server, tls) in [
            ("localhost", "localhost", false),
            ("10.0.0.1:1883", "10.0.0.1:1883", false),
            ("::1", "[::1]", false),
            ("[::1]:1884", "[::1]:1884", false),
            (":1884", "localhost:1884", false),
            ("1884", "localhost:1884", false),
            ("mqtt://köln.example/", "köln.example", false),
            ("mqtts://broker.example.com:8883", "broker.example.com:8883", true),
        ] {
            assert_eq!(parsed(text), (server.to_owned(), tls), "{text}");
        }
        for text in ["ws://localhost:8083/mqtt", "http://localhost", "localhost:mqtt", "[::1"] {
            assert!(Server::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_admin_endpoint_has_its_usual_port() {
        for (text, server) in [
            ("127.0.0.1:9091", "127.0.0.1:9091"),
            ("node-2", "node-2:9091"),
            (":9092", "localhost:9092"),
            ("http://localhost:9092/", "localhost:9092"),
        ] {
            assert_eq!(Server::parse_admin(text).map(|server| server.to_string()).as_deref(), Ok(server));
        }
        assert!(Server::parse_admin("https://localhost").is_err());
    }
}
