//! The network ring: one per shard, on io_uring or epoll ([`Backend`]). It owns the shard's sockets and turns their
//! completions into plain [`Event`]s. A [`Slot`] names a socket.
//!
//! The loop of a shard:
//! ```text
//! loop {
//!     ring.turn(&mut events)?;             // submit requests, collect completions
//!     for event in events.drain(..) { /* handle; queue sends; recycle buffers */ }
//!     ring.park(next_deadline).await?;     // returns at once if anything is queued or complete
//! }
//! ```
//! Invariants:
//! - a ring never leaves the thread that made it (`SINGLE_ISSUER`), hence `!Send`;
//! - a slot is reused, with the next generation, only when no kernel operation names its old occupant;
//! - a [`Wire`] handed to [`Ring::send`] does not move until its completion; there is one send in flight per slot;
//! - connections are blocking descriptors: with `O_NONBLOCK` io_uring would answer `EAGAIN` instead of waiting.
//!
//! The ring has no timers other than the deadline of `park`, does not parse bytes, and does not limit what a connection
//! queues. The driver does all that.

mod accept;
mod buffers;
mod epoll;
mod kernel;
mod large;
mod listener;
mod outflow;
mod park;
mod probe;
mod sending;
mod sockets;
mod uring;
mod user_data;
mod watch;

#[cfg(test)]
mod tests;

pub use accept::{ACCEPTS, ACCEPTS_MANY};
pub use buffers::BufferId;
pub use listener::{listener_tcp, listener_unix, probe_idle_connections};
pub use outflow::{Outflow, UNSENT_BYTES_MAX};
pub use park::Waker;
pub use probe::{UringUnavailable, can_lock, explain, probe};

use accept::Acceptor;
use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use buffers::Buffers;
use kernel::{Completion, Kernel};
use park::Sleeper;
use sending::Sending;
use sockets::{Life, Sockets};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;
use user_data::Op;
use watch::Watched;

/// Maximum number of finished sends kept for reuse. A shard rarely has more than one turn's sends in flight.
const SPARE_SENDS_MAX: usize = 256;
/// Unread bytes thrown away before a graceful close, so that the close does not turn into a reset that could destroy
/// the last bytes sent.
const DISCARD_BYTES: usize = 1 << 20;

/// The kernel interface that a ring runs on. Both give the same events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// One system call for a whole turn. Needs Linux 6.1 and permission: see [`probe()`].
    IoUring,
    /// One system call for each active socket and direction in a turn.
    Epoll,
}

impl Backend {
    /// The back ends that work in this process, the faster first.
    pub fn available() -> &'static [Self] {
        if probe().is_ok() { &[Self::IoUring, Self::Epoll] } else { &[Self::Epoll] }
    }

    /// The name in configuration, log and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        }
    }
}

/// The back end and the sizes of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingConfig {
    /// Must be the one that the executor was started for.
    pub backend: Backend,
    /// Submission queue entries, up to 32,768. A full queue costs one more system call, nothing else.
    pub entries: u32,
    /// Completion queue entries, up to 65,536, at least `entries`.
    pub cq_entries: u32,
    /// Receive buffers, a power of two up to 32,768.
    pub buffers: u16,
    /// Size of one receive buffer, which is also the maximum that one event carries.
    pub buffer_bytes: u32,
    /// A socket's share of a turn. epoll reads a little beyond it, so that the driver recognises a flood, then stops.
    pub turn_bytes: usize,
    /// How long [`Ring::park`] polls for work before it sleeps. Zero saves power, about 100 µs saves wake-up latency.
    pub spin: Duration,
}

impl Default for RingConfig {
    fn default() -> Self {
        Self {
            backend: Backend::IoUring,
            entries: 4096,
            cq_entries: 16_384,
            buffers: 1024,
            buffer_bytes: 16 << 10,
            turn_bytes: 64 << 10,
            spin: Duration::ZERO,
        }
    }
}

