//! A subscription is *owed* its retained messages from SUBSCRIBE until its client has them, or they are queued.
//!
//! That is one bit in the subscription's record. How far the lookup has come is only in memory. If that is not known,
//! the next connection looks everything up again behind the queued messages, as if it had just subscribed.

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bifro_core::ids::Slot;
use bifro_core::ports::{InboxAnswer, OpenLookup, OwnerRef};
use bifro_core::time::Instant;
use bifro_core::timing::CHANGES_POSTPONED_MAX;
use bifro_mqtt::topic::filter_matches;

impl InboxTable {
    /// Writes the record of a subscription that was just made.
    pub(super) fn put_subscription(&mut self, slot: Slot, full: &str, wants_retained: bool) {
        let Inbox { subscriptions, activity, .. } = &mut self.inboxes[slot];
        let (place, subscription) = subscriptions.find(full).expect("it was just made");
        if wants_retained && self.accounts.is_durable() {
            let activity = activity.to_mut();
            activity.lookups.retain(|lookup| *lookup.full != *full);
            activity.owed.insert(place);
            if activity.owed.len() > 2 * subscriptions.len() {
                activity.owed.retain(|&place| subscriptions.at(place).is_some());
            }
        }
        self.accounts.put_subscription(slot, place, subscription, activity.owed.contains(&place));
    }

    /// Retained messages wait for older messages. These may be on their way, or may have expired.
    pub fn find_backlog(&self, owner: OwnerRef, effects: &mut Vec<InboxEffect>) {
        if let Some(inbox) = self.inboxes.occupant(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch)
            && let Presence::Attached(conn, announcement, _) = inbox.presence
        {
            let begins_at = inbox.queue.first_waiting();
            effects.push(InboxEffect::Tell(conn, announcement, InboxAnswer::Backlog { begins_at }));
        }
    }

    /// The client has all its retained messages. As with any [commit](Self::commit), nobody waits for the write.
    pub fn commit_retained(&mut self, now: Instant, owner: OwnerRef) {
        let was_due = self.has_changes();
        let is_attached = |inbox: &&mut Inbox| inbox.epoch == owner.epoch && inbox.has_owner();
        let Some(inbox) = self.inboxes.occupant_mut(owner.inbox).filter(is_attached) else { return };
        inbox.keep_lookups(Vec::new(), &[], &mut self.accounts);
        inbox.activity.trim();
        if let Some(changes) = self.accounts.changes.as_mut().filter(|changes| !was_due && changes.is_due()) {
            changes.postpone(now.next_tick(CHANGES_POSTPONED_MAX));
        }
    }
}

impl Inbox {
    /// Takes a connection's report: only these lookups are open, and the messages of the `dropped` topics are missing.
    pub(super) fn keep_lookups(&mut self, mut lookups: Vec<OpenLookup>, dropped: &[Box<str>], accounts: &mut Accounts) {
        let mut owed = if dropped.is_empty() { BTreeSet::new() } else { self.places_lacking(dropped) };
        lookups.retain(|lookup| self.place_of(lookup).is_none_or(|place| !owed.contains(&place)));
        owed.extend(lookups.iter().filter_map(|lookup| self.place_of(lookup)));
        for &place in owed.symmetric_difference(&self.activity.owed) {
            if let Some(subscription) = self.subscriptions.at(place) {
                accounts.put_subscription(self.slot, place, subscription, owed.contains(&place));
            }
        }
        let activity = self.activity.to_mut();
        (activity.lookups, activity.owed) = (lookups, owed);
    }

    /// The subscriptions that may have asked for the retained messages of these topics.
    fn places_lacking(&self, topics: &[Box<str>]) -> BTreeSet<u32> {
        let matches = |filter: &str| topics.iter().any(|topic| filter_matches(filter, topic));
        let matching = self.subscriptions.iter().filter(|(_, it)| !it.is_shared() && matches(&it.full));
        let (owed, others): (BTreeSet<_>, _) =
            matching.map(|(place, _)| place).partition(|place| self.activity.owed.contains(place));
        // Without storage, SUBSCRIBE marks nothing.
        if owed.is_empty() { others } else { owed }
    }

    fn place_of(&self, lookup: &OpenLookup) -> Option<u32> {
        self.subscriptions.find(&lookup.full).map(|(place, _)| place)
    }

    /// The lookups for a connection that resumes the session.
    pub(super) fn open_lookups(&self) -> Vec<OpenLookup> {
        let mut lookups = self.activity.lookups.clone();
        let known: BTreeSet<u32> = lookups.iter().filter_map(|lookup| self.place_of(lookup)).collect();
        for subscription in self.activity.owed.difference(&known).filter_map(|&place| self.subscriptions.at(place)) {
            lookups.push(OpenLookup { full: (*subscription.full).into(), rest: None, cut: Some(self.queue.cut().seq) });
        }
        lookups
    }
}
