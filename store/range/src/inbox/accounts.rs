//! State shared by all inboxes of a table: their totals, and the changes to their stored records.
//!
//! The records of a range, in the order of their keys, which is the order in which they are loaded:
//!
//! | key | value |
//! |---|---|
//! | counter | generation of the newest session |
//! | message, number | a message that several sessions have queued |
//! | session, slot | client, epoch, expiry, will, messages in flight at the detach, the [`trailer`] |
//! | subscription, slot, subscription | filter and options |
//! | queued, slot, sequence | delivery options; the message itself, if no other session has it |
//! | received, slot, packet id | a QoS 2 publish of the session's client, not released |
//! | held, slot, sequence | PUBREC has arrived for that message, or its ended session has offered it to its group |
//! | given, slot, packet id, group | the process about to deliver to a member without an inbox ([`Given`]) |
//! | origin, publisher slot, packet id | epoch and number of a QoS 2 publish stored here ([`Origin`]) |
//! | origin, number, 0 | for a numbered message: the process about to deliver it, or 0 if it is stored here; the date |
//! | partition, slot | the bound, the reader's epoch and the positions of a queue's partition |
//! | lookups, slot | retained messages that the session is still owed; only during a [transfer](super::transfer) |
//! | chunk, slot, log, number | entries of that partition; not loaded |
//!
//! A message of QoS 0 has a record only during a transfer.

use super::queue::{Queued, Resident, SharedSources, Stored};
use super::session::{Inbox, Presence, Terms};
use super::subscriptions::Subscription;
use super::table::Totals;
use super::trailer;
use crate::changes::Changes;
use crate::dist::RouteFilter;
use crate::record::{RecordError, Writer, write_client, write_message};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::message::{Message, QoS};
use bifro_core::origins::{Note, OriginKey, Origins, Seen, note_of, origin_key};
use bifro_core::ports::{FutureWill, Given, Origin, SubOptions};
use bifro_core::time::{Calendar, Instant};
use bifro_core::timing::NUMBERS_KEPT_FOR;
use core::ops::Range;
use core::time::Duration;
use hashbrown::HashMap;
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
    Chunk = 255,
}

impl Kind {
    /// Those that are loaded.
    const ALL: [Self; 11] = [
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
    ];

    /// # Errors
    /// If `byte` is not a known kind.
    pub(super) fn of(byte: u8) -> Result<Self, RecordError> {
        let found = Self::ALL.into_iter().find(|kind| *kind as u8 == byte);
        found.ok_or(RecordError::Value("kind of key"))
    }
}

/// The keys of sessions and subscriptions. They are most of a range's records, and unlike queues they rarely change.
pub const SESSION_KEYS: Range<&[u8]> = &[Kind::Session as u8]..&[Kind::Queued as u8];

/// The records from this key on are not loaded into a table: they are the backlogs of queues.
pub const UNLOADED_KEYS: &[u8] = &[Kind::Chunk as u8];

pub(super) type Key = SmallVec<[u8; 24]>;

/// Builds a record's key from its kind and numbers. Numbers are big-endian, so that keys sort numerically.
pub(super) fn key(kind: Kind, of: Option<Slot>, last: &[u8]) -> Key {
    let mut key = Key::new();
    key.push(kind as u8);
    if let Some(slot) = of {
        key.extend_from_slice(&slot.index.to_be_bytes());
        key.extend_from_slice(&slot.generation.to_be_bytes());
    }
    key.extend_from_slice(last);
    key
}

/// The sequence number in the key of a queued message.
///
/// # Errors
/// If it is not the key of a message queued for this session.
pub(super) fn place_of_queued(of: Slot, key: &[u8]) -> Result<InboxSeq, RecordError> {
    let place = key.strip_prefix(&*self::key(Kind::Queued, Some(of), &[])).and_then(|place| place.try_into().ok());
    place.map(|place| InboxSeq(u64::from_be_bytes(place))).ok_or(RecordError::Value("key of a queued message"))
}

