//! Checks the synced records of a log that is in use.

use super::OpenError;
use super::manifest::{FileId, Manifest};
use super::tail::intact_end;
use crate::reading::{ReadRate, is_unreadable};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// What the background scan needs of a log.
pub(crate) struct LogScan(pub(super) Arc<Manifest>);

impl LogScan {
    /// Repairs the manifest from memory, if it is damaged.
    pub(crate) fn check_manifest(&self) {
        self.0.check();
    }

    /// Whether a file seems to be missing or short. Reads no file, so it can be asked often.
    pub(crate) fn looks_short(&self, data: &Path) -> bool {
        let is_short = |(file, synced): (FileId, u64)| {
            !file.path(data).metadata().is_ok_and(|found| found.len() >= synced)
                && self.0.known().synced.contains_key(&file)
        };
        self.0.known().synced.into_iter().any(is_short)
    }

    /// The first damage, if there is any.
    pub(crate) fn run(&self, data: &Path, pace: &ReadRate) -> Option<OpenError> {
        self.0.known().synced.into_iter().find_map(|(file, synced)| {
            let (path, mut bytes) = (file.path(data), Vec::with_capacity(synced as usize));
            let damage = match pace.open(&path).and_then(|open| open.take(synced).read_to_end(&mut bytes)) {
                Err(error) => is_unreadable(&error).then_some(OpenError::Missing { path }),
                Ok(_) => {
                    let offset = intact_end(&bytes, file.number).0 as u64;
                    (offset < synced).then_some(OpenError::Damaged { path, offset })
                }
            };
            // The file may have been purged meanwhile.
            damage.filter(|_| self.0.known().synced.contains_key(&file))
        })
    }
}
