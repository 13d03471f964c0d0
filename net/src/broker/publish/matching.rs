//! Messages whose receivers are being looked up. Later messages of the same topic queue behind the first.
//!
//! While a range has no leader or a node is unsynced, a lookup may miss receivers. QoS 0 goes to those that it finds.
//! All other messages stay in their queue, which is *stalled* until all receivers are known.
//!
//! An *outdated* lookup may lack a subscription that was confirmed meanwhile. Messages that came after its start get
//! the next lookup.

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

/// Stalled queues that are looked up again in one turn.
const RESUMED_PER_TURN: usize = 1_024;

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
    /// It came after the latest lookup had started.
    is_late: bool,
}

impl Queued {
    fn is_prompt(&self) -> bool {
        self.scope.is_prompt(self.message.view().qos)
    }
}

/// An open lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    /// It began while some receivers were unknown.
    Partial,
    /// It began while all receivers were known.
    Complete,
}

/// The messages of one topic.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Queued>,
    /// Without a lookup the queue is stalled, and holds no prompt message.
    lookup: Option<Lookup>,
    is_outdated: bool,
    /// It is in [`Unmatched::stalled`].
    is_listed: bool,
}

/// One queue for each topic that is being looked up, or waits for that.
#[derive(Debug, Default)]
pub(super) struct Unmatched {
    queues: HashMap<TopicKey, Queue>,
    /// Every stalled queue, oldest first. May also hold queues that were looked up since.
    stalled: VecDeque<TopicKey>,
    bytes: u64,
}

impl Unmatched {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if the topic has no open lookup.
    fn push(&mut self, topic: TopicKey, queued: Queued) -> bool {
        self.bytes += queued.message.footprint_bytes() as u64;
        let Queue { messages: queue, lookup, .. } = self.queues.entry(topic).or_default();
        // A retry goes before the later publishes of its client.
        let later = queued.ack.id().and_then(|id| {
            let publisher = queued.message.view().publisher;
            queue.iter().position(|other| other.ack.id() > Some(id) && other.message.view().publisher == publisher)
        });
        let at = if Mutation::MatchNewestFirst.is_planted() { 0 } else { later.unwrap_or(queue.len()) };
        queue.insert(at, queued);
        lookup.is_none()
    }

    pub(super) fn set_outdated(&mut self, topic: &TopicKey) {
        if let Some(queue) = self.queues.get_mut(topic) {
            queue.is_outdated = true;
        }
    }

    /// Takes the messages that the answer to a lookup serves. The queue stays if it has others.
    fn take_served(&mut self, topic: &TopicKey, are_receivers_known: bool) -> VecDeque<Queued> {
        let Some(mut queue) = self.queues.remove(topic) else { return VecDeque::new() };
        let mut served = std::mem::take(&mut queue.messages);
        if std::mem::take(&mut queue.is_outdated) {
            queue.messages = served.split_off(served.iter().take_while(|queued| !queued.is_late).count());
        }
        if queue.lookup.take() != Some(Lookup::Complete) || !are_receivers_known {
            let mut held;
            (served, held) = served.into_iter().partition::<VecDeque<_>, _>(Queued::is_prompt);
            held.append(&mut queue.messages);
            queue.messages = held;
        }
        if !queue.messages.is_empty() {
            self.queues.insert(topic.clone(), queue);
        }
        served
    }

