//! Readiness of descriptors that the ring does not read itself, such as the UDP socket of a QUIC endpoint.
//!
//! Invariant: the ring polls its own duplicate, so a poll never refers to a descriptor that was closed and reused.

use super::kernel::Completion;
use super::user_data::{INDEX_MAX, Op};
use super::{Event, Ring};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

/// A descriptor that is polled for as long as the ring lives.
#[derive(Debug)]
pub(super) struct Watched {
    fd: OwnedFd,
    token: u16,
}

impl Ring {
    /// Reports [`Event::Readable`] with `token` whenever data arrives on the socket or pipe `fd`, until the ring is
    /// dropped. Data that is already waiting is reported too. Events are edge-triggered: read until `WouldBlock`, or
    /// remember that data is left.
    ///
    /// The ring keeps a duplicate of `fd`, so a socket stays bound until the ring is dropped.
    ///
    /// # Errors
    /// As `dup`, typically when descriptors run out.
    pub fn watch(&mut self, fd: BorrowedFd<'_>, token: u16) -> io::Result<()> {
        let fd = fd.try_clone_to_owned()?;
        let index = u32::try_from(self.watched.len()).ok().filter(|index| *index <= INDEX_MAX);
        self.watched.push(Watched { fd, token });
        self.arm_watch(index.expect("each has a descriptor, and there are fewer of those"));
        Ok(())
    }

    fn arm_watch(&mut self, index: u32) {
        self.kernel.poll(Op::Watch(index), self.watched[index as usize].fd.as_raw_fd());
    }

    pub(super) fn complete_watch(&mut self, index: u32, completion: Completion, events: &mut Vec<Event>) {
        events.push(Event::Readable { token: self.watched[index as usize].token });
        if !completion.more {
            self.arm_watch(index);
        }
    }
}