/// What happened since the last turn.
#[derive(Debug)]
pub enum Event {
    /// A connection arrived. `TCP_NODELAY` is inherited from [`listener_tcp`].
    Accepted {
        /// As given to [`Ring::listen`].
        listener: u16,
        /// The connection, to be passed to [`Ring::add`] or dropped.
        fd: OwnedFd,
        /// The peer's address; `None` for a Unix socket.
        peer: Option<SocketAddr>,
    },
    /// Accepting stopped, typically because descriptors ran out. The owner should back off briefly and then call
    /// [`Ring::resume_accept`].
    AcceptFailed {
        /// As given to [`Ring::listen`].
        listener: u16,
        /// The error from `accept4`.
        error: io::Error,
    },
    /// Bytes arrived. The buffer must be given back with [`Ring::recycle`].
    Received {
        /// The socket.
        slot: Slot,
        /// The buffer that holds the bytes.
        buffer: BufferId,
        /// Number of bytes received.
        len: u32,
    },
    /// The peer closed its side (no error) or the connection failed. Nothing more will be received. The slot stays
    /// valid until [`Ring::close`] or [`Ring::abort`], and stays writable if there was no error.
    Closed {
        /// The socket.
        slot: Slot,
        /// `None` if the peer closed gracefully.
        error: Option<io::Error>,
    },
    /// A send has completed, so the next one may start.
    Sent {
        /// The socket.
        slot: Slot,
        /// The unchanged wire, for reuse.
        wire: Wire,
        /// Set if the kernel did not accept the whole wire.
        error: Option<io::Error>,
    },
    /// Data arrived on a descriptor passed to [`Ring::watch`].
    Readable {
        /// The token passed with the descriptor.
        token: u16,
    },
}

/// Totals since the ring was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Calls of `io_uring_enter` or `epoll_wait`.
    pub enters: u64,
    /// Requests to send.
    pub sends: u64,
    /// Buffers received.
    pub recvs: u64,
    /// Receives that stopped because no buffer was available.
    pub enobufs: u64,
    /// Partial sends, which the ring resumed.
    pub short_sends: u64,
    /// Times the submission queue was full.
    pub queue_full: u64,
    /// Times [`Ring::park`] really slept.
    pub sleeps: u64,
}

/// A shard's back end and sockets.
#[derive(Debug)]
pub struct Ring {
    kernel: Kernel,
    buffers: Buffers,
    sockets: Sockets,
    acceptors: Vec<Acceptor>,
    /// Indexes of the acceptors that accepted in this turn.
    accepted: Vec<u32>,
    turns: u64,
    watched: Vec<Watched>,
    /// Sockets whose receive stopped because no buffer was available, oldest first.
    starved: VecDeque<Slot>,
    /// Sockets whose [large] send waits for its turn, oldest first.
    large_sends: VecDeque<Slot>,
    reaped: Vec<Completion>,
    #[expect(clippy::vec_box, reason = "the kernel holds pointers into a Sending: it must not move between uses")]
    spare_sends: Vec<Box<Sending>>,
    sleeper: Sleeper,
    counters: Counters,
}

impl Ring {
    /// Creates a ring that belongs to the calling thread.
    ///
    /// # Errors
    /// [`UringUnavailable`], which says what to change. `InvalidInput` if the number of buffers is not a
    /// power of two.
    pub fn new(config: RingConfig) -> io::Result<Self> {
        let sleeper = Sleeper::new(&config)?;
        let mut buffers = Buffers::new(config.buffers, config.buffer_bytes)?;
        let kernel = Kernel::new(&config, &mut buffers)?;
        let mut ring = Self {
            kernel,
            buffers,
            sockets: Sockets::default(),
            acceptors: Vec::new(),
            accepted: Vec::new(),
            turns: 0,
            watched: Vec::new(),
            starved: VecDeque::new(),
            large_sends: VecDeque::new(),
            reaped: Vec::new(),
            spare_sends: Vec::new(),
            sleeper,
            counters: Counters::default(),
        };
        ring.arm_wake();
        ring.turn(&mut Vec::new())?;
        Ok(ring)
    }

    /// Takes over a connected blocking stream socket. Nothing happens on it until [`Self::recv`] or [`Self::send`].
    pub fn add(&mut self, fd: OwnedFd) -> Slot {
        self.sockets.insert(fd)
    }

    /// Starts receiving, until the stream ends or the socket is paused or closed.
    ///
    /// # Panics
    /// If the slot was closed.
    #[inline]
    pub fn recv(&mut self, slot: Slot) {
        self.sockets.open_mut(slot).wanted = true;
        self.arm_recv(slot);
    }

    /// From now on, receives at most `bytes_max` in a turn, so that a pause leaves the rest in the socket. A receive
    /// that is in flight may still bring more.
    ///
    /// # Panics
    /// If the slot was closed.
    pub fn limit_recv(&mut self, slot: Slot, bytes_max: NonZeroU16) {
        self.sockets.open_mut(slot).recv_bytes_max = Some(bytes_max);
        // The completion of the cancelled receive starts the next one.
        self.cancel_recv(slot);
    }

    /// Stops receiving for now. Bytes that had arrived may still be reported, the end of the stream is not.
    ///
    /// # Panics
    /// If the slot was closed.
    pub fn pause_recv(&mut self, slot: Slot) {
        self.sockets.open_mut(slot).paused = true;
        self.cancel_recv(slot);
    }

    /// Undoes [`Self::pause_recv`].
    ///
    /// # Panics
    /// If the slot was closed.
    pub fn resume_recv(&mut self, slot: Slot) {
        self.sockets.open_mut(slot).paused = false;
        // If the cancelled receive is still in flight, its completion starts the next one.
        self.arm_recv(slot);
    }

