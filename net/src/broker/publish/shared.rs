//! Shared subscriptions: one member of a group gets each message.
//!
//! The message travels through the group as an [`Offer`], beginning at the member that [`super::choice`] names. Each
//! member is asked where it lives, and takes the message or declines. Another node chooses among its own members and
//! answers for all of them.

use super::choice::first_round;
use super::event::Awaited;
use super::message::Peer;
use super::nodes::is_too_large;
use super::routing::{Publish, Scope};
use super::shards::send;
use super::storing::MEMORY_BUDGET;
use super::transfers::any_in_transfer;
use super::{Driver, Effect, PublishRef, Router, ServiceRequest};
use crate::broker::Mutation;
use crate::broker::frames::ForwardError;
use bifro_core::event::{Event as Report, EventKind, Setting};
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, Slot, TenantIdx};
use bifro_core::inquiry::Holder;
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{ClusterView, GroupMatch, GroupName, Matches, Origin, PortError, Receiver};
use bifro_core::round::{Round, Standing};
use std::sync::Arc;

/// The group that another node offers a message to, and the worst standing with which a member takes it.
#[derive(Debug)]
pub(super) struct MemberOf {
    pub(super) filter: Box<str>,
    pub(super) group: GroupName,
    pub(super) worst: Standing,
}

/// A message on its way through a group.
#[derive(Clone, Debug)]
pub(super) struct Offer {
    pub(super) tenant: TenantIdx,
    pub(super) message: Arc<Message>,
    pub(super) group: Arc<GroupMatch>,
    pub(super) publish: Option<PublishRef>,
    /// Set for an exchange.
    pub(super) origin: Option<Box<Origin>>,
    round: Round,
    terms: Terms,
    /// Other nodes that have declined in this round, for all their members.
    declined: Vec<(NodeIdx, Standing)>,
    /// Some member was on another node, or in a range without a leader.
    has_met_others: bool,
}

/// How far an offer goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The group declines if every member's standing is worse. The sender then asks others, or again later.
    limit: Option<Standing>,
    /// The message has come from another node, and goes to no third.
    is_forwarded: bool,
}

impl Terms {
    pub(super) const REDELIVERY: Self = Self { limit: Some(Standing::Full), is_forwarded: false };
}

impl Offer {
    /// Moves on to the next member.
    ///
    /// # Errors
    /// The best standing among the members, if none takes the message.
    fn pass_on(&mut self, standing: Standing) -> Result<(), Standing> {
        if self.round.declined(standing, self.group.members.len())? {
            self.declined.clear();
        }
        Ok(())
    }

    /// Records the answer of another node.
    pub(super) fn note_answer(&mut self, node: NodeIdx, result: Result<(), PortError>) {
        if let Err(PortError::Declined(standing)) = result {
            self.declined.push((node, standing));
        }
    }
}

/// The members of a group that are on this node.
fn members_here(group: &GroupMatch, cluster: &ClusterView<'_>) -> GroupMatch {
    let is_here = |member: &Receiver| cluster.node_of(member) == Some(NodeIdx::HERE);
    let (mut members, mut away) = (Vec::new(), Vec::new());
    for (at, member) in group.members.iter().enumerate().filter(|(_, member)| is_here(member)) {
        away.extend(group.is_away(at).then_some(members.len() as u32));
        members.push(*member);
    }
    GroupMatch { group: group.group.clone(), filter: group.filter.clone(), members, away }
}

impl Router {
    pub(super) fn offer_to_groups(
        &mut self,
        publish: &mut Publish<'_>,
        matches: &Matches,
        scope: &Scope,
        driver: &mut impl Driver,
    ) {
        let groups_max = match driver.tenant(publish.tenant).settings.group_fanout_max {
            0 => usize::MAX,
            limit => limit as usize,
        };
        if matches.groups.len() > groups_max {
            let detail = format!("{} shared groups do not get a message", matches.groups.len() - groups_max);
            let report = Report::of(EventKind::GroupFanoutThrottled, None, detail).on(publish.view.topic);
            driver.report(publish.tenant, report.because_of(&Setting::Tenant("group_fanout_max")));
        }
        for group in matches.groups.iter().take(groups_max).filter(|group| !group.members.is_empty()) {
            let (cluster, is_forwarded) = (driver.cluster(), scope.is_forwarded());
            let has_all = |node: &NodeIdx| group.members.iter().all(|member| cluster.node_of(member) == Some(*node));
            // An unsynced node gets every message, and gives it to the groups whose members are all there.
            let is_ours = if is_forwarded { has_all(&NodeIdx::HERE) } else { !cluster.unsynced.iter().any(has_all) };
            let has_it = publish.view.qos == QoS::ExactlyOnce
                && self.exchange_of(publish.ack).is_some_and(|exchange| exchange.groups.include(group));
            if is_ours && !has_it {
                let part = self.open_part(&mut publish.ack, driver);
                let terms = Terms { limit: None, is_forwarded };
                self.begin_offer(publish.tenant, publish.message(), group.clone(), part, terms, driver);
            }
        }
    }

