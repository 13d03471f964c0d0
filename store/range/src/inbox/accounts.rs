//! State shared by all inboxes of a table: their totals, and the changes to their stored records.
//!
//! The records of a range, in the order of their keys:
//!
//! | key | value |
//! |---|---|
//! | [reference](bifro_core::changes) | the blob of a message or a chunk |
//! | counter | generation of the newest session |
//! | message, number | a message that several sessions have queued, or that has a blob: it is [shared](super::shared) |
//! | session, slot | client, epoch, expiry, will, messages in flight at the detach, the [`trailer`] |
//! | subscription, slot, subscription | filter and options |
//! | queued, slot, sequence | delivery options; the message itself, if no other session has it |
//! | received, slot, packet id | a QoS 2 publish of the session's client, not released |
//! | held, slot, sequence | PUBREC has arrived for that message, or its ended session has offered it to its group |
//! | given, slot, packet id, group | the process about to deliver to a member without an inbox ([`Given`]) |
//! | origin, publisher slot, packet id | epoch and number of a QoS 2 publish stored here ([`Origin`]) |
//! | origin, number, 0 | for a numbered message: the process about to deliver it, or 0 if it is stored here; the date |
//! | origin, as these, [`REFUSED`] | a QoS 2 publish that was refused here |
//! | partition, slot | the bound, the reader's epoch and the positions of a queue's partition |
//! | lookups, slot | retained messages that the session is still owed; only during a [transfer](super::transfer) |
//! | transferred, slot, sequence | a queued message of QoS 0; only during a transfer |
//! | chunk, slot, log, number | entries of that partition; not loaded |
//!
//! The [summaries](super::summaries) of the queues and the [delayed messages](super::delayed) come last.

use super::allowance::Allowance;
use super::paging::Fetches;
use super::queue::{Queued, Resident, Stored};
use super::queued_record::write_queued;
use super::session::{Inbox, Presence, Terms};
use super::shared::{HAS_BLOB, Readers, SharedMessages};
use super::subscriptions::Subscription;
use super::summaries::Summaries;
use super::table::Totals;
use super::trailer;
use crate::record::{Writer, write_client, write_message};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::{Changes, RecordError};
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::message::{Message, QoS};
use bifro_core::origins::{Note, OriginKey, Origins, REFUSED, Seen, note_of, origin_key};
use bifro_core::ports::{FutureWill, Given, Origin, SubOptions};
use bifro_core::span::Span;
use bifro_core::time::{Calendar, Instant};
use bifro_core::timing::NUMBERS_KEPT_FOR;
use core::ops::Range;
use core::time::Duration;
use smallvec::SmallVec;

/// First byte of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Counter = 1,
    Message = 2,
    Session = 3,
    Subscription = 4,
    Queued = 5,
    Received = 6,
    Held = 7,
    Origin = 8,
    Given = 9,
    Partition = 10,
    Lookups = 11,
    Transferred = 12,
    Chunk = 255,
}

impl Kind {
    /// Those that are loaded.
    const ALL: [Self; 12] = [
        Self::Counter,
        Self::Message,
        Self::Session,
        Self::Subscription,
        Self::Queued,
        Self::Received,
        Self::Held,
        Self::Origin,
        Self::Given,
        Self::Partition,
        Self::Lookups,
        Self::Transferred,
    ];

    /// All keys of this kind.
    pub(super) fn keys(self) -> Span {
        Span::new(&[self as u8], &[self as u8 + 1])
    }

    /// # Errors
    /// If `byte` is not a known kind.
    pub(super) fn of(byte: u8) -> Result<Self, RecordError> {
        let found = Self::ALL.into_iter().find(|kind| *kind as u8 == byte);
        found.ok_or(RecordError::Value("kind of key"))
    }
}

/// The keys of sessions and subscriptions. They are most of a range's records, and unlike queues they rarely change.
pub const SESSION_KEYS: Range<&[u8]> = &[Kind::Session as u8]..&[Kind::Queued as u8];

pub(super) type Key = SmallVec<u8, 24>;

/// Builds a record's key from its kind and numbers. Numbers are big-endian, so that keys sort numerically.
pub(super) fn key(kind: Kind, of: Option<Slot>, last: &[u8]) -> Key {
    let mut key = Key::new();
    key.push(kind as u8);
    if let Some(slot) = of {
        key.extend_from_slice_copy(&slot.index.to_be_bytes());
        key.extend_from_slice_copy(&slot.generation.to_be_bytes());
    }
    key.extend_from_slice_copy(last);
    key
}

