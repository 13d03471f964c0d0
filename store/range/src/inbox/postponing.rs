//! Lets the end of a connection wait for the next entry of its range, so that a connection costs one awaited entry.
//!
//! A crash can lose such a change. The next leader then takes the connection for a broken one, and follows the terms
//! that were stored at the attach. So a change is postponed only if that leads to the same result:
//!
//! - A detach leaves nothing but the stored terms. After its loss, the session expires a few seconds later.
//! - The same holds with a will that is due at once, and for the deletion of that will. After their loss, the will
//!   comes again, which QoS 0 and 1 allow.
//!
//! A will must not come again after the messages of the client's next connection. An attach writes an entry, which
//! includes all postponed changes. A discard may have nothing to write, so it hastens them.

use super::effect::InboxEffect;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::vec::Vec;
use bifro_core::changes::Changes;
use bifro_core::client::Client;
use bifro_core::message::QoS;
use bifro_core::ports::{DetachState, InternalKind, OwnerRef, StoredPublish};
use bifro_core::time::Instant;
use bifro_core::timing::CHANGES_POSTPONED_MAX;

impl InboxTable {
    /// As [`Self::detach`], but nothing waits for the record if a crash may lose it.
    ///
    /// A will goes ahead of its record only up to `will_qos_max`. That must be `None` without Raft's leader lease,
    /// because the client may then have a newer connection under another leader.
    #[expect(clippy::too_many_arguments, reason = "the request's fields, each of another type")]
    pub fn detach_lazily(
        &mut self,
        now: Instant,
        to: ReplyTo,
        owner: OwnerRef,
        client: &Client,
        state: DetachState,
        will_qos_max: Option<QoS>,
        effects: &mut Vec<InboxEffect>,
    ) {
        let is_harmless = |inbox: &Inbox| inbox.epoch == owner.epoch && inbox.may_lose_detach(&state, will_qos_max);
        let may_wait = self.may_postpone() && self.inboxes.occupant(owner.inbox).is_some_and(is_harmless);
        let has_will = state.will.is_some();
        self.detach(now, to, owner, client, state, effects);
        if may_wait {
            self.postpone(now, has_will);
        }
    }

    /// As [`Self::finish_internal`], but nothing waits for the deletion of a will up to `will_qos_max`.
    pub fn finish_internal_lazily(
        &mut self,
        now: Instant,
        internal: StoredPublish,
        will_qos_max: QoS,
        effects: &mut Vec<InboxEffect>,
    ) -> bool {
        let is_harmless = |inbox: &Inbox| {
            matches!(&inbox.presence, Presence::Detached { will: Some((_, will)), .. } if will.qos() <= will_qos_max)
                && inbox.is_bare(inbox.is_expired(now))
        };
        let may_wait = matches!(internal.kind, InternalKind::Will(_))
            && self.may_postpone()
            && self.inboxes.occupant(internal.inbox.1).is_some_and(is_harmless);
        let was_open = self.finish_internal(now, internal, effects);
        if may_wait && was_open {
            self.postpone(now, true);
        }
        was_open
    }

    /// Changes that are due already take the new ones along.
    fn may_postpone(&self) -> bool {
        !self.has_changes() && self.transfer.is_none()
    }

    /// All ranges use the same moments, and so share the sync.
    fn postpone(&mut self, now: Instant, has_will: bool) {
        let Some(changes) = &mut self.accounts.changes else { return };
        changes.postpone(now.next_tick(CHANGES_POSTPONED_MAX));
        if has_will {
            self.will_postponed_in = Some(changes.batch());
        }
    }

    pub(super) fn hasten_wills(&mut self) {
        let batch = self.will_postponed_in.take();
        if let Some(changes) = self.accounts.changes.as_mut().filter(|changes| Some(changes.batch()) == batch) {
            changes.hasten();
        }
    }

    /// When postponed changes are written at the latest.
    pub(super) fn postponed_until(&self) -> Option<Instant> {
        self.accounts.changes.as_ref().and_then(Changes::postponed_until)
    }
}

impl Inbox {
    fn may_lose_detach(&self, state: &DetachState, will_qos_max: Option<QoS>) -> bool {
        let Presence::Attached(_, _, terms) = &self.presence else { return false };
        let DetachState { in_hand: _, received_qos2: _, in_flight, waiting, lookups, will, expiry_s } = state;
        let is_will_as_stored = match (&terms.will, will) {
            (None, None) => true,
            (Some(stored), Some((_, will))) => stored.delay.is_zero() && Some(will.qos()) <= will_qos_max,
            _ => false,
        };
        let leaves_nothing = in_flight.is_empty() && waiting.is_empty() && lookups.is_empty();
        is_will_as_stored
            && leaves_nothing
            && !terms.is_reported
            && terms.expiry_s == *expiry_s
            && self.is_bare(*expiry_s == 0)
    }

    /// Whether the end of its connection changes only the session's own record, and ends no session that a client
    /// could resume.
    fn is_bare(&self, is_ending: bool) -> bool {
        let is_no_session = self.keeps_only_a_will && self.subscriptions.len() == 0;
        self.queue.len() == 0 && self.activity.lookups.is_empty() && (is_no_session || !is_ending)
    }
}
