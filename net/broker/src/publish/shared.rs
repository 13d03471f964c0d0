//! Shared subscriptions: one member of a group gets each message.
//!
//! The message travels through the group as an [`Offer`], beginning at the member that [`super::choice`] names. Each
//! member is asked where it lives, and takes the message or declines. Another node chooses among its own members and
//! answers for all of them.

use super::choice::first_round;
use super::event::Awaited;
use super::message::Peer;
use super::nodes::is_too_large;
use super::outbox::Destination;
use super::routing::{Publish, Scope};
use super::shards::send;
use super::storing::{MEMORY_BUDGET, lacks_memory};
use super::transfers::any_in_transfer;
use super::{Driver, Effect, PublishRef, Router, ServiceRequest};
use crate::frames::ForwardError;
use crate::mutation::Mutation;
use bifro_core::event::{Event as Report, EventKind, Setting};
use bifro_core::ids::{NodeIdx, RangeIdx, Slot, TenantIdx};
use bifro_core::inquiry::{Groups, Holder};
use bifro_core::message::{Message, QoS};
use bifro_core::ports::{Given, GroupMatch, GroupName, InboxRequest, Insertion, Matches, Origin, PortError, Receiver};
use bifro_core::round::{Round, Standing};
use bifro_core::time::Instant;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// After this time, a busy member will do. Asking takes so long only on busy shards, and would add to their load.
const READY_SOUGHT_FOR: Duration = Duration::from_millis(20);

/// The group that another node offers a message to, and the worst standing with which a member takes it.
#[derive(Debug)]
pub(super) struct MemberOf {
    pub(super) filter: Box<str>,
    pub(super) group: GroupName,
    pub(super) worst: Standing,
    /// See [`Scope::Node`].
    pub(super) followed: u64,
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
    since: Instant,
    terms: Terms,
    /// Other nodes that have declined in this round, for all their members.
    declined: Vec<(NodeIdx, Standing)>,
    /// Some member was on another node, or in a range without a leader.
    has_met_others: bool,
    /// The nonce of the node that is asked, if it may give the message to a connection without a note in any range.
    pub(super) giver: Option<NonZeroU64>,
}

/// Why a message is on offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Terms {
    Published,
    HandedBack,
    /// It has come from another node, and goes to no third. With a standing, the group declines if every member's is
    /// worse. The sender then asks others.
    Forwarded(Option<Standing>),
}

/// Why no member is known to have taken an offer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    /// The answer is lost.
    InDoubt,
    /// Some members could not be asked. They may have moved.
    Unreached,
    Refused(PortError),
}

impl From<PortError> for Failure {
    fn from(error: PortError) -> Self {
        if error == PortError::Unavailable { Self::InDoubt } else { Self::Refused(error) }
    }
}

