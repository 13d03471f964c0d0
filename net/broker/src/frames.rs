//! The wire format between the brokers of two nodes. A batch is a sequence of frames. Each frame is one link message
//! ([`Blocks`]): a kind byte and a body. Numbers are little-endian, and strings have a 2-byte length prefix. Messages
//! are decoded in place.
//!
//! Publishers often send several messages to one topic. If they need no reply, all but the first are sent as a bare
//! payload ([`DELIVER_MORE`]). For the lifetime of a path, both ends keep the last reusable *head*: a message's frame
//! without its payload.

mod decode;

pub(super) use decode::{Last, next, next_more};

use bifro_core::blob::BlobId;
use bifro_core::delivered::Over;
use bifro_core::ids::{PublisherKey, RangeIdx, Slot};
use bifro_core::inquiry::Inquiry;
use bifro_core::message::{Flags, MessageView, QoS};
use bifro_core::ports::{Origin, PortError};
use bifro_core::round::Standing;
use bifro_core::time::Instant;
use bifro_transport::links::{Blocks, PREFIX_BYTES};
use bytes::{BufMut, BytesMut};

const SERVICE: u8 = 1;
const DELIVER: u8 = 2;
const DELIVER_SHARED: u8 = 3;
const TAKEN: u8 = 4;
const REFUSED: u8 = 5;
const SERVICE_PART: u8 = 6;
const DELIVER_ONCE: u8 = 7;
const NOTED: u8 = 8;
const DELIVER_MORE: u8 = 9;
const FORGET: u8 = 10;
const DELIVER_SHARED_ONCE: u8 = 11;
const INQUIRE: u8 = 12;
const FOUND: u8 = 13;
const ASK_DATE: u8 = 14;
const DATE: u8 = 15;
const PACED: u8 = 16;
const OFFER: u8 = 17;
const PROGRESS: u8 = 18;
const DELIVER_TO_RANGES: u8 = 19;
const MISSED: u8 = 20;
const BARRIER: u8 = 21;
const GAP: u8 = 22;
const DELIVER_TO_RANGES_ONCE: u8 = 23;

/// Maximum bytes of a service message per frame. Longer ones are split, because link messages are bounded.
const SERVICE_PART_BYTES: usize = if cfg!(test) { 4 } else { 1 << 20 };

/// The bits of the QoS among the flags. If both are set, a second byte follows, with the QoS and the lasting flags.
const QOS: u8 = 3;
/// Message flag: the sender does not have the receiver's routes.
const UNSYNCED: u8 = 1 << 3;
const RETAIN: u8 = 1 << 2;
/// The head ends with the sender.
const SENDER: u8 = 1 << 4;
/// The id of a blob stands in place of the payload.
const BLOB: u8 = 1 << 5;
const WILL: u8 = 1 << 6;
const DELAYED: u8 = 1 << 7;
/// No expiry.
const NEVER: u64 = u64::MAX;
/// Maximum size of a message frame, excluding strings, properties and payload.
const FORWARD_FIXED_BYTES: usize = 84;

/// Why a node did not accept a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardError {
    /// A port returned this error.
    Port(PortError),
    /// The group has no member on that node any more.
    NoMember,
}

impl ForwardError {
    const fn code(self) -> u8 {
        match self {
            Self::Port(PortError::QuotaExceeded) => 1,
            Self::Port(PortError::NotOwner) => 2,
            Self::Port(PortError::Unavailable) => 3,
            Self::NoMember | Self::Port(PortError::Declined(Standing::Gone)) => 4,
            // The following codes are sent only in reply to an [`OFFER`].
            Self::Port(PortError::Declined(Standing::Ready | Standing::Busy | Standing::Silent)) => 5,
            Self::Port(PortError::Declined(Standing::Away)) => 6,
            Self::Port(PortError::Declined(Standing::Full)) => 7,
        }
    }

