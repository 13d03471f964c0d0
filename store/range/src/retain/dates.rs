//! Handles changes of the wall clock.
//!
//! A message's expiry is a monotonic deadline in memory, and a date in its record. When the clock is set, the deadline
//! stays and the date is rewritten. For a message loaded from its record the reverse applies, as with
//! [sessions](crate::inbox).

use super::{RetainEffect, RetainTable, round_up};
use crate::key::TenantKey;
use crate::limits::{RETAINED_DOUBTED_FOR_MAX, RETAINED_REDATED_PER_CALL_MAX};
use alloc::vec::Vec;
use bifro_core::message::MessageView;
use bifro_core::time::{Calendar, Instant};

impl RetainTable {
    /// Replaces the calendar. [`RetainTable::handle_timeout`] rewrites the outdated records in batches.
    pub fn set_calendar(&mut self, calendar: Calendar) {
        let before = core::mem::replace(&mut self.calendar, calendar);
        if before == calendar {
            return;
        }
        self.redated = Vec::new();
        let expiring: Vec<TenantKey> = core::iter::from_fn(|| self.deadlines.pop_first()).collect();
        for key in expiring {
            let Some(topics) = self.tenants.get_mut(&key.tenant).map(|of| &mut of.topics) else { continue };
            let Some((mut message, mut entry)) = topics.remove_entry(&key.name) else { continue };
            if entry.has_loaded_dates {
                let expiry_at = message.expiry_at().map(|at| calendar.reread(before, at));
                entry.deadline = expiry_at.map(round_up);
                message = MessageView { expiry_at, ..message.view() }.to_message();
            } else {
                self.redated.push(key.clone());
            }
            if let Some(at) = entry.deadline {
                self.deadlines.set(at, key);
            }
            topics.add(message, entry);
        }
    }

    /// The records were loaded at `now`, by a clock that may be ahead. So a loaded message that seems expired is only
    /// hidden, until its whole lifetime has passed since then. If the clock is corrected sooner, the message is back.
    pub const fn doubt_clock(&mut self, now: Instant) {
        self.loaded_at = Some(now);
    }

    /// Moves the deadline of a due message to the end of the doubt. Returns false if there is no doubt about it.
    pub(super) fn postpone_removal(&mut self, now: Instant, key: &TenantKey) -> bool {
        let Some((message, entry)) = self.entry(key.tenant, &key.name) else { return false };
        let Some((loaded_at, expiry_at)) = self.loaded_at.zip(message.expiry_at()) else { return false };
        let lifetime = self.calendar.date(expiry_at).since(Instant::from_micros(entry.version.at));
        let until = round_up(loaded_at + lifetime.min(RETAINED_DOUBTED_FOR_MAX));
        if !entry.has_loaded_dates || until <= now {
            return false;
        }
        let entry = self.tenants.get_mut(&key.tenant).and_then(|of| of.topics.get_mut(&key.name));
        entry.expect("it was just found").deadline = Some(until);
        self.deadlines.set(until, key.clone());
        true
    }

    /// Rewrites the next batch of records that a clock change has outdated.
    pub(super) fn redate(&mut self, effects: &mut Vec<RetainEffect>) {
        let left = self.redated.len().saturating_sub(RETAINED_REDATED_PER_CALL_MAX);
        for TenantKey { tenant, name } in self.redated.split_off(left) {
            self.rewrite(tenant, &name, effects);
        }
    }
}
