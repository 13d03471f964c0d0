//! An entry of a queue whose payload is a blob has a chunk of its own. Readers never see such a chunk: it is made whole
//! when it is read.

use crate::limits::BATCH_BYTES_MAX;
use alloc::vec::Vec;
use bifro_core::blob::BlobId;
use bifro_core::queue::PartitionEntry;

/// The first byte. No entry begins with it.
const MARK: u8 = 0;

/// The mark, the id of the blob, and the entry without its payload.
#[derive(Clone, Copy, Debug)]
pub struct BlobChunk<'a> {
    /// The payload.
    pub blob: BlobId,
    pub(super) entry: PartitionEntry<'a>,
}

impl<'a> BlobChunk<'a> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.push(MARK);
        out.extend(self.blob.encode());
        self.entry.write(out);
    }

    /// `None` for an ordinary chunk.
    pub fn read(chunk: &'a [u8]) -> Option<Self> {
        let (id, mut entry) = chunk.strip_prefix(&[MARK])?.split_at_checked(BlobId::BYTES)?;
        Some(Self { blob: BlobId::decode(id)?, entry: PartitionEntry::read(&mut entry)? })
    }

    /// The ordinary chunk with this payload.
    pub fn whole(&self, payload: &[u8]) -> Vec<u8> {
        let mut chunk = Vec::new();
        PartitionEntry { payload, ..self.entry }.write(&mut chunk);
        chunk
    }
}

/// An ordinary chunk of the right size, for finding the position behind it.
pub(super) fn blank(chunk: &[u8]) -> Vec<u8> {
    BlobChunk::read(chunk).map_or_else(|| chunk.to_vec(), |chunk| chunk.whole(&alloc::vec![0; chunk.blob.size()]))
}

/// The first records of a read, until their blobs fill a batch.
pub fn within_batch<K, V: AsRef<[u8]>>(records: impl Iterator<Item = (K, V)>) -> impl Iterator<Item = (K, V)> {
    let mut bytes = 0;
    records.take_while(move |(_, chunk)| {
        let has_room = bytes < BATCH_BYTES_MAX;
        bytes += BlobChunk::read(chunk.as_ref()).map_or(0, |chunk| chunk.blob.size());
        has_room
    })
}
