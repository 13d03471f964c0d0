//! The format of small files that are overwritten in place: `count u64 | numbers u64... | crc32`, little-endian. What
//! follows the checksum is left over from a longer version.

pub(crate) fn seal(numbers: &[u64]) -> Vec<u8> {
    let mut bytes: Vec<u8> = [numbers.len() as u64].iter().chain(numbers).flat_map(|one| one.to_le_bytes()).collect();
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// `None` if the bytes are torn or damaged.
pub(crate) fn unseal(bytes: &[u8]) -> Option<Vec<u64>> {
    let count = usize::try_from(u64::from_le_bytes(*bytes.first_chunk()?)).ok()?;
    Some(checked(bytes, count.checked_add(1)?)?.split_off(1))
}

/// The first `count` numbers, if their checksum follows them.
pub(crate) fn checked(bytes: &[u8], count: usize) -> Option<Vec<u64>> {
    let (content, rest) = bytes.split_at_checked(count.checked_mul(8)?)?;
    let numbers = content.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    rest.starts_with(&crc32fast::hash(content).to_le_bytes()).then(|| numbers.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_are_ignored_and_every_cut_or_flip_is_noticed() {
        let bytes = seal(&[7, u64::MAX]);
        assert_eq!(unseal(&[&bytes[..], b"older"].concat()), Some(vec![7, u64::MAX]));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((unseal(&flipped), unseal(&bytes[..bit / 8])), (None, None));
        }
    }
}
