//! A probe that a shard's port sends back, outside QUIC. It shows that the port is open and that the shard turns, also
//! while the node has no links.
//!
//! ```text
//! kind 8 | nonce u64 | sent_at u64 | shard u16 | padding      little-endian
//! ```
//! Only members know the nonce of a process, so strangers get no answer. An answer is as large as its probe,
//! and is never answered.

use bifro_core::time::Instant;

/// A probe, or its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The nonce of the probed process.
    pub nonce: u64,
    /// When the probe was sent, by the sender's clock.
    pub sent_at: Instant,
    /// The probed shard, or the number of a link probe.
    pub shard: u16,
}

impl Echo {
    /// The first bytes of a probe.
    pub const PROBE: [u8; 8] = *b"\0bifro1?";
    /// The first bytes of an answer.
    pub const ANSWER: [u8; 8] = *b"\0bifro1!";

    /// The datagram of one of the two kinds.
    pub fn encode(self, kind: [u8; 8]) -> [u8; 26] {
        let mut datagram = [0; 26];
        datagram[..8].copy_from_slice(&kind);
        datagram[8..16].copy_from_slice(&self.nonce.to_le_bytes());
        datagram[16..24].copy_from_slice(&self.sent_at.as_micros().to_le_bytes());
        datagram[24..].copy_from_slice(&self.shard.to_le_bytes());
        datagram
    }

    /// Returns `None` if the datagram is not of this kind.
    pub fn decode(kind: [u8; 8], datagram: &[u8]) -> Option<Self> {
        let (nonce, rest) = datagram.strip_prefix(&kind)?.split_first_chunk()?;
        let (sent_at, shard) = rest.split_first_chunk()?;
        Some(Self {
            nonce: u64::from_le_bytes(*nonce),
            sent_at: Instant::from_micros(u64::from_le_bytes(*sent_at)),
            shard: u16::from_le_bytes(*shard.first_chunk()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_and_its_answer_are_as_recorded() {
        let (echo, kinds) =
            (Echo { nonce: 1, sent_at: Instant::from_micros(2), shard: 3 }, [Echo::PROBE, Echo::ANSWER]);
        crate::recorded::check("echoes", &kinds.map(|kind| echo.encode(kind).to_vec()), |bytes| {
            let kind = *bytes.first_chunk()?;
            Echo::decode(kind, bytes).map(|echo| (format!("{echo:?}"), echo.encode(kind).to_vec()))
        });
    }
}