    /// Offers a forwarded message to the members on this node.
    pub(super) fn offer_to_member(
        &mut self,
        publish: &mut Publish<'_>,
        member: &MemberOf,
        matches: &Matches,
        driver: &mut impl Driver,
    ) {
        let group = matches.groups.iter().find(|group| group.filter == member.filter && group.group == member.group);
        let local = group.map(|group| members_here(group, &driver.cluster()));
        let Some(local) = local.filter(|local| !local.members.is_empty()) else {
            return self.refuse_forwarded(&mut publish.ack, ForwardError::NoMember, driver);
        };
        let terms = Terms { limit: Some(member.worst), is_forwarded: true };
        let part = self.open_part(&mut publish.ack, driver);
        self.begin_offer(publish.tenant, publish.message(), Arc::new(local), part, terms, driver);
    }

    /// Offers a message to a non-empty group.
    pub(super) fn begin_offer(
        &mut self,
        tenant: TenantIdx,
        message: Arc<Message>,
        group: Arc<GroupMatch>,
        part: Option<ReqId>,
        terms: Terms,
        driver: &mut impl Driver,
    ) {
        let view = message.view();
        let is_here = |member: &Receiver| driver.cluster().node_of(member) == Some(NodeIdx::HERE);
        let round = first_round(&group, &view, terms.limit.unwrap_or(Standing::Full), is_here, &mut self.rng);
        let exchange = part.filter(|_| view.qos == QoS::ExactlyOnce).and_then(|id| self.exchange(id));
        let origin = exchange.map(|exchange| Box::new(exchange.origin.for_group(&group)));
        let publish = part.map(|id| self.own(id));
        let (declined, has_met_others) = (Vec::new(), false);
        self.offer(Offer { tenant, message, group, publish, origin, round, terms, declined, has_met_others }, driver);
    }

    /// Asks the member whose turn it is, and the next ones as long as they decline at once.
    pub(super) fn offer(&mut self, mut offer: Offer, driver: &mut impl Driver) {
        if !offer.terms.is_forwarded && any_in_transfer(offer.ranges(), driver) {
            return self.transfers.hold_offer(offer);
        }
        loop {
            let (at, worst) = (offer.round.at(), offer.round.threshold());
            let member = offer.group.members[at];
            // If a range has left this node since the message came, its inbox refuses it, and the sender retries.
            let node = if offer.terms.is_forwarded { Some(NodeIdx::HERE) } else { driver.cluster().node_of(&member) };
            let standing = match member {
                Receiver::Live { shard, .. } if shard != self.shard => return send(shard, Peer::Offer(offer), driver),
                Receiver::Live { slot, .. } => match driver.standing(offer.tenant, slot, &offer.message.view()) {
                    standing if standing <= worst => return self.give(slot, offer, driver),
                    standing => standing,
                },
                Receiver::Inbox { range, inbox, subscription } if node == Some(NodeIdx::HERE) => {
                    if worst >= Standing::Away || !offer.group.is_away(at) {
                        return self.offer_to_inbox((range, inbox, subscription), offer, driver);
                    }
                    Standing::Away
                }
                Receiver::Inbox { .. } | Receiver::Remote { .. } => {
                    let Some(standing) = self.offer_elsewhere(node, &mut offer, driver) else { return };
                    standing
                }
            };
            if let Err(best) = offer.pass_on(standing) {
                return self.all_declined(&offer, best, driver);
            }
        }
    }

    /// Asks another node. Returns the standing of its members if that is clear without asking.
    fn offer_elsewhere(
        &mut self,
        node: Option<NodeIdx>,
        offer: &mut Offer,
        driver: &mut impl Driver,
    ) -> Option<Standing> {
        offer.has_met_others = true;
        let Some(node) = node else { return Some(Standing::Gone) };
        if let Some(&(_, standing)) = offer.declined.iter().find(|(declined, _)| *declined == node) {
            return Some(standing);
        }
        // Asking a node is slow, so any member that is connected and has room will do.
        let worst = offer.round.offer_remotely().max(Standing::Busy);
        (!self.offer_to_node(node, offer, worst, driver)).then_some(Standing::Gone)
    }

