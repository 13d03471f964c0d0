//! CRC-32 of any slice of a buffer in constant time. After one pass over the buffer, a query hashes fewer than 32 bytes
//! and does a few multiplications.
//!
//! The checksum of `a` followed by `b` is that of `a`, shifted by the length of `b`, XOR that of `b` (as in zlib's
//! `crc32_combine`). So a slice's checksum follows from those of the two prefixes that end at its bounds. A shift by
//! one byte multiplies by x^8 over GF(2), modulo the CRC polynomial. The highest bit stands for x^0.

use std::cell::Cell;
use std::ops::Range;

/// Bytes between two stored prefix checksums.
const STEP: usize = 16;

/// The polynomial of CRC-32, without x^32.
const POLYNOMIAL: u32 = 0xedb8_8320;

/// `POWERS[place][digit]` shifts by `digit` times 256^`place` bytes.
static POWERS: [[u32; 256]; 4] = powers();

const fn powers() -> [[u32; 256]; 4] {
    let mut powers = [[1 << 31; 256]; 4];
    // x^8
    let mut base = 1 << 23;
    let mut place = 0;
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = product(powers[place][digit - 1], base);
            digit += 1;
        }
        base = product(powers[place][255], base);
        place += 1;
    }
    powers
}

const fn product(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        if a & 1 << 31 != 0 {
            product ^= b;
        }
        a <<= 1;
        b = if b & 1 == 0 { b >> 1 } else { b >> 1 ^ POLYNOMIAL };
    }
    product
}

/// The sums of some bytes.
pub(super) struct Sums<'a> {
    bytes: &'a [u8],
    /// The checksum of the prefix before each step.
    before: Vec<u32>,
    /// Bytes that were hashed, for all that was asked.
    hashed: Cell<u64>,
}

impl<'a> Sums<'a> {
    /// Reads all of them once.
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let mut sum = 0;
        let mut before = Vec::with_capacity(bytes.len() / STEP + 1);
        before.push(sum);
        for step in bytes.as_chunks::<STEP>().0 {
            sum = go_on(sum, step);
            before.push(sum);
        }
        Self { bytes, before, hashed: Cell::new(bytes.len() as u64) }
    }

    fn up_to(&self, end: usize) -> u32 {
        let rest = &self.bytes[end / STEP * STEP..end];
        self.hashed.set(self.hashed.get() + rest.len() as u64);
        go_on(self.before[end / STEP], rest)
    }

    /// The CRC-32 of a part of less than 4 GiB.
    pub(super) fn of(&self, part: Range<usize>) -> u32 {
        let length = u32::try_from(part.len()).expect("files of the log are far smaller");
        let moved = |sum, (digit, powers): (u8, &[u32; 256])| {
            if digit == 0 { sum } else { product(sum, powers[usize::from(digit)]) }
        };
        let before = length.to_le_bytes().into_iter().zip(&POWERS).fold(self.up_to(part.start), moved);
        self.up_to(part.end) ^ before
    }

    /// Bytes that were hashed until now.
    #[cfg(test)]
    pub(super) fn hashed(&self) -> u64 {
        self.hashed.get()
    }
}

fn go_on(sum: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(sum);
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_has_the_sum_that_hashing_it_gives() {
        let bytes: Vec<u8> = (0..70_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let sums = Sums::new(&bytes);
        for part in [0..0, 0..1, 0..16, 3..3, 15..17, 16..32, 1..300, 17..66_000, 69_999..70_000, 0..70_000] {
            assert_eq!(sums.of(part.clone()), crc32fast::hash(&bytes[part.clone()]), "{part:?}");
        }
    }
}
