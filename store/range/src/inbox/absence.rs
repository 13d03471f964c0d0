//! Since when the client of a session has been away.
//!
//! | key after [`PREFIX`](super::summaries::PREFIX) | value |
//! |---|---|
//! | absence, slot | the session's epoch, the date, and whether the connection was lost with its node |
//!
//! Few sessions need this record: those with a long backlog, which may be [abandoned](super::room), and those whose
//! retained will may be late. For any other session, a new leader counts the absence from its own start.
//!
//! Release 0.5 does not read these keys. So a record counts only while the session has its epoch.

use super::accounts::{Accounts, Key};
use super::delayed::SCHEDULE;
use super::session::{Inbox, Presence};
use super::summaries::key_of;
use super::table::InboxTable;
use crate::record::{Reader, Writer};
use bifro_core::changes::RecordError;
use bifro_core::ids::Slot;
use bifro_core::span::Span;

/// The delayed messages lie between the schedules and these records.
pub(super) const ABSENCE: u8 = SCHEDULE + 2;

/// What a session knows of its client's absence, beside [`Inbox::left_at`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Absence {
    is_recorded: bool,
    /// The connection was lost with its node, and has left a retained will.
    pub(super) is_lost: bool,
}

impl Absence {
    pub(super) const NONE: Self = Self { is_recorded: false, is_lost: false };
}

/// The keys of all these records.
pub(super) fn keys() -> Span {
    Span::new(&key_of(ABSENCE, &[]), &key_of(ABSENCE + 1, &[]))
}

fn key(slot: Slot) -> Key {
    key_of(ABSENCE, &[&slot.index.to_be_bytes(), &slot.generation.to_be_bytes()])
}

impl Inbox {
    /// Writes the record, unless the client is connected or the session has one.
    #[inline]
    pub(super) fn record_absence(&mut self, accounts: &mut Accounts) {
        let is_absent = matches!(self.presence, Presence::Detached { .. });
        if accounts.is_durable() && is_absent && !self.activity.absence.is_recorded {
            self.write_absence(accounts);
        }
    }

    #[cold]
    fn write_absence(&mut self, accounts: &mut Accounts) {
        let changes = accounts.changes.as_mut().expect("the table is durable");
        self.activity.to_mut().absence.is_recorded = true;
        changes.put(&key(self.slot), false, |out| {
            let mut writer = Writer::dated(out, accounts.calendar);
            writer.u64(self.epoch);
            writer.instant(self.left_at);
            writer.u8(self.activity.absence.is_lost.into());
        });
    }

    /// The client is back, or the session has ended.
    pub(super) fn end_absence(&mut self, accounts: &mut Accounts) {
        let absence = self.activity.get_mut().map_or_default(|activity| core::mem::take(&mut activity.absence));
        if absence.is_recorded {
            accounts.delete(&key(self.slot));
        }
    }
}

impl InboxTable {
    /// Loads a record after all sessions, or deletes it if it is out of date.
    pub(super) fn load_absence(&mut self, slot: Slot, value: &mut Reader<'_>) -> Result<(), RecordError> {
        let (epoch, left_at, is_lost) = (value.u64()?, value.instant()?, value.flag()?);
        if let Some(inbox) = self.inboxes.occupant_mut(slot).filter(|inbox| inbox.epoch == epoch) {
            inbox.left_at = left_at;
            inbox.activity.to_mut().absence = Absence { is_recorded: true, is_lost };
        } else {
            self.accounts.delete(&key(slot));
        }
        Ok(())
    }
}
