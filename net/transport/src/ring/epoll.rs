//! The epoll back end, for hosts that refuse io_uring. It turns readiness into the completions that io_uring gives.
//!
//! A turn costs one `epoll_wait`, one `recvmsg` for each readable socket and one send for each socket with output.
//! Sockets are edge-triggered and stay registered, so pausing and resuming cost no system call. Nothing here needs
//! a kernel newer than 4.18.
//!
//! Invariant: an edge is never lost. A stream stays `readable` until a read shows that it is drained.

use super::buffers::Buffers;
use super::kernel::Completion;
use super::sending::Unsent;
use super::sockets::{Life, Sockets};
use super::user_data::Op;
use bifro_core::ids::Slot;
use libc::{EPOLLERR, EPOLLET, EPOLLHUP, EPOLLIN, EPOLLONESHOT, EPOLLOUT, EPOLLPRI, EPOLLRDHUP};
use std::collections::VecDeque;
use std::io;
use std::num::NonZeroU16;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// Events taken with one `epoll_wait`. The kernel keeps the others, in order, for the next.
const EVENTS_MAX: usize = 1024;
/// Buffers filled with one `recvmsg`. For a longer vector the kernel allocates (`UIO_FASTIOV`).
const READ_BUFFERS_MAX: usize = 8;
/// Events after which a short read does not mean that the socket is drained: an end, an error or urgent data.
const INTERRUPTIONS: i32 = EPOLLRDHUP | EPOLLHUP | EPOLLERR | EPOLLPRI;

/// The readiness of one connection.
#[derive(Clone, Copy, Debug, Default)]
struct Stream {
    generation: u32,
    /// The events that the socket is registered for; 0 if it is not registered.
    interest: i32,
    /// A receive request is active.
    receiving: bool,
    /// That request ends with its first read, of at most so many bytes.
    bytes_max: Option<NonZeroU16>,
    /// A read may return something.
    readable: bool,
    /// One of [`INTERRUPTIONS`] was reported, so the socket is read until `EAGAIN`.
    interrupted: bool,
    /// The last read has filled a buffer, so the next one gets several.
    is_bulky: bool,
    /// The stream is in [`Epoll::reads`] or [`Epoll::unfinished`].
    queued: bool,
    /// A send waits for room in the socket.
    send_blocked: bool,
}

/// An epoll instance and the requests that wait on it.
#[derive(Debug)]
pub(super) struct Epoll {
    fd: OwnedFd,
    /// By index of the slot.
    streams: Vec<Stream>,
    /// Streams to read, in the order in which they became readable.
    reads: VecDeque<Slot>,
    /// Streams that had more than their share. In the next turn they come after all others.
    unfinished: VecDeque<Slot>,
    /// See [`super::RingConfig::turn_bytes`].
    turn_bytes: usize,
    /// Sends to try.
    sends: VecDeque<Slot>,
    completions: Vec<Completion>,
    events: Vec<libc::epoll_event>,
    /// A wait has returned events since the last turn, so the next turn does not ask again.
    has_waited: bool,
    /// A listener or watched descriptor could not be registered.
    failure: Option<io::Error>,
    /// Calls of `epoll_wait`.
    pub(super) waits: u64,
}