    const fn of(code: u8) -> Self {
        match code {
            1 => Self::Port(PortError::QuotaExceeded),
            2 => Self::Port(PortError::NotOwner),
            4 => Self::NoMember,
            5 => Self::Port(PortError::Declined(Standing::Busy)),
            6 => Self::Port(PortError::Declined(Standing::Away)),
            7 => Self::Port(PortError::Declined(Standing::Full)),
            // Includes unknown codes from newer versions.
            _ => Self::Port(PortError::Unavailable),
        }
    }
}

/// A message on its way to another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forward<'a> {
    /// The request number for the reply; 0 if no reply is wanted.
    pub(super) publish: u64,
    /// Tenant.
    pub(super) tenant: &'a str,
    /// The sender does not have the receiver's routes.
    pub(super) unsynced: bool,
    /// For one member of this group: filter without prefix, name, ordered.
    pub(super) group: Option<(&'a str, &'a str, bool)>,
    /// The origin of a QoS 2 publish that may be retried. Its group is not encoded here, but in `group`.
    pub(super) origin: Option<Origin>,
    /// The message.
    pub(super) message: MessageView<'a>,
    /// The blob of a decoded message. Its view cannot own one.
    pub(super) blob: Option<&'a [u8; BlobId::BYTES]>,
}

