//! The messages that go out, from their place in a batch to their acknowledgement. No I/O and no clock.
//!
//! **Packet identifiers.** The far side's session may remember QoS 2 identifiers of a bridge on another node. It would
//! take a new message with such an identifier for a repetition, and drop it. So QoS 2 uses only a small range, and
//! each connection first sends PUBREL for all of that range that this window does not use.
//!
//! **Suspects.** If a connection ends without a reason, the oldest message in flight gets a strike. After some strikes
//! it is a suspect, and another message goes first. It is bad only if that one passes and the suspect then fails again.
//! So a far side that acknowledges nothing causes no dead letters.

use super::dial::{Welcome, explain};
use super::message::{Head, Message};
use super::rate::SendRate;
use crate::record::EXPIRED;
use crate::{Fault, RecordId};
use bifro_core::message::QoS;
use bifro_mqtt::codec::{AckKind, encode_ack};
use bifro_mqtt::packet::{Ack, PacketId};
use bifro_mqtt::reason::Reason;
use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::take;
use std::ops::Range;
use std::time::Instant;

/// The packet identifiers of QoS 2.
const QOS_2_IDS: Range<u16> = 1..257;

/// Those of QoS 1.
const QOS_1_IDS: Range<u16> = QOS_2_IDS.end..60_000;

/// That of the status message. Subscriptions have the rest.
pub(super) const STATUS_ID: PacketId = PacketId::new(QOS_1_IDS.end).expect("it is not 0");

/// Messages in flight at most.
const IN_FLIGHT_MAX: usize = 1_024;

/// QoS 2 messages in flight if the far side names no limit. mosquitto takes no more, and may drop the rest.
const QOS_2_IN_FLIGHT_UNSAID: usize = 20;

/// Bytes that wait for the socket, from which on no more messages are encoded.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// Remembered records at most that the reader has not asked for again. They pile up only after purges.
const UNTOLD_MAX: usize = 16_384;

/// Strikes that make a suspect.
const STRIKES_OF_SUSPECT: u32 = 4;

/// A few suspects of this size fill a batch, so one can be bad although no other message has passed.
const LARGE_BYTES: usize = 128 << 10;

/// A record with its message, or with the reason why it is bad.
pub(super) type Offer = (RecordId, Result<Message, String>);

/// What the end of a connection says about the messages in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    Nobody,
    /// The far side was silent, or has closed without a reason.
    Unknown,
    /// It has named a fault of a message.
    Message,
    /// It has named a missing permission.
    Denial,
    /// Another connection has used the session.
    Takeover,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    InFlight,
    Acknowledged,
    /// It was sent with QoS 0, or is no longer wanted.
    Gone,
    /// The far side takes nothing for now. It waits until the reader tries again.
    Refused,
    /// The far side does not take this message or its topic. The reader decides what follows.
    Failed(Fault),
}

#[derive(Debug)]
struct Slot {
    /// `None` if its result is void, and only its exchange must end.
    record: Option<RecordId>,
    /// It belongs to the current write. The reader may turn to other records while exchanges are open.
    is_offered: bool,
    message: Message,
    stage: Stage,
    /// It stays across connections for as long as the far side has the session.
    packet_id: Option<PacketId>,
    has_pubrec: bool,
    strikes: u32,
}

impl Slot {
    fn new((record, message): Offer) -> Self {
        let (message, stage) = match message {
            Ok(message) => (message, Stage::Waiting),
            Err(reason) => (Message::NONE, Stage::Failed(Fault::Bad(reason))),
        };
        Self { record: Some(record), is_offered: true, message, stage, packet_id: None, has_pubrec: false, strikes: 0 }
    }

    const fn is_written(&self) -> bool {
        matches!(self.stage, Stage::Acknowledged | Stage::Gone)
    }