impl Epoll {
    pub(super) fn new(turn_bytes: usize) -> io::Result<Self> {
        // SAFETY: takes no pointers.
        let fd = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self {
            // SAFETY: the descriptor is new and has no other owner.
            fd: unsafe { OwnedFd::from_raw_fd(fd) },
            streams: Vec::new(),
            reads: VecDeque::new(),
            unfinished: VecDeque::new(),
            turn_bytes,
            sends: VecDeque::new(),
            completions: Vec::new(),
            events: Vec::with_capacity(EVENTS_MAX),
            has_waited: false,
            failure: None,
            waits: 0,
        })
    }

    pub(super) fn recv(&mut self, slot: Slot, fd: RawFd, bytes_max: Option<NonZeroU16>) {
        let result = self.register(slot, fd, EPOLLIN | INTERRUPTIONS);
        if result < 0 {
            return self.completions.push(Completion::last(Op::Recv(slot), result));
        }
        let stream = &mut self.streams[slot.index as usize];
        (stream.receiving, stream.bytes_max) = (true, bytes_max);
        self.queue_read(slot);
    }

    pub(super) fn send(&mut self, slot: Slot) {
        self.sends.push_back(slot);
    }

    pub(super) fn poll(&mut self, op: Op, fd: RawFd) {
        let events = EPOLLIN | if op.is_multishot() { EPOLLET } else { EPOLLONESHOT };
        let mut result = self.control(libc::EPOLL_CTL_MOD, fd, events, op);
        if result == -libc::ENOENT {
            result = self.control(libc::EPOLL_CTL_ADD, fd, events, op);
        }
        if result < 0 {
            self.failure = Some(io::Error::from_raw_os_error(-result));
        }
    }

    pub(super) fn cancel(&mut self, op: Op) {
        match op {
            Op::Recv(slot) => self.end_recv(slot, -libc::ECANCELED),
            // The next attempt finds the socket aborted.
            Op::Send(slot) => self.unblock_send(slot),
            _ => self.completions.push(Completion::last(op, -libc::ECANCELED)),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        let is_truncated = self.events.len() == EVENTS_MAX;
        let has_io = !self.sends.is_empty() || !self.reads.is_empty() || !self.unfinished.is_empty();
        is_truncated || has_io || !self.completions.is_empty() || self.failure.is_some()
    }

    /// Carries out the sends, and looks for nothing else.
    pub(super) fn submit(&mut self, sockets: &mut Sockets, out: &mut Vec<Completion>) {
        while let Some(slot) = self.sends.pop_front() {
            self.write(slot, sockets);
        }
        std::mem::swap(out, &mut self.completions);
    }

    pub(super) fn collect(
        &mut self,
        sockets: &mut Sockets,
        buffers: &mut Buffers,
        out: &mut Vec<Completion>,
    ) -> io::Result<()> {
        while let Some(slot) = self.sends.pop_front() {
            self.write(slot, sockets);
        }
        if !self.has_waited {
            self.wait(Some(Duration::ZERO))?;
        }
        self.has_waited = false;
        let mut buffers_used = 0;
        while let Some(slot) = self.unfinished.pop_front() {
            self.reads.push_back(slot);
        }
        for _ in 0..self.reads.len() {
            let slot = self.reads.pop_front().expect("counted above");
            let Some(socket) = sockets.occupant(slot) else { continue };
            self.streams[slot.index as usize].queued = false;
            self.read(slot, socket.fd(), buffers, &mut buffers_used);
            self.queue_read(slot);
        }
        std::mem::swap(&mut self.reads, &mut self.unfinished);
        std::mem::swap(out, &mut self.completions);
        self.failure.take().map_or(Ok(()), Err)
    }

    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        // Rounded up: waking before the deadline would make the caller spin.
        let rounded = |timeout: Duration| {
            timeout.as_secs().saturating_mul(1_000).saturating_add(timeout.subsec_nanos().div_ceil(1_000_000).into())
        };
        let millis = timeout.map_or(-1, |timeout| rounded(timeout).try_into().unwrap_or(i32::MAX));
        self.waits += 1;
        self.events.clear();
        // SAFETY: the vector has room for `EVENTS_MAX` events.
        let count =
            unsafe { libc::epoll_wait(self.fd.as_raw_fd(), self.events.as_mut_ptr(), EVENTS_MAX as i32, millis) };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::Interrupted { Ok(()) } else { Err(error) };
        };
        // SAFETY: the kernel has written `count` events.
        unsafe { self.events.set_len(count) };
        self.has_waited = count > 0;
        for index in 0..count {
            let event = self.events[index];
            match Op::unpack(event.u64) {
                Op::Recv(slot) => self.handle_ready(slot, event.events.cast_signed()),
                op => self.completions.push(Completion { more: op.is_multishot(), ..Completion::last(op, 0) }),
            }
        }
        Ok(())
    }

    fn handle_ready(&mut self, slot: Slot, events: i32) {
        let Some(stream) = self.stream(slot) else { return };
        stream.readable |= events & (EPOLLIN | INTERRUPTIONS) != 0;
        stream.interrupted |= events & INTERRUPTIONS != 0;
        self.queue_read(slot);
        if events & (EPOLLOUT | EPOLLHUP | EPOLLERR) != 0 {
            self.unblock_send(slot);
        }
    }

    /// Reads until the socket is drained, ends, or has exceeded its share of the turn.
    fn read(&mut self, slot: Slot, fd: RawFd, buffers: &mut Buffers, buffers_used: &mut u16) {
        let index = slot.index as usize;
        let mut total = 0;
        while self.streams[index].receiving && self.streams[index].readable && total <= self.turn_bytes {
            let wanted = if self.streams[index].is_bulky { READ_BUFFERS_MAX } else { 1 };
            let mut count = wanted.min(usize::from(buffers.available() - *buffers_used));
            if count == 0 {
                return self.end_recv(slot, -libc::ENOBUFS);
            }
            let mut vector = [libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 }; READ_BUFFERS_MAX];
            for (piece, position) in vector[..count].iter_mut().zip(*buffers_used..) {
                *piece = buffers.offered_memory(position);
            }
            let bytes_max = self.streams[index].bytes_max;
            if let Some(bytes_max) = bytes_max {
                (count, vector[0].iov_len) = (1, vector[0].iov_len.min(bytes_max.get().into()));
            }
            // SAFETY: a header of zeroes is valid: no name, no vector, no control data.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            (header.msg_iov, header.msg_iovlen) = (vector.as_mut_ptr(), count);
            // SAFETY: the vector names offered buffers, to which no slice refers.
            let result = outcome(unsafe { libc::recvmsg(fd, &raw mut header, libc::MSG_DONTWAIT) });
            if result == -libc::EAGAIN {
                self.streams[index].readable = false;
                return;
            }
            if result <= 0 {
                return self.end_recv(slot, result);
            }
            let (bytes, buffer_bytes, more) = (result as usize, vector[0].iov_len, bytes_max.is_none());
            (self.streams[index].receiving, self.streams[index].is_bulky) = (more, bytes >= buffer_bytes);
            for offset in (0..bytes).step_by(buffer_bytes) {
                let (result, buffer) = (buffer_bytes.min(bytes - offset) as i32, buffers.offered_id(*buffers_used));
                self.completions.push(Completion { op: Op::Recv(slot), result, more, buffer: Some(buffer) });
                *buffers_used += 1;
            }
            total += bytes;
            // A short read has drained the socket, which saves the call that would return `EAGAIN` [epoll(7)]. On a
            // Unix socket, a read also stops at control data.
            if bytes < count * buffer_bytes && header.msg_flags & libc::MSG_CTRUNC == 0 {
                self.streams[index].readable = self.streams[index].interrupted;
            }
        }
    }

    fn write(&mut self, slot: Slot, sockets: &mut Sockets) {
        let socket = sockets.occupant_mut(slot).expect("a slot with a send in flight is occupied");
        let (fd, sending) = (socket.fd(), socket.send.as_mut().expect("kept until the completion"));
        let flags = sending.flags() | libc::MSG_DONTWAIT;
        let mut result = outcome(match sending.unsent() {
            // SAFETY: pointer and length are those of a slice.
            Unsent::Bytes(bytes) => unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), flags) },
            // SAFETY: the header points into the `Sending` that it is borrowed from.
            Unsent::Pieces(header) => unsafe { libc::sendmsg(fd, header, flags) },
        });
        if result == -libc::EAGAIN {
            result = if socket.life == Life::Aborting { -libc::ECANCELED } else { self.register(slot, fd, EPOLLOUT) };
            if result == 0 {
                self.streams[slot.index as usize].send_blocked = true;
                return;
            }
        }
        self.completions.push(Completion::last(Op::Send(slot), result));
    }

    fn queue_read(&mut self, slot: Slot) {
        let stream = &mut self.streams[slot.index as usize];
        if stream.receiving && stream.readable && !stream.queued {
            stream.queued = true;
            self.reads.push_back(slot);
        }
    }

    fn end_recv(&mut self, slot: Slot, result: i32) {
        if self.stream(slot).is_some_and(|stream| std::mem::take(&mut stream.receiving)) {
            self.completions.push(Completion::last(Op::Recv(slot), result));
        }
    }

    fn unblock_send(&mut self, slot: Slot) {
        if self.stream(slot).is_some_and(|stream| std::mem::take(&mut stream.send_blocked)) {
            self.sends.push_back(slot);
        }
    }

    fn stream(&mut self, slot: Slot) -> Option<&mut Stream> {
        self.streams.get_mut(slot.index as usize).filter(|stream| stream.generation == slot.generation)
    }

    /// Adds `events` to a socket's registration, which ends when the socket is closed. Returns 0 or a negated errno.
    fn register(&mut self, slot: Slot, fd: RawFd, events: i32) -> i32 {
        let index = slot.index as usize;
        if self.stream(slot).is_none() {
            self.streams.resize(self.streams.len().max(index + 1), Stream::default());
            self.streams[index] = Stream { generation: slot.generation, ..Stream::default() };
        }
        let interest = self.streams[index].interest;
        if interest & events == events {
            return 0;
        }
        let operation = if interest == 0 { libc::EPOLL_CTL_ADD } else { libc::EPOLL_CTL_MOD };
        let result = self.control(operation, fd, interest | events | EPOLLET, Op::Recv(slot));
        if result == 0 {
            self.streams[index].interest |= events;
        }
        result
    }

    fn control(&self, operation: i32, fd: RawFd, events: i32, op: Op) -> i32 {
        let mut event = libc::epoll_event { events: events.cast_unsigned(), u64: op.pack() };
        // SAFETY: the event outlives the call.
        outcome(unsafe { libc::epoll_ctl(self.fd.as_raw_fd(), operation, fd, &raw mut event) } as isize)
    }
}

/// The return value of the last system call in io_uring's form: the result, or a negated errno.
fn outcome(returned: isize) -> i32 {
    match returned {
        ..0 => -io::Error::last_os_error().raw_os_error().expect("made from errno"),
        _ => i32::try_from(returned).expect("Linux transfers less than 2 GiB in one call"),
    }
}
