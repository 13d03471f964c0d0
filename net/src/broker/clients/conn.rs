//! Connections: a table by ring slot, each entry small while idle.

use crate::limiter::ConnPermit;
use crate::stage::Pipeline;
use bifro_core::ids::{ReqId, Slot};
use bifro_core::time::{Instant, earlier};
use bifro_mqtt::codec::packet_len;
use bifro_mqtt::session::Session;
use bifro_mqtt::wire::Wire;
use smallvec::SmallVec;
use std::num::NonZeroU64;

/// An operation that the shard submits to the ring at the end of the turn.
#[derive(Debug)]
pub enum RingOp {
    /// Send this; nothing else is in flight on the slot.
    Send(Slot, Wire),
    /// Stop receiving for now.
    Pause(Slot),
    /// Receive again.
    Resume(Slot),
    /// Close once the send in flight is done.
    Close(Slot),
    /// Close at once.
    Abort(Slot),
    /// Stop accepting connections.
    StopListening,
}

/// Why reading from a connection is paused. It resumes when no reason is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PauseReasons(u8);

impl PauseReasons {
    /// The session takes no packets at present.
    pub(crate) const SESSION: u8 = 1;
    /// The connection has used its share of the turn.
    pub(crate) const TURN: u8 = 2;
    /// The shard is over its memory budget.
    pub(crate) const BUDGET: u8 = 4;
    /// The connection is over its bandwidth.
    pub(crate) const RATE: u8 = 8;
    /// The peer does not read the responses to its requests.
    pub(crate) const UNREAD: u8 = 16;
    /// Packets wait for a ruling. Reading goes on, because a reset would lose what is unread, such as a DISCONNECT.
    pub(crate) const RULING: u8 = 32;
    /// Received packets wait for the session.
    pub(crate) const BLOCKED: u8 = Self::SESSION | Self::RULING;

    /// Whether reading stops.
    pub(crate) const fn any(self) -> bool {
        self.0 & !Self::RULING != 0
    }

    pub(crate) const fn has(self, reason: u8) -> bool {
        self.0 & reason != 0
    }

    pub(crate) const fn add(&mut self, reason: u8) {
        self.0 |= reason;
    }

    pub(crate) const fn remove(&mut self, reason: u8) {
        self.0 &= !reason;
    }
}

/// The deadline that applies to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deadline {
    /// No deadline.
    None,
    /// The client must be admitted by then.
    Connect(Instant),
    /// The peer must resume reading by then.
    Stall(Instant),
    /// The peer must have read the remaining output by then.
    Linger(Instant),
}

impl Deadline {
    pub(crate) const fn at(self) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Connect(at) | Self::Stall(at) | Self::Linger(at) => Some(at),
        }
    }
}

/// The location of a transient session's subscription in the fan-out table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubRef {
    /// Entry of the fan-out table.
    pub(crate) entry: u32,
    /// Index among the entry's subscribers.
    pub(crate) position: u32,
}

/// The stages of a connection that is not plain MQTT, and their pending output.
#[derive(Debug)]
pub(crate) struct Staged {
    pub(crate) pipeline: Box<Pipeline>,
    pub(crate) net: Vec<u8>,
}

/// Bytes of packets that are not complete, or that the session does not want yet. Most connections have none.
#[derive(Debug, Default)]
pub(crate) struct Partial(Option<Box<Received>>);

/// See [`Partial`].
#[derive(Debug, Default)]
struct Received {
    bytes: Vec<u8>,
    /// Remaining bytes of a refused packet, which are discarded on arrival. While it is not zero, `bytes` is empty.
    refused: usize,
}

impl Partial {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Allocated bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.0.as_ref().map_or(0, |received| received.bytes.capacity())
    }

    /// The bytes that the first packet lacks, if it is incomplete and its length is known.
    pub(crate) fn missing_bytes(&self) -> Option<usize> {
        let bytes = &self.0.as_ref()?.bytes;
        packet_len(bytes, u32::MAX).ok()??.checked_sub(bytes.len()).filter(|&missing| missing > 0)
    }

    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.0.take().map_or_else(Vec::new, |received| received.bytes)
    }

    /// Stores `bytes` unless it is empty. Nothing must be stored yet.
    pub(crate) fn put(&mut self, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.0 = Some(Box::new(Received { bytes, refused: 0 }));
        }
    }

    /// Discards the next `bytes` of input, which belong to a refused packet.
    pub(crate) fn refuse(&mut self, bytes: usize) {
        self.0 = (bytes > 0).then(|| Box::new(Received { bytes: Vec::new(), refused: bytes }));
    }

    /// Strips the rest of a refused packet from `bytes`. Returns `None` if that packet has not ended yet.
    pub(crate) fn skip_refused<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let Some(received) = self.0.as_mut().filter(|received| received.refused > 0) else { return Some(bytes) };
        let passed = received.refused.min(bytes.len());
        received.refused -= passed;
        if received.refused > 0 {
            return None;
        }
        self.0 = None;
        Some(&bytes[passed..])
    }
}

