//! Wills that are due.
//!
//! In a cluster a will often waits for its receivers, because the failure that makes it due takes leaders away too. It
//! stays in its session until they have it. So the next leader publishes it if this one fails first. And it is
//! withdrawn if its client connects first, since it might arrive after the messages of the new connection.

use super::effect::InboxEffect;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::ids::{RangeIdx, Slot};
use bifro_core::message::Message;
use bifro_core::ports::StoredWill;
use bifro_core::time::Instant;

impl InboxTable {
    /// See [`Inbox::has_will`](bifro_core::ports::Inbox::has_will).
    pub fn has_will(&self, will: StoredWill) -> bool {
        let inbox = self.inboxes.occupant(will.inbox.1);
        inbox.is_some_and(|inbox| inbox.activity.is_will_waiting && inbox.epoch as u32 == will.epoch)
    }

    /// See [`Inbox::remove_will`](bifro_core::ports::Inbox::remove_will).
    pub fn remove_will(&mut self, now: Instant, will: StoredWill, effects: &mut Vec<InboxEffect>) {
        if !self.has_will(will) {
            return;
        }
        let slot = will.inbox.1;
        self.withdraw_will(slot);
        if !self.fire(now, slot, effects) {
            self.put_detached(slot);
        }
    }

    /// Removes a session's will if it waits for its receivers. The caller sets the deadline and writes the record.
    pub(super) fn withdraw_will(&mut self, slot: Slot) {
        let Some(inbox) = self.inboxes.occupant_mut(slot).filter(|inbox| inbox.activity.is_will_waiting) else {
            return;
        };
        inbox.activity.to_mut().is_will_waiting = false;
        inbox.update_accounts(&mut self.accounts);
        if let Presence::Detached { will, .. } = &mut inbox.presence {
            *will = None;
        }
    }

    /// Takes the delayed will out of a session that a new connection ends. It is due then [MQTT5-3.1.3-9].
    pub(super) fn take_will(&mut self, slot: Slot) -> Option<(Client, Arc<Message>)> {
        let inbox = self.inboxes.occupant_mut(slot)?;
        let Presence::Detached { will, .. } = &mut inbox.presence else { return None };
        Some((inbox.client.clone(), will.take()?.1))
    }
}

impl Inbox {
    /// Has the will published if its delay is over or the session has expired [MQTT5-3.1.3-9]. It stays in the session
    /// if that is in a `replicated` range.
    pub(super) fn release_due_will(
        &mut self,
        now: Instant,
        replicated: Option<RangeIdx>,
        effects: &mut Vec<InboxEffect>,
    ) {
        let is_expired = self.is_expired(now);
        let Presence::Detached { will: kept, .. } = &mut self.presence else { return };
        let Some((at, will)) = kept.take_if(|(at, _)| !self.activity.is_will_waiting && (is_expired || *at <= now))
        else {
            return;
        };
        let stored = replicated.map(|range| StoredWill { inbox: (range, self.slot), epoch: self.epoch as u32 });
        if stored.is_some() {
            (*kept, self.activity.to_mut().is_will_waiting) = (Some((at, will.clone())), true);
        }
        effects.push(InboxEffect::WillDue { client: self.client.clone(), will, stored });
    }
}