    fn is_qos_2(&self) -> bool {
        self.packet_id.is_some_and(|id| QOS_2_IDS.contains(&id.get()))
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    slots: VecDeque<Slot>,
    /// Slots that have ever left the front.
    left: usize,
    /// What became of those that the reader has not been told about.
    results: Vec<Result<(), Fault>>,
    /// The topics that the reader will hold because of these results.
    held_topics: HashSet<String>,
    /// Records that were written while they were not offered.
    untold: HashSet<RecordId>,
    /// No slot before this one is waiting.
    next: usize,
    /// The slot of each packet identifier, plus `left`.
    owners: HashMap<PacketId, usize>,
    /// Identifiers that were ever given out, of QoS 1 and 2.
    issued: [usize; 2],
    /// Identifiers without a slot whose PUBCOMP is due.
    releasing: HashSet<PacketId>,
    in_flight: usize,
    qos_2_in_flight: usize,
    /// It begins at 1 after every trouble and rises with each acknowledgement, so a cause is soon alone in flight.
    allowed: usize,
    /// Nothing is sent until the reader has been told this, and has paused.
    refusal: Option<Fault>,
    is_refusal_told: bool,
}

impl Window {
    /// Begins a write. Records that the window already has go on where they are, and refused ones are tried again.
    pub(super) fn offer(&mut self, offers: Vec<Offer>) {
        let mut old = Vec::from_iter(self.slots.drain(..).map(Some));
        let places: HashMap<_, _> = old.iter().flatten().enumerate().map(|(at, slot)| (slot.record, at)).collect();
        for offer in offers {
            let (known, is_written) = (places.get(&Some(offer.0)), self.untold.remove(&offer.0));
            let slot = known.and_then(|&at| old[at].take()).unwrap_or_else(|| Slot::new(offer));
            self.slots.push_back(Slot {
                is_offered: true,
                stage: if is_written { Stage::Gone } else { slot.stage },
                ..slot
            });
        }
        let is_untouched = |slot: &Slot| slot.stage == Stage::Waiting && slot.packet_id.is_none();
        for slot in old.into_iter().flatten().rev().skip_while(is_untouched) {
            self.slots.push_front(Slot { is_offered: false, ..slot });
        }
        if self.untold.len() > UNTOLD_MAX {
            self.untold.clear();
        }
        self.owners = self.slots.iter().enumerate().filter_map(|(at, slot)| Some((slot.packet_id?, at))).collect();
        (self.left, self.next) = (0, 0);
        if take(&mut self.is_refusal_told) {
            (self.refusal, self.allowed) = (None, 1);
        }
        if self.refusal.is_none() {
            self.repeat_behind(|_, slot| slot.stage == Stage::Refused && slot.is_offered);
        }
    }

    pub(super) fn awaits_answers(&self) -> bool {
        self.in_flight > 0 || !self.releasing.is_empty()
    }

    /// The answer to the write, once there is one: the results of its first records. With `is_due`, one is enough.
    pub(super) fn outcome(&mut self, is_due: bool) -> Option<Result<Vec<Result<(), Fault>>, Fault>> {
        while let Some(Slot { record, is_offered, message, stage, .. }) = self.pop_settled() {
            let Some(record) = record else { continue };
            match stage {
                Stage::Failed(Fault::Bad(_)) => {}
                Stage::Failed(_) | Stage::Refused => _ = self.held_topics.insert(message.topic),
                _ if is_offered || self.held_topics.contains(&message.topic) => {}
                _ => _ = self.untold.insert(record),
            }
            if is_offered {
                self.results.push(if let Stage::Failed(fault) = stage { Err(fault) } else { Ok(()) });
            }
        }
        let refusal = self.refusal.clone().filter(|_| self.in_flight == 0);
        if self.results.is_empty() {
            self.is_refusal_told = refusal.is_some();
            return refusal.map(Err);
        }
        (is_due || self.slots.is_empty() || refusal.is_some() || !self.held_topics.is_empty()).then(|| {
            // What has overtaken a held message must be sent again behind it.
            let held = take(&mut self.held_topics);
            self.slots.iter_mut().filter(|slot| held.contains(&slot.message.topic)).for_each(|slot| slot.record = None);
            Ok(take(&mut self.results))
        })
    }

