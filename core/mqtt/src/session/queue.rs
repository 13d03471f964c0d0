//! The queue of messages that cannot be sent yet: the send window is full, the connection is congested, a blob is
//! not loaded yet, or earlier messages are queued.
//!
//! Messages keep their order, except that QoS 0 overtakes QoS 1 and 2 while the window is full. Order is only
//! guaranteed per topic and QoS [MQTT-4.6.0-6] [MQTT5-4.6.0-6], and a client that acknowledges nothing still receives
//! QoS 0. It never overtakes a will, because the next connection's messages must be the last word.
//!
//! A transient session's queue has the [limits](Bounds) of memory. Inbox messages and retained messages are exempt,
//! because their sources bound them.

use super::exchange::Delivery;
use crate::packet::PacketId;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use bifro_core::ids::InboxSeq;
use bifro_core::message::{Message, QoS};
use bifro_core::overflow::{Bounds, Overflow, QueueLimit};
use bifro_core::pace::Backlog;
use bifro_core::ports::{GroupName, InboxMessage};
use bifro_core::settings::TenantSettings;
use core::num::NonZeroU32;
use smallvec::SmallVec;

/// An empty queue frees its allocation if its capacity is above this.
const CAPACITY_KEPT: usize = 64;

/// The shared subscription through which a message came.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shared {
    /// Filter without prefix.
    pub(super) filter: Box<str>,
    /// Group.
    pub(super) group: GroupName,
}

/// A queued message.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) message: Arc<Message>,
    pub(super) subscription_ids: SmallVec<NonZeroU32, 1>,
    pub(super) seq: Option<InboxSeq>,
    pub(super) shared: Option<Rc<Shared>>,
    /// Sent before on an earlier connection, with this identifier.
    pub(super) resumes: Option<PacketId>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) check: bool,
    /// Not counted against the queue's limits.
    pub(super) exempt: bool,
}

impl Queued {
    /// As an inbox stores it.
    pub(super) fn into_inbox_message(self) -> InboxMessage {
        let Self { message, subscription_ids, seq, qos, retain, check, .. } = self;
        InboxMessage { seq, message, qos, retain, subscription_ids, check_delivery: check }
    }

    /// How it is to be delivered.
    pub(super) fn delivery(&self) -> Delivery<'_> {
        Delivery {
            qos: self.qos,
            retain: self.retain,
            subscription_ids: &self.subscription_ids,
            check: self.check,
            seq: self.seq,
            shared: self.shared.as_deref().map(|shared| (&*shared.filter, &shared.group)),
        }
    }
}

