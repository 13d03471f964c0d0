//! Direct system calls, which bypass the overridden C library functions.

use std::ffi::CStr;
use std::os::fd::RawFd;

/// What the C library's functions return for a file descriptor, a length, or success.
pub type Answer = isize;

macro_rules! call {
    ($number:ident, $($argument:expr),*) => {
        // SAFETY: each wrapper below passes what the kernel expects of this call, from references that live until it
        // returns.
        unsafe { libc::syscall(libc::$number, $($argument),*) as Answer }
    };
}

pub(super) fn open(at: RawFd, path: &CStr, flags: i32, mode: u32) -> RawFd {
    call!(SYS_openat, at, path.as_ptr(), flags, mode) as RawFd
}

pub(super) fn close(fd: RawFd) -> Answer {
    call!(SYS_close, fd)
}

pub(super) fn write(fd: RawFd, bytes: &[u8], at: Option<u64>) -> Answer {
    match at {
        Some(at) => call!(SYS_pwrite64, fd, bytes.as_ptr(), bytes.len(), at),
        None => call!(SYS_write, fd, bytes.as_ptr(), bytes.len()),
    }
}

pub(super) fn read(fd: RawFd, bytes: &mut [u8], at: u64) -> Answer {
    call!(SYS_pread64, fd, bytes.as_mut_ptr(), bytes.len(), at)
}

pub(super) fn truncate(fd: RawFd, bytes: u64) -> Answer {
    call!(SYS_ftruncate, fd, bytes)
}

pub(super) fn allocate(fd: RawFd, mode: i32, at: i64, bytes: i64) -> Answer {
    call!(SYS_fallocate, fd, mode, at, bytes)
}

pub(super) fn seek(fd: RawFd, to: i64, whence: i32) -> Answer {
    call!(SYS_lseek, fd, to, whence)
}

pub(super) fn rename(from: &CStr, to: &CStr) -> Answer {
    call!(SYS_renameat2, libc::AT_FDCWD, from.as_ptr(), libc::AT_FDCWD, to.as_ptr(), 0)
}

pub(super) fn unlink(path: &CStr, flags: i32) -> Answer {
    call!(SYS_unlinkat, libc::AT_FDCWD, path.as_ptr(), flags)
}

pub(super) fn make_dir(path: &CStr, mode: u32) -> Answer {
    call!(SYS_mkdirat, libc::AT_FDCWD, path.as_ptr(), mode)
}

pub(super) fn exit(code: i32) -> ! {
    call!(SYS_exit_group, code);
    unreachable!("the process has ended")
}

/// The answer of a call that the device has refused.
pub(super) fn refuse(errno: i32) -> Answer {
    // SAFETY: the address is that of this thread's own errno.
    unsafe { *libc::__errno_location() = errno };
    -1
}
