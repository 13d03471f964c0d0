//! Handles changes of the wall clock.
//!
//! A session's expiry is a monotonic deadline in memory, and a date in its record for later processes and leaders. When
//! the clock is set, the deadline stays and the date is rewritten. If no client has connected since the record was
//! loaded, the reverse applies: the date stays and the deadline moves.

use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::limits::SESSIONS_REDATED_PER_CALL_MAX;
use alloc::vec::Vec;
use bifro_core::ids::Slot;
use bifro_core::time::{Calendar, Instant};

impl InboxTable {
    /// The mapping between monotonic time and the dates in records.
    pub const fn calendar(&self) -> Calendar {
        self.books.calendar
    }

    /// Replaces the calendar. [`InboxTable::handle_timeout`] rewrites the outdated records in batches.
    pub fn set_calendar(&mut self, calendar: Calendar) {
        let before = core::mem::replace(&mut self.books.calendar, calendar);
        if before == calendar {
            return;
        }
        let mut slots: Vec<Slot> = self.index.values().copied().collect();
        slots.sort_unstable();
        slots.retain(|&slot| {
            let Some(inbox) = self.inboxes.occupant_mut(slot) else { return false };
            let needs_rewrite = !inbox.has_loaded_dates && inbox.has_dates();
            inbox.convert_dates(|at| calendar.moment(before.date(at)));
            self.set_deadline(slot);
            needs_rewrite
        });
        self.redated = slots;
    }

    /// Rewrites the next batch of records that a clock change has outdated.
    pub(super) fn redate(&mut self) {
        let left = self.redated.len().saturating_sub(SESSIONS_REDATED_PER_CALL_MAX);
        for slot in self.redated.split_off(left) {
            self.put_detached(slot);
        }
    }
}

impl Inbox {
    fn has_dates(&self) -> bool {
        matches!(&self.presence, Presence::Detached { expires_at, will } if expires_at.is_some() || will.is_some())
    }

    /// Recomputes the deadlines that were loaded from a record.
    fn convert_dates(&mut self, convert: impl Fn(Instant) -> Instant) {
        if let Presence::Detached { expires_at, will } = &mut self.presence
            && self.has_loaded_dates
        {
            *expires_at = expires_at.map(&convert);
            if let Some((at, _)) = will {
                *at = convert(*at);
            }
        }
    }
}
