//! QoS 1 and 2 messages in flight to the client, their packet identifiers, and the queue behind them.
//!
//! Invariants: no two messages share an identifier [MQTT-2.3.1-4] [MQTT5-2.2.1-4]; there are never more in flight than
//! the send window, except for PUBRELs that an earlier connection left behind.

use super::exchange::Delivery;
use super::queue::{Queue, Shared};
use crate::codec::{Fanout, PublishSpec, encode};
use crate::packet::{Ack, Packet, PacketId};
use crate::property::Properties;
use crate::reason::Reason;
use crate::wire::Wire;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::ids::InboxSeq;
use bifro_core::message::{Message, QoS};
use bifro_core::overflow::QueueLimit;
use bifro_core::time::{Instant, earlier};
use core::num::NonZeroU32;
use core::time::Duration;
use smallvec::SmallVec;

/// The number of packet identifiers: 1 to 65,535.
const IDS: u16 = u16::MAX;

/// The messages in flight or queued to the client.
#[derive(Debug)]
pub(super) struct Outbound {
    pub(super) in_flight: VecDeque<InFlight>,
    pub(super) queue: Queue,
    /// Narrows the send window.
    pub(super) window_max: u16,
    /// A QoS 0 drop due to congestion has been logged.
    pub(super) has_dropped_qos0: bool,
    /// The limit beyond which the queue has taken a message. The connection ends for it.
    pub(super) overrun: Option<Box<QueueLimit>>,
    /// The size of the blobs behind which the queue has begun.
    pub(super) blob_bytes_ahead: u32,
    /// The lowest identifier to allocate. Lower ones are reserved for messages of a durable inbox.
    first_id: u16,
    /// The identifier to use next.
    next_id: u16,
    /// The number of identifiers from `next_id` on that are known to be free.
    free_ahead: u16,
    /// When to look for messages to resend.
    pub(super) resend_at: Option<Instant>,
    /// The later of the client's last acknowledgement and the arrival of a message when it had none to acknowledge.
    pub(super) silent_since: Option<Instant>,
    /// Caches the last shared subscription, so that its name is not copied for each message.
    last_shared: Option<Rc<Shared>>,
}

/// What the client is expected to send next about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaits {
    /// QoS 1: PUBACK.
    Acknowledgement,
    /// QoS 2: PUBREC.
    Receipt,
    /// QoS 2, PUBREC received: nothing, until the inbox has stored that and PUBREL can be sent.
    Nothing,
    /// QoS 2, PUBREL sent: PUBCOMP.
    Completion,
}

/// A message in flight.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) packet_id: PacketId,
    pub(super) awaits: Awaits,
    pub(super) seq: Option<InboxSeq>,
    pub(super) kept: Option<Box<Kept>>,
}

/// The content of a message in flight, kept only if it may be needed again.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) message: Arc<Message>,
    pub(super) shared: Option<Rc<Shared>>,
    pub(super) retain: bool,
    pub(super) subscription_ids: SmallVec<NonZeroU32, 1>,
    sent_at: Instant,
    resends: u32,
}

impl Kept {
    pub(super) fn new(
        message: Arc<Message>,
        delivery: &Delivery<'_>,
        shared: Option<Rc<Shared>>,
        now: Instant,
    ) -> Self {
        let subscription_ids = delivery.subscription_ids.into();
        Self { message, shared, retain: delivery.retain, subscription_ids, sent_at: now, resends: 0 }
    }
}

/// When unacknowledged messages are resent to 3.x clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResendRule {
    pub(super) after: Duration,
    pub(super) times_max: u32,
}

impl Default for Outbound {
    fn default() -> Self {
        Self {
            in_flight: VecDeque::new(),
            queue: Queue::default(),
            window_max: u16::MAX,
            has_dropped_qos0: false,
            overrun: None,
            blob_bytes_ahead: 0,
            first_id: 1,
            next_id: 1,
            free_ahead: IDS,
            resend_at: None,
            silent_since: None,
            last_shared: None,
        }
    }
}

impl Outbound {
    /// Whether one more QoS 1 or 2 message may be sent.
    pub(super) fn has_room(&self, window: u16) -> bool {
        self.in_flight.len() < usize::from(window.min(self.window_max))
    }

