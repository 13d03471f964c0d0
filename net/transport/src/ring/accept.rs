//! Accepting: the ring polls a listening socket and takes a few connections with `accept4`, which also returns their
//! addresses. A multishot accept would need a system call for each address, and could use up the last descriptors.

use super::user_data::{INDEX_MAX, Op};
use super::{Event, Ring};
use socket2::Socket;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

/// Maximum number of connections accepted from one listening socket in a turn.
pub const ACCEPTS: u32 = 8;

/// The same after [`Ring::accept_many`]. The connections of one turn share a sync of the log.
pub const ACCEPTS_MANY: u32 = 32;

/// Maximum number of extra rounds of completions that a turn collects after an accept.
const CATCH_UPS_MAX: usize = 64;

/// A listening socket.
#[derive(Debug)]
pub(super) struct Acceptor {
    /// `None` once the listener is closed.
    socket: Option<Socket>,
    listener: u16,
    accepts_max: u32,
    /// A poll is in flight.
    armed: bool,
    /// The turn in which the poll was queued.
    armed_in: u64,
    /// Nothing is accepted for now.
    paused: bool,
    stopping: bool,
}

impl Ring {
    /// Accepts connections from a listening socket; its events carry `listener`.
    ///
    /// # Panics
    /// If `fd` cannot be made non-blocking.
    pub fn listen(&mut self, fd: OwnedFd, listener: u16) {
        let index = next_index(self.acceptors.len());
        let socket = Socket::from(fd);
        socket.set_nonblocking(true).expect("an open socket takes the flag");
        self.acceptors.push(Acceptor {
            socket: Some(socket),
            listener,
            accepts_max: ACCEPTS,
            armed: false,
            armed_in: 0,
            paused: false,
            stopping: false,
        });
        self.arm_accept(index);
    }

    /// Suspends accepting until [`Self::resume_accept`]. Returns false if the listener was already paused.
    pub fn pause_accept(&mut self, listener: u16) -> bool {
        let mut was_running = false;
        for acceptor in self.acceptors.iter_mut().filter(|acceptor| acceptor.listener == listener) {
            was_running |= !std::mem::replace(&mut acceptor.paused, true);
        }
        was_running
    }

    /// Accepts again after [`Event::AcceptFailed`] or [`Self::pause_accept`].
    pub fn resume_accept(&mut self, listener: u16) {
        for index in 0..self.acceptors.len() {
            if self.acceptors[index].listener == listener {
                self.acceptors[index].paused = false;
                self.arm_accept(next_index(index));
            }
        }
    }

    /// Chooses whether a listener takes up to [`ACCEPTS_MANY`] connections in a turn.
    pub fn accept_many(&mut self, listener: u16, is_wanted: bool) {
        for acceptor in self.acceptors.iter_mut().filter(|acceptor| acceptor.listener == listener) {
            acceptor.accepts_max = if is_wanted { ACCEPTS_MANY } else { ACCEPTS };
        }
    }

    /// Closes every listening socket.
    pub fn stop_listening(&mut self) {
        for index in 0..self.acceptors.len() {
            let acceptor = &mut self.acceptors[index];
            acceptor.stopping = true;
            if acceptor.armed {
                self.kernel.cancel(Op::Accept(next_index(index)));
            } else {
                acceptor.socket = None;
            }
        }
    }

    fn arm_accept(&mut self, index: u32) {
        let acceptor = &mut self.acceptors[index as usize];
        let Some(socket) = acceptor.socket.as_ref().filter(|_| !acceptor.paused && !acceptor.armed) else { return };
        (acceptor.armed, acceptor.armed_in) = (true, self.turns);
        self.kernel.poll(Op::Accept(index), socket.as_raw_fd());
    }

    pub(super) fn complete_accept(&mut self, index: u32, events: &mut Vec<Event>) {
        let acceptor = &mut self.acceptors[index as usize];
        let listener = acceptor.listener;
        acceptor.armed = false;
        if acceptor.stopping {
            acceptor.socket = None;
        }
        let Some(socket) = acceptor.socket.as_ref().filter(|_| !acceptor.paused) else { return };
        // Even on an empty backlog, `accept4` allocates and frees a socket. So accept several connections only if the
        // poll completed immediately.
        let has_backlog = self.turns == acceptor.armed_in + 1;
        for _ in 0..if has_backlog { acceptor.accepts_max } else { 1 } {
            match socket.accept() {
                Ok((fd, peer)) => events.push(Event::Accepted { listener, fd: fd.into(), peer: peer.as_socket() }),
                Err(error) if is_transient(&error) => break,
                Err(error) => {
                    acceptor.paused = true;
                    return events.push(Event::AcceptFailed { listener, error });
                }
            }
        }
        self.accepted.push(index);
    }

    /// Collects the completions that precede the accepted connections, then polls the listeners again. io_uring
    /// reports about 20 at a time, and a client's DISCONNECT must be read before the CONNECT of its next connection.
    #[inline]
    pub(super) fn finish_accepts(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        if self.accepted.is_empty() { Ok(()) } else { self.catch_up_with_accepts(events) }
    }

    fn catch_up_with_accepts(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        for _ in 0..CATCH_UPS_MAX {
            if self.accepted.is_empty() || !self.kernel.has_work() {
                break;
            }
            self.collect(events)?;
        }
        while let Some(index) = self.accepted.pop() {
            self.arm_accept(index);
        }
        Ok(())
    }
}

/// Whether the error leaves the listener usable, such as that of a connection that failed in the backlog [accept(2)].
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::ECONNABORTED
                | libc::EINTR
                | libc::EAGAIN
                | libc::EPROTO
                | libc::ENETDOWN
                | libc::ENOPROTOOPT
                | libc::EHOSTDOWN
                | libc::ENONET
                | libc::EHOSTUNREACH
                | libc::ENETUNREACH
        )
    )
}

fn next_index(len: usize) -> u32 {
    u32::try_from(len).ok().filter(|index| *index <= INDEX_MAX).expect("listeners and polls are few")
}