/// A FIFO queue with a separate lane for QoS 0.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// QoS 1 and 2, each with its sequence number across both lanes.
    acknowledged: VecDeque<(u64, Queued)>,
    /// QoS 0.
    unacknowledged: VecDeque<(u64, Queued)>,
    /// The next sequence number.
    next: u64,
    /// QoS 0 does not overtake the messages below this number.
    ordered_below: u64,
    /// Bytes of all messages.
    bytes: usize,
    /// The part of them that is blobs.
    blob_bytes: usize,
    /// Messages that are not exempt.
    counted: usize,
    counted_bytes: usize,
    /// Messages of QoS 0 that are not exempt.
    counted_qos0: usize,
    /// Set while the queue is overflowing.
    overflow: Option<Box<Overflow>>,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.acknowledged.len() + self.unacknowledged.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.acknowledged.is_empty() && self.unacknowledged.is_empty()
    }

    /// Whether a new QoS 0 message must queue too.
    pub(super) fn holds_qos0(&self, has_room: bool) -> bool {
        let is_ahead = |(place, _): &(u64, Queued)| has_room || *place < self.ordered_below;
        !self.unacknowledged.is_empty() || self.acknowledged.front().is_some_and(is_ahead)
    }

    /// All messages, with QoS 1 and 2 in order.
    pub(super) fn into_items(self) -> impl DoubleEndedIterator<Item = Queued> {
        self.acknowledged.into_iter().chain(self.unacknowledged).map(|(_, queued)| queued)
    }

    /// The message that is to be sent next, if any may be. Without room in the send window QoS 0 passes the others.
    #[inline]
    fn next_up(&self, has_room: bool) -> Option<&Queued> {
        let next = match (self.acknowledged.front(), self.unacknowledged.front()) {
            (Some((one, _)), Some(qos0)) if *one > qos0.0 || !has_room && *one >= self.ordered_below => Some(qos0),
            (None, qos0) => qos0,
            (first, _) => first.filter(|_| has_room),
        };
        next.map(|(_, queued)| queued)
    }

    /// Whether a message waits that may be sent, and does not wait for its blob.
    #[inline]
    pub(super) fn can_send(&self, has_room: bool) -> bool {
        let is_loaded = |next: &Queued| self.blob_bytes == 0 || next.message.blob().is_none_or(|it| !it.is_pending());
        self.next_up(has_room).is_some_and(is_loaded)
    }

    pub(super) const fn blob_bytes(&self) -> usize {
        self.blob_bytes
    }

    /// Bytes of all messages.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// How far the client is behind.
    pub(super) fn backlog(&self) -> Backlog {
        let waiting = (self.acknowledged.len() + self.unacknowledged.len()) as u64;
        Backlog {
            messages: self.counted,
            bytes: self.counted_bytes as u64,
            taken: self.next - waiting,
            silent_since: None,
        }
    }

    /// All messages, with QoS 1 and 2 in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.acknowledged.iter().chain(&self.unacknowledged).map(|(_, queued)| queued)
    }

    /// The tenant's limit that prevents adding a message of `bytes`, or `None` if there is room.
    pub(super) const fn limit(&self, settings: &TenantSettings, bytes: usize) -> Option<QueueLimit> {
        Bounds::in_memory(settings).reached(self.counted, self.counted_bytes as u64, bytes as u64)
    }

    /// Counts a drop. Returns a log message for the first one.
    pub(super) fn overflow(&mut self, limit: QueueLimit) -> Option<Box<str>> {
        Overflow::drop_one(&mut self.overflow, self.counted, limit)
    }

    /// Returns a log message if an overflow is over, because the queue has recovered or the session `ends`.
    pub(super) fn end_overflow(&mut self, ends: bool) -> Option<Box<str>> {
        Overflow::end(&mut self.overflow, if ends { 0 } else { self.counted })
    }

    /// Appends a message.
    #[inline(always)]
    pub(super) fn push(&mut self, queued: Queued) {
        let bytes = queued.message.footprint_bytes();
        let is_qos0 = queued.qos == QoS::AtMostOnce;
        self.bytes += bytes;
        self.blob_bytes += queued.message.blob_bytes();
        if !queued.exempt {
            self.counted += 1;
            self.counted_bytes += bytes;
            self.counted_qos0 += usize::from(is_qos0);
        }
        // An inbox numbers QoS 0 only if it had to wait there, which may have been for a will.
        if queued.message.is_will() || is_qos0 && queued.seq.is_some() {
            self.ordered_below = self.next + 1;
        }
        let lane = if is_qos0 { &mut self.unacknowledged } else { &mut self.acknowledged };
        lane.push_back((self.next, queued));
        self.next += 1;
    }

    /// Takes the first message that may be sent.
    #[inline(always)]
    pub(super) fn pop(&mut self, has_room: bool) -> Option<Queued> {
        let is_qos0 = self.next_up(has_room)?.qos == QoS::AtMostOnce;
        let lane = if is_qos0 { &mut self.unacknowledged } else { &mut self.acknowledged };
        let (_, queued) = lane.pop_front()?;
        if lane.is_empty() && lane.capacity() > CAPACITY_KEPT {
            *lane = VecDeque::new();
        }
        self.uncount(&queued);
        Some(queued)
    }

    /// Takes the oldest QoS 0 message that is not exempt, to make room.
    pub(super) fn take_oldest_qos0(&mut self) -> Option<Queued> {
        if self.counted_qos0 == 0 {
            return None;
        }
        let at = self.unacknowledged.iter().position(|(_, queued)| !queued.exempt)?;
        let (_, queued) = self.unacknowledged.remove(at)?;
        self.uncount(&queued);
        Some(queued)
    }

    fn uncount(&mut self, queued: &Queued) {
        let bytes = queued.message.footprint_bytes();
        self.bytes -= bytes;
        self.blob_bytes -= queued.message.blob_bytes();
        if !queued.exempt {
            self.counted -= 1;
            self.counted_bytes -= bytes;
            self.counted_qos0 -= usize::from(queued.qos == QoS::AtMostOnce);
        }
    }

    /// Bytes of the queue itself, excluding messages.
    pub(super) fn memory_bytes(&self) -> usize {
        (self.acknowledged.capacity() + self.unacknowledged.capacity()) * size_of::<(u64, Queued)>()
    }

    /// # Panics
    /// If the counts are wrong.
    pub(super) fn validate(&self) {
        let counted = || self.iter().filter(|queued| !queued.exempt);
        let bytes = |queued: &Queued| queued.message.footprint_bytes();
        assert_eq!(self.bytes, self.iter().map(bytes).sum::<usize>());
        assert_eq!(self.blob_bytes, self.iter().map(|queued| queued.message.blob_bytes()).sum::<usize>());
        assert_eq!(self.counted, counted().count());
        assert_eq!(self.counted_bytes, counted().map(bytes).sum::<usize>());
        assert_eq!(self.counted_qos0, counted().filter(|queued| queued.qos == QoS::AtMostOnce).count());
        assert!(self.acknowledged.iter().all(|(_, queued)| queued.qos != QoS::AtMostOnce));
        assert!(self.unacknowledged.iter().all(|(_, queued)| queued.qos == QoS::AtMostOnce));
    }
}