    fn offer_to_inbox(&mut self, member: (RangeIdx, Slot, u32), mut offer: Offer, driver: &mut impl Driver) {
        // A redelivery is in this shard's memory already.
        let is_redelivery =
            |publish: PublishRef| publish.shard == self.shard && self.redeliveries.is_offered(publish.id);
        if driver.is_memory_exhausted(offer.tenant) && !offer.publish.is_some_and(is_redelivery) {
            let detail = "a message for a persistent member of a shared group is refused";
            let report = Report::of(EventKind::ServerBusy, None, detail).on(offer.message.topic());
            driver.report(offer.tenant, report.because_of(MEMORY_BUDGET));
            return self.complete(offer.publish, Err(PortError::QuotaExceeded), driver);
        }
        self.add_offer_holder(&offer, Holder::Range(member.0), driver);
        let (tenant, message, origin) = (offer.tenant, &offer.message.clone(), offer.origin.as_deref().copied());
        let request = ServiceRequest::Offer { tenant, member, message, origin, worst: offer.round.offer_remotely() };
        self.ask(request, Awaited::Member(offer), driver);
    }

    /// An inbox or another node has answered an offer.
    pub(super) fn member_answered(
        &mut self,
        mut offer: Offer,
        result: Result<(), PortError>,
        driver: &mut impl Driver,
    ) {
        let Err(PortError::Declined(standing)) = result else { return self.complete(offer.publish, result, driver) };
        match offer.pass_on(standing) {
            _ if Mutation::DropDeclinedOffers.is_planted() => self.complete(offer.publish, Ok(()), driver),
            Ok(()) => self.offer(offer, driver),
            Err(best) if offer.terms.limit.is_some() || driver.cluster().is_replicated => {
                self.all_declined(&offer, best, driver)
            }
            // Without replicas no session moves, so the members have left.
            Err(_) => self.complete(offer.publish, Ok(()), driver),
        }
    }

    fn all_declined(&mut self, offer: &Offer, best: Standing, driver: &mut impl Driver) {
        let result = if offer.terms.limit.is_some() {
            Err(PortError::Declined(best))
        } else if !offer.has_met_others {
            Ok(())
        } else if is_too_large(&offer.message.view()) {
            Err(PortError::QuotaExceeded)
        } else {
            // A retry may reach the other node, or find a session that has moved.
            Err(PortError::Unavailable)
        };
        self.complete(offer.publish, result, driver);
    }

    /// Gives a message to a connection of this shard. An exchange is noted first; see [`super::inquiry`].
    fn give(&mut self, place: Slot, offer: Offer, driver: &mut impl Driver) {
        match offer.origin.as_deref() {
            Some(&origin) if !Mutation::GiveWithoutNote.is_planted() => {
                let request = ServiceRequest::NoteGiven { origin, nonce: self.settings.nonce };
                self.ask(request, Awaited::Given(place, offer), driver);
            }
            _ => self.deliver_to_member(place, &offer, driver),
        }
    }

    /// The publisher's inbox has noted the member, or has refused because this attempt is over.
    pub(super) fn give_noted(
        &mut self,
        place: Slot,
        offer: Offer,
        result: Result<(), PortError>,
        driver: &mut impl Driver,
    ) {
        if result.is_err() {
            self.complete(offer.publish, result, driver);
        } else if driver.standing(offer.tenant, place, &offer.message.view()) == Standing::Gone {
            self.member_answered(offer, Err(PortError::Declined(Standing::Gone)), driver);
        } else {
            self.deliver_to_member(place, &offer, driver);
        }
    }

    fn deliver_to_member(&mut self, place: Slot, offer: &Offer, driver: &mut impl Driver) {
        if self.note_delivery(offer.origin.as_deref(), &offer.message.view()) {
            driver.apply(Effect::DeliverToMember { tenant: offer.tenant, message: &offer.message, place });
            self.wait_for_slow_receiver(offer.publish, driver);
        }
        self.add_offer_holder(offer, Holder::Live, driver);
        self.complete(offer.publish, Ok(()), driver);
    }

    /// Records that `holder` may note the origin of an offer, if it has one.
    pub(super) fn add_offer_holder(&mut self, offer: &Offer, holder: Holder, driver: &mut impl Driver) {
        if let (Some(publish), Some(_)) = (offer.publish, &offer.origin) {
            self.add_holder(publish, holder, driver);
        }
    }
}
