//! Links: one shard's QUIC connections to the shards of other nodes, without tasks. The shard's turn drives them:
//! ```text
//! loop {
//!     links.read(now, &mut events);            // socket → QUIC → events; timers that are due
//!     for event in events.drain(..) { /* handle; links.send(..) */ }
//!     links.transmit(now);                     // queued messages → QUIC → socket
//!     /* park until the socket is readable or next_timeout(), not at all if has_more() */
//! }
//! ```
//! A link has three lanes, each a stream per direction: [`Lane::Urgent`] overtakes the others, and [`Lane::Bulk`]
//! takes only the bandwidth that is left (`bulk`).
//!
//! Sending appends to a buffer, and `transmit` coalesces a turn's messages into few stream writes and datagrams. A
//! sender with many messages can write them to [`Blocks`], which a link takes without copying. Received messages are
//! slices of QUIC's buffers.
//!
//! Each end proves the cluster's [`Secret`] over the TLS exporter in its greeting, its first frame, before anything
//! else is accepted from it. With [`Certificates`], each end also needs a certificate from the cluster's CA. Without
//! them, certificates are not verified.
//!
//! If the two ends cannot reach each other, a third node forwards their datagrams (`relay`). The link does not notice.
//!
//! Invariants:
//! - a link that came up goes down exactly once, and so does a failed dial; incoming connections that never prove the
//!   secret are counted but produce no events;
//! - between [`LinkEvent::Up`] and [`LinkEvent::Down`] messages of a lane arrive whole and in order, with none missing
//!   before the last;
//! - a [`LinkId`] is never given to two links.
//!
//! Deliberately absent: redialling, choosing between two links to one peer, and deciding when to apply backpressure.
//! Those are left to the owner, which must consume each turn's events.

mod bulk;
mod certificates;
mod congestion;
mod echo;
mod endpoint;
mod hello;
mod lane;
pub mod limits;
mod link;
pub mod relay;
mod secret;
mod signals;
mod socket;
pub mod tls;
mod transport;
mod version;

#[cfg(test)]
mod tests;

pub use bifro_core::ports::Lane;
pub use bifro_core::version::LinkVersion;
pub use certificates::{CertificateFault, Certificates, ClusterPem};
pub use congestion::control_congestion;
pub use echo::Echo;
pub use endpoint::Links;
pub use hello::Hello;
pub use lane::{Blocks, PREFIX_BYTES, next_message};
pub use limits::LinkLimits;
pub use secret::{End, PROOF_BYTES, Secret};
pub use socket::socket_buffer_warning;
pub use transport::Transport;

use crate::clock::Clock;
use bytes::Bytes;
use std::net::SocketAddr;

/// The configuration of an endpoint.
#[derive(Clone, Debug)]
pub struct LinksConfig {
    /// The address to listen on and send from. With port 0 the system chooses.
    pub bind: SocketAddr,
    /// The identity of this end.
    pub me: Hello,
    /// The cluster's shared secret.
    pub secret: Secret,
    /// The TLS identity and trusted CAs. With `None` any certificate is accepted, and only the secret authenticates.
    pub certificates: Option<Certificates>,
    /// The clock that every `now` is read from.
    pub clock: Clock,
    /// Supported versions, newest first: [`LinkVersion::SPOKEN`].
    pub versions: &'static [LinkVersion],
    /// Size limits and timeouts.
    pub limits: LinkLimits,
}

/// A link of one endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId {
    index: u32,
    generation: u32,
}

impl LinkId {
    /// For other implementations of [`Transport`]. No two links of one end may have the same pair.
    pub const fn new(index: u32, generation: u32) -> Self {
        Self { index, generation }
    }
}

/// What happened to a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Both ends have proven the secret: it can be used.
    Up {
        /// The link.
        link: LinkId,
        /// The identity of the other end.
        peer: Hello,
        /// This end dialled.
        dialled: bool,
        /// The negotiated version.
        version: LinkVersion,
    },
    /// Messages arrived.
    Messages {
        /// The link.
        link: LinkId,
        /// The lane, within which messages are ordered.
        lane: Lane,
        /// Length-prefixed messages; see [`next_message`]. They may share up to 64 KiB of memory with other runs, so
        /// copy anything that is kept for long.
        run: Bytes,
    },
    /// The link has ended, and its id is no longer valid.
    Down {
        /// The link.
        link: LinkId,
        /// [`LinkEvent::Up`] was reported before.
        was_up: bool,
        /// Why, for a log.
        reason: String,
    },
}

/// Why a message was not queued. Earlier messages are not affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The peer does not take messages as fast as they are sent: try again when [`Links::queued_bytes`] is lower.
    #[error("the link's queue is full ({queued} bytes of {most})")]
    QueueFull {
        /// Bytes that wait.
        queued: usize,
        /// See [`LinkLimits::queued_bytes`].
        most: usize,
    },
    /// The message exceeds the size limit.
    #[error("a message of {bytes} bytes exceeds the link's limit of {most}")]
    TooLong {
        /// Bytes of the message.
        bytes: usize,
        /// See [`LinkLimits::message_bytes`].
        most: usize,
    },
    /// The link is not up yet, or not any longer.
    #[error("the link is not up")]
    NotUp,
}

/// An endpoint's totals since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounters {
    /// Bytes of the messages queued, their lengths included.
    pub bytes_sent: u64,
    /// Bytes of the messages received, their lengths included.
    pub bytes_received: u64,
    /// Datagrams given to the kernel.
    pub datagrams_sent: u64,
    /// Their bytes.
    pub datagram_bytes_sent: u64,
    /// Datagrams received, valid or not.
    pub datagrams_received: u64,
    /// Datagrams that belonged to no link and could not open one.
    pub datagrams_ignored: u64,
    /// Links that did not come up, dialled by either end. Includes `proofs_refused`.
    pub handshakes_failed: u64,
    /// Peers that did not prove the secret.
    pub proofs_refused: u64,
    /// Incoming connections refused because too many were unproven.
    pub callers_refused: u64,
    /// Bytes of the datagrams that this endpoint has forwarded as a relay.
    pub bytes_forwarded: u64,
    /// Shards of other nodes that are reached through a relay at present.
    pub shards_relayed: u64,
}
