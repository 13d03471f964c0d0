//! The part of a [load](super::load) that rebuilds the queues.
//!
//! With valid [summaries](super::summaries), it reads only the messages that the last leader had in memory. Without,
//! it reads all, pages out those that cannot be in flight, and counts them.

use super::accounts::{Kind, key, queued_keys};
use super::paged_out::PagedOut;
use super::queue::Stored;
use super::queued_bytes;
use super::queued_record::Envelope;
use super::session::{Inbox, Presence};
use super::shared::{HAS_BLOB, Readers};
use super::summaries::{READERS, Summary, key_of, key_of_readers};
use super::table::InboxTable;
use crate::record::Reader;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::message::Message;
use bifro_core::span::Span;
use bifro_core::time::Instant;
use hashbrown::HashMap;

const NO_MESSAGE: RecordError = RecordError::Value("number of a message");

/// What the summaries need to know of a shared message.
#[derive(Debug)]
struct Measured {
    bytes: u64,
    expiry_at: Option<Instant>,
    paged_out: i32,
}

/// A message that stays in memory. A shared one has no payload yet.
type Kept = (Slot, InboxSeq, Envelope, Option<Arc<Message>>);

#[derive(Debug, Default)]
pub(super) struct QueueLoader {
    pub(super) summaries: BTreeMap<Slot, (Summary, PagedOut)>,
    pub(super) held: BTreeSet<(Slot, InboxSeq)>,
    /// The records of readers that have been read.
    pub(super) readers: HashMap<u64, i32>,
    /// All shared messages. `None` with valid summaries.
    measured: Option<BTreeMap<u64, Measured>>,
    /// The shared messages of `kept`. `None` until they are asked for.
    payloads: Option<HashMap<u64, Arc<Message>>>,
    kept: Vec<Kept>,
    pub(super) has_paged_out: bool,
    /// The session of the last message, and how many it has so far.
    last: Option<(Slot, usize)>,
}

impl QueueLoader {
    /// Takes the summaries for true. Returns the keys of the messages that they do not cover.
    pub(super) fn trust_summaries(&mut self, table: &mut InboxTable) -> Result<Vec<Span>, RecordError> {
        for (slot, (summary, paged_out)) in core::mem::take(&mut self.summaries) {
            let inbox = table.inboxes.occupant_mut(slot).ok_or(RecordError::Value("session"))?;
            inbox.activity.to_mut().summary = Some(summary);
            inbox.queue.restore_paged_out(paged_out);
            table.accounts.summaries.count += 1;
        }
        // A span goes on over sessions without messages, so that it takes few seeks.
        let (mut spans, mut can_extend) = (Vec::<Span>::new(), false);
        for inbox in table.inboxes.iter() {
            let paged_out = inbox.queue.paged_out();
            if was_attached(inbox) || inbox.activity.summary.is_some_and(|summary| summary != Summary::Whole) {
                let front = queued_keys(inbox.slot, InboxSeq(0)..paged_out.first().unwrap_or(InboxSeq(u64::MAX)));
                match spans.last_mut().filter(|_| can_extend) {
                    Some(span) => span.to = front.to,
                    None => spans.push(front),
                }
                let holes = paged_out.holes.iter().filter(|hole| **hole >= paged_out.from);
                spans.extend(holes.map(|hole| Span::only(&key(Kind::Queued, Some(inbox.slot), &hole.0.to_be_bytes()))));
                can_extend = true;
            }
            can_extend &= paged_out.first().is_none();
        }
        Ok(spans)
    }

    /// Has the summaries written again. Returns the keys of all messages and their readers.
    pub(super) fn distrust_summaries(&mut self, table: &mut InboxTable) -> Vec<Span> {
        table.accounts.summaries.changed.extend(core::mem::take(&mut self.summaries).into_keys());
        self.measured = Some(BTreeMap::new());
        let readers = Span::new(&key_of(READERS, &[]), &key_of(READERS + 1, &[]));
        [Kind::Message.keys(), Kind::Queued.keys(), readers].into()
    }

