//! The timers of a table: owners that do not return, wills, delayed messages, and expiry.

use super::effect::InboxEffect;
use super::session::Presence;
use super::table::InboxTable;
use crate::limits::{REMOVED_PER_STEP_MAX, SESSIONS_EXPIRED_PER_CALL_MAX};
use alloc::vec::Vec;
use bifro_core::ids::Slot;
use bifro_core::time::{Instant, earlier};

impl InboxTable {
    /// When [`InboxTable::handle_timeout`] must be called next.
    pub fn next_timeout(&self) -> Option<Instant> {
        let sessions =
            earlier(self.deadlines.next(), self.schedules.next_timeout()).filter(|_| self.transfer.is_none());
        let next = earlier(earlier(sessions, self.pace.next_timeout()), self.partitions.sweep_at);
        let next = earlier(next, self.postponed_until());
        if self.redated.is_empty() && self.dates_read_by.is_none() { next } else { Some(Instant::default()) }
    }

    /// Publishes due wills, and removes expired sessions and messages: of at most [`SESSIONS_EXPIRED_PER_CALL_MAX`]
    /// sessions, and of fewer if they are large.
    pub fn handle_timeout(&mut self, now: Instant, effects: &mut Vec<InboxEffect>) {
        self.redate(now);
        self.accounts.changes.iter_mut().for_each(|changes| changes.hasten_if_due(now));
        self.partitions.handle_timeout(now, self.accounts.calendar.date(now).as_micros());
        self.release_stalled(now, effects);
        if self.transfer.is_none() {
            self.serve_schedules(now, effects);
        }
        let mut held = 0;
        for _ in 0..SESSIONS_EXPIRED_PER_CALL_MAX {
            if held >= REMOVED_PER_STEP_MAX || self.transfer.is_some() {
                return;
            }
            let Some(slot) = self.deadlines.pop_due(now) else { return };
            let inbox = self.inboxes.occupant_mut(slot).expect("a session's deadline ends with it");
            inbox.deadline = None;
            held += inbox.queue.len() - inbox.queue.paged_out().messages + inbox.subscriptions.len();
            self.fire_and_write(now, slot, effects);
        }
    }

    /// Runs the due timers of a session without an owner, sets its next deadline and writes its record.
    pub(super) fn fire_and_write(&mut self, now: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        let (range, internal) = (self.range(), self.internals_of(slot));
        let inbox = &mut self.inboxes[slot];
        if matches!(inbox.presence, Presence::Expected { until: Some(until), .. } if until <= now) {
            inbox.give_up_owner(now, &mut self.accounts);
        }
        if let Presence::Detached { expires_at, will } = &mut inbox.presence {
            // What is due stays so for the next leader, whatever its clock says.
            let dates = expires_at.iter_mut().chain(will.iter_mut().map(|(at, _)| at));
            dates.filter(|at| **at <= now).for_each(|at| *at = Instant::default());
        }
        if self.transfer.is_none() {
            inbox.send_farewell(now, internal, effects);
            if inbox.is_expired(now) && !inbox.activity.farewell.is_sending {
                return self.end(now, slot, effects);
            }
        }
        inbox.page_out(&mut self.accounts);
        if inbox.purge_at().is_some_and(|at| at <= now) {
            inbox.purge_expired(now, &mut self.accounts, effects);
            inbox.end_overflow(false, effects);
        }
        inbox.update_accounts(&mut self.accounts);
        inbox.mark(range, effects);
        if matches!(inbox.presence, Presence::Detached { .. }) && !inbox.owes_farewell(now) {
            self.wake(slot, effects);
        }
        self.set_deadline(slot);
        self.put_detached(slot);
    }

    /// Reschedules a session's timer for its next deadline.
    pub(super) fn set_deadline(&mut self, slot: Slot) {
        let Some(inbox) = self.inboxes.occupant_mut(slot) else { return };
        let next = inbox.next_deadline();
        if let Some(before) = core::mem::replace(&mut inbox.deadline, next) {
            self.deadlines.clear(before, slot);
        }
        if let Some(at) = next {
            self.deadlines.set(at, slot);
        }
    }
}
