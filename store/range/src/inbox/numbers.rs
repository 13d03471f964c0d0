//! Keeps the sequence numbers of a session, and so its packet identifiers, apart from those that a crash has lost.
//!
//! A message that goes [ahead](super::ahead) of the disk may leave no record. Some clients acknowledge such a message
//! on their next connection. If a new message had its packet identifier, it would count as acknowledged.
//!
//! So the session's record *reserves* numbers for its connection, and only these go ahead. The next process or leader
//! continues after them.

use super::accounts::Accounts;
use super::session::{Inbox, Presence};
use bifro_core::ids::InboxSeq;

/// Each reservation costs a sync, and each crash skips the rest of one. Small multiples of this number are far from
/// those of [`InboxSeq::PACKET_IDS`], so after many crashes a new message still avoids the identifier of a queued one.
pub(super) const RESERVED: u64 = 5_000;

/// The end of a reservation that begins at `next`.
pub(super) const fn reserve_from(next: InboxSeq) -> InboxSeq {
    InboxSeq(next.0 + RESERVED)
}

/// The lowest number that is at least `first`, and has the packet identifier of `next`.
pub(super) const fn leap(next: InboxSeq, first: InboxSeq) -> InboxSeq {
    InboxSeq(next.0 + first.0.saturating_sub(next.0).next_multiple_of(InboxSeq::PACKET_IDS as u64))
}

impl Inbox {
    /// From this number on, no message is sent before it has a record.
    pub(super) fn first_unused(&self) -> InboxSeq {
        match &self.presence {
            Presence::Attached(_, _, terms) | Presence::Expected { terms, .. } => terms.reserved_to,
            Presence::Detached { .. } => self.queue.end(),
        }
    }

    /// Reserves more numbers if they are used up, and returns true then. The next push must wait for the disk.
    pub(super) fn renew_numbers(&mut self, accounts: &mut Accounts) -> bool {
        let Presence::Attached(_, _, terms) = &mut self.presence else { return false };
        let is_used_up = self.queue.end() >= terms.reserved_to;
        if is_used_up {
            terms.reserved_to = reserve_from(self.queue.end());
            accounts.put_session(self);
        }
        is_used_up
    }
}
