//! What was begun and what was acknowledged, per range or client, in a file that is not on the disk under test: it
//! outlives every crash.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// Batches of one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Submitted to the storage: an upper bound on what it holds.
    pub begun: u64,
    /// Acknowledged or read back: a lower bound on what it holds.
    pub acknowledged: u64,
}

/// The counts of all ranges.
#[derive(Debug)]
pub struct Ledger {
    file: File,
    counts: Mutex<Vec<Counts>>,
}

const BYTES: usize = 16;

impl Ledger {
    /// Opens or creates it.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(path: &Path, ranges: usize) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = vec![0; ranges * BYTES];
        let known = (file.metadata()?.len() as usize).min(bytes.len());
        file.read_exact_at(&mut bytes[..known], 0)?;
        let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        let counts = bytes.chunks(BYTES).map(|of| Counts { begun: number(&of[..8]), acknowledged: number(&of[8..]) });
        Ok(Self { file, counts: Mutex::new(counts.collect()) })
    }

    /// The counts of a range.
    pub fn counts(&self, range: usize) -> Counts {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)[range]
    }

    /// All that was acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner).iter().map(|counts| counts.acknowledged).sum()
    }

    /// The batch is about to be handed over.
    pub fn begin(&self, range: usize, batch: u64) {
        self.raise(range, |counts| counts.begun = counts.begun.max(batch));
    }

    /// All batches up to this one are acknowledged.
    pub fn acknowledge(&self, range: usize, batch: u64) {
        self.raise(range, |counts| counts.acknowledged = counts.acknowledged.max(batch));
    }

    fn raise(&self, range: usize, change: impl FnOnce(&mut Counts)) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = counts[range];
        change(&mut counts[range]);
        let Counts { begun, acknowledged } = counts[range];
        if counts[range] != before {
            let bytes = [begun.to_le_bytes(), acknowledged.to_le_bytes()].concat();
            self.file.write_all_at(&bytes, (range * BYTES) as u64).expect("the ledger can be written");
        }
    }
}