/// The keys of a session's queued messages with these sequence numbers.
pub fn queued_keys(of: Slot, seqs: Range<InboxSeq>) -> Span {
    let [from, to] = [seqs.start, seqs.end].map(|seq| key(Kind::Queued, Some(of), &seq.0.to_be_bytes()));
    Span::new(&from, &to)
}

/// The sequence number in the key of a queued message.
///
/// # Errors
/// If it is not the key of a message queued for this session.
pub(super) fn place_of_queued(of: Slot, key: &[u8]) -> Result<InboxSeq, RecordError> {
    let place = key.strip_prefix(&*self::key(Kind::Queued, Some(of), &[])).and_then(|place| place.try_into().ok());
    place.map(|place| InboxSeq(u64::from_be_bytes(place))).ok_or(RecordError::Value("key of a queued message"))
}

/// The totals and pending record changes of a table.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    pub(super) range: RangeIdx,
    /// Converts between monotonic time and the dates in records.
    pub(super) calendar: Calendar,
    pub(super) totals: Totals,
    /// `None` if the table is not durable.
    pub(super) changes: Option<Changes>,
    pub(super) shared: SharedMessages,
    pub(super) summaries: Summaries,
    pub(super) fetches: Fetches,
    pub(super) allowance: Allowance,
    /// QoS 2 publishes that are in these inboxes and may be repeated.
    pub(super) origins: Origins,
}

impl Accounts {
    pub(super) const fn is_durable(&self) -> bool {
        self.changes.is_some()
    }

    pub(super) fn put_counter(&mut self, generation: u32) {
        let Some(changes) = &mut self.changes else { return };
        changes.put(&key(Kind::Counter, None, &[]), false, |out| Writer::begin(out).u32(generation));
    }

    pub(super) fn put_session(&mut self, inbox: &Inbox) {
        let Some(changes) = &mut self.changes else { return };
        changes.put(&key(Kind::Session, Some(inbox.slot), &[]), false, |out| {
            let mut writer = Writer::dated(out, self.calendar);
            if inbox.is_apart {
                write_client(&mut writer, &inbox.client.entered_as(&inbox.id()));
            } else {
                write_client(&mut writer, &inbox.client);
            }
            writer.u64(inbox.epoch);
            write_presence(&mut writer, &inbox.presence);
            let trailer = trailer::entries(inbox);
            writer.count(inbox.activity.in_flight.len() + trailer.len());
            for (packet_id, _, seq) in inbox.activity.in_flight.iter().copied().chain(trailer) {
                writer.u16(packet_id.get());
                writer.u64(seq.0);
            }
        });
    }

    pub(super) fn delete_session(&mut self, slot: Slot) {
        self.delete(&key(Kind::Session, Some(slot), &[]));
    }

    pub(super) fn put_subscription(&mut self, slot: Slot, place: u32, subscription: &Subscription, is_owed: bool) {
        let Some(changes) = &mut self.changes else { return };
        changes.put(&key(Kind::Subscription, Some(slot), &place.to_be_bytes()), false, |out| {
            let mut writer = Writer::begin(out);
            writer.bytes(subscription.full.as_bytes());
            write_options(&mut writer, &subscription.options, is_owed);
        });
    }

    pub(super) fn delete_subscription(&mut self, slot: Slot, place: u32) {
        self.delete(&key(Kind::Subscription, Some(slot), &place.to_be_bytes()));
    }

    /// Decides where to store a message that `receivers` sessions are about to queue. Writes a shared record if needed.
    pub(super) fn place_message(&mut self, message: &Arc<Message>, receivers: usize) -> Stored {
        let Some(changes) = &mut self.changes else { return Stored::Nowhere };
        if receivers == 0 || receivers == 1 && message.blob().is_none() {
            return Stored::Inline;
        }
        self.shared.last += 1;
        let number = self.shared.last | message.blob().map_or(0, |_| HAS_BLOB);
        let key = key(Kind::Message, None, &number.to_be_bytes());
        changes.put(&key, true, |out| write_message(&mut Writer::dated(out, self.calendar), &message.unloaded()));
        if let Some(blob) = message.blob() {
            changes.put_reference(&key, true, blob.id());
            changes.require(blob);
        }
        self.shared.restore(number, 0);
        Stored::Shared(number)
    }

    /// Counts the sessions that have a message, if it is shared.
    #[inline]
    pub(super) fn count_readers(&mut self, stored: Stored, by: Readers) {
        if let (Stored::Shared(number), Some(changes)) = (stored, &mut self.changes) {
            self.shared.count(number, by, self.fetches.last(), changes);
        }
    }

