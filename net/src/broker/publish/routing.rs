//! Hands a message to its receivers: connections, inboxes, shared groups and other nodes.
//!
//! Receivers come from the match cache. On a miss the message waits in the [line](super::line) of its publisher. A
//! message from another node is never forwarded to a third.

use super::exactly_once::Exchange;
use super::owed::in_ranges;
use super::pending::{Ack, Waiter, WillOf};
use super::shared::MemberOf;
use super::{Caller, Driver, Forward, Router, Target};
use crate::broker::Mutation;
use bifro_core::client::Client;
use bifro_core::ids::{NodeIdx, PublisherKey, RangeIdx, TenantIdx};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::ports::{GroupName, Matches};
use std::rc::Rc;
use std::sync::Arc;

/// The publish that is being routed.
#[derive(Debug)]
pub(super) struct Publish<'a> {
    pub(super) tenant: TenantIdx,
    pub(super) view: &'a MessageView<'a>,
    /// A copy on the heap, made when the first receiver needs one.
    pub(super) owned: Option<Arc<Message>>,
    pub(super) ack: Ack,
}

impl Publish<'_> {
    /// Returns the message as a shared copy on the heap.
    pub(super) fn message(&mut self) -> Arc<Message> {
        self.owned.get_or_insert_with(|| self.view.to_message()).clone()
    }
}

/// Which receivers get a message.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    /// It was published here: the receivers on all nodes.
    Cluster(LocalConns),
    /// A will that is published here: the receivers on all nodes.
    Will(WillOf),
    /// It was forwarded: those of this node. With `groups`, also groups whose members are all here.
    /// It is stored only in leaderships that the sender has `followed`. Else it might overtake a message that is
    /// failing at the previous leader.
    Node { groups: bool, followed: u64 },
    /// It was forwarded again, for the persistent sessions of these ranges.
    Ranges { ranges: Rc<[RangeIdx]>, followed: u64 },
    /// It was forwarded for one member of a group.
    Member(Rc<MemberOf>),
}

impl Scope {
    /// Whether a message goes to the receivers that are known, and waits for no leader and no node. A will never does,
    /// because the failure that makes it due often takes leaders away too.
    #[inline]
    pub(super) fn is_prompt(&self, qos: QoS) -> bool {
        qos == QoS::AtMostOnce && !matches!(self, Self::Will(_))
    }

    /// Whether a match finds all receivers that this node has to serve.
    #[inline]
    pub(super) fn are_receivers_known(&self, driver: &impl Driver) -> bool {
        match self {
            Self::Cluster(_) | Self::Will(_) => {
                driver.cluster().are_receivers_known() || Mutation::RouteUnsynced.is_planted()
            }
            // This node may have been replaced as a leader without knowing it, and lack routes since.
            Self::Node { .. } | Self::Ranges { .. } => driver.cluster().are_ranges_known,
            Self::Member(_) => true,
        }
    }

    #[inline]
    pub(super) const fn is_forwarded(&self) -> bool {
        matches!(self, Self::Node { .. } | Self::Ranges { .. } | Self::Member(_))
    }
}

/// Whether messages that must not be lost have to wait, because a range of these receivers has no leader.
#[inline]
pub(super) fn lacks_leader(matches: &Matches, driver: &impl Driver) -> bool {
    driver.cluster().lacks_leader(matches) && !Mutation::SkipUnledRanges.is_planted()
}

/// Whether a message goes to this node's subscribers that have no inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalConns {
    Include,
    /// A QoS 2 retry: they received the message in an earlier attempt.
    Skip,
}

impl Router {
    /// Routes a message that was published on this shard.
    ///
    /// With `retain_for`, it is also retained for that client.
    #[inline]
    pub(super) fn publish(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        retain_for: Option<&Client>,
        ack: Ack,
        driver: &mut impl Driver,
    ) {
        let mut publish = Publish { tenant, view, owned: None, ack };
        let scope = &Scope::Cluster(LocalConns::Include);
        match retain_for {
            Some(client) => self.retain(&mut publish, scope, client, driver),
            None => self.submit(&mut publish, scope, driver),
        }
    }

    /// Routes the will of a client, and retains it if it asks for that.
    pub(super) fn publish_will(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        client: &Client,
        of: WillOf,
        driver: &mut impl Driver,
    ) {
        let mut publish = Publish { tenant, view, owned: None, ack: Ack::None };
        if view.retain {
            self.retain(&mut publish, &Scope::Will(of), client, driver);
        } else {
            self.submit(&mut publish, &Scope::Will(of), driver);
        }
    }

    pub(super) fn publish_presence(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        of: WillOf,
        driver: &mut impl Driver,
    ) {
        let mut publish = Publish { tenant, view, owned: None, ack: Ack::Direct(Waiter::Will(of)) };
        self.submit(&mut publish, &Scope::Will(of), driver);
    }