    fn stall(&mut self, topic: &TopicKey) {
        if self.queues.get_mut(topic).is_some_and(|queue| !std::mem::replace(&mut queue.is_listed, true)) {
            self.stalled.push_back(topic.clone());
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        let messages = self.queues.values().flat_map(|queue| &queue.messages);
        assert_eq!(self.bytes, messages.map(|queued| queued.message.footprint_bytes() as u64).sum::<u64>());
        for queue in self.queues.values().filter(|queue| queue.lookup.is_none()) {
            assert!(queue.is_listed, "a stalled queue is looked up again");
            assert!(!queue.messages.iter().any(Queued::is_prompt), "QoS 0 waits for no leader");
        }
    }
}

impl Router {
    /// Whether a new message must queue behind others of its topic. A prompt one passes a stalled queue.
    #[inline]
    pub(crate) fn is_matching(&self, tenant: TenantIdx, topic: &str, is_prompt: bool) -> bool {
        let queues = &self.unmatched.queues;
        let holds_back = |queue: &Queue| !is_prompt || queue.lookup.is_some();
        !queues.is_empty() && queues.get(&TopicKeyRef(tenant, topic)).is_some_and(holds_back)
    }

    /// Whether messages wait until all receivers are known.
    pub(crate) fn has_stalled(&self) -> bool {
        !self.unmatched.stalled.is_empty()
    }

    pub(super) fn await_matches(&mut self, publish: &mut Publish<'_>, scope: &Scope, driver: &mut impl Driver) {
        self.make_pending(&mut publish.ack, driver);
        let topic = TopicKey(publish.tenant, publish.view.topic.into());
        let leadership_version = driver.cluster().leadership_version;
        let (message, ack, scope) = (publish.message(), publish.ack, scope.clone());
        let queued = Queued { message, ack, scope, leadership_version, is_late: true };
        let is_prompt = queued.is_prompt();
        if self.unmatched.push(topic.clone(), queued) {
            self.ask_or_stall(&topic, is_prompt, driver);
        }
    }

    /// Starts a lookup for a queue that has none, unless no message could use its answer.
    fn ask_or_stall(&mut self, topic: &TopicKey, has_prompt: bool, driver: &mut impl Driver) {
        if has_prompt || driver.cluster().are_receivers_known() {
            self.ask_for_matches(topic, driver);
        } else {
            self.unmatched.stall(topic);
        }
    }

    /// Looks up stalled queues again, if all receivers are known.
    pub(super) fn resume_stalled(&mut self, driver: &mut impl Driver) {
        if !self.has_stalled() || !driver.cluster().are_receivers_known() {
            return;
        }
        for _ in 0..RESUMED_PER_TURN {
            let Some(topic) = self.unmatched.stalled.pop_front() else { return };
            let Some(queue) = self.unmatched.queues.get_mut(&topic) else { continue };
            queue.is_listed = false;
            if queue.lookup.is_none() {
                self.ask_for_matches(&topic, driver);
            }
        }
    }

    fn ask_for_matches(&mut self, key: &TopicKey, driver: &mut impl Driver) {
        let Some(queue) = self.unmatched.queues.get_mut(key) else { return };
        queue.messages.iter_mut().for_each(|queued| queued.is_late = false);
        queue.lookup = Some(if driver.cluster().are_receivers_known() { Lookup::Complete } else { Lookup::Partial });
        self.ask(ServiceRequest::Matches { tenant: key.0, topic: &key.1 }, Awaited::Matches(key.clone()), driver);
    }

    /// Routes the messages that waited for these receivers, in order.
    pub(super) fn route_matched(&mut self, topic: TopicKey, matches: &Matches, driver: &mut impl Driver) {
        for queued in self.unmatched.take_served(&topic, driver.cluster().are_receivers_known()) {
            let Queued { message, ack, scope, leadership_version, .. } = queued;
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
        if let Some(left) = self.unmatched.queues.get(&topic) {
            self.ask_or_stall(&topic, left.messages.iter().any(Queued::is_prompt), driver);
        }
    }

    /// Drops what came over a link that has ended and is not routed yet. Its sender retries it.
    pub(super) fn drop_unmatched_of(&mut self, node: NodeIdx, shard: ShardId) {
        let came_over_it =
            |waiter| matches!(waiter, Waiter::Node(caller) if (caller.node, caller.shard) == (node, shard));
        // An empty queue stays until its lookup is answered.
        for queue in self.unmatched.queues.values_mut() {
            queue.messages.retain(|queued| {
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