    fn pop_settled(&mut self) -> Option<Slot> {
        self.slots.front().filter(|slot| match slot.stage {
            Stage::Waiting | Stage::InFlight => false,
            Stage::Refused => !slot.is_offered,
            Stage::Acknowledged | Stage::Gone | Stage::Failed(_) => true,
        })?;
        (self.left, self.next) = (self.left + 1, self.next.saturating_sub(1));
        self.slots.pop_front()
    }

    /// The next connection goes to another address, whose session may know nothing of the open exchanges.
    pub(super) fn moved(&mut self) {
        self.forget_ids(|_| true);
    }

    /// Begins a connection. `far.qos` is the highest QoS that will be sent.
    pub(super) fn connected(&mut self, far: &Welcome, out: &mut Vec<u8>) {
        // mosquitto passes a message on only at its PUBREL, so PUBREC counts for nothing once the session is lost.
        self.forget_ids(|slot| {
            slot.record.is_none()
                || !far.has_session
                || far.qos == QoS::AtMostOnce
                || slot.is_qos_2() && far.qos < QoS::ExactlyOnce
        });
        self.allowed = 1;
        if far.has_session && far.qos == QoS::ExactlyOnce {
            for id in QOS_2_IDS.filter_map(PacketId::new).filter(|id| !self.owners.contains_key(id)) {
                self.releasing.insert(id);
                encode_ack(AckKind::PubRel, id, out);
            }
        }
    }

    /// Ends a connection.
    pub(super) fn disconnected(&mut self, blame: Blame, cause: &str) {
        let oldest = self.slots.iter().position(|slot| slot.stage == Stage::InFlight);
        if let Some(at) = oldest.filter(|_| matches!(blame, Blame::Unknown | Blame::Message)) {
            let is_named = blame == Blame::Message && self.in_flight == 1 && self.slots[at].strikes > 0;
            if self.strike(at) || is_named {
                let reason = format!("the far side fails at this message every time: {cause}");
                self.settle(at, Stage::Failed(Fault::Bad(reason)));
            }
        }
        if let Some(at) = oldest.filter(|_| blame == Blame::Denial && self.in_flight == 1) {
            let text = format!("at a message on {:?}, {cause}", self.slots[at].message.topic);
            self.settle(at, Stage::Failed(Fault::Standing(text)));
        }
        if blame == Blame::Takeover {
            self.forget_ids(|slot| !slot.has_pubrec);
        }
        self.slots.iter_mut().filter(|slot| slot.stage == Stage::InFlight).for_each(|slot| slot.stage = Stage::Waiting);
        (self.next, self.in_flight, self.qos_2_in_flight) = (0, 0, 0);
        self.releasing.clear();
    }

    fn forget_ids(&mut self, is_void: impl Fn(&Slot) -> bool) {
        for slot in self.slots.iter_mut().filter(|slot| is_void(slot)) {
            slot.has_pubrec = false;
            slot.packet_id.take().map(|id| self.owners.remove(&id));
        }
    }

    /// Returns whether the message is now known to be bad.
    fn strike(&mut self, at: usize) -> bool {
        self.slots[at].strikes += 1;
        let slot = &self.slots[at];
        let has_no_witness = || self.slots.iter().all(|other| other.strikes >= STRIKES_OF_SUSPECT);
        let is_large = slot.message.payload.len() >= LARGE_BYTES;
        slot.strikes > STRIKES_OF_SUSPECT && (self.is_overtaken(at) || is_large && has_no_witness())
    }

    fn is_overtaken(&self, at: usize) -> bool {
        self.slots.range(at..).any(|slot| slot.stage == Stage::Acknowledged)
    }

    /// Makes late messages wait again if they were refused. What has overtaken them on their topics is repeated, so
    /// that the last message of a topic also arrives last.
    fn repeat_behind(&mut self, is_late: impl Fn(usize, &Slot) -> bool) {
        let mut topics = HashSet::new();
        for (at, slot) in self.slots.iter_mut().enumerate() {
            let is_repeated = slot.is_written() && topics.contains(&slot.message.topic);
            if is_late(at, slot) {
                topics.insert(slot.message.topic.clone());
            }
            if is_repeated || slot.stage == Stage::Refused && is_late(at, slot) {
                slot.stage = Stage::Waiting;
            }
        }
        self.next = 0;
    }

