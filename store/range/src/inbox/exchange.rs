//! Steps of QoS 2 exchanges: what an inbox notes of its client's publishes and of what its client receives, and what it knows of other clients' publishes.

use super::books::Books;
use super::effect::InboxEffect;
use super::session::Inbox;
use super::table::{InboxTable, OwnerRef};
use crate::key::ReplyTo;
use alloc::vec::Vec;
use bifro_core::ids::InboxSeq;
use bifro_core::origins::Seen;
use bifro_core::ports::{Given, Origin, PortError};
use bifro_core::time::Instant;

fn owner_of(origin: &Origin) -> OwnerRef {
    OwnerRef { inbox: origin.inbox.1, epoch: origin.epoch }
}

impl InboxTable {
    /// PUBREC has arrived for a message: what its client is sent from now on is PUBREL.
    pub fn hold(&mut self, to: ReplyTo, owner: OwnerRef, seq: InboxSeq, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner, |inbox, books| inbox.hold(seq, books));
        effects.push(InboxEffect::Done { to, result });
    }

    /// A QoS 2 publish of the session's client has been taken over; a repetition is to be recognised from now on.
    pub fn receive(&mut self, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner_of(&origin), |inbox, books| {
            if !inbox.received_qos2.contains(&origin.packet_id) {
                inbox.received_qos2.push(origin.packet_id);
                books.put_received(inbox.slot, origin.packet_id);
            }
            inbox.forget_given(origin.packet_id, books);
        });
        effects.push(InboxEffect::Done { to, result });
    }

    /// A connection without an inbox, of the process of this `nonce`, is about to be given a publish of the session's client for a group. Refused if what is on its way so comes
    /// too late, or a member with an inbox here has it.
    pub fn note_given(&mut self, to: ReplyTo, origin: Origin, nonce: u64, effects: &mut Vec<InboxEffect>) {
        let result = match self.books.origins.seen(&origin, |_, ()| true) {
            Seen::Never => self.step(owner_of(&origin), |inbox, books| {
                let (packet_id, given) = (origin.packet_id, Given { group: origin.group, nonce });
                inbox.given.retain(|(of, before)| (*of, before.group) != (packet_id, given.group));
                inbox.given.push((packet_id, given));
                books.put_given(inbox.slot, packet_id, given);
            }),
            Seen::Before | Seen::Late => Err(PortError::NotOwner),
        };
        effects.push(InboxEffect::Done { to, result });
    }

    /// PUBREL: the packet identifier is free again.
    pub fn release(&mut self, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let result = self.step(owner_of(&origin), |inbox, books| {
            if let Some(at) = inbox.received_qos2.iter().position(|&id| id == origin.packet_id) {
                inbox.received_qos2.remove(at);
                books.delete_received(inbox.slot, origin.packet_id);
            }
        });
        effects.push(InboxEffect::Done { to, result });
    }

    /// A step of an exchange, which only the session's owner may take: of another's exchanges it knows nothing.
    fn step(&mut self, owner: OwnerRef, step: impl FnOnce(&mut Inbox, &mut Books)) -> Result<(), PortError> {
        let inbox = self.inboxes.occupant_mut(owner.inbox).filter(|inbox| inbox.epoch == owner.epoch);
        step(inbox.ok_or(PortError::NotOwner)?, &mut self.books);
        Ok(())
    }

    /// The publisher's inbox recognises repetitions of this publish itself now, or it has failed. `in_doubt`: it may still be on its way, and is not taken any more.
    pub fn forget(
        &mut self,
        now: Instant,
        to: ReplyTo,
        origin: Origin,
        in_doubt: bool,
        effects: &mut Vec<InboxEffect>,
    ) {
        self.books.forget_origin(now, &origin, in_doubt);
        if origin.inbox.0 == self.range() {
            // Of another owner's exchanges nothing is forgotten.
            let _ = self.step(owner_of(&origin), |inbox, books| inbox.forget_given(origin.packet_id, books));
        }
        effects.push(InboxEffect::Done { to, result: Ok(()) });
    }

    /// Which groups have members here that a publish was stored for (see [`Origins::inquire`](bifro_core::origins::Origins::inquire)), and, of a session here, which were to
    /// be given it where nothing is stored.
    pub fn inquire(&mut self, now: Instant, to: ReplyTo, origin: Origin, effects: &mut Vec<InboxEffect>) {
        let groups = self.books.inquire(now, &origin);
        let publisher = self.inboxes.occupant(origin.inbox.1).filter(|_| origin.inbox.0 == self.range());
        let given = publisher.into_iter().flat_map(|inbox| &inbox.given);
        let given = given.filter(|(packet_id, _)| *packet_id == origin.packet_id).map(|(_, given)| *given).collect();
        effects.push(InboxEffect::Found { to, groups, given });
    }

    /// As [`Self::forget`] of several, for an attach that waits: [`InboxEffect::OriginsForgotten`] answers.
    pub fn forget_origins(&mut self, now: Instant, to: ReplyTo, origins: &[Origin], effects: &mut Vec<InboxEffect>) {
        origins.iter().for_each(|origin| self.books.forget_origin(now, origin, false));
        effects.push(InboxEffect::OriginsForgotten { to });
    }
}

impl Inbox {
    /// A publish need not be looked for at connections without inboxes.
    fn forget_given(&mut self, packet_id: u16, books: &mut Books) {
        let Self { given, slot, .. } = self;
        for (_, given) in given.extract_if(.., |(of, _)| *of == packet_id) {
            books.delete_given(*slot, packet_id, given.group);
        }
    }
}
