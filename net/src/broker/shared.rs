//! Shared subscriptions: one member of a group gets each message.
//!
//! `$share` starts at a random member that is there, as far as the routes know, and goes round until one takes the message: those first that can send it at once, then those that are
//! connected, then those that are away, and a full queue only if all are ([`bifro_core::round`]). A member of another shard is asked there, and so is one of another node, which chooses among its
//! own. `$oshare` begins with the member whose hash with the publisher is highest (rendezvous), there or not, and passes it over only if its queue is full: so one publisher's messages
//! stay in order while the group does not change.

use super::completion::Awaited;
use super::frames::Refusal;
use super::publish::{Publisher, Waiter};
use super::remote::is_too_long;
use super::{Broker, ShardMessage};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{PublisherKey, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::inquiry::Holder;
use bifro_core::message::{Message, QoS};
use bifro_core::overflow::QueueLimit;
use bifro_core::pace::Backlog;
use bifro_core::ports::{GroupMatch, GroupName, Matches, Origin, PortError, Receiver, Services};
use bifro_core::rng::Prng;
use bifro_core::round::{Round, Standing};
use bifro_mqtt::codec::Fanout;
use std::sync::Arc;

/// A publish that waits, and the shard it waits on.
pub(super) type WaitsOn = Option<(ShardId, u64)>;

/// Whether a group has no members on other nodes.
pub(super) fn is_all_here(group: &GroupMatch) -> bool {
    !group.members.iter().any(|member| matches!(member, Receiver::Remote { .. }))
}

/// A message on its way through a group.
#[derive(Clone, Debug)]
pub struct Offer {
    pub(super) tenant: TenantIdx,
    pub(super) message: Arc<Message>,
    pub(super) group: Arc<GroupMatch>,
    round: Round,
    /// Whoever offers it has others to ask, or asks again: another node, or a redelivery.
    may_be_declined: bool,
    pub(super) publish: WaitsOn,
    /// Whose publish it is, if that may be repeated.
    pub(super) origin: Option<Box<Origin>>,
}

impl Offer {
    /// The member whose turn it was has declined, and if it is another node's, so have all of that node's: it is the next one's turn.
    ///
    /// # Errors
    /// If nobody takes the message: how the best of them stands.
    fn pass_on(&mut self, standing: Standing) -> Result<(), Standing> {
        let members = &self.group.members;
        let node_of = |round: &Round| match members[round.at()] {
            Receiver::Remote { node, .. } => Some(node),
            Receiver::Live { .. } | Receiver::Inbox { .. } => None,
        };
        let node = node_of(&self.round);
        loop {
            let begins_anew = self.round.declined(standing, members.len())?;
            if begins_anew || node.is_none() || node_of(&self.round) != node {
                return Ok(());
            }
        }
    }
}

impl<S: Services> Broker<S> {
    /// Gives a message to one member of the group.
    pub(super) fn deliver_shared(
        &mut self,
        tenant: TenantIdx,
        message: &Arc<Message>,
        group: &Arc<GroupMatch>,
        publisher: &mut Publisher,
    ) {
        if !group.members.is_empty() {
            let round = self.first_round(message.view().publisher, group, Standing::Full);
            self.offer_first(tenant, message, group, (round, false), publisher);
        }
    }

    /// Where a message begins its way through a group of at least one.
    fn first_round(&mut self, publisher: PublisherKey, group: &GroupMatch, limit: Standing) -> Round {
        let members = &group.members;
        if group.group.ordered {
            let rng = Prng::new(publisher.0);
            return Round::new(rendezvous(publisher, members), members.len(), Standing::Away, limit, rng);
        }
        let there = members.len() - group.away.len();
        let at = match there {
            0 => self.rng.below(members.len() as u64) as usize,
            _ => group.nth_there(self.rng.below(there as u64) as usize),
        };
        // Where there is no choice nobody is asked twice, and messages stay in order.
        let worst = match (members.len(), there) {
            (1, _) => Standing::Full,
            (_, 0) => Standing::Away,
            (_, 1) => Standing::Busy,
            _ => Standing::Ready,
        };
        Round::new(at, members.len(), worst, limit, self.rng.derive(at as u64))
    }

    fn offer_first(
        &mut self,
        tenant: TenantIdx,
        message: &Arc<Message>,
        group: &Arc<GroupMatch>,
        (round, may_be_declined): (Round, bool),
        publisher: &mut Publisher,
    ) {
        let part = self.open_part(publisher);
        let recognised = part.filter(|_| message.view().qos == QoS::ExactlyOnce);
        let origin = recognised.and_then(|publish| self.publishes.origin_for(publish, group));
        let publish = part.map(|req| (self.shard, req.0));
        let (message, group) = (message.clone(), group.clone());
        self.offer(Offer { tenant, message, group, round, may_be_declined, publish, origin });
    }

    /// Offers a message to the member whose turn it is, then to the ones after it.
    pub(super) fn offer(&mut self, mut offer: Offer) {
        loop {
            let (at, worst) = (offer.round.at(), offer.round.worst());
            let standing = match offer.group.members[at] {
                Receiver::Live { shard, slot } if shard == self.shard => match self.standing_of(slot, &offer) {
                    standing if standing <= worst => return self.give(slot, offer),
                    standing => standing,
                },
                Receiver::Live { shard, .. } => return self.to_peers.push((shard, ShardMessage::DeliverShared(offer))),
                Receiver::Inbox { .. } if worst < Standing::Away && offer.group.is_away(at) => Standing::Away,
                Receiver::Inbox { range, inbox, subscription } => {
                    return self.offer_to_inbox((range, inbox, subscription), offer);
                }
                Receiver::Remote { node, .. } => {
                    // The answer takes long: whoever is connected and has room will do.
                    let worst = offer.round.question().max(Standing::Busy);
                    if self.offer_to_node(node, &offer, worst) {
                        return;
                    }
                    Standing::Gone
                }
            };
            if let Err(best) = offer.pass_on(standing) {
                // All members have left meanwhile, or cannot be reached.
                return self.nobody_took_over(&offer, best);
            }
        }
    }

    fn offer_to_inbox(&mut self, member: (RangeIdx, Slot, u32), mut offer: Offer) {
        // What a member has handed back is in this shard's memory already.
        let is_handed_back = |(shard, req)| shard == self.shard && self.redeliveries.is_offered(ReqId(req));
        if self.budget.is_exhausted() && !offer.publish.is_some_and(is_handed_back) {
            let event = Event::of(
                EventKind::ServerBusy,
                None,
                "a message for a persistent member of a shared group is refused",
            );
            let event = event.on(offer.message.topic()).in_tenant(&self.tenants.ctx(offer.tenant).name);
            self.report(event.because_of(&Setting::Node("node.memory_budget_mib")));
            return self.group_part_done(offer.publish, Err(PortError::QuotaExceeded));
        }
        let (req, worst) = (self.next_req_id(), offer.round.question());
        self.note_holder(&offer, Holder::Range(member.0));
        let (tenant, message, origin) = (offer.tenant, offer.message.clone(), offer.origin.as_deref().copied());
        self.requests.insert(req, Awaited::Member(offer));
        self.services.ask().offer(self.now, req, tenant, member, &message, origin, worst);
    }

    /// A member that was asked elsewhere has taken the message over, or not.
    pub(super) fn member_answered(&mut self, offer: Offer, result: Result<(), PortError>) {
        match result {
            Err(PortError::Declined(standing)) => self.offer_after(offer, standing),
            result => self.group_part_done(offer.publish, result),
        }
    }

    /// The member whose turn it was has declined: offers the message to the ones after it.
    fn offer_after(&mut self, mut offer: Offer, standing: Standing) {
        match offer.pass_on(standing) {
            Ok(()) => self.offer(offer),
            Err(best) if offer.may_be_declined || self.services.peek().cluster().is_replicated => {
                self.nobody_took_over(&offer, best);
            }
            // Members do not move, so they have left.
            Err(_) => self.group_part_done(offer.publish, Ok(())),
        }
    }

    /// No member was there. One that lives and cannot be reached may be there again when the message is tried again, and one whose session has moved to another node is there.
    fn nobody_took_over(&mut self, offer: &Offer, best: Standing) {
        let result = match is_all_here(&offer.group) {
            _ if offer.may_be_declined => Err(PortError::Declined(best)),
            true => Ok(()),
            false if is_too_long(&offer.message.view()) => Err(PortError::QuotaExceeded),
            false => Err(PortError::Unavailable),
        };
        self.group_part_done(offer.publish, result);
    }

    /// Gives a message to a member of this shard. One that is recognised is first noted where everybody will find it, whatever dies: nobody could ask this member for it then.
    fn give(&mut self, slot: Slot, offer: Offer) {
        match offer.origin.as_deref().copied() {
            None => {
                self.give_now(slot, &offer);
                self.group_part_done(offer.publish, Ok(()));
            }
            Some(origin) => {
                let req = self.next_req_id();
                self.requests.insert(req, Awaited::Noted(slot, offer));
                self.services.ask().note_given(self.now, req, origin, self.settings.nonce);
            }
        }
    }

    /// The publisher's inbox has noted that a member of this shard is given a message; or that is refused, since it comes too late.
    pub(super) fn noted_as_given(&mut self, slot: Slot, offer: Offer, result: Result<(), PortError>) {
        if result.is_ok() && self.fanout.entry(slot).is_none() {
            return self.offer_after(offer, Standing::Gone);
        }
        if result.is_ok() {
            if self.is_undelivered(offer.origin.as_deref(), &offer.message.view()) {
                self.give_now(slot, &offer);
            }
            self.note_holder(&offer, Holder::Live);
        }
        self.group_part_done(offer.publish, result);
    }

    /// Gives a message of another node to one of the members here, unless all stand worse than `limit`.
    pub(super) fn deliver_to_member(
        &mut self,
        tenant: TenantIdx,
        message: &Arc<Message>,
        (filter, name, limit): &(Box<str>, GroupName, Standing),
        matches: &Matches,
        publisher: &mut Publisher,
    ) {
        let group = matches.groups.iter().find(|group| group.filter == *filter && group.group == *name);
        let is_here = |receiver: &&Receiver| !matches!(receiver, Receiver::Remote { .. });
        let members: Vec<_> = group.iter().flat_map(|group| &group.members).filter(is_here).copied().collect();
        if let Some(group) = group.filter(|_| !members.is_empty()) {
            let (group, filter, away) = (name.clone(), filter.clone(), group.away.clone());
            let group = Arc::new(GroupMatch { group, filter, members, away });
            let round = self.first_round(message.view().publisher, &group, *limit);
            self.offer_first(tenant, message, &group, (round, true), publisher);
            return;
        }
        if let Some(Waiter::Node(node, shard, publish)) = self.take_waiter(publisher) {
            self.answer(node, shard, publish, Err(Refusal::NoMember));
        }
    }

    /// Tells whoever waits that the group has taken the message over, or why not.
    pub(super) fn group_part_done(&mut self, publish: WaitsOn, result: Result<(), PortError>) {
        match (publish, result) {
            (None, _) => {}
            (Some((shard, publish)), result) if shard == self.shard => self.publish_part_done(ReqId(publish), result),
            (Some((shard, publish)), Ok(())) => self.taken[shard.index()].push(publish),
            (Some((shard, publish)), Err(error)) => {
                self.to_peers.push((shard, ShardMessage::Refused { publish, error }));
            }
        }
    }

    /// Somebody is given a publish for a group, and may note it if it has an origin.
    pub(super) fn note_holder(&mut self, offer: &Offer, holder: Holder) {
        if let (Some(publish), Some(_)) = (offer.publish, &offer.origin) {
            self.note_holder_of(publish, holder);
        }
    }

    /// Somebody notes a publish of some shard.
    pub(super) fn note_holder_of(&mut self, (shard, publish): (ShardId, u64), holder: Holder) {
        if shard == self.shard {
            self.publishes.note(ReqId(publish), holder);
        } else {
            self.to_peers.push((shard, ShardMessage::Noted { publish, holder }));
        }
    }

    /// Offers what a departed member has left to a group of at least one; `req` hears of it.
    pub(super) fn offer_again(
        &mut self,
        req: ReqId,
        tenant: TenantIdx,
        message: Arc<Message>,
        group: &Arc<GroupMatch>,
    ) {
        let round = self.first_round(message.view().publisher, group, Standing::Full);
        let (group, publish) = (group.clone(), Some((self.shard, req.0)));
        self.offer(Offer { tenant, message, group, round, may_be_declined: true, publish, origin: None });
    }

    /// How a member of this shard stands to take a message.
    fn standing_of(&self, slot: Slot, offer: &Offer) -> Standing {
        let subscriber = self.fanout.entry(slot).and_then(|entry| entry.subscribers.first());
        let member = subscriber.and_then(|subscriber| Some((subscriber, self.conns.get(subscriber.conn)?)));
        let Some((subscriber, conn)) = member.filter(|(_, conn)| !conn.closing && conn.session.is_connected()) else {
            return Standing::Gone;
        };
        let (view, settings) = (offer.message.view(), &self.tenants.ctx(offer.tenant).settings);
        let bytes = view.topic.len() + view.properties.len() + view.payload.len();
        let Backlog { messages, bytes: waiting, .. } = conn.session.backlog();
        let may_wait = !conn.congested || subscriber.options.qos.min(view.qos) != QoS::AtMostOnce;
        if !conn.congested && conn.session.has_credit() {
            Standing::Ready
        } else if may_wait && QueueLimit::reached(settings, messages, waiting, bytes as u64).is_none() {
            Standing::Busy
        } else {
            Standing::Full
        }
    }

    fn give_now(&mut self, slot: Slot, offer: &Offer) {
        let Some(entry) = self.fanout.entry(slot) else { return };
        let Some(subscriber) = entry.subscribers.first().copied() else { return };
        let (filter, group) = (entry.filter.clone(), entry.group.clone());
        let shared = group.as_deref().map(|group| (&*filter, group));
        let mut scratch = std::mem::take(&mut self.scratch);
        let (id, now, message) = (subscriber.options.subscription_id, self.now, &offer.message);
        let fanout = &mut Fanout::with_scratch(message.view(), Some(message.clone()), now, &mut scratch);
        self.deliver_one(offer.tenant, fanout, subscriber.conn, subscriber.options, id.as_slice(), shared.as_ref());
        self.scratch = scratch;
        if let (Some(receiver), Some(publish)) = (self.paces.pacemaker(1), offer.publish) {
            self.hold_for(receiver, publish);
        }
    }
}

/// Highest random weight (Thaler, Ravishankar 1998) over the members.
fn rendezvous(publisher: PublisherKey, members: &[Receiver]) -> usize {
    let weight = |receiver: &Receiver| {
        let (home, slot, salt) = match receiver {
            Receiver::Live { shard, slot } => (shard.0, *slot, 0),
            Receiver::Inbox { range, inbox, subscription } => (range.0, *inbox, u64::from(*subscription) + 1),
            Receiver::Remote { node, shard, nth } => {
                (shard.0, Slot { index: *nth, generation: node.0.into() }, 1 << 40)
            }
        };
        let place = u64::from(slot.index) << 32 | u64::from(slot.generation);
        Prng::new(publisher.0).derive(place).derive(salt << 16 | u64::from(home)).next_u64()
    };
    members.iter().enumerate().max_by_key(|(_, member)| weight(member)).map_or(0, |(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(index: u32) -> Receiver {
        Receiver::Live { shard: ShardId(0), slot: Slot { index, generation: 0 } }
    }

    #[test]
    fn a_publisher_keeps_its_member_when_another_one_leaves() {
        let members: Vec<_> = (0..8).map(member).collect();
        for publisher in (0..100).map(PublisherKey) {
            let chosen = members[rendezvous(publisher, &members)];
            let others: Vec<_> =
                members.iter().copied().filter(|&other| other == chosen || other != member(3)).collect();
            assert_eq!(others[rendezvous(publisher, &others)], chosen);
        }
    }

    #[test]
    fn publishers_spread_over_the_members() {
        let members: Vec<_> = (0..4).map(member).collect();
        let mut counts = [0; 4];
        for publisher in (0..4000).map(PublisherKey) {
            counts[rendezvous(publisher, &members)] += 1;
        }
        assert!(counts.iter().all(|&count| (800..1200).contains(&count)), "{counts:?}");
    }
}