    /// Takes a shared message.
    pub(super) fn message(&mut self, number: u64, message: Arc<Message>) {
        if let Some(payloads) = &mut self.payloads {
            payloads.insert(number, message);
        } else if let Some(measured) = &mut self.measured {
            let (bytes, expiry_at) = (queued_bytes(&message), message.expiry_at());
            measured.insert(number, Measured { bytes, expiry_at, paged_out: 0 });
        }
    }

    /// Takes a queued message.
    pub(super) fn queued(
        &mut self,
        inbox: &mut Inbox,
        seq: InboxSeq,
        value: &mut Reader<'_>,
    ) -> Result<(), RecordError> {
        let (slot, (envelope, message)) = (inbox.slot, Envelope::read_whole(value)?);
        let older = self.last.filter(|(last, _)| *last == slot).map_or(0, |(_, count)| count);
        self.last = Some((slot, older + 1));
        let may_be_in_flight = || {
            was_attached(inbox) && older < inbox.window_max()
                || self.held.contains(&(slot, seq))
                || inbox.activity.in_flight.iter().any(|(_, _, one)| *one == seq)
        };
        let Some(measured) = self.measured.as_mut().filter(|_| !may_be_in_flight()) else {
            self.kept.push((slot, seq, envelope, message));
            return Ok(());
        };
        let (bytes, expiry_at) = match (envelope.stored, message) {
            (Stored::Shared(number), _) => {
                let shared = measured.get_mut(&number).ok_or(NO_MESSAGE)?;
                shared.paged_out += 1;
                (shared.bytes, shared.expiry_at)
            }
            (_, message) => message.map(|it| (queued_bytes(&it), it.expiry_at())).ok_or(NO_MESSAGE)?,
        };
        inbox.queue.put_paged_out(seq, None, bytes, expiry_at);
        self.has_paged_out = true;
        Ok(())
    }

    /// The keys of the shared messages that stay in memory, and of their readers.
    pub(super) fn payload_keys(&mut self) -> Vec<Span> {
        let numbers = self.kept.iter().filter_map(|(_, _, envelope, _)| envelope.stored.shared_number());
        let numbers: BTreeSet<u64> = numbers.collect();
        self.payloads = Some(HashMap::new());
        let messages = numbers.iter().map(|number| key(Kind::Message, None, &number.to_be_bytes()));
        let readers = numbers.iter().filter(|_| self.measured.is_none()).map(|number| key_of_readers(*number));
        messages.chain(readers).map(|key| Span::only(&key)).collect()
    }

    /// Puts the messages that stay in memory into their queues.
    pub(super) fn finish(self, table: &mut InboxTable) -> Result<(), RecordError> {
        let Self { held, mut readers, measured, payloads, kept, .. } = self;
        let (accounts, payloads) = (&mut table.accounts, payloads.unwrap_or_default());
        for (&number, shared) in measured.iter().flatten() {
            let is_outdated = readers.remove(&number).unwrap_or(0) != shared.paged_out;
            if is_outdated || payloads.contains_key(&number) {
                accounts.shared.restore(number, shared.paged_out);
            }
            if is_outdated {
                accounts.shared.rewrite(number);
            }
            accounts.shared.last = accounts.shared.last.max(number & !HAS_BLOB);
        }
        if measured.is_some() {
            // Their messages are deleted.
            readers.drain().for_each(|(number, _)| accounts.shared.rewrite(number));
        }
        for (slot, seq, envelope, mut message) in kept {
            let stored = envelope.stored;
            if let Stored::Shared(number) = stored {
                accounts.shared.restore(number, readers.get(&number).copied().unwrap_or(0));
                accounts.count_readers(stored, Readers::new(1, 0));
                message = payloads.get(&number).map(|message| accounts.shared.intern(number, message.clone()));
            }
            let queue = &mut table.inboxes.occupant_mut(slot).ok_or(RecordError::Value("session"))?.queue;
            queue.restore(seq, envelope.with(seq, message.ok_or(NO_MESSAGE)?), stored);
        }
        for (slot, seq) in held {
            table.inboxes.occupant_mut(slot).ok_or(RecordError::Value("session"))?.queue.hold(seq);
        }
        Ok(())
    }
}

/// Whether the session's record says that it has an owner.
pub(super) const fn was_attached(inbox: &Inbox) -> bool {
    matches!(inbox.presence, Presence::Expected { .. })
}
