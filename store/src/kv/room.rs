//! Whether there is room for a checkpoint. fjall takes no more writes once it has met a full disk, so it must not meet
//! one.

use super::error::KvError;
use crate::wal::{free_bytes, is_full};
use std::fs::OpenOptions;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Copies of a checkpoint's bytes on disk at once: the journal, a table, and the input and output of a compaction.
const SPACE_FACTOR: u64 = 4;

/// Looks for room for `bytes` beside a reserve.
///
/// # Errors
/// [`KvError::NoSpace`], or an I/O error.
pub(super) fn check(dir: &Path, bytes: u64, reserve_bytes: u64) -> Result<(), KvError> {
    let (written, free_bytes) = (bytes * SPACE_FACTOR, free_bytes(dir)?);
    let needed_bytes = written + reserve_bytes;
    if free_bytes < needed_bytes {
        return Err(KvError::NoSpace { needed_bytes, free_bytes });
    }
    match take(dir, written) {
        // The disk has room, but the user's quota does not.
        Err(error) if is_full(&error) => Err(KvError::NoSpace { needed_bytes, free_bytes: 0 }),
        result => Ok(result?),
    }
}

/// Allocates and frees `bytes` in an unnamed file. Succeeds on file systems that cannot preallocate.
fn take(dir: &Path, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    let file = match OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).open(dir) {
        Err(error) if !is_full(&error) => return Ok(()),
        file => file?,
    };
    // Through libc, where the storage torture injects faults.
    // SAFETY: the descriptor is the file's, which is open until after the call.
    let taken = match unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, i64::try_from(bytes).unwrap_or(i64::MAX)) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    taken.or_else(|error| if is_full(&error) { Err(error) } else { Ok(()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_disk_does_not_have_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        check(dir.path(), 1 << 20, 0).expect("a megabyte is free");
        assert!(matches!(check(dir.path(), 1 << 20, 1 << 60), Err(KvError::NoSpace { .. })));
        assert!(is_full(&io::Error::from_raw_os_error(libc::EDQUOT)));
    }
}
