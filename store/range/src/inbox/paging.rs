//! Keeps the end of a long queue on disk only, and fetches it from there page by page.
//!
//! ```text
//!   oldest │ in flight │ waiting in memory │ paged out: counted in a summary          │ newest
//!                                          ▲ fetch, when less than a window waits before it
//! ```
//! A new message is paged out if the session has no owner, if an older one is paged out, if enough wait in memory
//! ([`INBOX_RESIDENT_MAX`], [`INBOX_RESIDENT_BYTES_MAX`]), or if it [must be paced](Inbox::must_pace). Messages without
//! a record (QoS 0) never are. Paging in pauses while the session has used up its [`Allowance`].
//!
//! A session has at most one fetch in progress. It pages messages in, or it *sweeps*: it deletes the expired ones.
//! Like any effect, [`InboxEffect::Fetch`] runs only when all earlier changes are durable and applied. So it finds all
//! messages that were paged out by then, and none that was deleted.

use super::accounts::{Accounts, Kind, key, place_of_queued, queued_keys};
use super::allowance::Allowance;
use super::effect::InboxEffect;
use super::paged_out::{Fetch, Sweep};
use super::queue::{Resident, Stored};
use super::queued_bytes;
use super::queued_record::Envelope;
use super::session::{Inbox, Presence};
use super::shared::Readers;
use super::summaries::key_of_readers;
use super::table::InboxTable;
use crate::limits::{
    INBOX_FETCH_BYTES_MAX, INBOX_PACED_AFTER, INBOX_PACED_BYTES_MIN, INBOX_RESIDENT_BYTES_MAX, INBOX_RESIDENT_MAX,
};
use crate::record::{Reader, read_message};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, Slot};
use bifro_core::message::Message;
use bifro_core::span::{Pair, Priority};
use bifro_core::time::{Calendar, Instant, earlier};
use hashbrown::HashMap;

/// The fetches of a table that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    last: u64,
    open: BTreeMap<u64, Slot>,
}

impl Fetches {
    pub(super) fn begin(&mut self, inbox: Slot) -> u64 {
        self.last += 1;
        self.open.insert(self.last, inbox);
        self.last
    }

    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.open.keys().next().copied()
    }
}

/// One page of a queue's records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fetched<'a> {
    /// In the order of their keys.
    pub records: &'a [Pair],
    /// The key at which the next page begins, unless the page has reached the end of its span.
    pub next: Option<&'a [u8]>,
    /// The first of the records that these [refer to](super::referenced_by).
    pub referenced: &'a [Pair],
}

/// A paged-out message that has been read.
pub(super) struct Found {
    pub(super) seq: InboxSeq,
    pub(super) resident: Resident,
    stored: Stored,
    /// For a shared message: its record of readers.
    readers: Option<i32>,
}

impl InboxTable {
    /// Sets the allowance of each session. It is unlimited at first.
    #[inline]
    pub const fn set_allowance(&mut self, allowance: Allowance) {
        self.accounts.allowance = allowance;
    }

    /// The connection that gets the messages of an open fetch, and the bytes of its session's paged-out messages.
    pub fn receiver_of(&self, fetch: u64) -> Option<(ConnRef, u64)> {
        let inbox = self.inboxes.occupant(*self.accounts.fetches.open.get(&fetch)?)?;
        let Presence::Attached(conn, ..) = inbox.presence else { return None };
        inbox.is_paging_in().then(|| (conn, inbox.queue.paged_out().bytes))
    }

    /// The answer to [`InboxEffect::Fetch`].
    ///
    /// # Errors
    /// If a record cannot be decoded, or is missing. The range is damaged then.
    pub fn fetched(
        &mut self,
        now: Instant,
        id: u64,
        page: Fetched<'_>,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), RecordError> {
        let Some(slot) = self.accounts.fetches.open.remove(&id) else { return Ok(()) };
        if self.partitions.all.contains_key(&slot) {
            return self.trim_fetched(now, slot, page.records.iter().map(|(key, value)| (&**key, &**value)), effects);
        }
        let Some(inbox) = self.inboxes.occupant_mut(slot) else { return Ok(()) };
        let Some(Fetch { from, to, sweep, .. }) = inbox.queue.paged_out_mut().and_then(|it| it.fetch.take()) else {
            return Ok(());
        };
        let (found, end) = inbox.decode(page, to, self.accounts.calendar)?;
        if end <= from {
            return Err(RecordError::Missing("a shared message"));
        }
        match sweep {
            None => inbox.page_in(found, end, &mut self.accounts)?,
            Some(sweep) => inbox.sweep_page(now, sweep, found, end, &mut self.accounts, effects)?,
        }
        inbox.push(now, &mut self.accounts, effects);
        inbox.end_overflow(false, effects);
        inbox.update_accounts(&mut self.accounts);
        self.set_deadline(slot);
        self.advance_pace(slot, effects);
        Ok(())
    }
}