    /// Whether the queue is empty.
    pub(super) fn is_clear(&self) -> bool {
        self.queue.is_empty()
    }

    /// Starts the identifiers of a resumed session at `first`, to make a collision unlikely with one that only the
    /// client remembers.
    pub(super) const fn start_ids_at(&mut self, first: u16) {
        self.next_id = if first < self.first_id { self.first_id } else { first };
        self.free_ahead = 0;
    }

    /// Allocates only identifiers above [`InboxSeq::PACKET_IDS`]. A start chosen by [`Self::start_ids_at`] moves along.
    pub(super) const fn reserve_ids(&mut self) {
        self.first_id = InboxSeq::PACKET_IDS + 1;
        self.start_ids_at(self.first_id + (self.next_id - 1) % (IDS - InboxSeq::PACKET_IDS));
    }

    /// The next identifier, without allocating it. The window must have room, and the queue must hold no resumed
    /// message.
    pub(super) fn peek_id(&mut self) -> PacketId {
        if self.free_ahead == 0 {
            self.find_free_ids();
        }
        PacketId::new(self.next_id).expect("identifiers count from 1")
    }

    /// The identifier that [`Outbound::peek_id`] gave is in use now.
    pub(super) const fn use_id(&mut self) {
        self.free_ahead -= 1;
        self.next_id = if self.next_id == IDS { self.first_id } else { self.next_id + 1 };
    }

    /// Finds the next gap between identifiers in flight.
    fn find_free_ids(&mut self) {
        let (first, next) = (self.first_id, self.next_id);
        let ids = IDS - first + 1;
        let ahead = |id: u16| if id >= next { id - next } else { ids - (next - id) };
        let in_flight = self.in_flight.iter().map(|message| message.packet_id.get());
        let mut taken: Vec<u16> = in_flight.filter(|&id| id >= first).map(ahead).collect();
        taken.sort_unstable();
        let mut free: u16 = 0;
        let mut beyond = ids;
        for distance in taken {
            if distance != free {
                beyond = distance;
                break;
            }
            free += 1;
        }
        assert!(free < beyond, "a window with room leaves an identifier free");
        let advanced = u32::from(next - first) + u32::from(free);
        self.next_id = u16::try_from(advanced % u32::from(ids)).expect("a remainder of at most IDS") + first;
        self.free_ahead = beyond - free;
    }

    /// The index of a message in flight. Acknowledgements usually arrive in order, so the search ends early.
    pub(super) fn find(&self, packet_id: PacketId) -> Option<usize> {
        self.in_flight.iter().position(|message| message.packet_id == packet_id)
    }

    /// One name for all messages that came through the same shared subscription.
    pub(super) fn shared_name(&mut self, delivery: &Delivery<'_>) -> Option<Rc<Shared>> {
        let (filter, group) = delivery.shared?;
        if let Some(last) = &self.last_shared
            && *last.filter == *filter
            && last.group == *group
        {
            return Some(last.clone());
        }
        let shared = Rc::new(Shared { filter: filter.into(), group: group.clone() });
        self.last_shared = Some(shared.clone());
        Some(shared)
    }

    /// Sends again what a 3.x client has not acknowledged in time; returns how many PUBLISHes. Only on a live
    /// connection of 3.x, where [MQTT-4.4.0-1] permits it.
    pub(super) fn resend(&mut self, now: Instant, rule: ResendRule, version: Version, wire: &mut Wire) -> u32 {
        let mut publishes = 0;
        let mut next: Option<Instant> = None;
        for message in &mut self.in_flight {
            let (packet_id, awaits) = (message.packet_id, message.awaits);
            if awaits == Awaits::Nothing {
                continue;
            }
            let Some(kept) = message.kept.as_deref_mut().filter(|kept| kept.resends < rule.times_max) else { continue };
            if kept.sent_at + rule.after <= now {
                kept.sent_at = now;
                kept.resends += 1;
                if awaits == Awaits::Completion {
                    encode(&pubrel(packet_id, Reason::SUCCESS), version, &mut wire.bytes);
                } else {
                    let mut fanout = Fanout::of(&kept.message, now);
                    let spec = PublishSpec {
                        version,
                        dup: true, // [MQTT-3.3.1-1]
                        qos: if awaits == Awaits::Acknowledgement { QoS::AtLeastOnce } else { QoS::ExactlyOnce },
                        retain: kept.retain,
                        packet_id: Some(packet_id),
                        alias: None,
                        subscription_ids: &kept.subscription_ids,
                        packet_bytes_max: 0,
                    };
                    publishes += u32::from(fanout.append(&spec, wire));
                }
            }
            if kept.resends < rule.times_max {
                next = earlier(next, Some(kept.sent_at + rule.after));
            }
        }
        self.resend_at = next;
        publishes
    }