/// A message that several sessions have queued.
#[derive(Debug)]
pub(super) struct SharedMessage {
    /// The number of those sessions.
    pub(super) readers: u32,
    /// One copy stays in memory even while their queue entries are paged out.
    pub(super) message: Arc<Message>,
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
    /// Messages that several sessions have queued.
    pub(super) shared: HashMap<u64, SharedMessage>,
    pub(super) last_shared: u64,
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
        let Some(changes) = &mut self.changes else { return };
        changes.delete(&key(Kind::Session, Some(slot), &[]));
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
        let Some(changes) = &mut self.changes else { return };
        changes.delete(&key(Kind::Subscription, Some(slot), &place.to_be_bytes()));
    }

    /// Decides where to store a message that `receivers` sessions are about to queue. Writes a shared record if needed.
    pub(super) fn place_message(&mut self, message: &Arc<Message>, receivers: usize) -> Stored {
        let Some(changes) = &mut self.changes else { return Stored::Nowhere };
        if receivers <= 1 {
            return Stored::Inline;
        }
        self.last_shared += 1;
        let number = self.last_shared;
        changes.put(&key(Kind::Message, None, &number.to_be_bytes()), true, |out| {
            write_message(&mut Writer::dated(out, self.calendar), message);
        });
        self.share(number, message);
        Stored::Shared(number)
    }

    /// Registers a shared message, with no readers yet.
    pub(super) fn share(&mut self, number: u64, message: &Arc<Message>) {
        self.totals.resident_bytes += message.footprint_bytes() as u64;
        self.shared.insert(number, SharedMessage { readers: 0, message: message.clone() });
    }

    pub(super) fn shared_message(&self, number: u64) -> Option<Arc<Message>> {
        self.shared.get(&number).map(|shared| shared.message.clone())
    }

    /// Counts a session that has queued a shared message.
    pub(super) fn count_reader(&mut self, number: u64) {
        self.shared.get_mut(&number).expect("it was placed").readers += 1;
    }

    /// Deletes a shared message if no session has queued it after all.
    pub(super) fn release_place(&mut self, stored: Stored) {
        if let Stored::Shared(number) = stored
            && self.shared.get(&number).is_some_and(|shared| shared.readers == 0)
        {
            self.delete_message(number);
        }
    }

    fn delete_message(&mut self, number: u64) {
        if let Some(shared) = self.shared.remove(&number) {
            self.totals.resident_bytes -= shared.message.footprint_bytes() as u64;
        }
        if let Some(changes) = &mut self.changes {
            changes.delete(&key(Kind::Message, None, &number.to_be_bytes()));
        }
    }

    pub(super) fn put_queued(&mut self, slot: Slot, seq: InboxSeq, queued: &Queued) {
        if let Some(resident) = queued.resident.as_deref().filter(|_| queued.stored != Stored::Nowhere) {
            self.put_resident(slot, seq, resident, queued.stored);
        }
    }

    pub(super) fn put_resident(&mut self, slot: Slot, seq: InboxSeq, resident: &Resident, stored: Stored) {
        let Some(changes) = &mut self.changes else { return };
        if stored == Stored::Inline {
            changes.reserve(resident.message.message.footprint_bytes());
        }
        let key = key(Kind::Queued, Some(slot), &seq.0.to_be_bytes());
        // Each transfer writes a QoS 0 message again.
        let is_fresh = is_kept(resident.message.qos);
        changes.put(&key, is_fresh, |out| write_queued(&mut Writer::dated(out, self.calendar), resident, stored));
        if let Stored::Shared(number) = stored {
            self.count_reader(number);
        }
    }

    pub(super) fn delete_queued(&mut self, slot: Slot, seq: InboxSeq, queued: &Queued) {
        let Some(changes) = &mut self.changes else { return };
        if queued.stored == Stored::Nowhere {
            return;
        }
        changes.delete(&key(Kind::Queued, Some(slot), &seq.0.to_be_bytes()));
        if queued.held {
            changes.delete(&key(Kind::Held, Some(slot), &seq.0.to_be_bytes()));
        }
        if let Stored::Shared(number) = queued.stored {
            let shared = self.shared.get_mut(&number).expect("a queued message is counted");
            shared.readers -= 1;
            if shared.readers == 0 {
                self.delete_message(number);
            }
        }
    }

    pub(super) fn put_held(&mut self, slot: Slot, seq: InboxSeq) {
        self.put_empty(&key(Kind::Held, Some(slot), &seq.0.to_be_bytes()));
    }

    pub(super) fn put_received(&mut self, slot: Slot, packet_id: u16) {
        self.put_empty(&key(Kind::Received, Some(slot), &packet_id.to_be_bytes()));
    }

    pub(super) fn delete_received(&mut self, slot: Slot, packet_id: u16) {
        let Some(changes) = &mut self.changes else { return };
        changes.delete(&key(Kind::Received, Some(slot), &packet_id.to_be_bytes()));
    }

    pub(super) fn put_given(&mut self, slot: Slot, packet_id: u16, given: Given) {
        let Some(changes) = &mut self.changes else { return };
        changes.put(&key_of_given(slot, packet_id, given.group), false, |out| Writer::begin(out).u64(given.nonce));
    }

    pub(super) fn delete_given(&mut self, slot: Slot, packet_id: u16, group: u64) {
        let Some(changes) = &mut self.changes else { return };
        changes.delete(&key_of_given(slot, packet_id, group));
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
        if let Some(changes) = &mut self.changes {
            changes.delete(&barrier);
        }
        self.origins.inquire(now, origin, |()| true)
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
    key.extend_from_slice(&group.to_be_bytes());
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

fn write_queued(writer: &mut Writer<'_>, Resident { message, shared }: &Resident, stored: Stored) {
    let counts = [message.subscription_ids.len(), shared.len()];
    let is_plain = counts == [0, 0];
    let is_shared = matches!(stored, Stored::Shared(_));
    writer.u8(message.qos as u8);
    writer.u8(u8::from(message.retain)
        | u8::from(message.check_delivery) << 1
        | u8::from(is_shared) << 2
        | u8::from(is_plain) << 3);
    if !is_plain {
        writer.count(counts[0]);
        message.subscription_ids.iter().for_each(|id| writer.u32(id.get()));
        write_sources(writer, shared);
    }
    match stored {
        Stored::Shared(number) => writer.u64(number),
        Stored::Inline | Stored::Nowhere => write_message(writer, &message.message),
    }
}

fn write_sources(writer: &mut Writer<'_>, sources: &SharedSources) {
    writer.count(sources.len());
    for source in sources {
        let RouteFilter { filter, group } = &**source;
        writer.bytes(filter.as_bytes());
        writer.u8(u8::from(group.is_some()));
        if let Some(group) = group {
            writer.bytes(group.name.as_bytes());
            writer.u8(u8::from(group.ordered));
        }
    }
}

/// Whether a message of this QoS is written to disk.
pub(super) const fn is_kept(qos: QoS) -> bool {
    !matches!(qos, QoS::AtMostOnce)
}
