//! Gives the messages that an ended session got through shared groups to other members [MQTT5-4.8.2-4].
//!
//! They are offered in batches, from the front of the queue. Each stays stored until a member has it, so the next
//! leader or process offers it again. Only a QoS 2 message is never offered twice: a member may have it already, and
//! then no other one may get it [MQTT5-4.8.2-5].

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::queue::{Queued, Resident, Stage};
use super::session::Inbox;
use super::table::InboxTable;
use crate::limits::{HANDED_BACK_QOS2_MAX, REMOVED_PER_STEP_MAX};
use alloc::vec::Vec;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::RangeIdx;
use bifro_core::message::QoS;
use bifro_core::ports::StoredMessage;
use bifro_core::time::Instant;

impl InboxTable {
    /// See [`Inbox::remove_handed_back`](bifro_core::ports::Inbox::remove_handed_back).
    pub fn remove_handed_back(&mut self, message: StoredMessage) {
        let slot = message.inbox.1;
        let Some(inbox) = self.inboxes.occupant_mut(slot).filter(|inbox| inbox.has_ended()) else { return };
        inbox.remove(message.seq, &mut self.accounts);
        inbox.update_accounts(&mut self.accounts);
        self.set_deadline(slot);
    }
}

impl Inbox {
    /// Whether a batch is on offer. The next step of the deletion waits for it.
    pub(super) fn is_handing_back(&self) -> bool {
        self.has_ended() && self.queue.iter().next().is_some_and(|(_, queued)| queued.stage == Stage::Pushed)
    }

    /// Takes back what the client has not acknowledged. QoS 2 messages that may have reached it are deleted.
    pub(super) fn recall_messages(&mut self, accounts: &mut Accounts) {
        let begun = self.queue.iter().filter(|(_, queued)| queued.stage != Stage::Waiting);
        let begun = begun.take(self.queue.outstanding()).filter(|(_, queued)| queued.qos == QoS::ExactlyOnce);
        for seq in begun.map(|(seq, _)| seq).collect::<Vec<_>>() {
            self.remove(seq, accounts);
        }
        self.activity.to_mut().in_flight.clear();
        self.rewind();
    }

    /// Offers the next batch, and deletes the messages in it that nobody else should get.
    pub(super) fn give_up_messages(
        &mut self,
        now: Instant,
        range: RangeIdx,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        let batch: Vec<_> = self.queue.iter().map(|(seq, _)| seq).take(REMOVED_PER_STEP_MAX).collect();
        let mut qos2 = 0;
        for seq in batch {
            let queued = self.queue.entry(seq).expect("it was just listed");
            let Some(Resident { message, shared }) = owed_to_groups(queued, now) else {
                self.remove(seq, accounts);
                continue;
            };
            if queued.held {
                let detail = "a QoS 2 message is dropped: a failure occurred while it moved from one member of a shared group \
                     to another";
                let event = Event::of(EventKind::PubDistError, Some(&self.client), detail);
                effects.push(InboxEffect::Event(event.on(message.message.topic())));
                self.remove(seq, accounts);
                continue;
            }
            let (tenant, stored) = (self.tenant, StoredMessage { inbox: (range, self.slot), seq });
            for route in shared.iter().cloned() {
                effects.push(InboxEffect::Redeliver { tenant, route, message: message.message.clone(), stored });
            }
            let is_qos2 = queued.qos == QoS::ExactlyOnce;
            self.queue.hand_out(seq, Stage::Pushed);
            if is_qos2 {
                // The offer waits for this record.
                self.hold(seq, accounts);
                qos2 += 1;
                if qos2 == HANDED_BACK_QOS2_MAX {
                    break;
                }
            }
        }
    }
}

/// The message, if another member should get it. Messages from shared groups are never paged out.
fn owed_to_groups(queued: &Queued, now: Instant) -> Option<&Resident> {
    let resident = queued.resident.as_deref().filter(|resident| !resident.shared.is_empty())?;
    let lasts = resident.message.message.expiry_at().is_none_or(|at| at > now);
    (lasts && queued.qos != QoS::AtMostOnce).then_some(resident)
}
