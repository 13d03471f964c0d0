//! The opening handshake: an HTTP/1.1 request, checked and answered once it is complete.
//!
//! At most [`UPGRADE_BYTES_MAX`] are buffered. Input that is not a GET request (TLS, MQTT) is refused at the first
//! wrong byte.

use super::WsConfig;
use super::provenance::{Provenance, is_origin_allowed};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use thiserror::Error;
use tungstenite::error::{CapacityError, ProtocolError};
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderMap, HeaderValue, header::SEC_WEBSOCKET_PROTOCOL};

/// Longest upgrade request, in bytes; a longer one is refused with status 431. Browsers send all cookies of the site,
/// and a single sign-on can fill several of 4 KiB each.
pub const UPGRADE_BYTES_MAX: usize = 64 << 10;

const METHOD: &[u8] = b"GET ";

/// Subprotocol names for MQTT. The first is standard; older clients use the others.
const SUBPROTOCOLS: [&str; 3] = ["mqtt", "mqttv3.1", "mqttv3.1.1"];

/// Why an upgrade was refused; each is answered with an HTTP error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum UpgradeRefusal {
    /// Not an HTTP/1.1 request, or without a valid WebSocket key.
    #[error("not a valid WebSocket request")]
    Malformed,
    /// Another method than GET.
    #[error("method is not GET")]
    Method,
    /// Another path than the listener's.
    #[error("unknown path")]
    Path,
    /// A web page that may not connect.
    #[error("ws_origins does not list the web page: if you trust the page, add its origin")]
    Origin,
    /// Not an upgrade to WebSocket.
    #[error("the request is not a WebSocket upgrade")]
    NoUpgrade,
    /// Another version of WebSocket than 13.
    #[error("unsupported WebSocket version")]
    Version,
    /// No subprotocol offered that we know [MQTT-6.0.0-3] [MQTT5-6.0.0-3].
    #[error("no known subprotocol offered")]
    Subprotocol,
    /// More than [`UPGRADE_BYTES_MAX`], or too many headers.
    #[error("the request has more than {UPGRADE_BYTES_MAX} bytes or too many headers: check the cookies of the site")]
    TooLong,
}

impl UpgradeRefusal {
    /// The complete HTTP response.
    const fn response(self) -> &'static [u8] {
        match self {
            Self::Malformed | Self::Subprotocol => {
                b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            }
            Self::Origin => b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
            Self::Path => b"HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
            Self::Method => {
                b"HTTP/1.1 405 Method Not Allowed\r\nAllow: GET\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            }
            Self::NoUpgrade | Self::Version => {
                b"HTTP/1.1 426 Upgrade Required\r\nUpgrade: websocket\r\nConnection: Upgrade, close\r\n\
                  Sec-WebSocket-Version: 13\r\nContent-Length: 0\r\n\r\n"
            }
            Self::TooLong => {
                b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
            }
        }
    }
}

impl From<tungstenite::Error> for UpgradeRefusal {
    fn from(error: tungstenite::Error) -> Self {
        use tungstenite::Error;
        match error {
            Error::Protocol(ProtocolError::WrongHttpMethod) => Self::Method,
            Error::Protocol(
                ProtocolError::MissingConnectionUpgradeHeader | ProtocolError::MissingUpgradeWebSocketHeader,
            ) => Self::NoUpgrade,
            Error::Protocol(ProtocolError::MissingSecWebSocketVersionHeader) => Self::Version,
            Error::Capacity(CapacityError::TooManyHeaders) => Self::TooLong,
            _ => Self::Malformed,
        }
    }
}

/// Collects and answers the request of one connection.
#[derive(Debug)]
pub(super) struct Upgrade {
    config: Arc<WsConfig>,
    held: Vec<u8>,
}

impl Upgrade {
    /// Waits for the first byte.
    pub(super) const fn new(config: Arc<WsConfig>) -> Self {
        Self { config, held: Vec::new() }
    }

    /// Consumes bytes until the request is complete. Then returns the outcome and how many of `bytes` were consumed.
    /// The response, success or error, is appended to `net`.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        peer: Option<SocketAddr>,
        net: &mut Vec<u8>,
    ) -> Result<Option<(Provenance, usize)>, UpgradeRefusal> {
        let result = self.collect(bytes).and_then(|complete| match complete {
            Some((request, used)) => self.answer(&request, peer, net).map(|provenance| Some((provenance, used))),
            None => Ok(None),
        });
        if let Err(refusal) = result {
            self.held = Vec::new();
            net.extend_from_slice(refusal.response());
        }
        result
    }

    fn collect(&mut self, bytes: &[u8]) -> Result<Option<(Request, usize)>, UpgradeRefusal> {
        let before = self.held.len();
        let taken = bytes.len().min(UPGRADE_BYTES_MAX - before);
        self.held.extend_from_slice(&bytes[..taken]);
        self.check_method()?;
        // A request ends with an empty line, so only a chunk with a line feed can complete it.
        if self.held[before..].contains(&b'\n')
            && let Some((length, request)) = Request::try_parse(&self.held)?
        {
            self.held = Vec::new();
            return Ok(Some((request, length - before)));
        }
        if self.held.len() == UPGRADE_BYTES_MAX { Err(UpgradeRefusal::TooLong) } else { Ok(None) }
    }

    /// Refuses what does not begin like a GET request.
    fn check_method(&self) -> Result<(), UpgradeRefusal> {
        let wrong = self.held.iter().zip(METHOD).find(|(held, expected)| held != expected);
        match wrong {
            None => Ok(()),
            Some((held, _)) if held.is_ascii_uppercase() || *held == b' ' => Err(UpgradeRefusal::Method),
            Some(_) => Err(UpgradeRefusal::Malformed),
        }
    }

    fn answer(
        &self,
        request: &Request,
        peer: Option<SocketAddr>,
        net: &mut Vec<u8>,
    ) -> Result<Provenance, UpgradeRefusal> {
        if !self.config.paths.iter().any(|path| path == request.uri().path()) {
            return Err(UpgradeRefusal::Path);
        }
        if !is_origin_allowed(request.headers(), &self.config) {
            return Err(UpgradeRefusal::Origin);
        }
        let mut response = create_response(request)?;
        let subprotocol = choose_subprotocol(request.headers()).ok_or(UpgradeRefusal::Subprotocol)?;
        // [MQTT-6.0.0-4] [MQTT5-6.0.0-4]: the name chosen is returned.
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
        write_response(net.by_ref(), &response)?;
        Ok(Provenance::of(request.headers(), peer, &self.config))
    }
}

/// `mqtt` if it is among the names offered [MQTT-6.0.0-3] [MQTT5-6.0.0-3], else the first older name that is.
fn choose_subprotocol(headers: &HeaderMap) -> Option<&'static str> {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|line| line.to_str().ok());
    let offered = lines.flat_map(|line| line.split(',')).map(str::trim);
    let known = offered.filter_map(|name| SUBPROTOCOLS.into_iter().find(|known| *known == name));
    known.min_by_key(|name| *name != SUBPROTOCOLS[0])
}