    /// Routes a message of another node among this node's subscribers. It goes to no third node.
    pub(super) fn route_forwarded(&mut self, caller: Caller, forward: &Forward<'_>, driver: &mut impl Driver) {
        let waiter = Waiter::Node(caller);
        let ack = match forward.origin {
            _ if caller.number == 0 => Ack::None,
            None => Ack::Direct(waiter),
            Some(origin) => Ack::Pending(self.enter(waiter, Some(Exchange::forwarded(origin)), driver)),
        };
        let mut publish = Publish { tenant: forward.tenant, view: forward.view, owned: None, ack };
        let scope = match forward.target {
            Target::Subscribers { unsynced } => Scope::Node { groups: unsynced, followed: driver.followed_by(caller) },
            Target::Ranges(ranges) => Scope::Ranges { ranges: ranges.into(), followed: driver.followed_by(caller) },
            Target::Member { filter, name, ordered, worst } => {
                let group = GroupName { name: name.into(), ordered };
                Scope::Member(Rc::new(MemberOf { filter: filter.into(), group, worst }))
            }
        };
        self.submit(&mut publish, &scope, driver);
    }

    /// The first attempt to route a message.
    #[inline]
    pub(super) fn route_first(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        matches: Option<&Matches>,
        driver: &mut impl Driver,
    ) {
        match *scope {
            Scope::Cluster(local) if !matches!(publish.ack, Ack::None) && self.retries.blocks(publish) => {
                self.queue_behind_retries(publish, local, driver);
            }
            Scope::Will(_) if publish.view.publisher == PublisherKey::PRESENCE && self.retries.blocks(publish) => {
                self.queue_behind_retries(publish, LocalConns::Include, driver);
            }
            _ => self.route(publish, scope, matches, driver),
        }
    }

    /// Hands a message to `matches`, or queues it. No earlier retry may be waiting ahead of it. Unless it is prompt,
    /// `matches` must be `None` while [receivers are unknown](Scope::are_receivers_known).
    pub(super) fn route(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        matches: Option<&Matches>,
        driver: &mut impl Driver,
    ) {
        let is_prompt = scope.is_prompt(publish.view.qos);
        if let Scope::Cluster(local) = *scope
            && self.awaits_ownership(publish.ack, driver)
        {
            return self.queue_behind_retries(publish, local, driver);
        }
        if !self.is_matching(publish.tenant, publish.view.topic, is_prompt)
            && let Some(matches) = matches
            && (is_prompt || scope.is_forwarded() || !lacks_leader(matches, driver))
        {
            self.dispatch(publish, scope, matches, driver);
        } else {
            self.await_matches(publish, scope, driver);
        }
    }

    /// Hands a message to its receivers. Routing counts as one of the answers that the publish waits for.
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        matches: &Matches,
        driver: &mut impl Driver,
    ) {
        match *scope {
            Scope::Cluster(local) => self.dispatch_to_cluster(publish, matches, local, driver),
            Scope::Will(WillOf::Session(stored)) if !driver.has_will(stored) => {}
            Scope::Will(of) => {
                // Its deadline begins only now. A node that stops sends its wills while its leaders move.
                if matches!(publish.ack, Ack::None) {
                    publish.ack = Ack::Direct(Waiter::Will(of));
                }
                self.dispatch_to_cluster(publish, matches, LocalConns::Include, driver);
            }
            Scope::Node { groups, followed } => {
                self.deliver_to_shards(publish, matches, driver);
                if !matches.inboxes.is_empty() {
                    self.insert_into_inboxes(publish, matches, |lead| lead.is_followed(followed), driver);
                }
                if groups {
                    self.offer_to_groups(publish, matches, scope, driver);
                }
            }
            Scope::Ranges { ref ranges, followed } => {
                self.insert_into_inboxes(
                    publish,
                    &in_ranges(matches, ranges),
                    |lead| lead.is_followed(followed),
                    driver,
                );
            }
            Scope::Member(ref member) => self.offer_to_member(publish, member, matches, driver),
        }
        self.finish_routing(publish.ack, !matches.is_empty(), driver);
    }

    #[inline]
    fn dispatch_to_cluster(
        &mut self,
        publish: &mut Publish<'_>,
        matches: &Matches,
        local: LocalConns,
        driver: &mut impl Driver,
    ) {
        if let Some(ranges) = self.take_owed(publish.ack, driver) {
            return self.dispatch_owed(publish, &in_ranges(matches, &ranges), driver);
        }
        let is_qos2 = publish.view.qos == QoS::ExactlyOnce;
        if is_qos2 && !self.prepare_exchange(publish, matches, local, driver) {
            return;
        }
        if publish.view.qos != QoS::AtMostOnce {
            self.routed.note(driver.now());
        }
        if local == LocalConns::Include {
            self.deliver_to_shards(publish, matches, driver);
        }
        if !matches.inboxes.is_empty() {
            self.insert_into_inboxes(publish, matches, |lead| lead.node == Some(NodeIdx::HERE), driver);
        }
        if !matches.groups.is_empty() {
            self.offer_to_groups(publish, matches, &Scope::Cluster(local), driver);
        }
        if is_qos2 && let Some(exchange) = self.exchange_of(publish.ack) {
            exchange.hand_out(!matches.groups.is_empty());
        }
        if !self.nodes.is_empty() {
            self.forward_to_nodes(publish, matches, false, driver);
        }
        let cluster = driver.cluster();
        if !cluster.are_ranges_known || cluster.lacks_leader(matches) {
            self.metrics.publishes_unled.add(1);
        }
        self.metrics.publishes_unmatched.add(u64::from(matches.is_empty()));
        if publish.view.qos == QoS::AtLeastOnce && driver.cluster().is_replicated {
            self.keep_for_retry(publish);
        }
    }
}