    /// Sends the whole wire. Submitted by the next turn, unless it has a large payload. [`Event::Sent`] returns it.
    ///
    /// # Panics
    /// If the slot was closed, a send is in flight on it, or the wire is empty.
    pub fn send(&mut self, slot: Slot, wire: Wire) {
        assert!(!wire.is_empty(), "nothing to send");
        let socket = self.sockets.open_mut(slot);
        assert!(socket.send.is_none(), "one send in flight per slot");
        let mut sending = self.spare_sends.pop().unwrap_or_else(Sending::new);
        sending.load(wire);
        self.continue_send(slot, sending);
        self.counters.sends += 1;
    }

    /// Whether a send is in flight. False for a stale slot.
    pub fn is_sending(&self, slot: Slot) -> bool {
        self.sockets.occupant(slot).is_some_and(|socket| socket.send.is_some())
    }

    /// Whether bytes have arrived that no event has reported yet. It costs a system call.
    pub fn has_unread(&self, slot: Slot) -> bool {
        let Some(socket) = self.sockets.occupant(slot) else { return false };
        let mut bytes: libc::c_int = 0;
        // SAFETY: this request writes one int. If it fails, the value stays 0.
        unsafe { libc::ioctl(socket.fd(), libc::FIONREAD, &raw mut bytes) };
        bytes > 0
    }

    /// Whether the slot is in use and neither closed nor aborted.
    pub fn is_open(&self, slot: Slot) -> bool {
        self.sockets.occupant(slot).is_some_and(|socket| socket.life == Life::Open)
    }

    /// Closes a connection gracefully: events stop, the send in flight completes, then the socket is closed. A peer
    /// that never reads can delay this indefinitely; use [`Self::abort`] then. Does nothing on a stale slot.
    pub fn close(&mut self, slot: Slot) {
        let Some(socket) = self.sockets.occupant_mut(slot) else { return };
        if socket.life == Life::Open {
            socket.life = Life::Closing;
            self.cancel_recv(slot);
            self.finish(slot);
        }
    }

    /// Closes a connection immediately: events stop and requests in flight are cancelled. Does nothing on a stale slot.
    pub fn abort(&mut self, slot: Slot) {
        let Some(socket) = self.sockets.occupant_mut(slot) else { return };
        if socket.life != Life::Aborting {
            socket.life = Life::Aborting;
            let sending = socket.send.is_some();
            self.cancel_recv(slot);
            if sending {
                self.kernel.cancel(Op::Send(slot));
            }
            self.finish(slot);
        }
    }

    /// Submits everything queued and appends what has completed to `events`. Does not wait. On io_uring this takes at
    /// most one system call, unless connections arrive.
    ///
    /// # Errors
    /// Only errors after which the ring is unusable.
    #[inline]
    pub fn turn(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.turns += 1;
        self.buffers.publish();
        if !self.starved.is_empty() {
            self.rearm_starved();
        }
        if !self.large_sends.is_empty() {
            self.submit_large_sends(events);
        }
        self.collect(events)?;
        self.finish_accepts(events)
    }

    /// Submits the sends that are queued, and appends what has completed to `events`. Unlike [`Self::turn`], it makes
    /// no system call only to look for input.
    ///
    /// # Errors
    /// Only errors after which the ring is unusable.
    pub fn submit(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.kernel.submit(&mut self.sockets, &mut self.reaped)?;
        self.complete_reaped(events);
        self.finish_accepts(events)
    }

    fn collect(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.kernel.collect(&mut self.sockets, &mut self.buffers, &mut self.reaped)?;
        self.complete_reaped(events);
        Ok(())
    }

    fn complete_reaped(&mut self, events: &mut Vec<Event>) {
        for at in 0..self.reaped.len() {
            self.complete(self.reaped[at], events);
        }
        self.reaped.clear();
    }

    /// The bytes of an [`Event::Received`].
    ///
    /// # Panics
    /// If `len` exceeds the size of a buffer.
    #[inline]
    pub fn buffer(&self, buffer: &BufferId, len: u32) -> &[u8] {
        self.buffers.slice(buffer, len)
    }

    /// Gives a buffer back. The kernel may use it again from the next turn on.
    #[inline]
    pub fn recycle(&mut self, buffer: BufferId) {
        self.buffers.recycle(buffer);
    }

    /// The ring's current counters.
    pub const fn counters(&self) -> Counters {
        self.kernel.counters(self.counters)
    }

    /// Number of sockets, including those that are closing.
    pub const fn sockets(&self) -> usize {
        self.sockets.len()
    }

