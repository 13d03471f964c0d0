//! The header of a relayed datagram, and of a probe.
//!
//! ```text
//! hop (1 byte) | kind (1) | from (10) | via (10) | to (10) || a datagram of QUIC, or a probe's token (8)
//! ```
//! A shard is written as the nonce of its process and its number, little-endian. The first byte lacks QUIC's fixed bit.

/// Bytes of a header. With QUIC's smallest datagram, it still fits the smallest packet of IPv6.
pub(in crate::links) const HEADER_BYTES: usize = 2 + 3 * PLACE_BYTES;
const PLACE_BYTES: usize = 10;

/// A shard of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The nonce of the process.
    pub nonce: u64,
    /// The number of the shard.
    pub shard: u16,
}

/// Who receives a datagram next. A relay changes it, so no datagram can go round in a circle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hop {
    /// [`Header::via`].
    Relay = 1,
    /// [`Header::to`].
    Destination = 2,
}

/// What follows the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A datagram of a link that the sender has dialled.
    FromDialler = 1,
    /// A datagram of a link that the sender has accepted.
    FromAcceptor = 2,
    /// Asks for an [`Kind::Answer`] over the same way.
    Probe = 3,
    /// A probe from a shard that misses acknowledgements. The receiver tests its own way, too.
    Alarm = 4,
    /// Returns the token of a probe.
    Answer = 5,
}

/// A decoded header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// What follows.
    pub kind: Kind,
    /// The sender.
    pub from: Place,
    /// The relay. `None` is written as a copy of `to`.
    pub via: Option<Place>,
    /// The destination.
    pub to: Place,
}

impl Header {
    /// The header of a reply that takes the same way back.
    pub(in crate::links) const fn reply(self, kind: Kind) -> Self {
        Self { kind, from: self.to, via: self.via, to: self.from }
    }

    /// Who gets it from its sender.
    pub const fn first_hop(self) -> Hop {
        if self.via.is_some() { Hop::Relay } else { Hop::Destination }
    }

    /// Encodes it for its first hop.
    pub(in crate::links) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = self.first_hop() as u8;
        bytes[1] = self.kind as u8;
        let (fields, _) = bytes[2..].as_chunks_mut::<PLACE_BYTES>();
        for (field, place) in fields.iter_mut().zip([self.from, self.via.unwrap_or(self.to), self.to]) {
            field[..8].copy_from_slice(&place.nonce.to_le_bytes());
            field[8..].copy_from_slice(&place.shard.to_le_bytes());
        }
        bytes
    }

    /// Returns `None` if the datagram does not begin with a header.
    pub(in crate::links) fn decode(datagram: &[u8]) -> Option<(Hop, Self)> {
        let [hop, kind, places @ ..] = datagram.first_chunk::<HEADER_BYTES>()?;
        let hop = [Hop::Relay, Hop::Destination].into_iter().find(|known| *known as u8 == *hop)?;
        let kinds = [Kind::FromDialler, Kind::FromAcceptor, Kind::Probe, Kind::Alarm, Kind::Answer];
        let kind = kinds.into_iter().find(|known| *known as u8 == *kind)?;
        let [from, via, to] = std::array::from_fn(|nth| {
            let [nonce @ .., low, high] = places.as_chunks::<PLACE_BYTES>().0[nth];
            Place { nonce: u64::from_le_bytes(nonce), shard: u16::from_le_bytes([low, high]) }
        });
        Some((hop, Self { kind, from, via: (via != to).then_some(via), to }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_as_recorded() {
        let [from, via, to] = [3_u16, 5, 7].map(|n| Place { nonce: n.into(), shard: n + 1 });
        let kinds = [Kind::FromDialler, Kind::FromAcceptor, Kind::Probe, Kind::Alarm, Kind::Answer];
        let headers = kinds.map(|kind| [Some(via), None].map(|via| Header { kind, from, via, to }.encode().to_vec()));
        crate::recorded::check("relay", headers.as_flattened(), |bytes| {
            Header::decode(bytes).map(|(hop, header)| (format!("{hop:?} {header:?}"), header.encode().to_vec()))
        });
    }

    #[test]
    fn a_header_has_these_bytes_and_nothing_else_is_one() {
        let [from, via, to] = [3_u16, 5, 7].map(|n| Place { nonce: n.into(), shard: n + 1 });
        let header = Header { kind: Kind::Alarm, from, via: Some(via), to };
        let bytes = *b"\x01\x04\x03\0\0\0\0\0\0\0\x04\0\x05\0\0\0\0\0\0\0\x06\0\x07\0\0\0\0\0\0\0\x08\0";
        assert_eq!((header.encode(), Header::decode(&bytes)), (bytes, Some((Hop::Relay, header))));
        let direct = Header { via: None, ..header };
        assert_eq!(Header::decode(&direct.encode()), Some((Hop::Destination, direct)));
        assert_eq!(Header::decode(&bytes[..HEADER_BYTES - 1]), None);
        for (at, wrong) in [(0, 0), (0, 0x41), (1, 0), (1, 6)] {
            let mut bytes = bytes;
            bytes[at] = wrong;
            assert_eq!(Header::decode(&bytes), None);
        }
    }
}
