//! The interface between the ring and its two back ends: requests go in, completions come out.
//!
//! The rules are those of io_uring, and [`Epoll`] follows them, so the ring has one state machine for both.

use super::buffers::Buffers;
use super::epoll::Epoll;
use super::sending::Sending;
use super::sockets::Sockets;
use super::uring::Uring;
use super::user_data::Op;
use super::{Backend, Counters, RingConfig};
use bifro_core::ids::Slot;
use std::io;
use std::num::NonZeroU16;
use std::os::fd::RawFd;
use std::time::Duration;

/// The outcome of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    pub(super) op: Op,
    /// The result, or a negated errno.
    pub(super) result: i32,
    /// The request stays active and will complete again.
    pub(super) more: bool,
    /// The buffer that a receive filled.
    pub(super) buffer: Option<u16>,
}

impl Completion {
    /// The final completion of `op`.
    pub(super) const fn last(op: Op, result: i32) -> Self {
        Self { op, result, more: false, buffer: None }
    }

    /// The result as an error, if it is one.
    pub(super) fn error(&self) -> Option<io::Error> {
        (self.result < 0).then(|| io::Error::from_raw_os_error(-self.result))
    }
}

/// A back end. Every error that it returns makes the ring unusable.
#[derive(Debug)]
pub(super) enum Kernel {
    Uring(Uring),
    Epoll(Epoll),
}

impl Kernel {
    pub(super) fn new(config: &RingConfig, buffers: &mut Buffers) -> io::Result<Self> {
        Ok(match config.backend {
            Backend::IoUring => Self::Uring(Uring::new(config, buffers)?),
            Backend::Epoll => Self::Epoll(Epoll::new(config.turn_bytes)?),
        })
    }

    /// Receives into the offered buffers until the stream ends, the buffers run out or the request is cancelled.
    /// With `bytes_max`, receives once, into one buffer.
    pub(super) fn recv(&mut self, slot: Slot, fd: RawFd, bytes_max: Option<NonZeroU16>) {
        match self {
            Self::Uring(uring) => uring.recv(slot, fd, bytes_max),
            Self::Epoll(epoll) => epoll.recv(slot, fd, bytes_max),
        }
    }

    /// Sends the rest of `sending`, or a part of it. The caller keeps `sending` in the socket until the completion.
    pub(super) fn send(&mut self, slot: Slot, fd: RawFd, sending: &mut Sending) {
        match self {
            Self::Uring(uring) => uring.send(slot, fd, sending),
            Self::Epoll(epoll) => epoll.send(slot),
        }
    }

    /// Waits for `fd` to become readable: once, or for each arrival if `op` is multishot.
    pub(super) fn poll(&mut self, op: Op, fd: RawFd) {
        match self {
            Self::Uring(uring) => uring.poll(op, fd),
            Self::Epoll(epoll) => epoll.poll(op, fd),
        }
    }

    /// Cancels `op`. It completes with `ECANCELED`, or normally if the cancellation comes too late.
    pub(super) fn cancel(&mut self, op: Op) {
        match self {
            Self::Uring(uring) => uring.cancel(op),
            Self::Epoll(epoll) => epoll.cancel(op),
        }
    }

    /// As [`Self::collect`], but it need not look for input.
    pub(super) fn submit(&mut self, sockets: &mut Sockets, out: &mut Vec<Completion>) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.enter().map(|()| uring.reap(out)),
            Self::Epoll(epoll) => {
                epoll.submit(sockets, out);
                Ok(())
            }
        }
    }

    /// Carries out the queued requests and puts the completions into `out`, which must be empty. Does not wait.
    pub(super) fn collect(
        &mut self,
        sockets: &mut Sockets,
        buffers: &mut Buffers,
        out: &mut Vec<Completion>,
    ) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.enter().map(|()| uring.reap(out)),
            Self::Epoll(epoll) => epoll.collect(sockets, buffers, out),
        }
    }

    /// Whether [`Self::collect`] is known to have work. Makes no system call.
    pub(super) fn has_work(&mut self) -> bool {
        match self {
            Self::Uring(uring) => uring.has_work(),
            Self::Epoll(epoll) => epoll.has_work(),
        }
    }

    /// Brings [`Self::has_work`] up to date. io_uring does that by itself, through shared memory.
    pub(super) fn refresh(&mut self) -> io::Result<()> {
        match self {
            Self::Uring(_) => Ok(()),
            Self::Epoll(epoll) => epoll.wait(Some(Duration::ZERO)),
        }
    }

    /// Sleeps until there is work, `timeout` has passed or a signal arrives.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.wait(timeout),
            Self::Epoll(epoll) => epoll.wait(timeout),
        }
    }

    /// Ends all requests. False if the kernel may still use their memory, which must then not be freed.
    pub(super) fn quiesce(&mut self) -> bool {
        match self {
            Self::Uring(uring) => uring.quiesce(),
            Self::Epoll(_) => true,
        }
    }

    /// The ring's counters, completed with those of the back end.
    pub(super) const fn counters(&self, ring: Counters) -> Counters {
        match self {
            Self::Uring(uring) => Counters { enters: uring.enters, queue_full: uring.queue_full, ..ring },
            Self::Epoll(epoll) => Counters { enters: epoll.waits, ..ring },
        }
    }
}
