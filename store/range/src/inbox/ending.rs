//! Ends a session: publishes its will, removes its routes, releases its quotas and [hands back](super::hand_back)
//! its shared messages.
//!
//! To clients, a session ends immediately. If it cannot be deleted in one step, its remains stay in the table and
//! on disk as an expired session of a reserved user. So the deletion continues after a restart or a leader change.

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use super::will::Farewell;
use crate::limits::{REMOVAL_PAUSE, REMOVED_PER_STEP_MAX};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{RangeIdx, Slot};
use bifro_core::ports::{PortError, Receiver};
use bifro_core::settings::Resource;
use bifro_core::time::Instant;
use bifro_mqtt::topic::is_shared;

/// The prefix of the reserved user name for a session's remains.
const REMAINS: &str = "\0ended ";

impl InboxTable {
    /// Ends a session, or removes more of its remains.
    pub(super) fn end(&mut self, now: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        let (range, internal) = (self.range(), self.internals_of(slot));
        let inbox = &mut self.inboxes[slot];
        self.index.remove(inbox);
        inbox.give_up_waiting(&mut self.accounts, effects);
        if let Presence::Detached { will: Some((_, will)), .. } = &inbox.presence {
            // The will is published when the session ends, if not before [MQTT5-3.1.2-8] [MQTT5-3.1.3-9].
            effects.push(InboxEffect::will(inbox.client.clone(), will.clone(), None));
        }
        if inbox.subscriptions.iter().any(|(_, subscription)| is_shared(&subscription.full)) {
            self.ended_members.insert(slot);
        }
        inbox.remove_some(range, &mut self.accounts, effects);
        // Its own routes go first, so that it is not chosen as a member again.
        if inbox.subscriptions.len() == 0 && self.transfer.is_none() {
            inbox.give_up_messages(now, internal, &mut self.accounts, effects);
        }
        inbox.update_accounts(&mut self.accounts);
        let is_empty = inbox.queue.len() + inbox.subscriptions.len() == 0;
        inbox.uncount(&mut self.accounts, effects);
        if is_empty {
            if let Some(at) = inbox.deadline {
                self.deadlines.clear(at, slot);
            }
            self.accounts.delete_session(slot);
            self.inboxes.remove(slot);
            self.ended_members.remove(&slot);
        } else {
            self.keep_remains(now + REMOVAL_PAUSE, slot);
        }
        self.release_pace(slot, effects);
        self.wake(slot, effects);
    }

    /// Ends a session for an operator. If it has a will, it stays, unseen, until that is published.
    pub(super) fn expire_now(&mut self, now: Instant, slot: Slot, effects: &mut Vec<InboxEffect>) {
        self.dismiss_owner(now, slot, effects);
        let inbox = &mut self.inboxes[slot];
        inbox.give_up_owner(now, &mut self.accounts);
        if let Presence::Detached { expires_at, .. } = &mut inbox.presence {
            *expires_at = Some(now);
        }
        if !inbox.owes_farewell(now) {
            return self.end(now, slot, effects);
        }
        inbox.uncount(&mut self.accounts, effects);
        inbox.keeps_only_a_will = true;
        self.fire_and_write(now, slot, effects);
    }

    pub(super) fn keep_remains(&mut self, until: Instant, slot: Slot) {
        let epoch = self.take_epoch();
        let inbox = &mut self.inboxes[slot];
        Arc::make_mut(&mut inbox.client).user = format!("{REMAINS}{}", slot.index).into();
        (inbox.is_apart, inbox.epoch) = (true, epoch);
        inbox.presence = Presence::Detached { expires_at: Some(until), will: None };
        inbox.update_accounts(&mut self.accounts);
        self.index.insert(inbox);
        self.set_deadline(slot);
        self.put_detached(slot);
    }
}

impl Inbox {
    /// Whether these are the remains of a session: they take no messages.
    pub(super) fn has_ended(&self) -> bool {
        self.is_apart && self.client.user.starts_with(REMAINS)
    }

    /// Whether it counts as a session of its tenant.
    pub(super) fn is_counted(&self) -> bool {
        self.is_listed(false)
    }

    /// As [`Self::is_counted`], but optionally also an inbox that only keeps the will of a clean session.
    pub(super) fn is_listed(&self, with_kept_wills: bool) -> bool {
        (with_kept_wills || !self.keeps_only_a_will) && !self.has_ended() && !self.is_partition()
    }

    fn uncount(&self, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        if self.is_counted() {
            accounts.totals.inboxes -= 1;
            self.quota.release(Resource::TotalPersistentSessions, 1);
            let detail = "the persistent session has ended";
            effects.push(InboxEffect::Event(Event::of(EventKind::MqttSessionStop, Some(&self.client), detail)));
        }
    }

    /// Runs one step of the deletion, for all but the queued messages.
    fn remove_some(&mut self, range: RangeIdx, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        for (place, subscription) in self.subscriptions.take_last(REMOVED_PER_STEP_MAX) {
            let receiver = Receiver::Inbox { range, inbox: self.slot, subscription: place };
            accounts.delete_subscription(self.slot, place);
            self.drop_subscription(receiver, subscription, Some(PortError::NotOwner), effects);
        }
        self.end_overflow(true, effects);
        self.end_absence(accounts);
        self.activity.to_mut().farewell = Farewell::NONE;
        for packet_id in self.activity.to_mut().received_qos2.drain(..) {
            accounts.delete_received(self.slot, packet_id);
        }
        for (packet_id, given) in self.activity.to_mut().given.drain(..) {
            accounts.delete_given(self.slot, packet_id, given.group);
        }
        if !self.has_ended() {
            self.recall_messages(accounts, effects);
        }
    }
}
