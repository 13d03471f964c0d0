//! The blobs of a simulated disk.

use super::BlobDisk;
use bifro_core::blob::BlobId;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct MemoryBlobs(Mutex<HashMap<BlobId, Vec<u8>>>);

impl MemoryBlobs {
    /// In order, so that a simulation can be repeated.
    pub(crate) fn ids(&self) -> Vec<BlobId> {
        self.all().keys().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn all(&self) -> MutexGuard<'_, HashMap<BlobId, Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BlobDisk for MemoryBlobs {
    fn has(&self, id: BlobId) -> bool {
        self.all().contains_key(&id)
    }

    fn read(&self, id: BlobId) -> io::Result<Option<Vec<u8>>> {
        Ok(self.all().get(&id).cloned())
    }

    fn write(&self, id: BlobId, bytes: &[u8]) -> io::Result<()> {
        self.all().insert(id, bytes.to_vec());
        Ok(())
    }

    fn remove(&self, id: BlobId) -> io::Result<()> {
        self.all().remove(&id);
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<BlobId>> {
        Ok(self.ids())
    }
}
