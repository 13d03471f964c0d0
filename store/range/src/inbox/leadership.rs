//! Handles leader changes and lost links in a table: lost owners, reattaching owners, and the end of a leadership.

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::load::PushHistory;
use super::pace::release_waiters;
use super::retired::Retired;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use alloc::vec::Vec;
use bifro_core::ids::{ConnRef, NodeIdx, Slot};
use bifro_core::ports::{InHand, InboxAnswer, OwnerRef};
use bifro_core::time::Instant;
use bifro_core::timing::REATTACH_WITHIN;
use core::time::Duration;

/// The time for which the connections of a dead node may still be alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grace {
    /// Its end.
    pub ends_at: Instant,
    /// When the node was last heard.
    pub heard_at: Instant,
}

impl InboxTable {
    /// Handles the loss of connections on other nodes. Their sessions wait for them to reattach.
    pub fn lose_owners(&mut self, now: Instant, is_lost: impl Fn(ConnRef) -> bool, effects: &mut Vec<InboxEffect>) {
        for slot in self.slots() {
            let inbox = &mut self.inboxes[slot];
            let Presence::Attached(conn, ..) = inbox.presence else { continue };
            if conn.node == NodeIdx::HERE || !is_lost(conn) {
                continue;
            }
            inbox.lose_owner(now + REATTACH_WITHIN, &mut self.accounts, effects);
            inbox.left_at = now;
            inbox.update_accounts(&mut self.accounts);
            self.release_pace(slot, effects);
            self.set_deadline(slot);
        }
    }

    /// Starts the period in which owners must reattach to a new leader.
    pub fn expect_owners(&mut self, now: Instant) {
        for slot in self.slots() {
            let inbox = &mut self.inboxes[slot];
            if let Presence::Expected { until: until @ None, .. } = &mut inbox.presence {
                *until = Some(now + REATTACH_WITHIN);
                self.set_deadline(slot);
            }
        }
    }

    /// Moves the end of that period, because nodes were declared dead or have returned.
    ///
    /// `grace_of` takes the nonce of an owner's process, if the session has it. It returns the grace of that
    /// process, or None if the process is alive.
    pub fn review_owners(&mut self, now: Instant, grace_of: impl Fn(Option<u64>) -> Option<Grace>) {
        for slot in self.slots() {
            let inbox = &mut self.inboxes[slot];
            let Presence::Expected { until: Some(until), is_silent, terms } = &mut inbox.presence else { continue };
            let grace = grace_of(terms.connection.as_ref().map(|connection| connection.nonce));
            let is_replaced = self.waiters.contains_key(&slot);
            if let Some(grace) = grace.filter(|_| terms.connection.is_some()) {
                inbox.left_at = inbox.left_at.min(grace.heard_at);
            }
            *until = match grace.map(|grace| grace.ends_at) {
                Some(_) if is_replaced => now,
                Some(end) if terms.connection.is_some() => end,
                // The owner may as well be on a live node.
                Some(end) => end.max(*until),
                None if *is_silent && !is_replaced => now + REATTACH_WITHIN,
                None => continue,
            };
            *is_silent = grace.is_some();
            self.set_deadline(slot);
        }
    }

    /// Reattaches a connection that knows this leader by `announcement`. The messages it already has are not pushed
    /// again.
    pub fn reattach(
        &mut self,
        now: Instant,
        (conn, announcement): (ConnRef, u32),
        owner: OwnerRef,
        in_hand: &InHand,
        effects: &mut Vec<InboxEffect>,
    ) {
        let mut found = self.inboxes.occupant_mut(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch);
        if let Some(inbox) = &mut found
            && conn.node != NodeIdx::HERE
            && matches!(inbox.presence, Presence::Attached(owner, ..) if owner == conn)
            && inbox.presence.is_stale(announcement)
        {
            inbox.lose_owner(now, &mut self.accounts, effects);
        }
        let is_replaced = self.waiters.contains_key(&owner.inbox);
        let Some(inbox) = found.filter(|inbox| !is_replaced && matches!(inbox.presence, Presence::Expected { .. }))
        else {
            effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Lost));
            return;
        };
        inbox.queue.restart_silence(now);
        let terms = inbox.presence.take_terms().expect("an owner was expected");
        inbox.presence = Presence::Attached(conn, announcement, terms);
        inbox.left_at = Instant::NEVER;
        inbox.reclaim(in_hand, &mut self.accounts);
        inbox.pace_backlog(conn, &mut self.accounts);
        let before = effects.len();
        inbox.push(now, &mut self.accounts, effects);
        if !effects[before..].iter().any(|effect| matches!(effect, InboxEffect::Tell(_, _, InboxAnswer::Push(_)))) {
            // An empty push confirms the ownership.
            effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Push(Vec::new())));
        }
        inbox.update_accounts(&mut self.accounts);
        self.set_deadline(owner.inbox);
    }

    /// Whether a session has this subscription.
    pub fn has_subscription(&self, inbox: Slot, subscription: u32) -> bool {
        self.inboxes.occupant(inbox).is_some_and(|inbox| inbox.subscriptions.at(subscription).is_some())
    }

    /// Consumes the table when its leadership ends, and releases the publishers that wait. Its [routes](Self::routes)
    /// are left to the caller.
    pub fn retire(mut self, effects: &mut Vec<InboxEffect>) -> Retired {
        release_waiters(self.pace.end(), effects);
        Retired(self)
    }
}

impl Inbox {
    /// Stops waiting for the owner, and treats it as disconnected at `now`.
    pub(super) fn give_up_owner(&mut self, now: Instant, accounts: &mut Accounts) {
        if let Presence::Expected { terms, .. } = &mut self.presence {
            if terms.is_reported {
                self.activity.to_mut().farewell.lost = terms.connection.take();
            }
            let (expiry_s, will) = (terms.expiry_s, terms.will.take());
            let expires_at = (expiry_s != u32::MAX).then(|| now + Duration::from_secs(expiry_s.into()));
            // The time is unknown if the owner was only dismissed, and its node is alive.
            let may_be_late = self.left_at != Instant::NEVER && will.as_ref().is_some_and(|it| it.message.retain());
            self.presence = Presence::Detached { expires_at, will: will.map(|will| will.due(now)) };
            self.left_at = self.left_at.min(now);
            if may_be_late {
                self.activity.to_mut().absence.is_lost = true;
                self.record_absence(accounts);
            }
        }
    }

    /// Waits for the owner to reattach. If a new connection attaches instead, all messages that may have reached the
    /// client are resent.
    pub(super) fn lose_owner(&mut self, until: Instant, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        self.give_up_waiting(accounts, effects);
        let terms = self.presence.take_terms().expect("it had an owner");
        self.presence = Presence::Expected { until: Some(until), is_silent: false, terms };
        self.restore(PushHistory::Table);
    }
}
