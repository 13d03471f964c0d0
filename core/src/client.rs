//! Who a session belongs to, as authentication established it.

use crate::credentials::Credentials;
use crate::plugin::Rule;
use crate::tenant::TenantName;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::net::{IpAddr, SocketAddr};
use serde::{Deserialize, Serialize};

/// MQTT protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Version {
    /// 3.1, protocol name `MQIsdp`, level 3.
    V31 = 3,
    /// 3.1.1, level 4.
    V311 = 4,
    /// 5.0, level 5.
    V5 = 5,
}

/// How the bytes of a connection reach the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS over TCP.
    Tls,
    /// WebSocket over TCP.
    Ws,
    /// WebSocket over TLS.
    Wss,
    /// Unix-domain stream socket.
    Unix,
}

impl Transport {
    /// Its name in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Ws => "ws",
            Self::Wss => "wss",
            Self::Unix => "unix",
        }
    }

    /// The connection is encrypted.
    pub const fn is_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Wss)
    }

    /// MQTT travels in WebSocket frames.
    pub const fn is_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }
}

/// A client's IP address and port. Smaller than a `SocketAddr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    /// Its address.
    pub ip: IpAddr,
    /// Its port; 0 if a proxy named none.
    pub port: u16,
}

impl From<SocketAddr> for Peer {
    fn from(address: SocketAddr) -> Self {
        Self { ip: address.ip(), port: address.port() }
    }
}

impl From<Peer> for SocketAddr {
    fn from(peer: Peer) -> Self {
        Self::new(peer.ip, peer.port)
    }
}

/// The authenticated identity of a session. Immutable and shared.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    /// Tenant as authentication named it.
    pub tenant: TenantName,
    /// User as authentication named it; empty for anonymous clients.
    pub user: Box<str>,
    /// Client identifier, assigned by the server if the client sent none.
    pub client_id: Box<str>,
    /// Protocol version.
    pub version: Version,
    /// Transport.
    pub transport: Transport,
    /// Peer address: as the PROXY header gave it where one was trusted; none on Unix sockets.
    pub peer: Option<Peer>,
    /// Rules that authentication attached to this client; they are checked before the ACL file.
    pub rules: Box<[Rule]>,
    /// When the credentials expire (JWT `exp`): the session is closed with 0x87 then.
    pub expires_at: Option<Instant>,
    /// What it has logged in with.
    pub credentials: Credentials,
}

// Every connection holds one, even when idle.
const _: () = assert!(size_of::<ClientInfo>() <= 112);

impl ClientInfo {
    /// The client id qualified with the user, for when two users share a client id. It cannot collide with a plain
    /// client id, which never contains U+0000 [MQTT-1.5.3-2] [MQTT5-1.5.4-2].
    pub fn id_of_user(&self) -> String {
        [&*self.client_id, &*self.user].join("\0")
    }

    /// A copy with the id that the client is registered under: its own, or [`ClientInfo::id_of_user`].
    #[must_use]
    pub fn entered_as(&self, id: &str) -> Self {
        Self { client_id: id.into(), ..self.clone() }
    }
}

/// Splits a [`ClientInfo::id_of_user`] into client id and user. Returns `None` for a plain client id.
pub fn split_id(id: &str) -> Option<(&str, &str)> {
    id.split_once('\0')
}

/// Shared identity.
pub type Client = Arc<ClientInfo>;
