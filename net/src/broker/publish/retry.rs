//! Retries. When a link ends or a range changes its leader, it is unknown whether a message was taken over. It is
//! routed again until its deadline, and the publisher notices nothing.
//!
//! A receiver may then get a QoS 1 message twice. A QoS 2 message is retried only if receivers can recognise it
//! ([`super::exactly_once`]). A message that could not be retained is not retried.
//!
//! # Order
//! What one client publishes to one topic reaches each subscriber in order [MQTT-4.6.0-6] [MQTT5-4.6.0-5]. Client and
//! topic are the *ordering key*. From the first failed part of a publish on, later ones with its key queue behind it.
//!
//! Later ones that were routed already cannot overtake it either. They fail with it, or the same leaders have taken
//! them: a new leader stores nothing that was sent before the sender knew of its leadership.

use super::by_request::ByRequest;
use super::event::Awaited;
use super::pending::{Ack, Pending, Waiter};
use super::routing::{LocalConns, Publish, Scope};
use super::{Driver, Router};
use crate::broker::Mutation;
use bifro_core::ids::{PublisherKey, RangeIdx, ReqId, TenantIdx};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::ports::PortError;
use bifro_core::time::Instant;
use hashbrown::HashMap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Time between two attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What is needed to route a publish later.
#[derive(Debug)]
pub(super) struct Retry {
    tenant: TenantIdx,
    message: Arc<Message>,
    pub(super) local: LocalConns,
    attempt: Attempt,
}

impl Retry {
    fn bytes(&self) -> u64 {
        self.message.footprint_bytes() as u64
    }
}

/// Which attempt a queued publish waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// It has not been routed yet: it waits behind another publish, or for ownership of its inbox.
    First,
    /// It has been routed before, so the attempt counts as a retry in the metrics.
    Repeated,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OrderingKey(TenantIdx, PublisherKey, Arc<str>);

impl OrderingKey {
    fn of(tenant: TenantIdx, view: &MessageView<'_>) -> Self {
        Self(tenant, view.publisher, view.topic.into())
    }
}

/// The place of a publish in its queue.
#[derive(Debug)]
enum Entry {
    /// The publish still waits for answers. It blocks the entries behind it.
    Reserved,
    /// The publish can be routed when it reaches the front.
    Ready(Retry),
}

/// The publishes of one ordering key, in the order of publication.
type Queue = BTreeMap<ReqId, Entry>;

/// Publishes that wait for a retry, and those behind them.
#[derive(Debug, Default)]
pub(super) struct Retries {
    queues: HashMap<OrderingKey, Queue>,
    /// When each queue is served next.
    due: VecDeque<(Instant, OrderingKey)>,
    bytes: u64,
}

impl Retries {
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.due.front().map(|(at, _)| *at)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a publish has to queue behind an earlier one.
    #[inline]
    pub(super) fn blocks(&self, publish: &Publish<'_>) -> bool {
        !self.queues.is_empty()
            && self.queues.contains_key(&OrderingKey::of(publish.tenant, publish.view))
            && !Mutation::OvertakeRetries.is_planted()
    }

    /// Makes later publishes wait for this one, which cannot be routed yet.
    pub(super) fn reserve(&mut self, now: Instant, id: ReqId, retry: &Retry) {
        self.queue_of(now, retry).insert(id, Entry::Reserved);
    }

    /// Queues a publish whose parts are all done. It starts over, with routing as its only part.
    pub(super) fn requeue(&mut self, now: Instant, id: ReqId, pending: &mut Pending) {
        let Some(retry) = pending.retry.take() else { return };
        pending.failed = None;
        pending.parts = 1;
        self.push(now, id, *retry);
    }

    fn push(&mut self, now: Instant, id: ReqId, retry: Retry) {
        self.bytes += retry.bytes();
        self.queue_of(now, &retry).insert(id, Entry::Ready(retry));
    }

    fn queue_of(&mut self, now: Instant, retry: &Retry) -> &mut Queue {
        self.queues.entry(OrderingKey::of(retry.tenant, &retry.message.view())).or_insert_with_key(|key| {
            self.due.push_back((now + RETRY_INTERVAL, key.clone()));
            Queue::new()
        })
    }

