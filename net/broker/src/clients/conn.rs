//! Connections: a table by ring slot, each entry small while idle.

use super::activity::{Activity, Deadline};
use bifro_core::ids::{ReqId, Slot};
use bifro_core::sparse::Sparse;
use bifro_core::time::{Instant, earlier};
use bifro_mqtt::session::Session;
use bifro_mqtt::wire::Wire;
use bifro_transport::limiter::ConnPermit;
use bifro_transport::stage::Pipeline;
use smallvec::SmallVec;
use std::num::{NonZeroU16, NonZeroU64};

/// An operation that the shard submits to the ring at the end of the turn.
#[derive(Debug)]
pub enum RingOp {
    /// Send this; nothing else is in flight on the slot.
    Send(Slot, Wire),
    /// Stop receiving for now.
    Pause(Slot),
    /// Receive again.
    Resume(Slot),
    /// From now on, receive at most so many bytes at a time.
    Limit(Slot, NonZeroU16),
    /// Pass the socket's [`Outflow`](bifro_transport::ring::Outflow) to the broker.
    Measure(Slot),
    /// See [`Ring::limit_unsent`](bifro_transport::ring::Ring::limit_unsent).
    LimitUnsent(Slot, bool),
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
    /// Packets wait for a decision. Reading goes on, because a reset would lose what is unread, such as a DISCONNECT.
    pub(crate) const DECISION: u8 = 32;
    /// Packets, or the end, wait until earlier packets have taken effect. Reading goes on.
    pub(crate) const ORDER: u8 = 64;
    /// The connection is taken over, and its socket was read empty.
    pub(crate) const ENDED: u8 = 128;
    /// Received packets wait for the session.
    pub(crate) const BLOCKED: u8 = Self::SESSION | Self::DECISION | Self::ORDER;

