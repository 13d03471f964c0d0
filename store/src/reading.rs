//! Reads files in order to check them: at full speed for a start or a repair, slowly for the background scan.

use crate::parker::Parker;
use bifro_core::metrics::Cell;
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// What opening a file counts as, so that many small files are read slowly too.
const OPEN_BYTES: u64 = 32 << 10;
/// The bytes between two pauses.
const STEP_BYTES: usize = 1 << 20;

/// Whether an error means that stored bytes are lost. A lack of rights, memory or descriptors does not.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
}

/// The speed of one thread's reads. The default has no limit.
#[derive(Default)]
pub(crate) struct ReadRate {
    bytes_per_s: Option<u64>,
    pub(crate) read_bytes: Cell,
    /// Bytes since the last pause.
    owed: AtomicU64,
    is_stopped: AtomicBool,
    parker: Parker,
}

impl ReadRate {
    pub(crate) fn of(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: Some(bytes_per_s), ..Self::default() }
    }

    pub(crate) fn open(&self, path: &Path) -> io::Result<impl Read + use<'_>> {
        self.charge(OPEN_BYTES)?;
        let file = File::open(path)?;
        if self.bytes_per_s.is_some() {
            // The kernel's cache would hide what has happened on the disk.
            _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
        Ok(Paced { file, pace: self })
    }

    /// Makes all further reads fail.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.parker.ring();
    }

    /// Returns false if it was stopped.
    pub(crate) fn pause(&self, length: Duration) -> bool {
        let (begun, is_stopped) = (Instant::now(), || self.is_stopped.load(Ordering::Acquire));
        while let Some(left) = length.checked_sub(begun.elapsed()).filter(|_| !is_stopped()) {
            self.parker.sleep(left, is_stopped);
        }
        !is_stopped()
    }

    fn charge(&self, bytes: u64) -> io::Result<()> {
        let Some(bytes_per_s) = self.bytes_per_s else { return Ok(()) };
        let is_due = self.owed.fetch_add(bytes, Ordering::Relaxed) + bytes >= STEP_BYTES as u64;
        let owed = if is_due { self.owed.swap(0, Ordering::Relaxed) } else { 0 };
        let goes_on = self.pause(Duration::from_micros(owed * 1_000_000 / bytes_per_s));
        if goes_on { Ok(()) } else { Err(io::Error::other("the node stops")) }
    }
}

struct Paced<'a> {
    file: File,
    pace: &'a ReadRate,
}

impl Read for Paced<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = buffer.len().min(STEP_BYTES);
        let read = self.file.read(&mut buffer[..most])?;
        self.pace.read_bytes.add(read as u64);
        self.pace.charge(read as u64).map(|()| read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_keep_their_pace_and_a_stop_is_no_damage() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(5 << 20).expect("resized");
        let (pace, begun) = (ReadRate::of(40 << 20), Instant::now());
        let read = || io::copy(&mut pace.open(file.path())?, &mut io::sink());
        assert_eq!(read().expect("readable"), 5 << 20);
        assert!(begun.elapsed() >= Duration::from_millis(100));
        pace.stop();
        assert!(!is_unreadable(&read().expect_err("stopped")));
    }
}
