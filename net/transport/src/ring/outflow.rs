//! The output of a socket in the kernel: how much may wait there, and how far the peer has read. The completion of a
//! send does not tell that, because it comes when the kernel has accepted the last byte.

use super::Ring;
use bifro_core::ids::Slot;
use socket2::SockRef;
use std::os::fd::{BorrowedFd, RawFd};

/// A TCP socket takes no more output while so many bytes wait in it, because no PINGRESP could pass them there. Bytes
/// that are on their way to the peer do not count.
pub const UNSENT_BYTES_MAX: usize = 16 << 10;

/// The state of a socket's output in the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outflow {
    /// Bytes that the peer's TCP has acknowledged so far. `None` for a Unix socket.
    pub acknowledged_bytes: Option<u64>,
    /// Bytes that the kernel holds because the peer or the network has no room for them. For a Unix socket it is the
    /// memory of all unread bytes.
    pub waiting_bytes: u32,
}

/// The start of Linux's `struct tcp_info`, as of version 4.6. The C libraries' declarations end earlier.
#[repr(C)]
#[derive(Default)]
struct TcpInfo {
    _before: [u64; 15],
    bytes_acked: u64,
    _between: [u64; 2],
    notsent_bytes: u32,
}

impl Ring {
    /// Says whether [`UNSENT_BYTES_MAX`] applies to a socket, as it does at first. It costs a system call.
    pub fn limit_unsent(&self, slot: Slot, is_limited: bool) {
        let Some(socket) = self.sockets.occupant(slot) else { return };
        // SAFETY: the descriptor is open while the socket has its slot.
        let fd = unsafe { BorrowedFd::borrow_raw(socket.fd()) };
        // 0 is the system's default. A Unix socket has no such option, but a small buffer.
        let _ = SockRef::from(&fd).set_tcp_notsent_lowat(if is_limited { UNSENT_BYTES_MAX as u32 } else { 0 });
    }

    /// The state of a socket's output, at the cost of a system call. `None` for a stale slot.
    pub fn outflow(&self, slot: Slot) -> Option<Outflow> {
        let fd = self.sockets.occupant(slot)?.fd();
        Some(of_tcp(fd).unwrap_or_else(|| of_unix(fd)))
    }
}

fn of_tcp(fd: RawFd) -> Option<Outflow> {
    let (mut info, mut length) = (TcpInfo::default(), size_of::<TcpInfo>() as libc::socklen_t);
    // SAFETY: the kernel writes at most `length` bytes, and any bytes are valid for the integers of `info`.
    let result =
        unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length) };
    let is_complete = result == 0 && length as usize == size_of::<TcpInfo>();
    is_complete.then_some(Outflow { acknowledged_bytes: Some(info.bytes_acked), waiting_bytes: info.notsent_bytes })
}

fn of_unix(fd: RawFd) -> Outflow {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one int. If it fails, the value stays 0.
    unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &raw mut bytes) };
    Outflow { acknowledged_bytes: None, waiting_bytes: bytes.cast_unsigned() }
}
