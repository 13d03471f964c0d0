//! A simulated disk between the storage and the kernel. A power cut keeps all that was synced, and an arbitrary part of
//! the unsynced writes and directory changes.
//!
//! The program overrides the C library's file functions (`bin/bifro-torture/symbols.rs`), so raft-engine and fjall run
//! unmodified. Writes reach the real files at once, and the old contents are kept for a power cut. Syncs are free,
//! since the kernel keeps the writes of a killed process.
//!
//! Direct system calls are not intercepted. `tempfile` renames that way, and so fjall's pointer to its current tables
//! always survives.

mod faults;
mod names;
mod pages;
mod raw;
#[cfg(test)]
mod tests;
mod usage;

pub use faults::{Fault, Faults, Target};
pub use names::Directories;
pub use raw::Answer;
pub use usage::{free_bytes, set_capacity, used_bytes};

use bifro_core::rng::Prng;
use faults::{Call, Injector, Verdict};
use names::{Names, c_string};
use pages::{Left, Unsynced};
use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// Exit code of a process that has lost its power or was killed: a shell's for SIGKILL.
pub const EXIT_CODE: i32 = 137;

/// The disk's location and its fault.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Everything under it is on the disk.
    pub root: PathBuf,
    /// An empty directory beside it, on the same file system.
    pub aside: PathBuf,
    /// Which directory entries a sync makes durable.
    pub directories: Directories,
    /// The fault.
    pub faults: Faults,
    /// Decides what a power cut leaves.
    pub seed: u64,
}

struct Disk {
    root: PathBuf,
    injector: Injector,
    rng: Prng,
    /// Open files and directories that are on the disk.
    open: HashMap<RawFd, u64>,
    /// By inode.
    unsynced: HashMap<u64, Unsynced>,
    names: Names,
    capacity: Option<u64>,
}

static DISK: Mutex<Option<Disk>> = Mutex::new(None);

thread_local! {
    /// Set inside the disk's own calls, which go straight to the kernel.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Starts intercepting file calls.
pub fn insert(setting: Setting) {
    let Setting { root, aside, directories, faults, seed } = setting;
    let (open, unsynced, names) = (HashMap::new(), HashMap::new(), Names::new(aside, directories));
    let disk =
        Disk { root, injector: Injector::new(faults), rng: Prng::new(seed), open, unsynced, names, capacity: None };
    *DISK.lock().unwrap_or_else(PoisonError::into_inner) = Some(disk);
}

/// Calls `run`, unless there is no disk or the disk itself is the caller.
fn on_disk<R>(run: impl FnOnce(&mut Disk) -> Option<R>) -> Option<R> {
    if IS_INSIDE.replace(true) {
        return None;
    }
    let done = DISK.lock().unwrap_or_else(PoisonError::into_inner).as_mut().and_then(run);
    IS_INSIDE.set(false);
    done
}

fn path_of_fd(fd: RawFd) -> PathBuf {
    std::fs::read_link(format!("/proc/self/fd/{fd}")).unwrap_or_default()
}

fn inode(fd: RawFd) -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    Some(std::fs::metadata(format!("/proc/self/fd/{fd}")).ok()?.ino())
}

/// The path as seen from the directory `at`, without a link in it.
fn absolute(at: RawFd, path: &CStr) -> PathBuf {
    let path = Path::new(OsStr::from_bytes(path.to_bytes()));
    if path.is_absolute() {
        return path.to_owned();
    }
    let from = if at == libc::AT_FDCWD { std::env::current_dir().unwrap_or_default() } else { path_of_fd(at) };
    from.join(path)
}

impl Disk {
    /// What the call is to do; does not return if the process ends here.
    fn judge(&mut self, path: &Path, call: Call) -> Result<(), Answer> {
        match self.injector.judge(path, call) {
            Verdict::Go => Ok(()),
            Verdict::Refuse(errno) => Err(raw::refuse(errno)),
            Verdict::Kill => raw::exit(EXIT_CODE),
            Verdict::PowerCut => self.cut(path),
        }
    }

