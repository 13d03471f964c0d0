//! Messages whose receivers are being looked up. Later messages of the same topic queue behind the first.

use super::event::Awaited;
use super::pending::{Ack, Waiter};
use super::routing::{Publish, Scope};
use super::{Driver, Router, ServiceRequest};
use crate::broker::Mutation;
use crate::broker::frames::Refusal;
use bifro_core::ids::{NodeIdx, ShardId, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{Matches, PortError};
use hashbrown::{Equivalent, HashMap};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

/// A topic of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct TopicKey(TenantIdx, Rc<str>);

/// Finds a [`TopicKey`] without allocating.
#[derive(Hash)]
struct TopicKeyRef<'a>(TenantIdx, &'a str);

impl Equivalent<TopicKey> for TopicKeyRef<'_> {
    fn equivalent(&self, key: &TopicKey) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

#[derive(Debug)]
struct Queued {
    message: Arc<Message>,
    ack: Ack,
    scope: Scope,
    /// [`ClusterView::leadership_version`](bifro_core::ports::ClusterView::leadership_version) when it arrived.
    leadership_version: u64,
}

/// One queue for each topic that is being looked up.
#[derive(Debug, Default)]
pub(super) struct Unmatched {
    queues: HashMap<TopicKey, VecDeque<Queued>>,
    bytes: u64,
}

impl Unmatched {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if the message is the only one of its topic.
    fn push(&mut self, topic: TopicKey, queued: Queued) -> bool {
        self.bytes += queued.message.footprint_bytes() as u64;
        let queue = self.queues.entry(topic).or_default();
        // A retry goes before the later publishes of its client.
        let later = queued.ack.id().and_then(|id| {
            let publisher = queued.message.view().publisher;
            queue.iter().position(|other| other.ack.id() > Some(id) && other.message.view().publisher == publisher)
        });
        let at = if Mutation::MatchNewestFirst.is_planted() { 0 } else { later.unwrap_or(queue.len()) };
        queue.insert(at, queued);
        queue.len() == 1
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        let bytes = self.queues.values().flatten().map(|queued| queued.message.footprint_bytes() as u64);
        assert_eq!(self.bytes, bytes.sum::<u64>());
    }
}

impl Router {
    /// Whether messages of this topic wait for their receivers. A new one must not overtake them.
    #[inline]
    pub(crate) fn is_matching(&self, tenant: TenantIdx, topic: &str) -> bool {
        !self.unmatched.queues.is_empty() && self.unmatched.queues.contains_key(&TopicKeyRef(tenant, topic))
    }

    pub(super) fn await_matches(&mut self, publish: &mut Publish<'_>, scope: &Scope, driver: &mut impl Driver) {
        self.make_pending(&mut publish.ack, driver);
        let topic = TopicKey(publish.tenant, publish.view.topic.into());
        let leadership_version = driver.cluster().leadership_version;
        let queued = Queued { message: publish.message(), ack: publish.ack, scope: scope.clone(), leadership_version };
        if self.unmatched.push(topic.clone(), queued) {
            self.ask_for_matches(&topic, driver);
        }
    }

    fn ask_for_matches(&mut self, key: &TopicKey, driver: &mut impl Driver) {
        self.ask(ServiceRequest::Matches { tenant: key.0, topic: &key.1 }, Awaited::Matches(key.clone()), driver);
    }

    /// Routes the messages that waited for these receivers, in order.
    pub(super) fn route_matched(&mut self, topic: TopicKey, matches: &Matches, driver: &mut impl Driver) {
        if !driver.cluster().are_receivers_known() {
            // A range has lost its leader or a node has joined since we asked. The answer may lack their subscribers.
            return self.ask_for_matches(&topic, driver);
        }
        for queued in self.unmatched.queues.remove(&topic).unwrap_or_default() {
            let Queued { message, ack, scope, leadership_version } = queued;
            self.unmatched.bytes -= message.footprint_bytes() as u64;
            if self.drop_if_abandoned(ack, driver) {
                continue;
            }
            let mut publish = Publish { tenant: topic.0, view: &message.view(), owned: Some(message.clone()), ack };
            let is_ordered = self.is_ordered(&publish);
            let has_leadership_changed = leadership_version != driver.cluster().leadership_version;
            match scope {
                Scope::Cluster(local)
                    if self.awaits_ownership(ack, driver) || is_ordered && self.retries.blocks(&publish) =>
                {
                    self.queue_behind_retries(&mut publish, local, driver);
                }
                // It arrived before this node led its inboxes, so it could overtake a message that is failing.
                Scope::Node { .. } if is_ordered && has_leadership_changed && !matches.inboxes.is_empty() => {
                    self.refuse_forwarded(&mut publish.ack, Refusal::Port(PortError::Unavailable), driver);
                }
                _ => self.dispatch(&mut publish, &scope, matches, driver),
            }
        }
    }

    /// Drops what came over a link that has ended and is not routed yet. Its sender retries it.
    pub(super) fn drop_unmatched_of(&mut self, node: NodeIdx, shard: ShardId) {
        let came_over_it =
            |waiter| matches!(waiter, Waiter::Node(caller) if (caller.node, caller.shard) == (node, shard));
        // An empty queue stays until its lookup is answered.
        for queue in self.unmatched.queues.values_mut() {
            queue.retain(|queued| {
                let Some(id) = queued.ack.id() else { return true };
                let is_dropped = self.pending.get(&id).is_some_and(|pending| came_over_it(pending.waiter));
                if is_dropped {
                    self.pending.remove(&id);
                    self.unmatched.bytes -= queued.message.footprint_bytes() as u64;
                }
                !is_dropped
            });
        }
    }
}
