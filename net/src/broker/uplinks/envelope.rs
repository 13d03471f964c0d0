//! The header of traffic that a third node relays between two live nodes that cannot reach each other.
//!
//! ```text
//! hop (1 byte) | kind (1) | shard (2) | session (4) | peer's node id (8) | peer's nonce (8) || what is relayed
//! ```
//! Numbers are little-endian. The peer is the destination on the first hop and the source on the second. The shard is
//! always the one that requested the relay. Only envelopes use the [`Bulk`](crate::links::Lane::Bulk) lane.

use bifro_core::ids::{NodeId, ShardId};

const HEADER_BYTES: usize = 24;

/// Where an envelope is on its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hop {
    /// From the source to the relay.
    First = 1,
    /// From the relay to the destination.
    Second = 2,
}

/// What an envelope is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Requests a path to the peer.
    Open = 1,
    /// Confirms the path.
    Opened = 2,
    /// A batch.
    Data = 3,
    /// Refuses or closes the path.
    Close = 4,
}

/// A decoded header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) hop: Hop,
    pub(super) kind: Kind,
    pub(super) shard: ShardId,
    /// Distinguishes this path from earlier ones between the same ends. The requesting shard assigns it.
    pub(super) session: u32,
    pub(super) peer: (NodeId, u64),
}

impl Envelope {
    /// Encodes the header, followed by `batch`.
    pub(super) fn seal(&self, batch: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + batch.len());
        bytes.extend([self.hop as u8, self.kind as u8]);
        bytes.extend(self.shard.0.to_le_bytes());
        bytes.extend(self.session.to_le_bytes());
        bytes.extend(self.peer.0.0.to_le_bytes());
        bytes.extend(self.peer.1.to_le_bytes());
        bytes.extend(batch);
        bytes
    }

    /// Decodes a header and returns it with its length. Returns `None` if it is malformed.
    pub(super) fn open(bytes: &[u8]) -> Option<(Self, usize)> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let hop = match header[0] {
            1 => Hop::First,
            2 => Hop::Second,
            _ => return None,
        };
        let kind = match header[1] {
            1 => Kind::Open,
            2 => Kind::Opened,
            3 => Kind::Data,
            4 => Kind::Close,
            _ => return None,
        };
        let number = |at: usize| header[at..at + 8].try_into().map_or(0, u64::from_le_bytes);
        let shard = ShardId(u16::from_le_bytes([header[2], header[3]]));
        let session = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
        Some((Self { hop, kind, shard, session, peer: (NodeId(number(8)), number(16)) }, HEADER_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_is_opened_as_it_was_sealed_and_anything_else_is_none() {
        for hop in [Hop::First, Hop::Second] {
            for kind in [Kind::Open, Kind::Opened, Kind::Data, Kind::Close] {
                let envelope = Envelope { hop, kind, shard: ShardId(3), session: 9, peer: (NodeId(7), u64::MAX) };
                let sealed = envelope.seal(b"batch");
                assert_eq!(Envelope::open(&sealed), Some((envelope, sealed.len() - 5)));
                assert_eq!(Envelope::open(&sealed[..HEADER_BYTES - 1]), None);
            }
        }
        assert_eq!(Envelope::open(&[0; HEADER_BYTES]), None);
        assert_eq!(Envelope::open(&[1; 1]), None);
    }
}
