//! Deletes the messages that a client has acknowledged.
//!
//! While a client keeps up, the deletions wait for the next write of the range, which saves a sync for each message. If
//! they are lost, the client gets these messages again.
//!
//! With a backlog, they are written before more is pushed. A new leader relies on that: only the first records of
//! a queue can be in flight, as many as the window in the session's record.

use super::ahead::AckWait;
use super::effect::InboxEffect;
use super::session::Inbox;
use super::table::InboxTable;
use alloc::vec::Vec;
use bifro_core::changes::Changes;
use bifro_core::ids::InboxSeq;
use bifro_core::ports::OwnerRef;
use bifro_core::time::Instant;
use bifro_core::timing::CHANGES_POSTPONED_MAX;

impl InboxTable {
    /// Deletes acknowledged messages, and refills the push window. Returns how many of them were never written.
    pub fn commit(
        &mut self,
        now: Instant,
        wait: &AckWait,
        owner: OwnerRef,
        done: &[InboxSeq],
        effects: &mut Vec<InboxEffect>,
    ) -> usize {
        let was_due = self.has_changes();
        // Until it has reattached, earlier commits of the owner may be missing. Only older messages would be left then.
        let is_attached = |inbox: &&mut Inbox| inbox.epoch == owner.epoch && inbox.has_owner();
        let Some(inbox) = self.inboxes.occupant_mut(owner.inbox).filter(is_attached) else { return 0 };
        let accounts = &mut self.accounts;
        let before = accounts.changes.as_ref().map(Changes::len);
        for &seq in done {
            inbox.remove(seq, accounts);
        }
        let has_deleted = accounts.changes.as_ref().map(Changes::len) != before;
        let (spared, are_awaited) = inbox.answer_consumed(now, wait, has_deleted, effects);
        if let Some(changes) = &mut accounts.changes {
            if was_due || are_awaited || inbox.queue.has_backlog() {
                changes.hasten();
            } else if has_deleted {
                changes.postpone(now.next_tick(CHANGES_POSTPONED_MAX));
            }
        }
        inbox.queue.restart_silence(now);
        inbox.push(now, accounts, effects);
        inbox.end_overflow(false, effects);
        inbox.update_accounts(accounts);
        self.set_deadline(owner.inbox);
        self.advance_pace(owner.inbox, effects);
        spared
    }
}