impl Offer {
    /// Records the answer of another node.
    pub(super) fn note_answer(&mut self, node: NodeIdx, result: Result<(), PortError>) {
        self.giver.take_if(|_| result != Err(PortError::Unavailable));
        if let Err(PortError::Declined(standing)) = result {
            self.declined.push((node, standing));
        }
    }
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
            let detail = format!("a message for {} shared groups is refused", matches.groups.len());
            let report = Report::of(EventKind::GroupFanoutThrottled, None, detail).on(publish.view.topic);
            driver.report(publish.tenant, report.because_of(&Setting::Tenant("group_fanout_max")));
            return self.fail_part(&mut publish.ack, PortError::QuotaExceeded, driver);
        }
        let (is_forwarded, may_wait) = (scope.is_forwarded(), scope.may_wait(publish));
        for group in matches.groups.iter().filter(|group| !group.members.is_empty()) {
            let cluster = driver.cluster();
            let has_all = |node: &NodeIdx| group.members.iter().all(|member| cluster.node_of(member) == Some(*node));
            // An unsynced node gets every message, and gives it to the groups whose members are all there.
            let is_ours = if is_forwarded { has_all(&NodeIdx::HERE) } else { !cluster.unsynced.iter().any(has_all) };
            if is_ours && may_wait && self.is_group_obstructed(publish, group, driver) {
                self.enqueue(publish, Destination::of(publish.tenant, group), driver);
            } else if is_ours {
                let terms = if is_forwarded { Terms::Forwarded(None) } else { Terms::Published };
                self.begin_offer(publish, group.clone(), terms, driver);
            }
        }
    }

    /// Whether a message must wait for a leader, behind an earlier one, or for an [inquiry](super::inquiry).
    fn is_group_obstructed(&mut self, publish: &Publish<'_>, group: &GroupMatch, driver: &impl Driver) -> bool {
        let cluster = driver.cluster();
        !cluster.are_ranges_led && cluster.lacks_leader_for(group)
            || !self.outboxes.is_empty() && self.outboxes.has_earlier(Destination::of(publish.tenant, group), publish)
            || publish.view.qos == QoS::ExactlyOnce
                && self.exchange_of(publish.ack).is_some_and(|it| it.groups != Groups::NONE)
    }

    /// Offers a message that has waited for a group, unless the group has it.
    pub(super) fn offer_again(&mut self, publish: &mut Publish<'_>, group: &Arc<GroupMatch>, driver: &mut impl Driver) {
        if !self.exchange_of(publish.ack).is_some_and(|exchange| exchange.groups.include(group)) {
            let is_handed_back = publish.ack.id().is_some_and(|id| self.is_handed_back(id));
            let terms = if is_handed_back { Terms::HandedBack } else { Terms::Published };
            self.begin_offer(publish, group.clone(), terms, driver);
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
        let local = group.map(|group| self.local_members.of(group, member.followed, &driver.cluster()));
        let Some(local) = local.filter(|local| !local.members.is_empty()) else {
            return self.refuse_forwarded(&mut publish.ack, ForwardError::NoMember, driver);
        };
        self.begin_offer(publish, local, Terms::Forwarded(Some(member.worst)), driver);
    }

    /// Offers a message to a non-empty group.
    fn begin_offer(
        &mut self,
        publish: &mut Publish<'_>,
        group: Arc<GroupMatch>,
        terms: Terms,
        driver: &mut impl Driver,
    ) {
        let (part, Publish { tenant, view, .. }) = (self.open_part(&mut publish.ack, driver), &*publish);
        let limit = match terms {
            Terms::Forwarded(Some(limit)) => limit,
            Terms::HandedBack if part.is_some_and(|id| self.waits_for_room(id)) => Standing::Away,
            _ => Standing::Full,
        };
        let round = first_round(&group, view, limit, &driver.cluster(), &mut self.local_members, &mut self.rng);
        let origin = part.filter(|_| view.qos == QoS::ExactlyOnce).and_then(|id| self.exchange(id)).map(|exchange| {
            if !matches!(terms, Terms::Forwarded(_)) {
                exchange.origin.attempt = driver.next_id().0;
            }
            Box::new(exchange.hand_out().for_group(&group))
        });
        let (tenant, message, publish) = (*tenant, publish.message(), part.map(|id| self.own(id)));
        let (since, declined, has_met_others, giver) = (driver.now(), Vec::new(), false, None);
        self.offer(
            Offer { tenant, message, group, publish, origin, round, since, terms, declined, has_met_others, giver },
            driver,
        );
    }

    /// Asks the member whose turn it is, and the next ones as long as they decline at once.
    pub(super) fn offer(&mut self, mut offer: Offer, driver: &mut impl Driver) {
        let is_forwarded = matches!(offer.terms, Terms::Forwarded(_));
        if !is_forwarded && any_in_transfer(offer.ranges(), driver) {
            return self.transfers.hold_offer(offer);
        }
        if driver.now().since(offer.since) > READY_SOUGHT_FOR {
            offer.round.accept_busy();
        }
        loop {
            let (at, worst) = (offer.round.at(), offer.round.threshold());
            let member = offer.group.members[at];
            // If a range has left this node since the message came, its inbox refuses it, and the sender retries.
            let node = if is_forwarded { Some(NodeIdx::HERE) } else { driver.cluster().node_of(&member) };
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
            if let Err(best) = self.pass_on(&mut offer, standing, driver) {
                return self.all_declined(offer, best, driver);
            }
        }
    }

    /// Moves on to the next member.
    ///
    /// # Errors
    /// The best standing among the members, if none takes the message.
    fn pass_on(&mut self, offer: &mut Offer, standing: Standing, driver: &impl Driver) -> Result<(), Standing> {
        if offer.round.is_giving_up(standing) {
            let sweep = self.local_members.sweep(driver.now(), offer.since, &offer.group, &driver.cluster());
            sweep.strike(offer.round.at());
            if let Some(at) = sweep.next_member() {
                offer.round.go_to(at);
                return Ok(());
            }
        }
        if offer.round.declined(standing, offer.group.members.len())? {
            offer.declined.clear();
        }
        Ok(())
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
        if lacks_memory(offer.tenant, &offer.message, driver) && offer.terms != Terms::HandedBack {
            let detail = "a message for a persistent member of a shared group is refused";
            let report = Report::of(EventKind::ServerBusy, None, detail).on(offer.message.topic());
            driver.report(offer.tenant, report.because_of(MEMORY_BUDGET));
            return self.fail_offer(offer, PortError::QuotaExceeded.into(), driver);
        }
        self.add_offer_holder(&offer, Holder::Range(member.0), driver);
        let (range, inbox, subscription) = member;
        let insertion = Insertion {
            range,
            tenant: offer.tenant,
            places: [(inbox, subscription)].into(),
            message: offer.message.clone(),
            origin: offer.origin.as_deref().copied(),
            worst: Some(offer.round.offer_remotely()),
        };
        self.ask(ServiceRequest::Insert(insertion), Awaited::Member(offer), driver);
    }

    /// An inbox or another node has answered an offer.
    pub(super) fn member_answered(
        &mut self,
        mut offer: Offer,
        result: Result<(), PortError>,
        driver: &mut impl Driver,
    ) {
        let standing = match result {
            Err(PortError::Declined(standing)) if !Mutation::DropDeclinedOffers.is_planted() => standing,
            Ok(()) | Err(PortError::Declined(_)) => return self.complete(offer.publish, driver),
            Err(error) => return self.fail_offer(offer, error.into(), driver),
        };
        match self.pass_on(&mut offer, standing, driver) {
            Ok(()) => self.offer(offer, driver),
            Err(best) => {
                // Without replicas no session moves, so the members have left.
                offer.has_met_others &= driver.cluster().is_replicated;
                self.all_declined(offer, best, driver);
            }
        }
    }

    fn all_declined(&mut self, offer: Offer, best: Standing, driver: &mut impl Driver) {
        let failure = match offer.terms {
            _ if offer.has_met_others && is_too_large(&offer.message.view()) => PortError::QuotaExceeded.into(),
            _ if offer.has_met_others && (offer.terms, best) != (Terms::HandedBack, Standing::Full) => {
                Failure::Unreached
            }
            Terms::HandedBack | Terms::Forwarded(Some(_)) => PortError::Declined(best).into(),
            Terms::Published | Terms::Forwarded(None) => return self.complete(offer.publish, driver),
        };
        self.fail_offer(offer, failure, driver);
    }

    /// Returns an offer to the shard of its publish, which queues it again or gives it up.
    pub(super) fn fail_offer(&mut self, offer: Offer, failure: Failure, driver: &mut impl Driver) {
        let Some(PublishRef { shard, id }) = offer.publish else { return };
        if shard != self.shard {
            return send(shard, Peer::Failed(Box::new(offer), failure), driver);
        }
        if let (Some(exchange), Some(origin), Some(nonce)) = (self.exchange(id), &offer.origin, offer.giver) {
            exchange.given.push(Given { group: origin.group, nonce: nonce.get() });
        }
        let group = Destination::of(offer.tenant, &offer.group);
        match failure {
            Failure::Refused(error) if !self.outlasts_refusal(id, driver) => self.part_done(id, Err(error), driver),
            _ => self.miss(id, &[group], matches!(failure, Failure::InDoubt), driver),
        }
    }

    /// Gives a message to a connection of this shard. An exchange is noted first; see [`super::inquiry`].
    fn give(&mut self, place: Slot, offer: Offer, driver: &mut impl Driver) {
        match offer.origin.as_deref() {
            Some(&origin) if origin.home().is_some() && !Mutation::GiveWithoutNote.is_planted() => {
                if origin.is_numbered() {
                    self.add_offer_holder(&offer, Holder::Range(origin.inbox.0), driver);
                }
                let request =
                    ServiceRequest::Inbox(origin.inbox.0, InboxRequest::Give { origin, nonce: self.settings.nonce });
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
        if let Err(error) = result {
            self.fail_offer(offer, error.into(), driver);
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
        self.complete(offer.publish, driver);
    }

    /// Records that `holder` may note the origin of an offer, if it has one.
    pub(super) fn add_offer_holder(&mut self, offer: &Offer, holder: Holder, driver: &mut impl Driver) {
        if let (Some(publish), Some(_)) = (offer.publish, &offer.origin) {
            self.add_holder(publish, holder, driver);
        }
    }
}