impl Inbox {
    pub(super) const fn has_owner(&self) -> bool {
        matches!(self.presence, Presence::Attached(..))
    }

    /// Whether the next message with a record is paged out at once.
    pub(super) fn is_paging_out(&self, bytes: u64) -> bool {
        let waiting = self.queue.resident_waiting();
        let is_crowded =
            waiting >= INBOX_RESIDENT_MAX || self.queue.resident_bytes() + bytes > INBOX_RESIDENT_BYTES_MAX;
        !self.has_owner() || self.queue.paged_out().first().is_some() || is_crowded && waiting > 0
    }

    /// Whether a message goes to the disk first, so that its read is paced. A publisher is answered when a majority has
    /// its message. So nothing else keeps large pushes from piling up on the link to the owner's node.
    #[inline]
    pub(super) fn must_pace(&self, now: Instant, message: &Message) -> bool {
        message.payload().len() as u64 >= INBOX_PACED_BYTES_MIN
            && message.blob().is_none()
            && matches!(self.presence, Presence::Attached(conn, ..) if conn.node != NodeIdx::HERE)
            && self.queue.oldest_at().is_some_and(|at| now.since(at) >= INBOX_PACED_AFTER)
    }

    /// Pages out what waits in memory, if the client is absent.
    pub(super) fn page_out(&mut self, accounts: &mut Accounts) {
        if matches!(self.presence, Presence::Detached { .. }) && !self.has_ended() {
            self.page_out_waiting(accounts);
        }
    }

    /// Pages out the backlog of an owner on another node that reattaches. Only reads are paced, and all owners of a
    /// range reattach at once.
    pub(super) fn pace_backlog(&mut self, conn: ConnRef, accounts: &mut Accounts) {
        if conn.node != NodeIdx::HERE && self.queue.bytes() >= INBOX_PACED_BYTES_MIN {
            self.page_out_waiting(accounts);
        }
    }

    fn page_out_waiting(&mut self, accounts: &mut Accounts) {
        let mut is_any = false;
        self.queue.page_out_all(|stored| {
            is_any = true;
            accounts.count_readers(stored, Readers::new(-1, 1));
        });
        if is_any || self.is_paging_in() {
            self.cancel_fetch(accounts);
        }
    }

    pub(super) fn is_paging_in(&self) -> bool {
        self.queue.paged_out().fetch.is_some_and(|fetch| fetch.sweep.is_none())
    }

    /// Pages in before the owner has to wait.
    #[inline]
    pub(super) fn prefetch(&mut self, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        if self.queue.paged_out().first().is_some() && !self.is_paging_in() && !self.is_paused(accounts.allowance) {
            let ahead = if self.queue.resident_bytes() > INBOX_RESIDENT_BYTES_MAX { 1 } else { self.window_max() };
            if !self.queue.has_waiting_in_front(ahead) {
                let has_nothing = self.queue.outstanding() == 0;
                self.fetch_page(if has_nothing { Priority::Urgent } else { Priority::Bulk }, accounts, effects);
            }
        }
    }

    /// Whether nothing is paged in until the client acknowledges a message.
    pub(super) fn is_paused(&self, allowance: Allowance) -> bool {
        allowance.is_used_up_by(self.queue.resident_bytes()) && self.queue.outstanding() > 0
    }

    /// Begins to page in the oldest paged-out messages. A sweep gives way.
    pub(super) fn fetch_page(&mut self, priority: Priority, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        if let Some(from) = self.queue.paged_out().first().filter(|_| !self.is_paging_in()) {
            self.cancel_fetch(accounts);
            self.fetch(from, None, priority, accounts, effects);
        }
    }

    /// Whether paged-out messages may have expired, and are about to be deleted.
    pub(super) fn is_sweep_due(&self, now: Instant) -> bool {
        self.queue.paged_out().sweep_at().is_some_and(|at| at <= now)
    }

    pub(super) fn sweep(&mut self, now: Instant, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        let paged_out = self.queue.paged_out();
        if self.is_sweep_due(now) && paged_out.fetch.is_none() {
            self.fetch(paged_out.from, Some(Sweep::default()), Priority::Background, accounts, effects);
        }
    }

    fn fetch(
        &mut self,
        from: InboxSeq,
        sweep: Option<Sweep>,
        priority: Priority,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        self.queue.forget_deleted_holes();
        let (Some(paged_out), Some(changes)) = (self.queue.paged_out_mut(), &mut accounts.changes) else { return };
        changes.hasten();
        let (id, to) = (accounts.fetches.begin(self.slot), paged_out.to);
        paged_out.fetch = Some(Fetch { id, from, to, sweep });
        let (span, window) = (queued_keys(self.slot, from..to), self.window_max());
        effects.push(InboxEffect::Fetch { id, span, priority, window });
    }

