//! The greeting, each end's first frame: its identity and its proof of the cluster secret.
//!
//! ```text
//! magic "bl" | version 2 | kind 1 | length 64, u32 ||
//! proof 32 | cluster u64 | node u64 | nonce u64 | starts u32 | shard u16 | shards u16
//! ```
//! All numbers little-endian; cluster 0 is none.

use super::secret::PROOF_BYTES;
use bifro_core::ids::{ClusterId, NodeId, ShardId};
use bytes::Buf;

/// First bytes of a link.
const MAGIC: [u8; 2] = *b"bl";
/// Version of the greeting and of how messages are framed after it.
const VERSION: u8 = 2;
/// The only frame kind.
const KIND: u8 = 1;
/// Bytes before the greeting.
const HEADER_BYTES: usize = 8;
/// Bytes of the proof and of the fields after it.
const PAYLOAD_BYTES: usize = PROOF_BYTES + 32;
/// Bytes of the whole frame.
pub(super) const FRAME_BYTES: usize = HEADER_BYTES + PAYLOAD_BYTES;

/// The identity of one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Its cluster. `None` for a node that stores nothing, which may join any cluster.
    pub cluster: Option<ClusterId>,
    /// The node.
    pub node: NodeId,
    /// How many times the node has started.
    pub starts: u32,
    /// Chosen at random on startup. Distinguishes two processes with the same node id.
    pub nonce: u64,
    /// Which of its shards this is, less than `shards`.
    pub shard: ShardId,
    /// How many shards it has.
    pub shards: u16,
}

fn header() -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..2].copy_from_slice(&MAGIC);
    header[2..4].copy_from_slice(&[VERSION, KIND]);
    header[4..].copy_from_slice(&(PAYLOAD_BYTES as u32).to_le_bytes());
    header
}

/// Encodes a greeting with its proof.
pub(super) fn encode(hello: &Hello, proof: &[u8; PROOF_BYTES]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(FRAME_BYTES);
    frame.extend(header());
    frame.extend(proof);
    frame.extend(hello.cluster.map_or(0, |cluster| cluster.0).to_le_bytes());
    frame.extend(hello.node.0.to_le_bytes());
    frame.extend(hello.nonce.to_le_bytes());
    frame.extend(hello.starts.to_le_bytes());
    frame.extend(hello.shard.0.to_le_bytes());
    frame.extend(hello.shards.to_le_bytes());
    debug_assert_eq!(frame.len(), FRAME_BYTES);
    frame
}

/// Whether the bytes received so far can be the start of a greeting.
pub(super) fn is_valid_prefix(prefix: &[u8]) -> bool {
    prefix.iter().zip(header()).all(|(got, expected)| *got == expected)
}

/// Decodes a greeting and its proof. Returns `None` if the header or a field is invalid.
pub(super) fn decode(frame: &[u8; FRAME_BYTES]) -> Option<(Hello, &[u8])> {
    let (header, payload) = frame.split_at(HEADER_BYTES);
    let (proof, mut rest) = is_valid_prefix(header).then(|| payload.split_at(PROOF_BYTES))?;
    let hello = Hello {
        cluster: Some(ClusterId(rest.get_u64_le())).filter(|cluster| cluster.0 != 0),
        node: NodeId(rest.get_u64_le()),
        nonce: rest.get_u64_le(),
        starts: rest.get_u32_le(),
        shard: ShardId(rest.get_u16_le()),
        shards: rest.get_u16_le(),
    };
    (hello.shard.0 < hello.shards).then_some((hello, proof))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELLO: Hello = Hello {
        cluster: Some(ClusterId(u64::MAX)),
        node: NodeId(7),
        starts: 3,
        nonce: u64::MAX - 1,
        shard: ShardId(2),
        shards: 4,
    };

    fn frame(hello: &Hello) -> [u8; FRAME_BYTES] {
        encode(hello, &[9; PROOF_BYTES]).try_into().expect("its length")
    }

    #[test]
    fn a_greeting_is_read_as_it_was_written() {
        for hello in [HELLO, Hello { cluster: None, ..HELLO }] {
            assert_eq!(decode(&frame(&hello)), Some((hello, &[9; PROOF_BYTES][..])));
        }
    }

    #[test]
    fn a_greeting_is_as_recorded() {
        let greetings = [HELLO, Hello { cluster: None, ..HELLO }].map(|hello| frame(&hello).to_vec());
        crate::recorded::check("links", &greetings, |bytes| {
            let (hello, proof) = decode(bytes.try_into().ok()?)?;
            Some((format!("{hello:?} {proof:?}"), encode(&hello, proof.try_into().ok()?)))
        });
    }

    #[test]
    fn another_magic_version_kind_or_length_is_recognised_at_its_byte() {
        for at in 0..HEADER_BYTES {
            let mut broken = frame(&HELLO);
            broken[at] ^= 1;
            assert!(is_valid_prefix(&broken[..at]), "byte {at}");
            assert!(!is_valid_prefix(&broken[..=at]), "byte {at}");
            assert_eq!(decode(&broken), None, "byte {at}");
        }
    }

    #[test]
    fn a_shard_the_node_does_not_have_is_refused() {
        assert_eq!(decode(&frame(&Hello { shard: ShardId(4), ..HELLO })), None);
        assert_eq!(decode(&frame(&Hello { shard: ShardId(0), shards: 0, ..HELLO })), None);
    }
}
