//! The socket table: the socket in each slot and its requests in flight.
//!
//! ```text
//!          add              close                 nothing in flight
//! (vacant) ────► Open ─────────────► Closing ─────────────────────► (vacant, generation + 1)
//!                  │      abort         │ abort                        ▲
//!                  └──────────────► Aborting ──────────────────────────┘
//! ```
//! Invariant: a slot becomes vacant only when no kernel operation names it.

use super::sending::Sending;
use super::user_data::INDEX_MAX;
use bifro_core::ids::Slot;
use std::num::NonZeroU16;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// The lifecycle state of a socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Life {
    /// In use.
    #[default]
    Open,
    /// No more events; a send in flight may finish.
    Closing,
    /// No more events; everything is being cancelled.
    Aborting,
}

/// One entry. Idle connections dominate, so its size is part of the broker's memory per connection.
#[derive(Debug, Default)]
pub(super) struct Socket {
    /// The send in flight.
    pub(super) send: Option<Box<Sending>>,
    /// None while the slot is vacant.
    fd: Option<OwnedFd>,
    generation: u32,
    pub(super) life: Life,
    /// The owner wants to receive.
    pub(super) wanted: bool,
    /// The owner asked for a pause.
    pub(super) paused: bool,
    /// A receive is in flight.
    pub(super) armed: bool,
    /// That receive is being cancelled.
    pub(super) cancelling: bool,
    /// The stream has ended or failed, so nothing more will be received.
    pub(super) ended: bool,
    /// See [`Ring::limit_recv`](super::Ring::limit_recv).
    pub(super) recv_bytes_max: Option<NonZeroU16>,
}

const _: () = assert!(size_of::<Socket>() <= 24);

impl Socket {
    /// Whether a receive should be started now.
    pub(super) fn may_arm(&self) -> bool {
        self.life == Life::Open && self.wanted && !self.paused && !self.armed && !self.ended
    }

    /// Whether the kernel is done with this socket.
    pub(super) const fn is_quiet(&self) -> bool {
        !self.armed && self.send.is_none()
    }

    /// The descriptor of an occupied slot.
    pub(super) fn fd(&self) -> RawFd {
        self.fd.as_ref().expect("only occupied slots are looked up").as_raw_fd()
    }
}

/// All sockets of a ring.
#[derive(Debug, Default)]
pub(super) struct Sockets {
    entries: Vec<Socket>,
    vacant: Vec<u32>,
}

impl Sockets {
    /// Gives `fd` a slot.
    ///
    /// # Panics
    /// At 2^24 sockets, which no descriptor limit allows.
    pub(super) fn insert(&mut self, fd: OwnedFd) -> Slot {
        let index = self.vacant.pop().unwrap_or_else(|| {
            let index = u32::try_from(self.entries.len()).expect("bounded below");
            assert!(index <= INDEX_MAX, "the table of sockets is full");
            self.entries.push(Socket::default());
            index
        });
        let socket = &mut self.entries[index as usize];
        assert!(socket.fd.is_none() && socket.is_quiet());
        let generation = socket.generation;
        *socket = Socket { fd: Some(fd), generation, ..Socket::default() };
        Slot { index, generation }
    }

    /// The socket in `slot`, or `None` if the slot is stale.
    pub(super) fn occupant(&self, slot: Slot) -> Option<&Socket> {
        self.entries
            .get(slot.index as usize)
            .filter(|socket| socket.generation == slot.generation && socket.fd.is_some())
    }

    /// The socket in `slot`, or `None` if the slot is stale.
    pub(super) fn occupant_mut(&mut self, slot: Slot) -> Option<&mut Socket> {
        self.entries
            .get_mut(slot.index as usize)
            .filter(|socket| socket.generation == slot.generation && socket.fd.is_some())
    }

    /// The open socket in `slot`.
    ///
    /// # Panics
    /// If the socket was closed, which is a bug in the caller.
    pub(super) fn open_mut(&mut self, slot: Slot) -> &mut Socket {
        let socket = self.occupant_mut(slot).expect("the slot was closed");
        assert!(socket.life == Life::Open, "the slot was closed");
        socket
    }

    /// Empties `slot` and returns its descriptor.
    ///
    /// # Panics
    /// If the slot is vacant or the kernel still works on it.
    pub(super) fn remove(&mut self, slot: Slot) -> OwnedFd {
        let socket = self.occupant_mut(slot).expect("removed once");
        assert!(socket.is_quiet());
        socket.generation = socket.generation.wrapping_add(1);
        let fd = socket.fd.take().expect("occupied");
        self.vacant.push(slot.index);
        fd
    }

    /// Sockets that occupy a slot.
    pub(super) const fn len(&self) -> usize {
        self.entries.len() - self.vacant.len()
    }

    /// Leaks every send in flight, for when the kernel may still read from them.
    pub(super) fn leak_sends(&mut self) {
        for send in self.entries.iter_mut().filter_map(|socket| socket.send.take()) {
            Box::leak(send);
        }
    }
}
