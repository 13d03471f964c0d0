//! The synced contents of overwritten pages. A power cut restores some of them.

use super::raw;
use bifro_core::rng::Prng;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::os::fd::RawFd;

/// Bytes of a page: a device writes one or not, or sectors of one.
const PAGE: u64 = 4096;
/// Bytes of a sector: written or not, never half.
const SECTOR: usize = 512;

/// A page that was written since the last sync.
struct Page {
    /// What it held; nothing if it was not there, or all zeros.
    before: Option<Box<[u8]>>,
    /// When it was written last, as counted by the file.
    written: u64,
}

/// A file with writes that were not synced.
pub(super) struct Unsynced {
    /// The layer's own descriptor.
    fd: RawFd,
    bytes_before: u64,
    pages: BTreeMap<u64, Page>,
    writes: u64,
}

/// How much of what was not synced a power cut leaves.
#[derive(Clone, Copy, Debug)]
pub(super) enum Left {
    All,
    Nothing,
    /// Each page by chance.
    Some,
    /// All that was written before some moment, and some sectors of the page of that moment.
    Earlier,
}

impl Left {
    pub(super) fn any(rng: &mut Prng) -> Self {
        match rng.below(8) {
            0 => Self::All,
            1 => Self::Nothing,
            2..5 => Self::Some,
            _ => Self::Earlier,
        }
    }
}

fn bytes_of(fd: RawFd) -> u64 {
    raw::seek(fd, 0, libc::SEEK_END).max(0) as u64
}

impl Unsynced {
    /// Starts tracking an open file, before its first change.
    pub(super) fn new(of: RawFd) -> Self {
        let path = CString::new(format!("/proc/self/fd/{of}")).expect("no zero in it");
        let fd = raw::open(libc::AT_FDCWD, &path, libc::O_RDWR | libc::O_CLOEXEC, 0);
        assert!(fd >= 0, "a file that is written to can be opened: {}", std::io::Error::last_os_error());
        Self { fd, bytes_before: bytes_of(fd), pages: BTreeMap::new(), writes: 0 }
    }

    /// These bytes are about to be written.
    pub(super) fn note(&mut self, at: u64, bytes: u64) {
        let end = bytes_of(self.fd);
        self.writes += 1;
        for number in at / PAGE..(at + bytes).div_ceil(PAGE) {
            let (fd, writes) = (self.fd, self.writes);
            let page =
                self.pages.entry(number).or_insert_with(|| Page { before: content(fd, number, end), written: 0 });
            page.written = writes;
        }
    }

    /// The file is about to have this length.
    pub(super) fn note_length(&mut self, bytes: u64) {
        let end = bytes_of(self.fd);
        // Only where there is something: files are allocated ahead.
        let mut at = bytes as i64;
        while at < end as i64 {
            let data = raw::seek(self.fd, at, libc::SEEK_DATA) as i64;
            if data < 0 {
                break;
            }
            let hole = raw::seek(self.fd, data, libc::SEEK_HOLE) as i64;
            self.note(data as u64, (hole - data) as u64);
            at = hole;
        }
    }

    /// What the file is after a power cut.
    pub(super) fn cut(self, left: Left, rng: &mut Prng) {
        let bytes = bytes_of(self.fd);
        let bytes_left = match left {
            Left::All => bytes,
            Left::Nothing => self.bytes_before,
            Left::Some | Left::Earlier => match rng.below(4) {
                0 => self.bytes_before,
                1 | 2 => bytes,
                _ => {
                    let (low, high) = (bytes.min(self.bytes_before), bytes.max(self.bytes_before));
                    low + rng.below(high - low + 1) / PAGE * PAGE
                }
            },
        };
        raw::truncate(self.fd, bytes_left);
        // A single hole among whole pages is what readers expect least.
        let one_lost_in = [2, self.pages.len().max(2) as u64][rng.below(2) as usize];
        let moment = rng.below(self.writes + 1);
        for (&number, page) in &self.pages {
            let sectors = match left {
                Left::All => continue,
                Left::Nothing => 0,
                Left::Some if rng.below(one_lost_in) > 0 => continue,
                Left::Some => 0,
                Left::Earlier if page.written < moment => continue,
                Left::Earlier if page.written == moment => rng.next_u64(),
                Left::Earlier => 0,
            };
            put_back(self.fd, number, page, sectors, bytes_left);
        }
    }
}

impl Drop for Unsynced {
    fn drop(&mut self) {
        raw::close(self.fd);
    }
}

/// What a page holds, if it holds anything.
fn content(fd: RawFd, number: u64, end: u64) -> Option<Box<[u8]>> {
    if number * PAGE >= end {
        return None;
    }
    let mut bytes = vec![0; PAGE as usize];
    let read = raw::read(fd, &mut bytes, number * PAGE);
    assert!(read >= 0, "an open file can be read: {}", std::io::Error::last_os_error());
    bytes.iter().any(|byte| *byte != 0).then(|| bytes.into())
}

/// Restores a page, except the sectors whose bit is set in `written`.
fn put_back(fd: RawFd, number: u64, page: &Page, written: u64, end: u64) {
    const ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
    let before = page.before.as_deref().unwrap_or(&ZEROS);
    for (nth, sector) in before.chunks(SECTOR).enumerate() {
        let at = number * PAGE + (nth * SECTOR) as u64;
        if written >> nth & 1 == 0 && at < end {
            let kept = sector.len().min((end - at) as usize);
            raw::write(fd, &sector[..kept], Some(at));
        }
    }
}