    /// Encodes as many messages as the limits allow.
    pub(super) fn send(&mut self, far: &Welcome, pace: &mut SendRate, now: Instant, now_us: u64, out: &mut Vec<u8>) {
        let in_flight_max = far.receive_maximum.map_or(IN_FLIGHT_MAX, usize::from).min(IN_FLIGHT_MAX);
        let qos_2_max = far.receive_maximum.map_or(QOS_2_IN_FLIGHT_UNSAID, |_| QOS_2_IDS.len());
        while self.refusal.is_none()
            && self.releasing.is_empty()
            && self.in_flight < self.allowed.min(in_flight_max)
            && self.qos_2_in_flight < qos_2_max
            && out.len() < UNSENT_BYTES_MAX
            && pace.waits_until(now).is_none()
            && let Some(at) = self.choose(far)
        {
            let bytes = out.len();
            self.send_one(at, far, now_us, out);
            if out.len() > bytes {
                pace.sent(now);
            }
        }
    }

    fn choose(&mut self, far: &Welcome) -> Option<usize> {
        self.next += self.slots.range(self.next..).take_while(|slot| slot.stage != Stage::Waiting).count();
        let (first, topic) = self.slots.get(self.next).map(|slot| (slot, &slot.message.topic))?;
        if first.strikes < STRIKES_OF_SUSPECT {
            // With a lower QoS, it would overtake a message of its topic that the far side keeps until PUBREL.
            let mut open = self.owners.values().map(|owner| &self.slots[owner - self.left]);
            let would_overtake = self.qos_2_in_flight > 0
                && first.message.qos.min(far.qos) < QoS::ExactlyOnce
                && open.any(|it| {
                    it.stage == Stage::InFlight && it.is_qos_2() && !it.has_pubrec && it.message.topic == *topic
                });
            return (!would_overtake).then_some(self.next);
        }
        self.allowed = 1;
        if self.in_flight > 0 || self.is_overtaken(self.next) {
            return (self.in_flight == 0).then_some(self.next);
        }
        let waiting = self.slots.iter().enumerate().filter(|(_, slot)| slot.stage == Stage::Waiting);
        let (witness, _) = waiting.min_by_key(|(_, slot)| (slot.strikes, slot.message.topic == *topic))?;
        // Only an acknowledgement shows that it has passed.
        let qos = &mut self.slots[witness].message.qos;
        *qos = QoS::AtLeastOnce.max(*qos);
        Some(witness)
    }

    fn send_one(&mut self, at: usize, far: &Welcome, now_us: u64, out: &mut Vec<u8>) {
        let slot = &self.slots[at];
        let (earlier_id, left_us) = (slot.packet_id, slot.message.expires_at_us.map(|at| at.saturating_sub(now_us)));
        let qos = match earlier_id {
            None if slot.record.is_none() => return self.settle(at, Stage::Gone),
            None if left_us == Some(0) => return self.settle(at, Stage::Failed(Fault::Bad(EXPIRED.to_owned()))),
            None => slot.message.qos.min(far.qos),
            Some(_) if slot.is_qos_2() => QoS::ExactlyOnce,
            Some(_) => QoS::AtLeastOnce,
        };
        let (qos, packet_id) = match earlier_id.or_else(|| self.issue(qos)) {
            // Exchanges of the last connection have all identifiers, and wait behind this message.
            None if qos == QoS::ExactlyOnce => (QoS::AtLeastOnce, self.issue(QoS::AtLeastOnce)),
            packet_id => (qos, packet_id),
        };
        let slot = &mut self.slots[at];
        match packet_id.filter(|_| slot.has_pubrec) {
            Some(id) => encode_ack(AckKind::PubRel, id, out),
            None => {
                let head = Head { qos, packet_id, dup: earlier_id.is_some(), left_us };
                if let Err(reason) = slot.message.encode(head, far, out) {
                    return self.settle(at, Stage::Failed(Fault::Bad(reason)));
                }
            }
        }
        let Some(id) = packet_id else { return self.settle(at, Stage::Gone) };
        (slot.stage, slot.packet_id) = (Stage::InFlight, packet_id);
        self.owners.insert(id, self.left + at);
        self.in_flight += 1;
        self.qos_2_in_flight += usize::from(qos == QoS::ExactlyOnce);
    }

