//! Pages queued messages out of memory, and fetches them from the range's records shortly before the owner needs them.
//!
//! ```text
//!  stored ──► resident ──push──► pushed ──commit──► gone
//!               │  ▲
//!      page out │  │ fetch: less than a window of resident messages precedes it
//!               ▼  │
//!            paged out
//! ```
//! A message is paged out if the session has no owner, or if enough messages precede it ([`INBOX_RESIDENT_MAX`],
//! [`INBOX_RESIDENT_BYTES_MAX`]). Messages without a record (QoS 0) and messages from shared groups never are. The
//! queue keeps the sequence number, size, QoS and expiry of a paged-out message. A session has at most one fetch in
//! progress.
//!
//! Like any effect, [`InboxEffect::Fetch`] runs only when all earlier changes are durable and applied. So the records
//! of all messages paged out by then exist.

use super::accounts::{Kind, key, place_of_queued};
use super::effect::InboxEffect;
use super::load::read_queued;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::limits::{INBOX_RESIDENT_BYTES_MAX, INBOX_RESIDENT_MAX};
use crate::record::{Reader, RecordError};
use alloc::vec::Vec;
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::time::Instant;

impl InboxTable {
    /// The answer to [`InboxEffect::Fetch`]: records, in the order of their keys.
    ///
    /// # Errors
    /// If a record cannot be decoded, or the first requested one is missing. The range is damaged then.
    pub fn fetched<'a>(
        &mut self,
        now: Instant,
        inbox: Slot,
        records: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        effects: &mut Vec<InboxEffect>,
    ) -> Result<(), RecordError> {
        if self.partitions.all.contains_key(&inbox) {
            return self.trim_fetched(now, inbox, records, effects);
        }
        let Some(inbox) = self.inboxes.occupant_mut(inbox) else { return Ok(()) };
        let Some(wanted) = inbox.activity.to_mut().fetching.take() else { return Ok(()) };
        if !inbox.has_owner() {
            return Ok(());
        }
        for (key, value) in records {
            let seq = place_of_queued(inbox.slot, key)?;
            if inbox.queue.is_paged_out(seq) {
                let mut value = Reader::dated(value, self.accounts.calendar)?;
                let (resident, _) = read_queued(&mut value, seq, |number| self.accounts.shared_message(number))?;
                value.finish()?;
                inbox.queue.page_in(seq, resident);
            }
        }
        if inbox.queue.is_paged_out(wanted) {
            return Err(RecordError::Value("missing: a queued message"));
        }
        inbox.push(now, &mut self.accounts, effects);
        inbox.update_accounts(&mut self.accounts);
        Ok(())
    }
}

impl Inbox {
    pub(super) const fn has_owner(&self) -> bool {
        matches!(self.presence, Presence::Attached(..))
    }

    /// Prefetches paged-out messages so that the owner need not wait for them. The session must have an owner.
    pub(super) fn fetch(&mut self, effects: &mut Vec<InboxEffect>) {
        if self.activity.fetching.is_some() {
            return;
        }
        let is_full = self.queue.resident_bytes() > INBOX_RESIDENT_BYTES_MAX;
        let Some(first) = self.queue.next_paged_out(if is_full { 1 } else { INBOX_PUSH_WINDOW }) else { return };
        self.activity.to_mut().fetching = Some(first);
        let place = |seq: u64| key(Kind::Queued, Some(self.slot), &seq.to_be_bytes()).to_vec();
        effects.push(InboxEffect::Fetch { inbox: self.slot, from: place(first.0), to: place(self.queue.end().0) });
    }

    /// Pages out the newest message if there is no owner, or if too much is waiting in memory.
    pub(super) fn page_out_last(&mut self, last: InboxSeq) {
        let waiting = self.queue.resident_waiting();
        let is_crowded = waiting > INBOX_RESIDENT_MAX || self.queue.resident_bytes() > INBOX_RESIDENT_BYTES_MAX;
        if !self.has_owner() || is_crowded && waiting > 1 {
            self.queue.page_out(last);
        }
    }
}
