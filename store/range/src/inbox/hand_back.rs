//! Gives the messages that an ended session got through shared groups to other members [MQTT5-4.8.2-4].
//!
//! They are offered in batches, from the front of the queue. Each stays stored until a member has it, so the next
//! leader or process offers it again. A QoS 2 message is marked before its first offer, so that the next one
//! asks whether a member has it already [MQTT5-4.8.2-5].

use super::accounts::{Accounts, is_kept};
use super::effect::InboxEffect;
use super::queue::{Queued, Resident, Stage};
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::limits::{HANDED_BACK_QOS2_MAX, REMOVED_PER_STEP_MAX};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{InboxSeq, TenantIdx};
use bifro_core::message::QoS;
use bifro_core::ports::{DuePublish, HandedBack, InternalKind, OwnerRef, StoredPublish};
use bifro_core::span::Priority;
use bifro_core::time::Instant;

impl InboxTable {
    /// Removes messages that the client may not read. Those of shared groups move to the remains of a session that is
    /// made for them.
    pub fn hand_back(&mut self, now: Instant, owner: OwnerRef, seqs: &[InboxSeq], effects: &mut Vec<InboxEffect>) {
        let Some(inbox) = self.inboxes.occupant_mut(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch) else {
            return;
        };
        inbox.give_up_waiting(&mut self.accounts, effects);
        let owed = seqs.iter().filter_map(|seq| owed_to_groups(inbox.queue.entry(*seq)?, now));
        let owed: Vec<_> = owed.map(|it| (it.message.clone(), it.shared.clone())).collect();
        seqs.iter().for_each(|seq| inbox.remove(*seq, &mut self.accounts));
        inbox.push(now, &mut self.accounts, effects);
        inbox.update_accounts(&mut self.accounts);
        let (tenant, client, publisher, quota) =
            (inbox.tenant, inbox.client.clone(), inbox.publisher, inbox.quota.clone());
        self.set_deadline(owner.inbox);
        self.advance_pace(owner.inbox, effects);
        if owed.is_empty() {
            return;
        }
        let slot = self.inboxes.insert(|slot| {
            let presence = Presence::Detached { expires_at: None, will: None };
            let mut remains = Inbox::new(slot, tenant, client, publisher, quota, 0, presence);
            for (message, shared) in owed {
                let stored = self.accounts.place_message(&message.message, is_kept(message.qos).into());
                remains.store(now, Resident { message, shared }, stored, &mut self.accounts);
            }
            remains.recount();
            remains.update_accounts(&mut self.accounts);
            remains
        });
        self.accounts.put_counter(slot.generation);
        self.keep_remains(now, slot);
    }

    /// The name of a tenant with an ended session that may still have messages for a group. It looks at all sessions.
    pub fn tenant_handing_back(&self, only: Option<TenantIdx>) -> Option<&str> {
        // A session that an operator has ended waits, unseen, until its will is published.
        let is_over = |inbox: &Inbox| inbox.has_ended() || inbox.keeps_only_a_will;
        let mut remains = self.inboxes.iter().filter(|it| is_over(it) && only.is_none_or(|only| only == it.tenant));
        let has_shared = |inbox: &Inbox| inbox.queue.iter().any(|(_, queued)| !queued.resident.shared.is_empty());
        remains.find(|inbox| self.ended_members.contains(&inbox.slot) || has_shared(inbox)).map(|it| &*it.client.tenant)
    }
}

impl Inbox {
    /// Whether a batch is being read or is on offer. The next step of the deletion waits for it.
    pub(super) fn is_handing_back(&self) -> bool {
        self.has_ended() && (self.is_paging_in() || self.on_offer().next().is_some())
    }

    /// What is left of that batch.
    pub(super) fn on_offer(&self) -> impl Iterator<Item = InboxSeq> {
        self.queue
            .iter()
            .take_while(|(_, queued)| self.has_ended() && queued.stage == Stage::Pushed)
            .map(|(seq, _)| seq)
    }

    /// Takes back what the client has not acknowledged. QoS 2 messages that may have reached it are deleted.
    pub(super) fn recall_messages(&mut self, accounts: &mut Accounts, effects: &mut Vec<InboxEffect>) {
        let begun = self.queue.iter().filter(|(_, queued)| queued.stage != Stage::Waiting);
        let begun = begun.take(self.queue.outstanding()).filter(|(_, queued)| queued.qos == QoS::ExactlyOnce);
        let is_shared = |queued: &Queued| !queued.resident.shared.is_empty();
        let mut unconfirmed = 0;
        for (seq, is_owed) in begun.map(|(seq, it)| (seq, !it.held && is_shared(it))).collect::<Vec<_>>() {
            unconfirmed += usize::from(is_owed);
            self.remove(seq, accounts);
        }
        if unconfirmed > 0 {
            let detail = format!(
                "{unconfirmed} QoS 2 messages end with this session: the client may have them, so no other \
                 member of its shared group may get them"
            );
            effects.push(InboxEffect::Event(Event::of(EventKind::PubDistError, Some(&self.client), detail)));
        }
        self.activity.to_mut().in_flight.clear();
        self.rewind();
    }

    /// Offers the next batch, and deletes the messages in it that nobody else should get.
    pub(super) fn give_up_messages(
        &mut self,
        now: Instant,
        internal: impl Fn(InternalKind, bool) -> StoredPublish,
        accounts: &mut Accounts,
        effects: &mut Vec<InboxEffect>,
    ) {
        // After a load, marked messages count as in flight.
        self.activity.to_mut().in_flight.clear();
        self.rewind();
        let batch: Vec<_> = self.queue.front().map(|(seq, _)| seq).take(REMOVED_PER_STEP_MAX).collect();
        let mut qos2 = 0;
        for seq in batch {
            let queued = self.queue.entry(seq).expect("it was just listed");
            let Some(Resident { message, shared }) = owed_to_groups(queued, now) else {
                accounts.totals.dropped_ended += 1;
                self.remove(seq, accounts);
                continue;
            };
            let (tenant, stored) = (self.tenant, internal(InternalKind::HandBack(seq), queued.held));
            for route in shared.iter() {
                let (filter, message) = (route.filter.clone(), message.message.clone());
                let Some(group) = route.group.clone() else { continue };
                let handed_back = HandedBack { tenant, filter, group, message, stored: Some(stored) };
                effects.push(InboxEffect::Publish(DuePublish::HandBack(Box::new(handed_back))));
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
        if self.queue.front().next().is_none() {
            self.fetch_page(Priority::Background, accounts, effects);
        }
    }
}

/// The message, if another member should get it.
fn owed_to_groups(queued: &Queued, now: Instant) -> Option<&Resident> {
    let resident = Some(&*queued.resident).filter(|resident| !resident.shared.is_empty())?;
    let lasts = resident.message.message.expiry_at().is_none_or(|at| at > now);
    (lasts && queued.qos != QoS::AtMostOnce).then_some(resident)
}