    /// Cuts the power. The disk's lock blocks every other thread.
    fn cut(&mut self, at: &Path) -> ! {
        let files = self.lose();
        let output = format!("power cut at {}, {files} files were not synced\n", at.display());
        raw::write(libc::STDERR_FILENO, output.as_bytes(), None);
        raw::exit(EXIT_CODE)
    }

    /// Loses what a power cut loses. Returns how many files had something to lose.
    fn lose(&mut self) -> usize {
        let mut unsynced: Vec<_> = std::mem::take(&mut self.unsynced).into_iter().collect();
        unsynced.sort_by_key(|(inode, _)| *inode);
        let files = unsynced.len();
        for (_, file) in unsynced {
            file.cut(Left::any(&mut self.rng), &mut self.rng);
        }
        self.names.cut(&mut self.rng);
        files
    }

    fn change(&mut self, fd: RawFd) -> Option<(&mut Unsynced, PathBuf)> {
        let inode = *self.open.get(&fd)?;
        Some((self.unsynced.entry(inode).or_insert_with(|| Unsynced::new(fd)), path_of_fd(fd)))
    }

    fn open(&mut self, at: RawFd, path: &CStr, flags: i32, mode: u32) -> Option<RawFd> {
        let path = absolute(at, path);
        if !path.starts_with(&self.root) {
            return None;
        }
        let is_new = flags & libc::O_CREAT != 0 && !path.exists();
        if is_new && let Err(refused) = self.judge(&path, Call::Grow) {
            return Some(refused as RawFd);
        }
        let fd = raw::open(libc::AT_FDCWD, &c_string(&path), flags & !libc::O_TRUNC, mode);
        let Some(inode) = inode(fd).filter(|_| fd >= 0) else { return Some(fd) };
        self.open.insert(fd, inode);
        if is_new {
            self.names.made(path);
        } else if flags & libc::O_TRUNC != 0 {
            self.truncate(fd, 0);
        }
        Some(fd)
    }

    fn write(&mut self, fd: RawFd, bytes: &[u8], at: Option<u64>) -> Option<Answer> {
        if !self.open.contains_key(&fd) {
            return None;
        }
        // SAFETY: it reads the flags of an open descriptor.
        let is_appended = unsafe { libc::fcntl(fd, libc::F_GETFL) } & libc::O_APPEND != 0;
        let length = std::fs::metadata(format!("/proc/self/fd/{fd}")).map_or(0, |file| file.len());
        let begin = match at {
            Some(at) => at,
            None if is_appended => length,
            None => raw::seek(fd, 0, libc::SEEK_CUR) as u64,
        };
        let path = path_of_fd(fd);
        // The log allocates its files ahead; those of the base have holes.
        let is_allocated = begin + bytes.len() as u64 <= length && path.extension().is_some_and(|of| of != "jnl");
        if let Err(refused) = self.judge(&path, if is_allocated { Call::Change } else { Call::Grow }) {
            return Some(refused);
        }
        self.change(fd)?.0.note(begin, bytes.len() as u64);
        Some(raw::write(fd, bytes, at))
    }

    fn truncate(&mut self, fd: RawFd, bytes: u64) -> Option<Answer> {
        let path = path_of_fd(fd);
        self.open.get(&fd)?;
        if let Err(refused) = self.judge(&path, Call::Change) {
            return Some(refused);
        }
        self.change(fd)?.0.note_length(bytes);
        Some(raw::truncate(fd, bytes))
    }

    fn allocate(&mut self, fd: RawFd, mode: i32, at: i64, bytes: i64) -> Option<Answer> {
        let path = path_of_fd(fd);
        self.open.get(&fd)?;
        if let Err(refused) = self.judge(&path, Call::Grow) {
            return Some(refused);
        }
        // It may make the file longer, which a cut takes back.
        self.change(fd)?;
        Some(raw::allocate(fd, mode, at, bytes))
    }

    fn sync(&mut self, fd: RawFd) -> Option<Answer> {
        let inode = *self.open.get(&fd)?;
        let path = path_of_fd(fd);
        if let Err(refused) = self.judge(&path, Call::Sync) {
            return Some(refused);
        }
        self.unsynced.remove(&inode);
        self.names.synced(&path, path.is_dir());
        Some(0)
    }