    /// A free identifier. QoS 0 needs none.
    fn issue(&mut self, qos: QoS) -> Option<PacketId> {
        let (ids, issued) = match qos {
            QoS::AtMostOnce => return None,
            QoS::AtLeastOnce => (QOS_1_IDS, &mut self.issued[0]),
            QoS::ExactlyOnce => (QOS_2_IDS, &mut self.issued[1]),
        };
        let mut next = |_| {
            *issued += 1;
            PacketId::new(ids.start + ((*issued - 1) % ids.len()) as u16).filter(|id| !self.owners.contains_key(id))
        };
        ids.clone().find_map(&mut next)
    }

    /// Ends the exchange of a message.
    fn settle(&mut self, at: usize, stage: Stage) {
        let slot = &mut self.slots[at];
        if std::mem::replace(&mut slot.stage, stage) == Stage::InFlight {
            self.in_flight -= 1;
            self.qos_2_in_flight -= usize::from(slot.is_qos_2());
        }
        slot.has_pubrec = false;
        slot.packet_id.take().map(|id| self.owners.remove(&id));
    }

    /// Takes a PUBACK, PUBREC or PUBCOMP. Returns whether it was expected.
    pub(super) fn acknowledged(&mut self, kind: AckKind, ack: &Ack<'_>, out: &mut Vec<u8>) -> bool {
        let Some(at) = self.owners.get(&ack.packet_id).map(|owner| owner - self.left) else {
            return kind == AckKind::PubComp && self.releasing.remove(&ack.packet_id);
        };
        let slot = &mut self.slots[at];
        let expected = match slot.is_qos_2() {
            false => AckKind::PubAck,
            true if slot.has_pubrec => AckKind::PubComp,
            true => AckKind::PubRec,
        };
        if slot.stage != Stage::InFlight || kind != expected {
            return false;
        }
        // The error in a PUBCOMP only says that an earlier PUBCOMP was lost.
        if ack.reason.is_error() && kind != AckKind::PubComp {
            self.refused(at, ack, out);
        } else if kind == AckKind::PubRec {
            slot.has_pubrec = true;
            encode_ack(AckKind::PubRel, ack.packet_id, out);
        } else {
            let was_suspect = slot.strikes >= STRIKES_OF_SUSPECT;
            self.settle(at, Stage::Acknowledged);
            self.allowed += 1;
            if was_suspect {
                self.repeat_behind(|other, _| other == at);
            }
        }
        true
    }

    fn refused(&mut self, at: usize, ack: &Ack<'_>, out: &mut Vec<u8>) {
        let (topic, why) = (&self.slots[at].message.topic, explain(ack.reason, &ack.properties));
        let text = format!("the far side refuses a message on {topic:?} ({why})");
        let fault = match ack.reason {
            Reason::TOPIC_NAME_INVALID | Reason::PAYLOAD_FORMAT_INVALID => Fault::Bad(text),
            Reason::NOT_AUTHORIZED => Fault::Standing(format!("{text}: allow the bridge to publish there")),
            Reason::QUOTA_EXCEEDED | Reason::PACKET_IDENTIFIER_IN_USE => {
                let is_in_use = ack.reason == Reason::PACKET_IDENTIFIER_IN_USE && self.slots[at].is_qos_2();
                if is_in_use && self.releasing.insert(ack.packet_id) {
                    encode_ack(AckKind::PubRel, ack.packet_id, out);
                }
                self.refusal.get_or_insert(Fault::passing(text));
                return self.settle(at, Stage::Refused);
            }
            _ => Fault::passing(text),
        };
        self.settle(at, Stage::Failed(fault));
    }
}
