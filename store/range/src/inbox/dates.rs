//! Handles changes of the wall clock.
//!
//! A session's expiry is a monotonic deadline in memory, and a date in its record for later processes and leaders. When
//! the clock is set, the deadline stays and the date is rewritten. If no client has connected since the record was
//! loaded, the reverse applies: the date stays and the deadline moves. The exception is a date that the wrong clock may
//! have written, which a step forward would bring too near.

use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::limits::{CLOCK_STEP_FORGIVEN_MAX, SESSIONS_REDATED_PER_CALL_MAX};
use bifro_core::time::{Calendar, Instant};

impl InboxTable {
    /// The mapping between monotonic time and the dates in records.
    pub const fn calendar(&self) -> Calendar {
        self.accounts.calendar
    }

    /// Replaces the calendar. [`InboxTable::handle_timeout`] rewrites the outdated records in batches.
    pub fn set_calendar(&mut self, calendar: Calendar) {
        let before = core::mem::replace(&mut self.accounts.calendar, calendar);
        if before == calendar {
            return;
        }
        self.schedules.follow(before, calendar);
        let (slots, read_by) = (self.slots(), self.dates_read_by.take().unwrap_or(before));
        for slot in &slots {
            self.inboxes[*slot].queue.end_calendar(before);
        }
        let has = |inbox: &Inbox, is_loaded: bool| inbox.has_loaded_dates == is_loaded && inbox.has_dates();
        let is_any_loaded = self.inboxes.iter().any(|inbox| has(inbox, true));
        self.redated = slots.into_iter().filter(|slot| has(&self.inboxes[*slot], false)).collect();
        if calendar.gain_over(read_by).is_zero() {
            // Deadlines move away, which cannot wait: some may seem due.
            self.reread_dates(read_by, |_| false);
        } else if is_any_loaded {
            self.dates_read_by = Some(read_by);
        }
    }

    /// Call it before loading, if the clock has been set forward from `before`: the previous leader may not have
    /// rewritten its dates. Sessions are then treated as if they had been loaded before the step.
    pub const fn expect_dates_of(&mut self, before: Calendar) {
        self.dates_read_by = Some(before);
    }

    /// Moves the loaded deadlines after a step forward, and rewrites the next batch of outdated records.
    pub(super) fn redate(&mut self, now: Instant) {
        if let Some(before) = self.dates_read_by.take() {
            let step = self.accounts.calendar.gain_over(before);
            // The previous leader had the same clock, unless the whole cluster has started since.
            let is_forgiven = self.is_replicated && step <= CLOCK_STEP_FORGIVEN_MAX;
            // Otherwise a date is taken to be of the clock that it is nearer to.
            self.reread_dates(before, |expires_at| is_forgiven || expires_at.since(now) < step / 2);
        }
        let left = self.redated.len().saturating_sub(SESSIONS_REDATED_PER_CALL_MAX);
        for slot in self.redated.split_off(left) {
            self.put_detached(slot);
        }
    }

    /// Recomputes the deadlines that `before` has read from records, except where the session's expiry `stays`.
    fn reread_dates(&mut self, before: Calendar, stays: impl Fn(Instant) -> bool) {
        let calendar = self.accounts.calendar;
        for slot in self.slots() {
            let Some(inbox) = self.inboxes.occupant_mut(slot).filter(|inbox| inbox.has_loaded_dates) else { continue };
            let Presence::Detached { expires_at, will } = &mut inbox.presence else { continue };
            if expires_at.is_some_and(&stays) {
                inbox.has_loaded_dates = false;
                self.redated.push(slot);
                continue;
            }
            for at in expires_at.iter_mut().chain(will.iter_mut().map(|(at, _)| at)) {
                *at = calendar.reread(before, *at);
            }
            self.set_deadline(slot);
        }
    }
}

impl Inbox {
    fn has_dates(&self) -> bool {
        matches!(&self.presence, Presence::Detached { expires_at, will } if expires_at.is_some() || will.is_some())
    }
}
