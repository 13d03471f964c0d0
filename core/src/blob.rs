//! A *blob* is a large payload that has an id of its own. Records and frames carry only the id, so the bytes go to each
//! node once, and are stored there once. `bifro_services::blobs` moves and stores them.

use crate::wire;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use once_cell::race::OnceBox;
use rkyv::{Archive, Deserialize, Serialize};

/// No smaller payload becomes a blob, because its id would save too little.
pub const BLOB_BYTES_MIN: usize = 2 << 10;

/// A payload becomes a blob if its copies would have this many bytes together. Below that, the copies cost less than
/// a file and two more round trips.
pub const BLOB_COPIES_BYTES_MIN: usize = 1 << 20;

/// The size of the largest MQTT packet.
const BLOB_BYTES_MAX: u32 = 1 << 28;

wire!(
    /// Names the payload of one publish in the whole cluster. Equal payloads have different ids, so tenants share none.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Archive, Serialize, Deserialize)]
    pub struct BlobId {
        /// No other blob has it.
        pub key: [u64; 2],
        /// The size of the payload.
        pub bytes: u32,
        /// Its CRC-32.
        pub checksum: u32,
    }
);

impl BlobId {
    /// The size of the encoding.
    pub const BYTES: usize = 24;

    /// The id for a payload.
    ///
    /// # Panics
    /// If the payload has 4 GiB, which no packet can bring.
    pub fn of(key: [u64; 2], payload: &[u8]) -> Self {
        let bytes = u32::try_from(payload.len()).expect("it came in a packet");
        Self { key, bytes, checksum: crc32fast::hash(payload) }
    }

    /// Whether a payload has the right size and checksum.
    pub fn matches(self, payload: &[u8]) -> bool {
        payload.len() == self.size() && crc32fast::hash(payload) == self.checksum
    }

    /// The size of the payload.
    pub const fn size(self) -> usize {
        self.bytes as usize
    }

    /// Whether a packet can have brought the payload. Check an id from a peer or a disk before allocating for it.
    pub const fn is_valid(self) -> bool {
        self.bytes > 0 && self.bytes < BLOB_BYTES_MAX
    }

    const fn words(self) -> [u64; 3] {
        [self.key[0], self.key[1], (self.bytes as u64) << 32 | self.checksum as u64]
    }

    fn from_words([high, low, content]: [u64; 3]) -> Option<Self> {
        Some(Self { key: [high, low], bytes: (content >> 32) as u32, checksum: content as u32 })
            .filter(|id| id.is_valid())
    }

    /// The encoding in records and frames.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let words = self.words().map(u64::to_le_bytes);
        core::array::from_fn(|at| words.as_flattened()[at])
    }

    /// `None` unless the bytes are exactly one valid id.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[high, low, content], []) = bytes.as_chunks() else { return None };
        Self::from_words([high, low, content].map(u64::from_le_bytes))
    }

    /// The reverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.splitn(3, '-').map(|word| u64::from_str_radix(word, 16).ok());
        Self::from_words([words.next()??, words.next()??, words.next()??])
    }
}

/// The name of its file.
impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [high, low, content] = self.words();
        write!(f, "{high:016x}-{low:016x}-{content:016x}")
    }
}

impl fmt::Debug for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The bytes of a blob. All shards of a node read the same copy.
#[derive(Clone, PartialEq, Eq)]
pub struct BlobBytes(Arc<Vec<u8>>);

impl BlobBytes {
    /// Whether a clone exists.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl From<Vec<u8>> for BlobBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(bytes))
    }
}

impl core::ops::Deref for BlobBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for BlobBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

/// What a message has in place of a large payload. It is *pending* until its bytes are loaded, or known to be lost.
pub struct Blob {
    id: BlobId,
    bytes: OnceBox<Option<BlobBytes>>,
}

impl Blob {
    /// A blob without its bytes.
    pub fn pending(id: BlobId) -> Arc<Self> {
        Arc::new(Self { id, bytes: OnceBox::new() })
    }

    /// A blob with its bytes.
    pub fn loaded(id: BlobId, bytes: BlobBytes) -> Arc<Self> {
        Arc::new(Self { id, bytes: OnceBox::with_value(Box::new(Some(bytes))) })
    }

    /// Its id.
    pub const fn id(&self) -> BlobId {
        self.id
    }

    /// `None` if it is pending or lost.
    pub fn bytes(&self) -> Option<&BlobBytes> {
        self.bytes.get()?.as_ref()
    }

    /// Whether [`Self::resolve`] is still to come.
    pub fn is_pending(&self) -> bool {
        self.bytes.get().is_none()
    }

    /// Gives a pending blob its bytes, or marks it as lost. Only the code that has made the blob may call this, because
    /// a range counts no memory for the blobs of its messages.
    pub fn resolve(&self, bytes: Option<BlobBytes>) {
        self.bytes.get_or_init(|| Box::new(bytes));
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Blob").field(&self.id).field(&self.bytes.get()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn an_id_keeps_its_two_forms() {
        let id = BlobId::of([1, 0xab], b"123456789");
        assert_eq!(id.to_string(), "0000000000000001-00000000000000ab-00000009cbf43926");
        assert_eq!(id.encode(), *b"\x01\0\0\0\0\0\0\0\xab\0\0\0\0\0\0\0\x26\x39\xf4\xcb\x09\0\0\0");
        assert_eq!([BlobId::parse(&id.to_string()), BlobId::decode(&id.encode())], [Some(id); 2]);
        assert_eq!([BlobId::parse(&(id.to_string() + ".new")), BlobId::decode(&id.encode()[1..])], [None; 2]);
        assert!(id.matches(b"123456789") && !id.matches(b"123456780") && !id.matches(b"12345678"));
    }

    #[test]
    fn an_id_with_an_impossible_size_is_refused() {
        for bytes in [0, BLOB_BYTES_MAX] {
            assert_eq!(BlobId::decode(&BlobId { key: [1, 2], bytes, checksum: 0 }.encode()), None);
        }
    }
}