/// A frame.
#[derive(Debug)]
pub(super) enum Frame<'a> {
    /// A leading fragment of the next [`Frame::Service`].
    ServicePart(&'a [u8]),
    /// From services to services.
    Service { tenant: &'a str, bytes: &'a [u8] },
    /// A message.
    Deliver(Forward<'a>),
    /// A message for a group member whose standing is `worst` or better. If there is none, the message is refused so
    /// that the sender can try another node.
    Offer { forward: Forward<'a>, worst: Standing },
    /// A message for the persistent sessions of these ranges (two bytes each) alone. Without ranges, it is for the
    /// subscribers that have no inbox.
    ForRanges { forward: Forward<'a>, ranges: &'a [[u8; 2]] },
    /// The payload of a message that otherwise equals [`Last::forward`].
    DeliverMore(&'a [u8]),
    /// The sender has accepted these publishes of the receiver.
    Taken(&'a [[u8; 8]]),
    /// These ranges (two bytes each) have recorded the origin of the publish, and so have connections if `live` is set.
    /// Precedes the reply.
    Noted { publish: u64, live: bool, ranges: &'a [[u8; 2]] },
    /// Delete the connections' deduplication records of these publishes. `publish` is the request number.
    Forget { publish: u64, over: Over },
    /// Which groups have this publish? Answered by [`Frame::Found`].
    Inquire { publish: u64, inquiry: Inquiry },
    /// The groups that have the publish.
    Found { publish: u64, groups: &'a [[u8; 8]] },
    /// Reply when the earlier messages of this publisher have reached their receivers.
    Barrier { publish: u64, publisher: PublisherKey },
    /// The sender has routed messages without the receiver, the last one `at`. Both times are by its own clock.
    Gap { at: Instant, sent_at: Instant },
    /// Requests the wall-clock time. Answered by [`Frame::Date`].
    AskDate { asked_at: Instant },
    /// The sender's wall-clock time, with the timestamp of the request.
    Date { asked_at: Instant, date: Instant },
    /// With `is_behind`, precedes the reply: the publish must wait for a slow receiver. Without, that wait is over.
    Paced { publish: u64, is_behind: bool },
    /// Precedes the reply: the fan-out of the publish makes progress.
    Progress { publish: u64 },
    /// Precedes the reply: the sender has lost this range, which may not have the message.
    Missed { publish: u64, range: RangeIdx },
    /// The publish was not accepted.
    Refused { publish: u64, refusal: ForwardError },
}

fn frame(kind: u8, bytes: usize, batch: &mut Blocks, write: impl FnOnce(&mut BytesMut)) {
    batch.put(1 + bytes, |block| {
        block.put_u8(kind);
        write(block);
    });
}

fn put_numbers(kind: u8, numbers: &[u64], batch: &mut Blocks) {
    frame(kind, size_of_val(numbers), batch, |block| numbers.iter().for_each(|&number| block.put_u64_le(number)));
}

/// Size of a string's length prefix.
const TEXT_BYTES: usize = 2;

fn put_text(text: &str, block: &mut BytesMut) {
    block.put_u16_le(u16::try_from(text.len()).expect("names and filters have a two-byte length"));
    block.put_slice(text.as_bytes());
}

fn put_bytes(bytes: &[u8], block: &mut BytesMut) {
    block.put_u32_le(u32::try_from(bytes.len()).expect("they fit a packet"));
    block.put_slice(bytes);
}

/// Appends a service message. `tenant` is empty if it concerns no tenant.
pub(super) fn put_service(tenant: &str, mut bytes: &[u8], batch: &mut Blocks) {
    while let Some((part, rest)) = bytes.split_at_checked(SERVICE_PART_BYTES).filter(|(_, rest)| !rest.is_empty()) {
        frame(SERVICE_PART, part.len(), batch, |block| block.put_slice(part));
        bytes = rest;
    }
    put_whole_service(tenant, bytes, batch);
}

/// Appends a [`Frame::Service`], whatever its size.
pub(super) fn put_whole_service(tenant: &str, bytes: &[u8], batch: &mut Blocks) {
    frame(SERVICE, TEXT_BYTES + tenant.len() + bytes.len(), batch, |block| {
        put_text(tenant, block);
        block.put_slice(bytes);
    });
}

/// The sender's copy of the last reusable head on a path.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sent {
    publisher: u64,
    flags: [u8; 2],
    tenant: String,
    topic: String,
    properties: Vec<u8>,
}

impl Sent {
    /// Allocated bytes.
    pub(super) const fn capacity(&self) -> usize {
        self.tenant.capacity() + self.topic.capacity() + self.properties.capacity()
    }

    /// Whether `forward` has this head. The initial value matches nothing, because topics are never empty.
    fn is_of(&self, forward: &Forward<'_>) -> bool {
        let message = &forward.message;
        self.publisher == message.publisher.0
            && self.flags == flags(forward)
            && self.topic == message.topic
            && self.tenant == forward.tenant
            && self.properties.len() == message.properties.len()
            && (self.properties.is_empty() || self.properties == message.properties)
    }

    fn note(&mut self, forward: &Forward<'_>) {
        (self.publisher, self.flags) = (forward.message.publisher.0, flags(forward));
        forward.tenant.clone_into(&mut self.tenant);
        forward.message.topic.clone_into(&mut self.topic);
        forward.message.properties.clone_into(&mut self.properties);
    }
}

/// Appends a message. `last` is the head that the receiver keeps.
pub(super) fn put_forward(forward: &Forward<'_>, now: Instant, batch: &mut Blocks, last: &mut Sent) {
    let message = &forward.message;
    let kind = match (forward.group, forward.origin) {
        (Some(_), None) => DELIVER_SHARED,
        (Some(_), Some(_)) => DELIVER_SHARED_ONCE,
        (None, Some(_)) => DELIVER_ONCE,
        (None, None) if has_reusable_head(forward) => {
            if last.is_of(forward) {
                return frame(DELIVER_MORE, message.payload.len(), batch, |block| block.put_slice(message.payload));
            }
            last.note(forward);
            DELIVER
        }
        (None, None) => DELIVER,
    };
    frame(kind, forward_bytes(forward), batch, |block| {
        put_message(forward, now, block);
    });
}

/// An upper bound on the size of a message's frame.
fn forward_bytes(forward: &Forward<'_>) -> usize {
    let message = &forward.message;
    let variable = forward.tenant.len() + message.topic.len() + message.properties.len() + message.sender.len();
    let variable = variable + message.blob.map_or(message.payload.len(), |_| BlobId::BYTES);
    FORWARD_FIXED_BYTES + variable + forward.group.map_or(0, |(filter, name, _)| filter.len() + name.len())
}

/// The standings that an offer can name, indexed by their code.
const STANDINGS: [Standing; 4] = [Standing::Ready, Standing::Busy, Standing::Away, Standing::Full];

/// Appends a [`Frame::Offer`].
pub(super) fn put_offer(forward: &Forward<'_>, worst: Standing, now: Instant, batch: &mut Blocks) {
    let kind = if forward.origin.is_some() { DELIVER_SHARED_ONCE } else { DELIVER_SHARED };
    // `Silent` has no code, so that older nodes understand every offer. The next code admits it, and the other node
    // still chooses its best member.
    let code = STANDINGS.iter().take_while(|&&standing| standing < worst).count();
    frame(OFFER, 2 + forward_bytes(forward), batch, |block| {
        block.put_u8(code as u8);
        block.put_u8(kind);
        put_message(forward, now, block);
    });
}

/// Appends a [`Frame::ForRanges`]. The message has no group.
pub(super) fn put_for_ranges(forward: &Forward<'_>, ranges: &[RangeIdx], now: Instant, batch: &mut Blocks) {
    let kind = if forward.origin.is_some() { DELIVER_TO_RANGES_ONCE } else { DELIVER_TO_RANGES };
    frame(kind, size_of::<u16>() + size_of_val(ranges) + forward_bytes(forward), batch, |block| {
        block.put_u16_le(u16::try_from(ranges.len()).expect("ranges are numbered with two bytes"));
        ranges.iter().for_each(|range| block.put_u16_le(range.0));
        put_message(forward, now, block);
    });
}

/// Whether later messages can reuse this message's head: it has no request number, expiry, sender or blob.
const fn has_reusable_head(forward: &Forward<'_>) -> bool {
    forward.publish == 0
        && forward.message.expiry_at.is_none()
        && forward.message.sender.is_empty()
        && forward.message.blob.is_none()
        && forward.blob.is_none()
}

/// QoS and flags of a message, and its lasting flags.
fn flags(forward: &Forward<'_>) -> [u8; 2] {
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    let MessageView { qos, retain, sender, blob, flags, .. } = forward.message;
    let first = qos as u8
        | flag(retain, RETAIN)
        | flag(forward.unsynced, UNSYNCED)
        | flag(!sender.is_empty(), SENDER)
        | flag(blob.is_some(), BLOB)
        | flag(flags.has(Flags::WILL), WILL)
        | flag(flags.has(Flags::DELAYED), DELAYED);
    [first, flags.lasting_bits()]
}

fn put_message(forward: &Forward<'_>, now: Instant, block: &mut BytesMut) {
    let message = &forward.message;
    block.put_u64_le(forward.publish);
    put_text(forward.tenant, block);
    if let Some((filter, name, ordered)) = forward.group {
        put_text(filter, block);
        put_text(name, block);
        block.put_u8(ordered.into());
    }
    if let Some(origin) = &forward.origin {
        put_origin(origin, block);
    }
    match flags(forward) {
        [first, 0] => block.put_u8(first),
        [first, lasting] => block.put_slice(&[first | QOS, lasting | first & QOS]),
    }
    let left = message.expiry_at.map(|at| u64::try_from(at.since(now).as_micros()).unwrap_or(NEVER));
    block.put_u64_le(left.unwrap_or(NEVER));
    block.put_u64_le(message.publisher.0);
    put_text(message.topic, block);
    put_bytes(message.properties, block);
    if !message.sender.is_empty() {
        put_bytes(message.sender, block);
    }
    match message.blob {
        Some(blob) => block.put_slice(&blob.id().encode()),
        None => block.put_slice(message.payload),
    }
}

/// Appends a [`Frame::Taken`].
pub(super) fn put_taken(publishes: &[u64], batch: &mut Blocks) {
    put_numbers(TAKEN, publishes, batch);
}

/// Appends a [`Frame::Forget`].
pub(super) fn put_forget(publish: u64, over: &Over, batch: &mut Blocks) {
    frame(FORGET, FORWARD_FIXED_BYTES + size_of_val(&*over.others), batch, |block| {
        block.put_u64_le(publish);
        put_origin(&over.origin, block);
        block.put_u8(over.in_doubt.into());
        over.others.iter().for_each(|&packet_id| block.put_u16_le(packet_id));
    });
}

/// Appends a [`Frame::Noted`].
pub(super) fn put_noted(publish: u64, live: bool, ranges: &[RangeIdx], batch: &mut Blocks) {
    frame(NOTED, size_of::<u64>() + 1 + size_of_val(ranges), batch, |block| {
        block.put_u64_le(publish);
        block.put_u8(live.into());
        ranges.iter().for_each(|range| block.put_u16_le(range.0));
    });
}

/// Appends a [`Frame::Inquire`].
pub(super) fn put_inquire(publish: u64, inquiry: &Inquiry, batch: &mut Blocks) {
    frame(INQUIRE, FORWARD_FIXED_BYTES, batch, |block| {
        block.put_u64_le(publish);
        put_origin(&inquiry.origin, block);
        block.put_u64_le(inquiry.content);
    });
}

/// Appends a [`Frame::Barrier`].
pub(super) fn put_barrier(publish: u64, publisher: PublisherKey, batch: &mut Blocks) {
    put_numbers(BARRIER, &[publish, publisher.0], batch);
}

/// Appends a [`Frame::Found`].
pub(super) fn put_found(publish: u64, groups: &[u64], batch: &mut Blocks) {
    frame(FOUND, size_of::<u64>() + size_of_val(groups), batch, |block| {
        block.put_u64_le(publish);
        groups.iter().for_each(|&group| block.put_u64_le(group));
    });
}

/// Appends a [`Frame::Refused`].
pub(super) fn put_refused(publish: u64, refusal: ForwardError, batch: &mut Blocks) {
    frame(REFUSED, size_of::<u64>() + 1, batch, |block| {
        block.put_u64_le(publish);
        block.put_u8(refusal.code());
    });
}

/// Appends a [`Frame::Paced`].
pub(super) fn put_paced(publish: u64, is_behind: bool, batch: &mut Blocks) {
    frame(PACED, size_of::<u64>() + 1, batch, |block| {
        block.put_u64_le(publish);
        block.put_u8(is_behind.into());
    });
}

/// Appends a [`Frame::Progress`].
pub(super) fn put_progress(publish: u64, batch: &mut Blocks) {
    put_numbers(PROGRESS, &[publish], batch);
}

/// Appends a [`Frame::Missed`].
pub(super) fn put_missed(publish: u64, range: RangeIdx, batch: &mut Blocks) {
    frame(MISSED, size_of::<u64>() + size_of_val(&range), batch, |block| {
        block.put_u64_le(publish);
        block.put_u16_le(range.0);
    });
}

/// Appends a [`Frame::AskDate`].
pub(super) fn put_ask_date(asked_at: Instant, batch: &mut Blocks) {
    put_numbers(ASK_DATE, &[asked_at.as_micros()], batch);
}

/// Appends a [`Frame::Date`].
pub(super) fn put_date(asked_at: Instant, date: Instant, batch: &mut Blocks) {
    put_numbers(DATE, &[asked_at.as_micros(), date.as_micros()], batch);
}

/// Appends a [`Frame::Gap`].
pub(super) fn put_gap(at: Instant, sent_at: Instant, batch: &mut Blocks) {
    put_numbers(GAP, &[at.as_micros(), sent_at.as_micros()], batch);
}

/// Omits the group, which the frame names separately.
fn put_origin(origin: &Origin, block: &mut BytesMut) {
    let Origin { inbox: (range, slot), epoch, packet_id, nth, group: _, attempt } = origin;
    block.put_u16_le(range.0);
    block.put_u32_le(slot.index);
    block.put_u32_le(slot.generation);
    block.put_u64_le(*epoch);
    block.put_u16_le(*packet_id);
    block.put_u64_le(*nth);
    block.put_u64_le(*attempt);
}

#[cfg(test)]
mod tests;