    /// Moves a message to the PUBCOMP stage. Its content is kept only if this connection `resends`, or if the session
    /// is `persistent` and its inbox does not have the message.
    pub(super) fn await_pubcomp(&mut self, at: usize, now: Instant, resends: bool, persistent: bool) {
        let Some(message) = self.in_flight.get_mut(at) else { return };
        message.awaits = Awaits::Completion;
        let is_needed = resends || (persistent && message.seq.is_none());
        match message.kept.as_deref_mut().filter(|_| is_needed) {
            Some(kept) => {
                kept.shared = None;
                kept.sent_at = now;
                kept.resends = 0;
            }
            None => message.kept = None,
        }
    }

    /// Bytes on the heap, excluding queued messages.
    pub(super) fn memory_bytes(&self) -> usize {
        let kept = self.in_flight.iter().filter(|message| message.kept.is_some()).count() * size_of::<Kept>();
        size_of::<Self>() + self.in_flight.capacity() * size_of::<InFlight>() + kept + self.queue.memory_bytes()
    }

    /// # Panics
    /// If an invariant in the module documentation does not hold.
    pub(super) fn validate(&self, window: u16) {
        let publishes = self.in_flight.iter().filter(|message| message.awaits != Awaits::Completion).count();
        assert!(publishes <= usize::from(window), "no more in flight than the client's Receive Maximum");
        let mut ids: Vec<u16> = self.in_flight.iter().map(|message| message.packet_id.get()).collect();
        ids.extend(self.queue.iter().filter_map(|queued| queued.resumes).map(PacketId::get));
        let before = ids.len();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), before, "packet identifiers in use are distinct");
        self.queue.validate();
    }
}

/// PUBREL for a message.
pub(super) fn pubrel(packet_id: PacketId, reason: Reason) -> Packet<'static> {
    Packet::PubRel(Ack { packet_id, reason, properties: Properties::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track_in_flight(outbound: &mut Outbound) -> u16 {
        let packet_id = outbound.peek_id();
        outbound.use_id();
        outbound.in_flight.push_back(InFlight { packet_id, awaits: Awaits::Acknowledgement, seq: None, kept: None });
        packet_id.get()
    }

    /// [MQTT-2.3.1-1] [MQTT-2.3.1-4] [MQTT5-2.2.1-4]
    #[test]
    fn identifiers_count_up_wrap_past_zero_and_skip_those_in_flight() {
        let mut outbound = Outbound::default();
        assert_eq!(track_in_flight(&mut outbound), 1);
        outbound.start_ids_at(IDS);
        assert_eq!(track_in_flight(&mut outbound), IDS);
        assert_eq!(track_in_flight(&mut outbound), 2, "0 is none and 1 is in flight");
        outbound.in_flight.clear();
        outbound.start_ids_at(0);
        assert_eq!(track_in_flight(&mut outbound), 1);
    }

    /// After a crash the client may still hold the identifiers of retained messages, which no inbox has recorded.
    #[test]
    fn reserving_identifiers_keeps_a_resumed_session_away_from_the_first_ones() {
        for (start, expected) in [(1, 32_768), (500, 33_267), (32_768, IDS)] {
            let mut outbound = Outbound::default();
            outbound.start_ids_at(start);
            outbound.reserve_ids();
            assert_eq!(track_in_flight(&mut outbound), expected);
        }
    }

    #[test]
    fn the_last_free_identifier_of_all_is_found() {
        let mut outbound = Outbound::default();
        for _ in 0..IDS {
            track_in_flight(&mut outbound);
        }
        outbound.in_flight.remove(40_000);
        assert!(outbound.has_room(IDS));
        assert_eq!(track_in_flight(&mut outbound), 40_001);
        outbound.validate(IDS);
    }
}
