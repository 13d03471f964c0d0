//! The header before everything nodes send each other: magic, version, kind, length of what follows.

use quinn::Connection;
use quinn::crypto::rustls::HandshakeData;

/// First bytes of a frame.
const MAGIC: [u8; 2] = *b"bf";
/// The prefix of all ALPN protocol names.
const PROTOCOL: &str = "bifro-cluster/";
/// Bytes of a header.
pub(crate) const HEADER_BYTES: usize = 8;

/// The protocol version; newer is greater. A connection uses the newest version that both ends support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(u8);

impl Version {
    /// The version that every node supports.
    pub(crate) const FIRST: Self = Self(4);
    /// Adds [calls](crate::calls).
    pub(crate) const CALLS: Self = Self(5);
    /// The versions that this release supports, newest first.
    pub(crate) const SPOKEN: &[Self] = &[Self::CALLS, Self::FIRST];

    /// The version's ALPN name.
    pub(crate) fn alpn(self) -> Vec<u8> {
        format!("{PROTOCOL}{}", self.0).into_bytes()
    }

    /// The version that a connection has negotiated.
    pub(crate) fn of(connection: &Connection) -> Self {
        let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
        let agreed = data.and_then(|data| data.protocol);
        let version = Self::SPOKEN.iter().copied().find(|version| Some(version.alpn()) == agreed);
        version.unwrap_or(Self::FIRST)
    }
}

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// A [`crate::hello::Hello`].
    Hello = 1,
    /// A [`bifro_swim::Message`].
    Membership = 2,
    /// A [`bifro_genesis::Question`].
    Question = 3,
    /// A [`bifro_genesis::Reply`].
    Reply = 4,
    /// The id of the called node, and a request.
    Call = 5,
    /// The answer to it.
    CallAnswer = 6,
    /// A [`bifro_health::Message`]. It is sent only to nodes that announce a health monitor.
    Health = 7,
}

/// The frame around `payload`.
pub(crate) fn wrap(version: Version, kind: Kind, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len());
    frame.extend(MAGIC);
    frame.extend([version.0, kind as u8]);
    frame.extend(u32::try_from(payload.len()).expect("frames are far smaller than 4 GiB").to_le_bytes());
    frame.extend(payload);
    frame
}

/// The payload, if `frame` is exactly one frame of this version and kind.
pub(crate) fn unwrap(version: Version, kind: Kind, frame: &[u8]) -> Option<&[u8]> {
    let (header, payload) = frame.split_at_checked(HEADER_BYTES)?;
    let length = u32::from_le_bytes(header[4..].try_into().ok()?);
    let fits = header[..2] == MAGIC && header[2] == version.0 && header[3] == kind as u8;
    (fits && length as usize == payload.len()).then_some(payload)
}

/// Whether `header` begins a frame of this kind.
pub(crate) const fn is_of(kind: Kind, header: &[u8; HEADER_BYTES]) -> bool {
    header[3] == kind as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    const V: Version = Version::FIRST;

    #[test]
    fn a_frame_is_read_as_it_was_written_and_nothing_else_is() {
        let frame = wrap(V, Kind::Membership, b"abc");
        assert_eq!(unwrap(V, Kind::Membership, &frame), Some(&b"abc"[..]));
        assert_eq!(unwrap(V, Kind::Hello, &frame), None);
        for at in 0..HEADER_BYTES {
            let mut broken = frame.clone();
            broken[at] ^= 1;
            assert_eq!(unwrap(V, Kind::Membership, &broken), None, "byte {at}");
        }
        assert_eq!(unwrap(V, Kind::Membership, &frame[..HEADER_BYTES + 2]), None);
        assert_eq!(unwrap(V, Kind::Membership, b"bf"), None);
        assert_eq!(unwrap(Version(V.0 + 1), Kind::Membership, &frame), None, "another was agreed on");
    }

    #[test]
    fn versions_are_offered_newest_first_and_the_first_of_all_is_among_them() {
        assert!(Version::SPOKEN.is_sorted_by(|one, next| one > next));
        assert_eq!(Version::SPOKEN.last(), Some(&Version::FIRST));
        assert_eq!(Version::FIRST.alpn(), b"bifro-cluster/4", "what the first release offers");
    }
}
