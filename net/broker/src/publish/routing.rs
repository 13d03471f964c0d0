//! Hands a message to its receivers: connections, inboxes, shared groups and other nodes.
//!
//! A message from another node is never forwarded to a third.

use super::certificates::SPARKPLUG;
use super::exactly_once::Exchange;
use super::outbox::Destination;
use super::pending::{Ack, Waiter};
use super::shared::MemberOf;
use super::{Caller, Driver, Effect, Forward, Router, Target};
use crate::mutation::Mutation;
use bifro_core::blob::BLOB_BYTES_MIN;
use bifro_core::client::Client;
use bifro_core::ids::{NodeIdx, RangeIdx, TenantIdx};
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
    Cluster,
    /// The same, for a message that waits for them whatever its QoS is.
    InternalPublish,
    /// It was forwarded: those of this node. With `groups`, also groups whose members are all here.
    /// It is stored only in leaderships that the sender has `followed`. Else it might overtake a message that is
    /// failing at the previous leader.
    Node { groups: bool, followed: u64 },
    /// It was forwarded again, for the persistent sessions of these ranges.
    Ranges { ranges: Rc<[RangeIdx]>, followed: u64 },
    /// It was forwarded again, for the subscribers without an inbox.
    Connections,
    /// It was forwarded for one member of a group.
    Member(Rc<MemberOf>),
}

impl Scope {
    /// Whether a message goes to the receivers that are known, and waits for no leader and no node. A will never does,
    /// because the failure that makes it due often takes leaders away too.
    #[inline]
    pub(super) fn is_prompt(&self, qos: QoS) -> bool {
        qos == QoS::AtMostOnce && !matches!(self, Self::InternalPublish)
    }

    /// Whether a match finds all receivers that this node has to serve.
    #[inline]
    pub(super) fn are_receivers_known(&self, driver: &impl Driver) -> bool {
        match self {
            Self::Cluster | Self::InternalPublish => {
                driver.cluster().are_receivers_known() || Mutation::RouteUnsynced.is_planted()
            }
            // This node may have been replaced as a leader without knowing it, and lack routes since.
            Self::Node { .. } | Self::Ranges { .. } => driver.cluster().are_ranges_known,
            Self::Member(_) | Self::Connections => true,
        }
    }

    #[inline]
    pub(super) const fn is_forwarded(&self) -> bool {
        !matches!(self, Self::Cluster | Self::InternalPublish)
    }

    /// Whether a message can wait in an outbox.
    #[inline]
    pub(super) fn may_wait(&self, publish: &Publish<'_>) -> bool {
        !self.is_prompt(publish.view.qos) && !self.is_forwarded()
    }
}

/// The persistent sessions of some ranges among the receivers.
pub(super) fn in_ranges(matches: &Matches, ranges: &[RangeIdx]) -> Matches {
    let inboxes = matches.inboxes.iter().filter(|(range, _)| ranges.contains(range)).cloned().collect();
    Matches { inboxes, ..Matches::default() }
}

/// Has the subscribers on absent nodes told that they have missed a message.
#[inline]
pub(super) fn note_missed(tenant: TenantIdx, matches: &Matches, driver: &mut impl Driver) {
    matches.missed.iter().for_each(|&(node, filter)| driver.apply(Effect::Miss(node, Some((tenant, filter)))));
}

impl Router {
    /// Routes a message that was published on this shard.
    ///
    /// With `retain_for`, it is also retained for that client.
    #[inline(always)]
    pub(super) fn publish(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        retain_for: Option<&Client>,
        ack: Ack,
        driver: &mut impl Driver,
    ) {
        self.begin(&mut Publish { tenant, view, owned: None, ack }, &Scope::Cluster, retain_for, driver);
        if view.topic.starts_with(SPARKPLUG) {
            self.certify(tenant, view, driver);
        }
    }

    #[inline(always)]
    pub(super) fn begin(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        retain_for: Option<&Client>,
        driver: &mut impl Driver,
    ) {
        if publish.view.payload.len() >= BLOB_BYTES_MIN && self.stage(publish, scope, retain_for, driver) {
            return;
        }
        match retain_for {
            Some(client) => self.retain(publish, scope, client, driver),
            None => self.submit(publish, scope, driver),
        }
    }