    /// Deletes a shared message if no session has queued it after all.
    pub(super) fn release_place(&mut self, stored: Stored) {
        if stored.shared_number().is_some_and(|number| self.shared.readers(number) == Some(Readers::NONE)) {
            self.count_readers(stored, Readers::NONE);
        }
    }

    /// Writes the record of a message that stays in memory.
    pub(super) fn put_queued(&mut self, slot: Slot, seq: InboxSeq, queued: &Queued) {
        self.put_message(&key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()), &queued.resident, queued.stored);
        self.count_readers(queued.stored, Readers::new(1, 0));
    }

    pub(super) fn put_paged_out(&mut self, slot: Slot, seq: InboxSeq, resident: &Resident, stored: Stored) {
        self.put_message(&key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()), resident, stored);
        self.count_readers(stored, Readers::new(0, 1));
    }

    pub(super) fn put_message(&mut self, key: &[u8], resident: &Resident, stored: Stored) {
        let Some(changes) = &mut self.changes else { return };
        if stored == Stored::Inline {
            changes.reserve(resident.message.message.own_bytes());
        }
        // Each transfer writes a QoS 0 message again.
        let is_fresh = is_kept(resident.message.qos);
        changes.put(key, is_fresh, |out| write_queued(&mut Writer::dated(out, self.calendar), resident, stored));
    }

    pub(super) fn delete_queued(&mut self, slot: Slot, seq: InboxSeq, queued: &Queued) {
        let Some(changes) = self.changes.as_mut().filter(|_| queued.stored != Stored::Nowhere) else { return };
        changes.delete(&key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()));
        if queued.held {
            changes.delete(&key(Kind::Held, Some(slot), &seq.0.to_be_bytes()));
        }
        self.count_readers(queued.stored, Readers::new(-1, 0));
    }

    pub(super) fn delete_paged_out(&mut self, slot: Slot, seq: InboxSeq, stored: Stored) {
        self.delete(&key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()));
        self.count_readers(stored, Readers::new(0, -1));
    }

    pub(super) fn put_held(&mut self, slot: Slot, seq: InboxSeq) {
        self.put_empty(&key(Kind::Held, Some(slot), &seq.0.to_be_bytes()));
    }

    pub(super) fn put_received(&mut self, slot: Slot, packet_id: u16) {
        self.put_empty(&key(Kind::Received, Some(slot), &packet_id.to_be_bytes()));
    }

    pub(super) fn delete_received(&mut self, slot: Slot, packet_id: u16) {
        self.delete(&key(Kind::Received, Some(slot), &packet_id.to_be_bytes()));
    }

    pub(super) fn put_given(&mut self, slot: Slot, packet_id: u16, given: Given) {
        let Some(changes) = &mut self.changes else { return };
        changes.put(&key_of_given(slot, packet_id, given.group), false, |out| Writer::begin(out).u64(given.nonce));
    }

    pub(super) fn delete_given(&mut self, slot: Slot, packet_id: u16, group: u64) {
        self.delete(&key_of_given(slot, packet_id, group));
    }

    /// Whether a publish is stored here, or comes too late.
    pub(super) fn seen(&self, origin: &Origin) -> Seen {
        self.origins.seen(origin, |_, ()| self.giver(origin).is_none())
    }

    /// The process that was about to give a numbered message to a member without an inbox.
    pub(super) fn giver(&self, origin: &Origin) -> Option<u64> {
        Some(self.origins.note(origin_key(origin))?.epoch).filter(|nonce| origin.is_numbered() && *nonce != 0)
    }

    /// Deletes the notes that the senders of numbered messages have left behind long ago.
    pub(super) fn forget_old_numbers(&mut self, now: Instant) {
        let Some(changes) = &mut self.changes else { return };
        for (of @ (_, _, packet_id, _), note) in self.origins.noted() {
            if packet_id == 0 && self.calendar.date(now).since(Instant::from_micros(note.nth)) > NUMBERS_KEPT_FOR {
                self.origins.remove(of, note);
                changes.delete(&key_of_origin(of));
            }
        }
    }

    /// Notes that a publish is stored here. For a numbered message it can note its [`Self::giver`] instead.
    pub(super) fn put_origin(&mut self, now: Instant, origin: &Origin, giver: Option<u64>) {
        let Some(changes) = &mut self.changes else { return };
        let dated = Note { epoch: giver.unwrap_or(0), nth: self.calendar.date(now).as_micros() };
        let (of, note) = (origin_key(origin), if origin.is_numbered() { dated } else { note_of(origin) });
        self.origins.put(of, note, ());
        changes.put(&key_of_origin(of), false, |out| {
            let mut writer = Writer::begin(out);
            writer.u64(note.epoch);
            writer.u64(note.nth);
        });
    }

    /// Notes that a publish is refused. The answer can get lost while later publishes are stored, and a retry must not
    /// land behind them. The copy for a group needs no note, because it goes to another member.
    pub(super) fn put_refusal(&mut self, now: Instant, origin: &Origin) {
        if origin.group == 0 {
            self.put_origin(now, &Origin { group: REFUSED, ..*origin }, None);
        }
    }

    /// Whether a publish is a retry of a refused one. A repetition by the client is none.
    pub(super) fn has_refused(&self, origin: &Origin) -> bool {
        let note = self.origins.note(origin_key(&Origin { group: REFUSED, ..*origin }));
        origin.group == 0 && note.is_some_and(|note| origin.is_numbered() || note == note_of(origin))
    }

    pub(super) fn forget_origin(&mut self, now: Instant, origin: &Origin, in_doubt: bool) {
        let forgotten = self.origins.forget(now, origin, in_doubt);
        let Some(changes) = &mut self.changes else { return };
        forgotten.into_iter().for_each(|of| changes.delete(&key_of_origin(of)));
    }

    /// The groups that a publish was stored for.
    ///
    /// Also puts and deletes an origin with a group that does not exist. The answer waits for that write to commit,
    /// which proves that this node is still the leader.
    pub(super) fn inquire(&mut self, now: Instant, origin: &Origin) -> Vec<u64> {
        let barrier = key_of_origin((origin.inbox.0.0, origin.inbox.1, 0, u64::MAX));
        self.put_empty(&barrier);
        self.delete(&barrier);
        let mut groups = self.origins.inquire(now, origin, |()| true);
        groups.retain(|group| *group != REFUSED);
        groups
    }

    pub(super) fn delete(&mut self, key: &[u8]) {
        if let Some(changes) = &mut self.changes {
            changes.delete(key);
        }
    }

    fn put_empty(&mut self, key: &[u8]) {
        if let Some(changes) = &mut self.changes {
            changes.put(key, false, |out| {
                Writer::begin(out);
            });
        }
    }
}