/// What has gone over a connection. Its session counts the messages that it sends.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// When it was accepted.
    pub since: Instant,
    /// Bytes received, including those of TLS and WebSocket.
    pub bytes_received: u64,
    /// Bytes sent, likewise.
    pub bytes_sent: u64,
    /// PUBLISH packets received.
    pub publishes_received: u64,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) slot: Slot,
    pub(crate) session: Session,
    /// PROXY, TLS, WebSocket; none for plain MQTT.
    pub(crate) staged: Option<Box<Staged>>,
    pub(crate) partial: Partial,
    /// Bytes to send next; without allocation while there are none.
    pub(crate) wire: Wire,
    /// Bytes counted against the tenant's quota of session memory.
    pub(crate) quota_bytes: u64,
    /// Bytes the ring is sending.
    sending_bytes: u32,
    /// Bytes charged to the budget for this connection. Saturates at 4 GiB.
    pub(crate) accounted_bytes: u32,
    /// Bytes received in the turn numbered `turn`.
    pub(crate) turn_bytes: u32,
    pub(crate) turn: u32,
    /// Received buffers that wait in the bulk queue.
    pub(crate) bulk: u32,
    pub(crate) paused: PauseReasons,
    /// A pause has been queued for the ring.
    pub(crate) recv_paused: bool,
    pub(crate) dirty: bool,
    /// CONNACK reported success. The connection counts as a session until the session ends.
    pub(crate) admitted: bool,
    /// The session has ended. Pending output is sent, then the socket is closed.
    pub(crate) closing: bool,
    pub(crate) congested: bool,
    /// The peer has shut down its sending side. It may still read.
    pub(crate) ended: bool,
    /// The client sent DISCONNECT on a connection without stages, so no unread bytes can be left in the socket.
    pub(crate) disconnect_received: bool,
    /// The socket can neither send nor receive.
    pub(crate) broken: bool,
    /// The stages have written their closing messages.
    pub(crate) stages_closed: bool,
    /// The session has asked to leave its inbox.
    pub(crate) leaving: bool,
    /// The one request the session's handshake waits for; requests are numbered from 1.
    awaited: Option<NonZeroU64>,
    pub(crate) subs: SmallVec<[SubRef; 1]>,
    /// The next two alarms scheduled in the timer wheel, earliest first.
    alarms: [Instant; 2],
    /// The session does not time out before this, so that bytes sent during a pause can be read first.
    pub(crate) grace_until: Instant,
    pub(crate) deadline: Deadline,
    pub(crate) shaper: Option<Box<super::shaping::Shaper>>,
    pub(crate) permit: Option<ConnPermit>,
    pub(crate) traffic: Traffic,
}

// Idle connections dominate a broker's memory, and the allocator's next size class is 448 bytes.
const _: () = assert!(size_of::<Conn>() <= 384);

impl Conn {
    pub(crate) fn new(slot: Slot, session: Session, deadline: Deadline) -> Self {
        Self {
            slot,
            session,
            staged: None,
            partial: Partial::default(),
            wire: Wire::default(),
            quota_bytes: 0,
            sending_bytes: 0,
            accounted_bytes: 0,
            turn_bytes: 0,
            turn: 0,
            bulk: 0,
            paused: PauseReasons::default(),
            recv_paused: false,
            dirty: false,
            admitted: false,
            closing: false,
            congested: false,
            ended: false,
            disconnect_received: false,
            broken: false,
            stages_closed: false,
            leaving: false,
            awaited: None,
            subs: SmallVec::new(),
            alarms: [Instant::NEVER; 2],
            grace_until: Instant::default(),
            deadline,
            shaper: None,
            permit: None,
            traffic: Traffic::default(),
        }
    }

    /// Adds the connection to the list of those to flush, unless it is listed already.
    #[inline]
    pub(super) fn mark_dirty(&mut self, dirty: &mut Vec<Slot>) {
        if !self.dirty {
            self.dirty = true;
            dirty.push(self.slot);
        }
    }