    /// Routes a message of another node among this node's subscribers. It goes to no third node.
    pub(super) fn route_forwarded(&mut self, caller: Caller, forward: &Forward<'_>, driver: &mut impl Driver) {
        let waiter = Waiter::Node(caller);
        let ack = match forward.origin {
            _ if caller.number == 0 => Ack::None,
            None => Ack::Direct(waiter),
            Some(origin) => Ack::Pending(self.enter(waiter, Some(Exchange::new(origin, false)), driver)),
        };
        let mut publish = Publish { tenant: forward.tenant, view: forward.view, owned: None, ack };
        let scope = match forward.target {
            Target::Subscribers { unsynced } => Scope::Node { groups: unsynced, followed: driver.followed_by(caller) },
            Target::Ranges(ranges) => Scope::Ranges { ranges: ranges.into(), followed: driver.followed_by(caller) },
            Target::Connections => Scope::Connections,
            Target::Member { filter, name, ordered, worst } => {
                let group = GroupName { name: name.into(), ordered };
                let followed = driver.followed_by(caller);
                Scope::Member(Rc::new(MemberOf { filter: filter.into(), group, worst, followed }))
            }
        };
        if forward.view.blob.is_some() {
            return self.load(&mut publish, &scope, caller.node, driver);
        }
        self.submit(&mut publish, &scope, driver);
    }

    /// Hands a message to its receivers. Routing counts as one of the answers that the publish waits for.
    #[inline(always)]
    pub(super) fn dispatch(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        matches: &Matches,
        driver: &mut impl Driver,
    ) {
        match *scope {
            Scope::Cluster | Scope::InternalPublish
                if scope.may_wait(publish) && self.must_queue(publish, scope, driver) =>
            {
                self.enqueue(publish, Destination::All, driver);
            }
            Scope::Cluster | Scope::InternalPublish => self.hand_out(publish, scope, matches, driver),
            Scope::Connections => self.deliver_to_shards(publish, matches, driver),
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
                let matches = &in_ranges(matches, ranges);
                self.insert_into_inboxes(publish, matches, |lead| lead.is_followed(followed), driver);
            }
            Scope::Member(ref member) => self.offer_to_member(publish, member, matches, driver),
        }
        self.finish_routing(publish.ack, !matches.is_empty(), driver);
    }

    /// Whether no receiver may get a message yet.
    #[inline]
    fn must_queue(&self, publish: &Publish<'_>, scope: &Scope, driver: &impl Driver) -> bool {
        let may_be_replaced = publish.view.qos == QoS::ExactlyOnce || matches!(scope, Scope::InternalPublish);
        may_be_replaced && !self.may_send(publish.ack, driver)
            || !self.outboxes.is_empty() && self.outboxes.has_earlier(Destination::All, publish)
    }

    #[inline]
    fn is_disturbed(&self, driver: &impl Driver) -> bool {
        !self.outboxes.is_empty() || !driver.cluster().are_ranges_led
    }

    /// Hands a message that was published here to the receivers on all nodes, or to their outboxes.
    #[inline]
    pub(super) fn hand_out(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        matches: &Matches,
        driver: &mut impl Driver,
    ) {
        let qos = publish.view.qos;
        // An exchange that could not be retained will be repeated, or is refused as a whole.
        let has_failed = |id| self.pending.get(&id).is_some_and(|it| it.failed.is_some() && it.is_exchange());
        if qos == QoS::ExactlyOnce && publish.ack.id().is_some_and(has_failed) {
            return;
        }
        if qos != QoS::AtMostOnce {
            self.routed.note(driver.now());
            note_missed(publish.tenant, matches, driver);
        }
        self.deliver_to_shards(publish, matches, driver);
        let mut rest = None;
        let cluster = driver.cluster();
        if scope.may_wait(publish) {
            if cluster.is_replicated && matches.inboxes.len() + matches.nodes.len() + matches.groups.len() > 0 {
                self.keep(publish, driver);
            }
            if self.is_disturbed(driver) {
                rest = self.divert(publish, matches, driver);
            }
        } else if !cluster.are_ranges_known || cluster.lacks_leader(matches) {
            self.metrics.publishes_unled.add(1);
        }
        let free = rest.as_deref().unwrap_or(matches);
        if !free.inboxes.is_empty() {
            self.insert_into_inboxes(publish, free, |lead| lead.node == Some(NodeIdx::HERE), driver);
        }
        if !matches.groups.is_empty() {
            self.offer_to_groups(publish, matches, scope, driver);
        }
        if !self.nodes.is_empty() {
            self.forward_to_nodes(publish, free, driver);
        }
        self.metrics.publishes_unmatched.add(u64::from(matches.is_empty()));
    }

    /// Prepares a publish for being sent again.
    fn keep(&mut self, publish: &mut Publish<'_>, driver: &mut impl Driver) {
        let Some(id) = self.make_pending(&mut publish.ack, driver) else { return };
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.kept = Some((publish.tenant, publish.message()));
        }
        if publish.view.qos == QoS::ExactlyOnce {
            self.number(id, driver);
        }
    }
}
