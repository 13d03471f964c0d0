//! MQTT over WebSocket (section 6 of both MQTT specifications, RFC 6455): the upgrade handshake, then binary frames
//! that carry the MQTT byte stream.
//!
//! ```text
//!  Upgrade ──101──► Open ──close frame from either side, or a violation──► closed
//! ```
//! tungstenite handles the upgrade request and frame headers. Payloads are unmasked straight into the application's
//! buffer as they arrive, since MQTT packets need not be aligned with frames. A long frame therefore costs no memory
//! and needs no limit. The MQTT decoder limits packets.

mod frames;
mod provenance;
mod upgrade;

#[cfg(test)]
mod tests;

pub use frames::{CONTROL_BYTES_MAX, FrameViolation};
pub use upgrade::{UPGRADE_BYTES_MAX, UpgradeRefusal};

use frames::Frames;
pub(super) use frames::write_binary_header;
use ipnet::IpNet;
use provenance::Provenance;
use std::net::SocketAddr;
use std::sync::Arc;
use thiserror::Error;
use upgrade::Upgrade;

/// A listener's WebSocket settings.
#[derive(Clone, Debug, Default)]
pub struct WsConfig {
    /// The paths that are served, say `/mqtt`; a query is ignored.
    pub paths: Vec<String>,
    /// Allowed values of `Origin`; `*` allows any. If empty, any is allowed, but pages from other hosts count as remote
    /// clients.
    pub origins: Vec<String>,
    /// The listener or its proxy asks for client certificates. A browser presents its certificate for every page, so an
    /// empty list of origins then allows only the pages of the broker's own host.
    pub verifies_clients: bool,
    /// Networks of the reverse proxies whose `X-Forwarded-For` is trusted. If empty, the header is never trusted.
    pub trust_forwarded_for: Vec<IpNet>,
}

/// How a client broke WebSocket's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WsError {
    /// In the opening handshake.
    #[error("upgrade refused: {0}")]
    Upgrade(#[from] UpgradeRefusal),
    /// In a frame.
    #[error("frame refused: {0}")]
    Frame(#[from] FrameViolation),
}

/// One connection's WebSocket, server side.
#[derive(Debug)]
pub(super) struct WebSocket {
    state: State,
    provenance: Provenance,
}

#[derive(Debug)]
enum State {
    Upgrade(Upgrade),
    Open(Frames),
}

impl WebSocket {
    /// A connection that has sent nothing yet.
    pub(super) const fn new(config: Arc<WsConfig>) -> Self {
        Self {
            state: State::Upgrade(Upgrade::new(config)),
            provenance: Provenance { forwarded_for: None, elsewhere: None },
        }
    }

    /// Takes `bytes` from the client, appends payload to `app` and answers to `net`. `peer` sent the request.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        peer: Option<SocketAddr>,
        app: &mut Vec<u8>,
        net: &mut Vec<u8>,
    ) -> Result<(), WsError> {
        match &mut self.state {
            State::Open(frames) => Ok(frames.receive(bytes, app, net)?),
            State::Upgrade(upgrade) => {
                let Some((provenance, used)) = upgrade.receive(bytes, peer, net)? else {
                    return Ok(());
                };
                self.provenance = provenance;
                let mut frames = Frames::default();
                // A client should wait for the answer before it sends frames, but nothing is gained by insisting.
                let result = frames.receive(&bytes[used..], app, net);
                self.state = State::Open(frames);
                Ok(result?)
            }
        }
    }

    /// Appends a close frame with code 1000, if the connection is open.
    pub(super) fn close(&mut self, net: &mut Vec<u8>) {
        if let State::Open(frames) = &mut self.state {
            frames.close(net);
        }
    }

    /// The handshake is over.
    pub(super) const fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// The client has sent a close frame; the answer has been given.
    pub(super) const fn peer_closed(&self) -> bool {
        match &self.state {
            State::Open(frames) => frames.peer_closed(),
            State::Upgrade(_) => false,
        }
    }

    /// The client's address according to a trusted reverse proxy.
    pub(super) const fn forwarded_for(&self) -> Option<SocketAddr> {
        self.provenance.forwarded_for
    }

    /// Takes the reason why the connection's address may not be the client's real location.
    pub(super) const fn take_elsewhere(&mut self) -> Option<Box<str>> {
        self.provenance.elsewhere.take()
    }
}
