//! Versions of the link protocol, negotiated by ALPN. A link uses the newest version that both ends support, so nodes
//! of consecutive releases can share a cluster. Check the link's version before sending anything that older versions
//! lack.

use super::Lane;
use bifro_core::ports::Dialect;
use quinn_proto::Connection;
use quinn_proto::crypto::rustls::HandshakeData;

/// The prefix of all ALPN names.
const PROTOCOL: &str = "bifro-links/";

/// A version of the link protocol; newer ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkVersion(u8);

impl LinkVersion {
    /// Supported by every node.
    pub const FIRST: Self = Self(8);
    /// Adds requests for the wall-clock time.
    pub const CLOCKS: Self = Self(9);
    /// Adds pacing by slow receivers, and offers to shared groups with a required standing.
    pub const PACE: Self = Self(10);
    /// Adds the comparison of retained messages by digests, and reports that a fan-out makes progress.
    pub const DIGESTS: Self = Self(11);
    /// Adds what keeps load from costing leaderships: reports of broadcasts, [`Lane::Urgent`], and retries for
    /// single ranges.
    pub const LOAD: Self = Self(12);
    /// Adds barriers behind QoS 0 messages, and what a session passes to its next connection.
    pub const ORDER: Self = Self(13);
    /// Adds the sender of a message, for queues.
    pub const QUEUES: Self = Self(14);
    /// Adds relays that forward datagrams, reports of messages that were routed without a node, and planned transfers.
    pub const RELAYS: Self = Self(15);

    /// The version between two nodes of this release.
    pub const NEWEST: Self = Self::RELAYS;
    /// All versions that this release supports, newest first.
    pub const SPOKEN: &[Self] =
        &[Self::RELAYS, Self::QUEUES, Self::ORDER, Self::LOAD, Self::DIGESTS, Self::PACE, Self::CLOCKS, Self::FIRST];

    /// What the services may send over a link of this version.
    pub(crate) fn dialect(self) -> Dialect {
        if self >= Self::RELAYS {
            Dialect::Transfers
        } else if self >= Self::ORDER {
            Dialect::Order
        } else if self >= Self::LOAD {
            Dialect::Load
        } else if self >= Self::DIGESTS {
            Dialect::Digests
        } else if self >= Self::CLOCKS {
            Dialect::Users
        } else {
            Dialect::First
        }
    }

    /// Whether a link of this version has the lane.
    pub(crate) fn has(self, lane: Lane) -> bool {
        lane != Lane::Urgent || self >= Self::LOAD
    }

    /// Its ALPN name.
    pub(super) fn alpn(self) -> Vec<u8> {
        format!("{PROTOCOL}{}", self.0).into_bytes()
    }

    /// The version that a completed handshake has negotiated.
    pub(super) fn of(connection: &Connection, supported: &[Self]) -> Option<Self> {
        let data = connection.crypto_session().handshake_data()?.downcast::<HandshakeData>().ok()?;
        let agreed = data.protocol?;
        supported.iter().copied().find(|version| version.alpn() == agreed)
    }
}