    /// Takes the first publish of a queue, unless its place is only reserved. Drops those that have expired.
    fn pop(&mut self, key: &OrderingKey, pending: &ByRequest<Pending>) -> Option<(ReqId, Retry)> {
        let queue = self.queues.get_mut(key)?;
        loop {
            let next =
                if Mutation::RetryNewestFirst.is_planted() { queue.last_entry()? } else { queue.first_entry()? };
            let is_pending = pending.contains_key(next.key());
            if is_pending && matches!(next.get(), Entry::Reserved) {
                return None;
            }
            let (id, Entry::Ready(retry)) = next.remove_entry() else { continue };
            self.bytes -= retry.bytes();
            if is_pending {
                return Some((id, retry));
            }
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        let bytes = self.queues.values().flat_map(Queue::values).map(|entry| match entry {
            Entry::Reserved => 0,
            Entry::Ready(retry) => retry.bytes(),
        });
        assert_eq!(self.bytes, bytes.sum::<u64>());
        assert_eq!(self.due.len(), self.queues.len(), "every queue has one timer");
    }
}

impl Router {
    /// Whether a publish may be retried, and so must stay in order with retries.
    pub(super) fn is_ordered(&self, publish: &Publish<'_>) -> bool {
        match (publish.view.qos, publish.ack) {
            (QoS::AtMostOnce, _) | (_, Ack::None) | (QoS::ExactlyOnce, Ack::Direct(_)) => false,
            (QoS::AtLeastOnce, _) => true,
            (QoS::ExactlyOnce, Ack::Pending(id)) => {
                self.pending.get(&id).is_some_and(|pending| pending.exchange.is_some())
            }
        }
    }

    /// Keeps a copy of the message for a retry. For QoS 2 this is called before the message is handed out. For QoS 1 it
    /// is called afterwards, and copies only if an answer is outstanding.
    pub(super) fn keep_for_retry(&mut self, publish: &mut Publish<'_>) {
        let Some(pending) = publish.ack.id().and_then(|id| self.pending.get_mut(&id)) else { return };
        let is_exchange = pending.exchange.is_some();
        if pending.failed.is_none() && (is_exchange || pending.parts > 1) {
            let local = if is_exchange { LocalConns::Skip } else { LocalConns::Include };
            let retry = Retry { tenant: publish.tenant, message: publish.message(), local, attempt: Attempt::Repeated };
            pending.retry = Some(Box::new(retry));
        }
    }

    /// Queues a publish that must not be routed yet, behind any others with its ordering key.
    pub(super) fn queue_behind_retries(
        &mut self,
        publish: &mut Publish<'_>,
        local: LocalConns,
        driver: &mut impl Driver,
    ) {
        if let Some(id) = self.make_pending(&mut publish.ack, driver) {
            let retry = Retry { tenant: publish.tenant, message: publish.message(), local, attempt: Attempt::First };
            self.retries.push(driver.now(), id, retry);
        }
    }

    /// Serves the queues that are due.
    pub(super) fn route_retries(&mut self, driver: &mut impl Driver) {
        let now = driver.now();
        while let Some((_, key)) = self.retries.due.pop_front_if(|(at, _)| *at <= now) {
            while let Some((id, retry)) = self.retries.pop(&key, &self.pending) {
                self.route_retry(id, &retry, driver);
                if self.retries.queues[&key].contains_key(&id) {
                    // The retry failed at once and is queued again. Wait for the next interval.
                    break;
                }
            }
            if self.retries.queues[&key].is_empty() {
                self.retries.queues.remove(&key);
            } else {
                self.retries.due.push_back((now + RETRY_INTERVAL, key));
            }
        }
    }

    fn route_retry(&mut self, id: ReqId, retry: &Retry, driver: &mut impl Driver) {
        let ack = Ack::Pending(id);
        if self.drop_if_abandoned(ack, driver) {
            return;
        }
        self.metrics.publishes_retried.add(u64::from(retry.attempt == Attempt::Repeated));
        let mut publish =
            Publish { tenant: retry.tenant, view: &retry.message.view(), owned: Some(retry.message.clone()), ack };
        let scope = match self.pending.get(&id) {
            Some(&Pending { waiter: Waiter::Will(of), .. }) => Scope::Will(of),
            _ => Scope::Cluster(retry.local),
        };
        let cached = driver.cached_matches(publish.tenant, publish.view.topic);
        let is_whole = scope.is_prompt(publish.view.qos) || scope.are_receivers_known(driver);
        self.route(&mut publish, &scope, cached.as_deref().filter(|_| is_whole), driver);
    }

    /// Returns true if a queued publish must not be routed any more: it has expired, or it is an exchange whose client
    /// has left. The client may repeat it, or reuse its packet identifier.
    pub(super) fn drop_if_abandoned(&mut self, ack: Ack, driver: &mut impl Driver) -> bool {
        let Some(id) = ack.id() else { return false };
        let Some(pending) = self.pending.get(&id) else { return true };
        let is_abandoned = pending.exchange.is_some() && pending.waiter.has_left(driver);
        if is_abandoned {
            self.part_done(id, Err(PortError::Unavailable), driver);
        }
        is_abandoned
    }

    /// This node has lost a leadership. Retries the publishes that wait for this range, or for any.
    pub(super) fn fail_insertions(&mut self, range: Option<RangeIdx>, driver: &mut impl Driver) {
        let mut lost = Vec::new();
        self.requests.retain(|_, awaited| match awaited {
            Awaited::Insertion(id, of)
                if range.is_none_or(|range| range == *of)
                    && self.pending.get(id).is_some_and(|pending| pending.retry.is_some()) =>
            {
                lost.push((*id, *of));
                false
            }
            _ => true,
        });
        lost.sort_unstable();
        for (id, range) in lost {
            self.part_missed(id, &[range], driver);
        }
    }
}
