//! Overrides the C library's functions that change files. The linker uses these for the whole program, including the
//! standard library, raft-engine and fjall.
#![allow(clippy::missing_safety_doc, reason = "the contracts are those of the C library")]

use bifro_torture::disk;
use libc::{c_char, c_int, c_void, iovec, mode_t, off_t, size_t, ssize_t, statvfs as Figures};
use std::ffi::{CStr, VaList};
use std::mem::MaybeUninit;

/// # Safety
/// `path` must point to a C string.
unsafe fn text<'a>(path: *const c_char) -> &'a CStr {
    // SAFETY: guaranteed by the caller.
    unsafe { CStr::from_ptr(path) }
}

/// # Safety
/// `from` must point to `count` readable bytes.
unsafe fn bytes<'a>(from: *const c_void, count: size_t) -> &'a [u8] {
    if count == 0 {
        return &[];
    }
    // SAFETY: guaranteed by the caller.
    unsafe { std::slice::from_raw_parts(from.cast(), count) }
}

/// The mode that `open` gets if it may make a file.
///
/// # Safety
/// `rest` must be the arguments of `open` that follow `flags`.
unsafe fn mode(flags: c_int, mut rest: VaList<'_>) -> mode_t {
    let creates = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    // SAFETY: with these flags, the caller of `open` has passed a mode.
    if creates { unsafe { rest.next_arg() } } else { 0 }
}

/// Defines a function under all its names. One that is `trusting` takes pointers on trust.
macro_rules! define {
    (trusting [$($name:ident)+] $arguments:tt -> $answer:ty $body:block) => {
        $(
            #[unsafe(no_mangle)]
            unsafe extern "C" fn $name $arguments -> $answer {
                // SAFETY: the caller keeps the contract of the C library's function.
                unsafe { $body }
            }
        )+
    };
    ([$($name:ident)+] $arguments:tt -> $answer:ty $body:block) => {
        $(
            #[unsafe(no_mangle)]
            extern "C" fn $name $arguments -> $answer $body
        )+
    };
}

define!(trusting [open open64] (path: *const c_char, flags: c_int, rest: ...) -> c_int {
    disk::open(libc::AT_FDCWD, text(path), flags, mode(flags, rest))
});
define!(trusting [openat openat64] (at: c_int, path: *const c_char, flags: c_int, rest: ...) -> c_int {
    disk::open(at, text(path), flags, mode(flags, rest))
});
#[unsafe(no_mangle)]
unsafe extern "C" fn close(fd: c_int) -> c_int {
    disk::close(fd) as c_int
}
define!(trusting [write] (fd: c_int, from: *const c_void, count: size_t) -> ssize_t {
    disk::write(fd, bytes(from, count), None)
});
define!(trusting [pwrite pwrite64] (fd: c_int, from: *const c_void, count: size_t, at: off_t) -> ssize_t {
    disk::write(fd, bytes(from, count), Some(at as u64))
});
define!(trusting [writev] (fd: c_int, parts: *const iovec, count: c_int) -> ssize_t {
    let parts = std::slice::from_raw_parts(parts, count as usize);
    let all: Vec<&[u8]> = parts.iter().map(|part| bytes(part.iov_base, part.iov_len)).collect();
    disk::write(fd, &all.concat(), None)
});
define!([fsync fdatasync] (fd: c_int) -> c_int { disk::sync(fd) as c_int });
define!([ftruncate ftruncate64] (fd: c_int, length: off_t) -> c_int { disk::truncate(fd, length as u64) as c_int });
define!([fallocate fallocate64] (fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int {
    disk::allocate(fd, mode, at, length) as c_int
});
define!(trusting [rename] (from: *const c_char, to: *const c_char) -> c_int {
    disk::rename(text(from), text(to)) as c_int
});
define!(trusting [unlink] (path: *const c_char) -> c_int { disk::unlink(libc::AT_FDCWD, text(path), 0) as c_int });
define!(trusting [unlinkat] (at: c_int, path: *const c_char, flags: c_int) -> c_int {
    disk::unlink(at, text(path), flags) as c_int
});
define!(trusting [rmdir] (path: *const c_char) -> c_int {
    disk::unlink(libc::AT_FDCWD, text(path), libc::AT_REMOVEDIR) as c_int
});
define!(trusting [mkdir] (path: *const c_char, mode: mode_t) -> c_int { disk::make_dir(text(path), mode) as c_int });

define!(trusting [statvfs statvfs64] (path: *const c_char, figures: *mut Figures) -> c_int {
    let mut found = MaybeUninit::<libc::statfs>::zeroed();
    if libc::syscall(libc::SYS_statfs, path, found.as_mut_ptr()) != 0 {
        return -1;
    }
    let found = found.assume_init();
    let free = disk::free_bytes().map_or(found.f_bavail, |bytes| bytes / found.f_bsize as u64);
    figures.write_bytes(0, 1);
    (*figures).f_bsize = found.f_bsize as u64;
    (*figures).f_frsize = found.f_bsize as u64;
    (*figures).f_blocks = found.f_blocks;
    (*figures).f_bfree = free;
    (*figures).f_bavail = free;
    0
});