fn key_of_given(slot: Slot, packet_id: u16, group: u64) -> Key {
    let mut key = key(Kind::Given, Some(slot), &packet_id.to_be_bytes());
    key.extend_from_slice_copy(&group.to_be_bytes());
    key
}

fn key_of_origin((range, slot, packet_id, group): OriginKey) -> Key {
    let ([a, b], [c, d]) = (range.to_be_bytes(), packet_id.to_be_bytes());
    let [e, f, g, h, i, j, k, l] = group.to_be_bytes();
    let rest = [a, b, c, d, e, f, g, h, i, j, k, l];
    key(Kind::Origin, Some(slot), if group == 0 { &rest[..4] } else { &rest })
}

fn write_presence(writer: &mut Writer<'_>, presence: &Presence) {
    let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    match presence {
        Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => {
            let Terms { expiry_s, will, .. } = &**terms;
            writer.u8(0);
            writer.u32(*expiry_s);
            writer.u8(u8::from(will.is_some()));
            if let Some(FutureWill { delay, expiry, message }) = will {
                writer.u64(micros(*delay));
                writer.u8(u8::from(expiry.is_some()));
                writer.u64(expiry.map_or(0, micros));
                write_message(writer, message);
            }
        }
        Presence::Detached { expires_at, will } => {
            writer.u8(1);
            writer.maybe_instant(*expires_at);
            writer.u8(u8::from(will.is_some()));
            if let Some((at, message)) = will {
                writer.instant(*at);
                write_message(writer, message);
            }
        }
    }
}

fn write_options(writer: &mut Writer<'_>, options: &SubOptions, is_owed: bool) {
    let SubOptions { qos, no_local, retain_as_published, subscription_id, check_deliveries } = *options;
    writer.u8(qos as u8);
    writer.u8(u8::from(no_local)
        | u8::from(retain_as_published) << 1
        | u8::from(check_deliveries) << 2
        | u8::from(is_owed) << 3);
    writer.u32(subscription_id.map_or(0, core::num::NonZeroU32::get));
}

/// Whether a message of this QoS is written to disk.
pub(super) const fn is_kept(qos: QoS) -> bool {
    !matches!(qos, QoS::AtMostOnce)
}