    /// The session's handshake waits for the answer to `req`.
    pub(crate) const fn await_answer(&mut self, req: ReqId) {
        self.awaited = NonZeroU64::new(req.0);
    }

    /// Takes the request that the session's handshake was waiting for.
    pub(crate) fn take_awaited(&mut self) -> Option<ReqId> {
        self.awaited.take().map(|req| ReqId(req.get()))
    }

    /// Bytes the ring is sending.
    pub(crate) const fn sending_bytes(&self) -> usize {
        self.sending_bytes as usize
    }

    /// Records the size of the send in flight.
    ///
    /// # Panics
    /// If that is 4 GiB or more; the high-water mark is far below.
    pub(crate) fn set_sending_bytes(&mut self, bytes: usize) {
        self.sending_bytes = u32::try_from(bytes).expect("bounded by the high-water mark and the largest packet");
    }

    /// Bytes that wait to reach the peer.
    #[inline]
    pub(crate) fn outgoing_bytes(&self) -> usize {
        self.sending_bytes() + self.wire.len() + self.staged.as_ref().map_or(0, |staged| staged.net.len())
    }

    /// Bytes this connection holds on to at present.
    pub(crate) fn held_bytes(&self) -> u64 {
        (self.outgoing_bytes() + self.partial.capacity() + self.session.queued_bytes()) as u64
    }

    /// Whether all received input that can be handled has been handled.
    pub(crate) fn is_drained(&self) -> bool {
        self.bulk == 0 && !self.paused.has(PauseReasons::BLOCKED)
    }

    /// When the session's next timer is due. `None` while reading is paused, because a keep-alive may be among the
    /// unread bytes. [`Deadline::Stall`] covers a peer that does not read either.
    pub(crate) fn session_due_at(&self) -> Option<Instant> {
        if self.closing || self.paused.any() {
            return None;
        }
        self.session.next_timeout().map(|at| at.max(self.grace_until))
    }

    /// Returns the alarm to add to the timer wheel, unless one is already scheduled early enough.
    #[inline]
    pub(crate) fn next_alarm(&mut self) -> Option<Instant> {
        let shaper = self.shaper.as_deref().and_then(|shaper| earlier(shaper.receive_at, shaper.send_at));
        let next = earlier(earlier(self.session_due_at(), self.deadline.at()), shaper)?;
        if self.alarms[0] <= next {
            return None;
        }
        self.alarms = [next, self.alarms[0]];
        Some(next)
    }

    /// Removes the alarms that are due. Returns false if there were none, which means that the timer was stale.
    pub(crate) fn take_alarm(&mut self, now: Instant) -> bool {
        let rang = self.alarms[0] <= now;
        while self.alarms[0] <= now {
            self.alarms = [self.alarms[1], Instant::NEVER];
        }
        rang
    }
}

/// Connections by ring slot.
#[derive(Debug, Default)]
pub(crate) struct ConnTable {
    entries: Vec<Option<Box<Conn>>>,
    live: usize,
}

impl ConnTable {
    pub(crate) const fn len(&self) -> usize {
        self.live
    }

    /// Indexes in use are below this.
    pub(crate) fn bound(&self) -> u32 {
        u32::try_from(self.entries.len()).expect("slots are 32 bits wide")
    }

    /// # Panics
    /// If the ring handed out a slot that is in use.
    pub(crate) fn insert(&mut self, conn: Box<Conn>) {
        let index = conn.slot.index as usize;
        if index >= self.entries.len() {
            self.entries.resize_with(index + 1, || None);
        }
        assert!(self.entries[index].is_none(), "the ring reuses a slot only after it was closed");
        self.entries[index] = Some(conn);
        self.live += 1;
    }

    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> Option<&Conn> {
        self.entries.get(slot.index as usize)?.as_deref().filter(|conn| conn.slot == slot)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut Conn> {
        self.entries.get_mut(slot.index as usize)?.as_deref_mut().filter(|conn| conn.slot == slot)
    }

    pub(crate) fn at(&self, index: u32) -> Option<Slot> {
        self.entries.get(index as usize)?.as_ref().map(|conn| conn.slot)
    }

    pub(crate) fn remove(&mut self, slot: Slot) -> Option<Box<Conn>> {
        let entry = self.entries.get_mut(slot.index as usize)?;
        let conn = entry.take_if(|conn| conn.slot == slot)?;
        self.live -= 1;
        Some(conn)
    }
}
