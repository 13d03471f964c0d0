//! Sends of large payloads take turns. The kernel copies them on the shard's thread, so one message for many fast
//! clients would otherwise fill each turn with megabytes for each of them, while all other packets wait.

use super::kernel::Completion;
use super::sending::{SLICE_BYTES, Sending};
use super::sockets::Life;
use super::user_data::Op;
use super::{Event, Ring};
use bifro_core::ids::Slot;

/// What the kernel copies of large payloads in one turn: a fraction of a millisecond.
const TURN_LARGE_BYTES: usize = 2 * SLICE_BYTES;

impl Ring {
    /// Makes the next request of a send, or lets it wait for its turn.
    #[inline]
    pub(super) fn continue_send(&mut self, slot: Slot, mut sending: Box<Sending>) {
        let socket = self.sockets.occupant_mut(slot).expect("a socket outlives its send");
        match sending.is_large() {
            true => self.large_sends.push_back(slot),
            false => self.kernel.send(slot, socket.fd(), &mut sending),
        }
        socket.send = Some(sending);
    }

    #[cold]
    pub(super) fn submit_large_sends(&mut self, events: &mut Vec<Event>) {
        // This keeps the core busy for many turns. A thread that shares it, such as the log's, should not wait.
        if self.large_sends.len() > TURN_LARGE_BYTES / SLICE_BYTES {
            std::thread::yield_now();
        }
        let mut bytes = 0;
        while bytes < TURN_LARGE_BYTES
            && let Some(slot) = self.large_sends.pop_front()
        {
            let socket = self.sockets.occupant_mut(slot).expect("a socket outlives its send");
            if socket.life == Life::Aborting {
                self.complete(Completion::last(Op::Send(slot), -libc::ECANCELED), events);
                continue;
            }
            let (fd, sending) = (socket.fd(), socket.send.as_mut().expect("it waits for its turn"));
            bytes += sending.expected_bytes();
            self.kernel.send(slot, fd, sending);
        }
    }
}