    fn arm_recv(&mut self, slot: Slot) {
        let Some(socket) = self.sockets.occupant_mut(slot) else { return };
        if socket.may_arm() {
            socket.armed = true;
            self.kernel.recv(slot, socket.fd(), socket.recv_bytes_max);
        }
    }

    fn cancel_recv(&mut self, slot: Slot) {
        let Some(socket) = self.sockets.occupant_mut(slot) else { return };
        if socket.armed && !socket.cancelling {
            socket.cancelling = true;
            self.kernel.cancel(Op::Recv(slot));
        }
    }

    /// Restarts receives that wait for a buffer, at most one per available buffer.
    fn rearm_starved(&mut self) {
        for _ in 0..self.starved.len().min(usize::from(self.buffers.available())) {
            let slot = self.starved.pop_front().expect("counted above");
            self.arm_recv(slot);
        }
    }

    /// Vacates the slot of a closing socket once the kernel is done with it.
    fn finish(&mut self, slot: Slot) {
        let Some(socket) = self.sockets.occupant(slot) else { return };
        if socket.life == Life::Open || !socket.is_quiet() {
            return;
        }
        let discard = socket.life == Life::Closing && !socket.ended;
        let fd = self.sockets.remove(slot);
        if discard {
            let flags = libc::MSG_DONTWAIT | libc::MSG_TRUNC;
            // SAFETY: with MSG_TRUNC a TCP socket drops the bytes and writes nothing; others fail with EFAULT on null.
            unsafe { libc::recv(fd.as_raw_fd(), std::ptr::null_mut(), DISCARD_BYTES, flags) };
        }
    }

    fn complete(&mut self, completion: Completion, events: &mut Vec<Event>) {
        match completion.op {
            Op::Recv(slot) => self.complete_recv(slot, completion, events),
            Op::Send(slot) => self.complete_send(slot, completion, events),
            Op::Accept(index) => self.complete_accept(index, events),
            Op::Watch(index) => self.complete_watch(index, completion, events),
            Op::Wake if !completion.more => self.arm_wake(),
            Op::Wake | Op::Ignored => {}
        }
    }

    fn complete_recv(&mut self, slot: Slot, completion: Completion, events: &mut Vec<Event>) {
        let buffer = completion.buffer.map(|id| self.buffers.take(id));
        let Some(socket) = self.sockets.occupant_mut(slot) else {
            if let Some(buffer) = buffer {
                self.buffers.recycle(buffer);
            }
            return;
        };
        if !completion.more {
            socket.armed = false;
            socket.cancelling = false;
        }
        let open = socket.life == Life::Open && !socket.ended;
        match (buffer, u32::try_from(completion.result)) {
            (Some(buffer), Ok(len)) if len > 0 && open => {
                self.counters.recvs += 1;
                events.push(Event::Received { slot, buffer, len });
            }
            (Some(buffer), _) => self.buffers.recycle(buffer),
            (None, _) => {}
        }
        if completion.more {
            return;
        }
        if !open {
            return self.finish(slot);
        }
        match -completion.result {
            0 => {
                socket.ended = true;
                events.push(Event::Closed { slot, error: None });
            }
            libc::ENOBUFS => {
                self.counters.enobufs += 1;
                self.buffers.note_shortage();
                self.starved.push_back(slot);
            }
            libc::ECANCELED | libc::EINTR | libc::EAGAIN | i32::MIN..0 => self.arm_recv(slot),
            _ => {
                socket.ended = true;
                events.push(Event::Closed { slot, error: completion.error() });
            }
        }
    }

    fn complete_send(&mut self, slot: Slot, completion: Completion, events: &mut Vec<Event>) {
        let Some(socket) = self.sockets.occupant_mut(slot) else { return };
        let Some(mut sending) = socket.send.take() else { return };
        let sent = usize::try_from(completion.result).unwrap_or(0);
        let done = sending.advance(sent);
        let interrupted = matches!(-completion.result, libc::EINTR | libc::EAGAIN);
        if !done && (sent > 0 || interrupted) && socket.life != Life::Aborting {
            self.continue_send(slot, sending);
            self.counters.short_sends += 1;
            return;
        }
        let wire = sending.unload();
        if self.spare_sends.len() < SPARE_SENDS_MAX {
            self.spare_sends.push(sending);
        }
        if socket.life == Life::Open {
            let error = completion.error().or_else(|| (!done).then(|| io::ErrorKind::WriteZero.into()));
            events.push(Event::Sent { slot, wire, error });
        } else {
            self.finish(slot);
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        // The kernel accesses wires and buffers while a request is in flight, so cancel all requests first.
        if !self.kernel.quiesce() {
            tracing::error!("the kernel did not let go of a ring's requests; leaking their memory");
            self.buffers.leak();
            self.sockets.leak_sends();
        }
    }
}