    /// Creates, renames or removes a directory entry.
    fn rename_on(
        &mut self,
        path: PathBuf,
        call: Call,
        run: impl FnOnce(&mut Names, PathBuf) -> Answer,
    ) -> Option<Answer> {
        if !path.starts_with(&self.root) {
            return None;
        }
        Some(self.judge(&path, call).map_or_else(|refused| refused, |()| run(&mut self.names, path)))
    }
}

/// `openat`.
pub fn open(at: RawFd, path: &CStr, flags: i32, mode: u32) -> RawFd {
    let on_it = on_disk(|disk| disk.open(at, path, flags, mode));
    on_it.unwrap_or_else(|| {
        let fd = raw::open(at, path, flags, mode);
        // `closedir` bypasses `close`, so the number may still be listed for a directory on the disk.
        on_disk(|disk| disk.open.remove(&fd));
        fd
    })
}

/// `close`.
pub fn close(fd: RawFd) -> Answer {
    on_disk(|disk| disk.open.remove(&fd));
    raw::close(fd)
}

/// `write`, or `pwrite` if a place is given.
pub fn write(fd: RawFd, bytes: &[u8], at: Option<u64>) -> Answer {
    on_disk(|disk| disk.write(fd, bytes, at)).unwrap_or_else(|| raw::write(fd, bytes, at))
}

/// `ftruncate`.
pub fn truncate(fd: RawFd, bytes: u64) -> Answer {
    on_disk(|disk| disk.truncate(fd, bytes)).unwrap_or_else(|| raw::truncate(fd, bytes))
}

/// `fallocate`.
pub fn allocate(fd: RawFd, mode: i32, at: i64, bytes: i64) -> Answer {
    on_disk(|disk| disk.allocate(fd, mode, at, bytes)).unwrap_or_else(|| raw::allocate(fd, mode, at, bytes))
}

/// `fsync` and `fdatasync`. Files outside the simulated disk need no sync.
pub fn sync(fd: RawFd) -> Answer {
    on_disk(|disk| disk.sync(fd)).unwrap_or(0)
}

/// `rename`.
pub fn rename(from: &CStr, to: &CStr) -> Answer {
    let target = absolute(libc::AT_FDCWD, to);
    let source = absolute(libc::AT_FDCWD, from);
    let done = on_disk(|disk| disk.rename_on(source, Call::Change, |names, from| names.rename(from, target)));
    done.unwrap_or_else(|| raw::rename(from, to))
}

/// `unlinkat`.
pub fn unlink(at: RawFd, path: &CStr, flags: i32) -> Answer {
    let path = absolute(at, path);
    let named = c_string(&path);
    let done = on_disk(|disk| {
        disk.rename_on(path, Call::Change, |names, path| match flags & libc::AT_REMOVEDIR {
            0 => names.remove(path),
            _ => names.remove_dir(path),
        })
    });
    done.unwrap_or_else(|| raw::unlink(&named, flags))
}

/// `mkdir`.
pub fn make_dir(path: &CStr, mode: u32) -> Answer {
    let done = on_disk(|disk| {
        disk.rename_on(absolute(libc::AT_FDCWD, path), Call::Grow, |names, path| {
            let answer = raw::make_dir(&c_string(&path), mode);
            if answer == 0 {
                names.made(path);
            }
            answer
        })
    });
    done.unwrap_or_else(|| raw::make_dir(path, mode))
}

/// Whether `statvfs` is to say that nothing is free.
pub fn is_full() -> bool {
    on_disk(|disk| Some(disk.injector.is_seen_to_be_full())).unwrap_or(false)
}

/// Replaces the fault. Calls are counted from now on.
pub fn schedule(faults: Faults) {
    on_disk(|disk| Some(std::mem::replace(&mut disk.injector, Injector::new(faults))));
}

/// Whether the call that the fault waits for has been made.
pub fn is_fault_due() -> bool {
    on_disk(|disk| Some(disk.injector.is_due())).unwrap_or(false)
}

/// Triggers the fault at the next call.
pub fn fail_now() {
    on_disk(|disk| {
        disk.injector.trigger();
        Some(())
    });
}
