//! The steps of QoS 2 exchanges: for publishes from an inbox's client, deliveries to it, and the origins of other
//! clients' publishes.

use super::accounts::Accounts;
use super::effect::InboxEffect;
use super::session::Inbox;
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::origins::Seen;
use bifro_core::ports::{Given, InboxAnswer, Origin, OwnerRef, PortError};
use bifro_core::time::Instant;

fn owner_of(origin: &Origin) -> OwnerRef {
    OwnerRef { inbox: origin.inbox.1, epoch: origin.epoch }
}

impl InboxTable {
    /// Records PUBREC for a message. From now on, PUBREL is resent instead of the message.
    pub fn hold(&mut self, to: ReplyTo, owner: OwnerRef, seq: InboxSeq, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner, |inbox, accounts| inbox.hold(seq, accounts));
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(result)));
    }

    /// Records a QoS 2 publish of the session's client as received, so that duplicates are recognised.
    pub fn receive(&mut self, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner_of(&origin), |inbox, accounts| {
            if !inbox.activity.received_qos2.contains(&origin.packet_id) {
                inbox.activity.to_mut().received_qos2.push(origin.packet_id);
                accounts.put_received(inbox.slot, origin.packet_id);
            }
            inbox.forget_given(origin.packet_id, accounts);
        });
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(result)));
    }

    /// Records that the process `nonce` is about to deliver this client's publish to a group member without an inbox.
    /// Refused if the attempt is stale, or if a member with an inbox here has the message.
    pub fn note_given(
        &mut self,
        now: Instant,
        to: ReplyTo,
        origin: Origin,
        nonce: u64,
        effects: &mut Vec<InboxEffect>,
    ) {
        let result = match self.accounts.seen(&origin) {
            Seen::Never if origin.is_numbered() => {
                self.accounts.put_origin(now, &origin, Some(nonce));
                Ok(())
            }
            Seen::Never => self.step(owner_of(&origin), |inbox, accounts| {
                let (packet_id, given) = (origin.packet_id, Given { group: origin.group, nonce });
                inbox.activity.to_mut().given.retain(|(of, before)| (*of, before.group) != (packet_id, given.group));
                inbox.activity.to_mut().given.push((packet_id, given));
                accounts.put_given(inbox.slot, packet_id, given);
            }),
            Seen::Before | Seen::Late => Err(PortError::NotOwner),
        };
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(result)));
    }

    /// PUBREL: the packet identifier is free again.
    pub fn release(&mut self, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner_of(&origin), |inbox, accounts| {
            if let Some(at) = inbox.activity.received_qos2.iter().position(|&id| id == origin.packet_id) {
                inbox.activity.to_mut().received_qos2.remove(at);
                accounts.delete_received(inbox.slot, origin.packet_id);
            }
        });
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(result)));
    }

    /// Runs a step of an exchange if `owner` still owns the session. A former owner must not touch its successor's
    /// state.
    fn step(&mut self, owner: OwnerRef, step: impl FnOnce(&mut Inbox, &mut Accounts)) -> Result<(), PortError> {
        let inbox = self.inboxes.occupant_mut(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch);
        step(inbox.ok_or(PortError::NotOwner)?, &mut self.accounts);
        Ok(())
    }

    /// An insertion with an origin is put off. See [`Origins::begin_wait`](bifro_core::origins::Origins::begin_wait).
    pub fn begin_origin_wait(&mut self, now: Instant) {
        self.accounts.origins.begin_wait(now);
    }

    /// The oldest of those insertions runs now.
    pub fn end_origin_wait(&mut self) {
        self.accounts.origins.end_wait();
    }

    /// Deletes the origin of a publish that has failed, or whose duplicates the publisher's inbox now recognises. With
    /// `in_doubt`, a copy may still be in flight and will be refused.
    pub fn forget(
        &mut self,
        now: Instant,
        to: ReplyTo,
        origin: Origin,
        in_doubt: bool,
        effects: &mut Vec<InboxEffect>,
    ) {
        self.accounts.forget_origin(now, &origin, in_doubt);
        if origin.inbox.0 == self.range() {
            // The exchanges of a newer owner are left alone.
            let _ = self.step(owner_of(&origin), |inbox, accounts| inbox.forget_given(origin.packet_id, accounts));
        }
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
    }

    /// Reports the groups for whose local members a publish was stored (see
    /// [`Origins::inquire`](bifro_core::origins::Origins::inquire)). If the publisher's session is here, also reports
    /// the deliveries to members without an inbox.
    pub fn inquire(&mut self, now: Instant, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let mut groups = self.accounts.inquire(now, &origin);
        let publisher = self.inboxes.occupant(origin.inbox.1).filter(|_| origin.inbox.0 == self.range());
        let given = publisher.into_iter().flat_map(|inbox| &inbox.activity.given);
        let mut given: Vec<_> =
            given.filter(|(packet_id, _)| *packet_id == origin.packet_id).map(|(_, given)| *given).collect();
        groups.retain(|&group| {
            let giver = self.accounts.giver(&Origin { group, ..origin });
            given.extend(giver.map(|nonce| Given { group, nonce }));
            giver.is_none()
        });
        effects.push(InboxEffect::Answer(to, InboxAnswer::Found { groups, given }));
    }

    /// [`Self::forget`] for several origins, on behalf of a waiting attach.
    pub fn forget_origins(&mut self, now: Instant, to: ReplyTo, origins: &[Origin], effects: &mut Vec<InboxEffect>) {
        origins.iter().for_each(|origin| self.accounts.forget_origin(now, origin, false));
        effects.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
    }
}

impl Inbox {
    /// Deletes the records of a publish's deliveries to members without an inbox.
    fn forget_given(&mut self, packet_id: u16, accounts: &mut Accounts) {
        let Some(activity) = self.activity.get_mut() else { return };
        for (_, given) in activity.given.extract_if(.., |(of, _)| *of == packet_id) {
            accounts.delete_given(self.slot, packet_id, given.group);
        }
    }
}