    /// Whether reading stops.
    pub(crate) const fn any(self) -> bool {
        self.0 & !(Self::DECISION | Self::ORDER) != 0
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

/// The location of a transient session's subscription in the fan-out table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubRef {
    /// LocalFilter of the fan-out table.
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
    /// It is trimmed whenever the connection has been flushed, or its timer has fired.
    pub(crate) activity: Sparse<Activity>,
    pub(crate) paused: PauseReasons,
    /// A pause has been queued for the ring.
    pub(crate) recv_paused: bool,
    pub(crate) dirty: bool,
    /// CONNACK reported success. The connection counts as a session until the session ends.
    pub(crate) admitted: bool,
    /// The session has ended. Pending output is sent, then the socket is closed.
    pub(crate) closing: bool,
    pub(crate) congested: bool,
    /// The client has published with QoS 0 since its last barrier.
    pub(crate) has_sent_qos0: bool,
    pub(crate) subs: SmallVec<SubRef, 1>,
    /// The next alarm that is scheduled in the timer wheel.
    alarm: Option<Instant>,
    pub(crate) permit: Option<ConnPermit>,
    pub(crate) traffic: Traffic,
}

// Idle connections dominate a broker's memory, and the allocator's next size class is 320 bytes.
const _: () = assert!(size_of::<Conn>() <= 256);

impl Conn {
    pub(crate) fn new(slot: Slot, session: Session, deadline: Deadline) -> Self {
        let mut activity = Sparse::<Activity>::default();
        activity.to_mut().deadline = deadline;
        Self {
            slot,
            session,
            staged: None,
            activity,
            paused: PauseReasons::default(),
            recv_paused: false,
            dirty: false,
            admitted: false,
            closing: false,
            congested: false,
            has_sent_qos0: false,
            subs: SmallVec::new(),
            alarm: None,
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
    pub(crate) fn await_answer(&mut self, req: ReqId) {
        self.activity.to_mut().awaited = NonZeroU64::new(req.0);
    }

    /// Takes the request that the session's handshake was waiting for.
    pub(crate) fn take_awaited(&mut self) -> Option<ReqId> {
        self.activity.get_mut()?.awaited.take().map(|req| ReqId(req.get()))
    }

    /// Bytes that the ring is sending, and those that wait to leave in parts.
    pub(crate) fn sending_bytes(&self) -> usize {
        self.activity.sending_bytes as usize
    }

    /// Records the size of the send in flight.
    ///
    /// # Panics
    /// If that is 4 GiB or more; the high-water mark is far below.
    #[inline]
    pub(crate) fn set_sending(&mut self, wire: &Wire) {
        let activity = self.activity.to_mut();
        activity.sending_bytes = u32::try_from(wire.len() + activity.unsent_bytes())
            .expect("bounded by the high-water mark and the largest packet");
        activity.sending_blob_bytes =
            (wire.blob_bytes() + activity.parts.as_ref().map_or(0, |parts| parts.blob_bytes())) as u32;
    }

    /// Bytes that wait to reach the peer.
    #[inline]
    pub(crate) fn outgoing_bytes(&self) -> usize {
        self.sending_bytes() + self.activity.wire.len() + self.staged.as_ref().map_or(0, |staged| staged.net.len())
    }

    /// False if it has certainly nothing to send. Stages, parts and limits keep their own state.
    pub(super) fn may_have_output(&self) -> bool {
        let Activity { wire, parts, shaper, .. } = &*self.activity;
        !wire.is_empty() || self.staged.is_some() || parts.is_some() || shaper.is_some()
    }

    /// The outgoing bytes that may be answers to the peer's requests.
    pub(super) fn answer_bytes_max(&self) -> usize {
        self.outgoing_bytes() - self.activity.parts.as_ref().map_or(0, |parts| parts.message_bytes())
    }

    /// Bytes this connection holds on to at present. Blobs are [counted apart](super::blobs).
    #[inline]
    pub(crate) fn held_bytes(&self) -> u64 {
        let Activity { sending_blob_bytes, wire, partial, .. } = &*self.activity;
        let all = self.outgoing_bytes() + partial.capacity() + self.session.queued_bytes();
        if all == 0 {
            return 0;
        }
        (all - *sending_blob_bytes as usize - wire.blob_bytes() - self.session.queued_blob_bytes()) as u64
    }

    /// Whether all received input that can be handled has been handled.
    pub(crate) fn is_drained(&self) -> bool {
        self.activity.postponed == 0 && self.activity.hello.is_none() && !self.paused.has(PauseReasons::BLOCKED)
    }

    /// When the session's next timer is due. While reading is paused, a keep-alive may be among the unread bytes, so
    /// only credentials expire. [`Deadline::Stall`] covers a peer that does not read either.
    pub(crate) fn session_due_at(&self) -> Option<Instant> {
        let at = self.session.next_timeout().filter(|_| !self.closing)?;
        match self.activity.grace_until {
            _ if self.paused.any() => self.session.expires_at(),
            Some(until) => earlier(Some(at.max(until)), self.session.expires_at()),
            None => Some(at),
        }
    }

    /// Returns the alarm to add to the timer wheel, unless one is already scheduled early enough.
    #[inline]
    pub(crate) fn next_alarm(&mut self) -> Option<Instant> {
        let shaper = self.activity.shaper.as_deref().and_then(|shaper| earlier(shaper.receive_at, shaper.send_at));
        let waits = earlier(shaper, self.activity.throttled_until);
        let next = earlier(earlier(self.session_due_at(), self.activity.deadline.at()), waits)?;
        if self.alarm.is_some_and(|alarm| alarm <= next) {
            return None;
        }
        if let Some(later) = self.alarm.replace(next) {
            self.activity.to_mut().later_alarm = Some(later);
        }
        Some(next)
    }

    /// Removes the alarms that are due. Returns false if there were none, which means that the timer was stale.
    pub(crate) fn take_alarm(&mut self, now: Instant) -> bool {
        if self.alarm.take_if(|alarm| *alarm <= now).is_none() {
            return false;
        }
        if let Some(activity) = self.activity.get_mut() {
            self.alarm = activity.later_alarm.take().filter(|later| *later > now);
            activity.grace_until.take_if(|until| *until <= now);
        }
        true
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

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Conn> {
        self.entries.iter().filter_map(Option::as_deref)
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
