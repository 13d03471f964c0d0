//! Versions of the protocol between shards. A link uses the newest version that both ends support, so nodes of
//! consecutive releases can share a cluster. Check the link's version before sending anything that older versions lack.

/// A version of the link protocol; newer ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkVersion(pub u8);

impl LinkVersion {
    /// What release 0.3 sends on a path that a third node relays in envelopes. No link negotiates it.
    pub const ENVELOPES: Self = Self(8);
    /// Release 0.3.
    pub const QUEUES: Self = Self(14);
    /// Adds relays that forward datagrams, reports of messages that were routed without a node, and planned transfers.
    pub const RELAYS: Self = Self(15);

    /// The version between two nodes of this release.
    pub const NEWEST: Self = Self::RELAYS;
    /// The versions that a link may negotiate, newest first.
    pub const SPOKEN: &[Self] = &[Self::RELAYS, Self::QUEUES];
}
