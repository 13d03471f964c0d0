//! The lines that some files of this node once had, and have no longer. A line is a user's password, a CA, or a
//! [ground](crate::auth::grounds) of logins.
//!
//! The node saves the fingerprints of all lines that it has seen, so it also notices a change that was made while it
//! was down. That file needs no checksum: a damaged fingerprint matches no login.

use crate::disk;
use crate::lock;
use arc_swap::ArcSwap;
use bifro_core::credentials::Fingerprint;
use std::collections::HashSet;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Beyond this many, the oldest are forgotten. That is several times what the largest files hold.
const RETIRED_MAX: usize = if cfg!(test) { 2 } else { 1_000_000 };

#[derive(Debug)]
pub(super) struct Retired {
    /// The file has eight bytes for each line. None on a node without a disk.
    path: Option<PathBuf>,
    /// The retired lines, oldest first, and then the current ones.
    seen: Mutex<Vec<Fingerprint>>,
    retired: ArcSwap<HashSet<Fingerprint>>,
}

fn warn(path: &Path, error: &std::io::Error) {
    tracing::warn!(%error, "{} cannot be used: wills of removed users and CAs may still be published", path.display());
}

impl Retired {
    pub(super) fn open(path: Option<PathBuf>) -> Self {
        let read = |path: &Path| {
            std::fs::read(path).unwrap_or_else(|error| {
                // What is wrong with the directory is explained when the storage is opened.
                if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                    warn(path, &error);
                }
                Vec::new()
            })
        };
        let bytes = path.as_deref().map_or_default(read);
        let seen = bytes.as_chunks().0.iter().map(|word| Fingerprint::from_bits(u64::from_le_bytes(*word)));
        Self { path, seen: Mutex::new(seen.collect()), retired: ArcSwap::default() }
    }

    pub(super) fn has(&self, line: Fingerprint) -> bool {
        self.retired.load().contains(&line)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.retired.load().is_empty()
    }

    pub(super) fn update(&self, mut current: Vec<Fingerprint>) {
        current.sort_unstable();
        let mut seen = lock(&self.seen);
        let mut lines = Vec::from_iter(seen.iter().copied().filter(|line| current.binary_search(line).is_err()));
        lines.drain(..lines.len().saturating_sub(RETIRED_MAX));
        self.retired.store(Arc::new(lines.iter().copied().collect()));
        lines.append(&mut current);
        if let Some(path) = self.path.as_ref().filter(|_| lines != *seen) {
            let bytes = Vec::from_iter(lines.iter().flat_map(|line| line.to_bits().to_le_bytes()));
            disk::replace(path, |mut file| file.write_all(&bytes)).unwrap_or_else(|error| warn(path, &error));
        }
        *seen = lines;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_was_there_is_retired_until_it_returns_or_is_the_oldest_of_too_many() {
        let dir = tempfile::tempdir().expect("a directory");
        let start_with = |lines: &[u64]| {
            let retired = Retired::open(Some(dir.path().join("seen")));
            retired.update(lines.iter().copied().map(Fingerprint::from_bits).collect());
            Vec::from_iter((0..9).filter(|&line| retired.has(Fingerprint::from_bits(line))))
        };
        assert!(start_with(&[1, 2, 3]).is_empty());
        assert_eq!(start_with(&[1]), [2, 3]);
        assert_eq!(start_with(&[1, 2]), [3]);
        assert_eq!(start_with(&[]), [1, 2]);
    }
}
