//! Payloads generated from a few numbers, so that the model need not keep their bytes.

use bifro_core::rng::Prng;

/// What a value is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Words.
    Text,
    /// Nothing but zeros.
    Zeros,
    /// A GPS tracker's frames: 64-bit big-endian counters and small readings. Much of it looks like record lengths.
    Counters,
    /// Compressed or encrypted: any bytes.
    Noise,
}

/// A value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Payload {
    /// The kind of content.
    pub kind: Kind,
    /// The length.
    pub bytes: u32,
    /// Determines the content.
    pub seed: u64,
}

const WORDS: &[u8] = b"temperature=21.5;humidity=40;state=on;";

impl Payload {
    /// Any of up to so many bytes; most are small.
    pub fn any(rng: &mut Prng, kind: Option<Kind>, bytes_max: u64) -> Self {
        let kinds = [Kind::Text, Kind::Zeros, Kind::Counters, Kind::Noise];
        let kind = kind.unwrap_or(kinds[rng.below(4) as usize]);
        let bytes = match rng.below(8) {
            0 => rng.below(4),
            1..6 => rng.below(bytes_max / 8 + 1),
            _ => rng.below(bytes_max + 1),
        };
        Self { kind, bytes: bytes as u32, seed: rng.next_u64() }
    }

    /// Appends the bytes.
    pub fn write(self, out: &mut Vec<u8>) {
        let end = out.len() + self.bytes as usize;
        let mut rng = Prng::new(self.seed);
        match self.kind {
            Kind::Text => {
                let from = self.seed as usize % WORDS.len();
                out.extend(WORDS.iter().cycle().skip(from).take(self.bytes as usize));
            }
            Kind::Zeros => out.resize(end, 0),
            Kind::Counters => {
                let mut number = self.seed % 3_000_000;
                while out.len() < end {
                    out.extend_from_slice(&number.to_be_bytes());
                    out.extend_from_slice(&(number % 100).to_be_bytes());
                    number += self.seed % 3;
                }
            }
            Kind::Noise => {
                while out.len() < end {
                    out.extend_from_slice(&rng.next_u64().to_le_bytes());
                }
            }
        }
        out.truncate(end);
    }
}