    pub(super) fn cancel_fetch(&mut self, accounts: &mut Accounts) {
        if let Some(Fetch { id, .. }) = self.queue.paged_out_mut().and_then(|paged_out| paged_out.fetch.take()) {
            accounts.fetches.open.remove(&id);
        }
    }

    /// The paged-out messages in a page that was read up to `to`, and the number below which none is left out.
    pub(super) fn decode(
        &self,
        page: Fetched<'_>,
        to: InboxSeq,
        calendar: Calendar,
    ) -> Result<(Vec<Found>, InboxSeq), RecordError> {
        let referenced: HashMap<&[u8], &[u8]> = page.referenced.iter().map(|(key, value)| (&**key, &**value)).collect();
        let (mut found, mut blob_bytes) = (Vec::with_capacity(page.records.len()), 0);
        for (place, value) in page.records {
            let seq = place_of_queued(self.slot, place)?;
            if !self.queue.paged_out().contains(seq) {
                continue;
            }
            let calendar = self.queue.calendar_of(seq).unwrap_or(calendar);
            let mut value = Reader::dated(value, calendar)?;
            let (envelope, mut message) = Envelope::read_whole(&mut value)?;
            value.finish()?;
            let (stored, mut readers) = (envelope.stored, None);
            if let Stored::Shared(number) = stored {
                let value = |key: &[u8]| referenced.get(key).map(|value| Reader::dated(value, calendar)).transpose();
                readers = value(&key_of_readers(number))?.as_mut().map(read_readers).transpose()?;
                message =
                    value(&key(Kind::Message, None, &number.to_be_bytes()))?.as_mut().map(read_message).transpose()?;
            }
            // Whoever gets the page loads its blobs, so they count towards its size.
            let Some(message) = message.filter(|_| blob_bytes < INBOX_FETCH_BYTES_MAX) else { return Ok((found, seq)) };
            blob_bytes += message.blob_bytes();
            found.push(Found { seq, resident: envelope.with(seq, message), stored, readers });
        }
        Ok((found, page.next.map_or(Ok(to), |next| place_of_queued(self.slot, next))?))
    }

    fn page_in(&mut self, found: Vec<Found>, end: InboxSeq, accounts: &mut Accounts) -> Result<(), RecordError> {
        for Found { seq, mut resident, stored, readers } in found {
            if let Stored::Shared(number) = stored {
                restore_readers(number, readers, accounts)?;
                resident.message.message = accounts.shared.intern(number, resident.message.message);
            }
            self.queue.page_in(seq, resident, stored)?;
            accounts.count_readers(stored, Readers::new(1, -1));
        }
        self.queue.begin_paged_out_at(end)
    }

    /// Deletes the expired messages of a page, and goes on unless all later ones last.
    fn sweep_page(
        &mut self,
        now: Instant,
        mut sweep: Sweep,
        found: Vec<Found>,
        end: InboxSeq,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), RecordError> {
        let Some(paged_out) = self.queue.paged_out_mut() else { return Ok(()) };
        let (mut first_kept, mut is_over) = ((sweep.kept > 0).then_some(paged_out.from), end >= paged_out.to);
        for Found { seq, resident, stored, readers } in found {
            let message = &resident.message.message;
            if message.expiry_at().is_some_and(|at| at <= now) {
                if let Stored::Shared(number) = stored {
                    restore_readers(number, readers, accounts)?;
                }
                paged_out.take(queued_bytes(message))?;
                accounts.delete_paged_out(self.slot, seq, stored);
                accounts.totals.dropped_expired += 1;
                continue;
            }
            first_kept.get_or_insert(seq);
            sweep =
                Sweep { earliest: earlier(sweep.earliest, message.expiry_at()), kept: sweep.kept.saturating_add(1) };
            let later = paged_out.expiries.earliest_after(message.expiry_at());
            if later.is_none_or(|at| at > now) {
                (sweep.earliest, is_over) = (earlier(sweep.earliest, later), true);
                break;
            }
        }
        if is_over {
            paged_out.end_sweep(now, sweep);
        }
        self.queue.begin_paged_out_at(first_kept.unwrap_or(end))?;
        if !is_over {
            self.fetch(end, Some(sweep), Priority::Background, accounts, effects);
        }
        Ok(())
    }
}

pub(super) fn read_readers(value: &mut Reader<'_>) -> Result<i32, RecordError> {
    i32::try_from(value.u32()?).map_err(|_| RecordError::Value("number of readers"))
}

/// Makes sure that a shared message is counted in memory, with at least one reader that has it paged out.
fn restore_readers(number: u64, recorded: Option<i32>, accounts: &mut Accounts) -> Result<(), RecordError> {
    accounts.shared.restore(number, recorded.unwrap_or(0));
    let is_counted = accounts.shared.readers(number).is_some_and(|readers| readers.paged_out > 0);
    is_counted.ok_or(RecordError::Value("number of readers"))
}
