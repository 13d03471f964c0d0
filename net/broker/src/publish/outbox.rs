//! One outbox for each destination that cannot take its messages now: it has no leader, or an answer was lost.
//!
//! A publish is handed out once. Only the destinations that miss it get it again, and the others do not wait. A QoS 1
//! message may thus arrive twice. A QoS 2 message is sent again only with an origin, which receivers recognise.
//!
//! # Order
//! An outbox sends the messages of a publisher by their numbers [MQTT-4.6.0-6] [MQTT5-4.6.0-5], and a new message
//! queues behind them. Later ones that were sent already cannot overtake either. They fail too, because a new leader
//! stores nothing that was sent before the sender knew of its leadership.
//!
//! # Size
//! QoS 0 publishes never enter. All others have no answer yet, so only their own publishers are slowed down. The
//! messages count against the memory budget.

use super::by_request::ByRequest;
use super::routing::Publish;
use super::{Driver, Router};
use crate::mutation::Mutation;
use bifro_core::ids::{NodeIdx, PublisherKey, RangeIdx, ReqId, TenantIdx};
use bifro_core::message::{Message, QoS};
use bifro_core::origins::group_id;
use bifro_core::ports::{GroupMatch, Matches, PortError};
use bifro_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time between two attempts, unless a leader changes.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Receivers that get a message together, or miss it together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    /// The sessions of a range, wherever its leader is.
    Range(RangeIdx),
    /// The connections without an inbox on another node.
    Node(NodeIdx),
    /// One member of the shared group with this [`group_id`].
    Group(TenantIdx, u64),
    /// All receivers. The message may not be sent yet.
    All,
}

impl Destination {
    pub(super) fn of(tenant: TenantIdx, group: &GroupMatch) -> Self {
        Self::Group(tenant, group_id(&group.filter, &group.group))
    }
}

/// A message that waits in some outboxes.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) tenant: TenantIdx,
    pub(super) message: Arc<Message>,
    /// Their number. Each is a part of the publish.
    pub(super) outboxes: u32,
}

/// The outboxes of a shard that are not empty.
#[derive(Debug, Default)]
pub(super) struct Outboxes {
    pub(super) queues: BTreeMap<Destination, BTreeSet<(PublisherKey, ReqId)>>,
    pub(super) parcels: ByRequest<Parcel>,
    bytes: u64,
    pub(super) due_at: Instant,
    pub(super) sweep_at: Instant,
    /// The leaders at the last attempt.
    pub(super) leads_version: u64,
}

impl Outboxes {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (!self.is_empty()).then_some(self.due_at)
    }

    /// Whether an earlier message of the same publisher waits for a destination.
    #[inline]
    pub(super) fn has_earlier(&self, to: Destination, publish: &Publish<'_>) -> bool {
        let (publisher, id) = (publish.view.publisher, publish.ack.id().unwrap_or(ReqId(u64::MAX)));
        self.queues.get(&to).is_some_and(|queue| queue.range((publisher, ReqId(0))..(publisher, id)).next().is_some())
            && !Mutation::OvertakeRetries.is_planted()
    }

    pub(super) fn has_publisher(&self, publisher: PublisherKey) -> bool {
        let own = (publisher, ReqId(0))..(publisher, ReqId(u64::MAX));
        self.queues.values().any(|queue| queue.range(own.clone()).next().is_some())
    }

    /// Returns false if the message is in that outbox already.
    fn insert(&mut self, now: Instant, to: Destination, id: ReqId, tenant: TenantIdx, message: Arc<Message>) -> bool {
        if self.is_empty() {
            self.due_at = now + RETRY_INTERVAL;
        }
        let is_new = self.queues.entry(to).or_default().insert((message.publisher(), id));
        let parcel = self.parcels.entry(id).or_insert_with(|| {
            self.bytes += message.footprint_bytes() as u64;
            Parcel { tenant, message, outboxes: 0 }
        });
        parcel.outboxes += u32::from(is_new);
        is_new
    }

    /// Takes a message out of an outbox. The caller completes its part.
    pub(super) fn remove(&mut self, to: Destination, id: ReqId) {
        let (Some(queue), Some(parcel)) = (self.queues.get_mut(&to), self.parcels.get_mut(&id)) else { return };
        parcel.outboxes -= u32::from(queue.remove(&(parcel.message.publisher(), id)));
        if queue.is_empty() {
            self.queues.remove(&to);
        }
        if parcel.outboxes == 0 {
            self.bytes -= parcel.message.footprint_bytes() as u64;
            self.parcels.remove(&id);
        }
    }

    pub(super) fn validate(&self) {
        let parcels = self.parcels.values();
        assert_eq!(self.bytes, parcels.clone().map(|parcel| parcel.message.footprint_bytes() as u64).sum::<u64>());
        let entries: usize = self.queues.values().map(BTreeSet::len).sum();
        assert_eq!(entries, parcels.map(|parcel| parcel.outboxes as usize).sum::<usize>());
    }
}

impl Router {
    /// Puts a message into an outbox, as one more part of its publish.
    #[cold]
    pub(super) fn enqueue(&mut self, publish: &mut Publish<'_>, to: Destination, driver: &mut impl Driver) {
        let Some(id) = self.make_pending(&mut publish.ack, driver) else { return };
        let is_new = self.outboxes.insert(driver.now(), to, id, publish.tenant, publish.message());
        if is_new {
            self.add_parts(id, 1);
        }
    }

    /// One part of a publish has not reached these destinations. If that `is_in_doubt`, it may have.
    #[cold]
    pub(super) fn miss(&mut self, id: ReqId, missed: &[Destination], is_in_doubt: bool, driver: &mut impl Driver) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        let is_safe = |qos| qos != QoS::ExactlyOnce || pending.exchange.is_some() || !is_in_doubt;
        let Some((tenant, message)) = pending.kept.clone().filter(|(_, message)| is_safe(message.qos())) else {
            return self.part_done(id, Err(PortError::Unavailable), driver);
        };
        self.metrics.publishes_retried.add((!self.outboxes.parcels.contains_key(&id)).into());
        for &to in missed.iter().take(if Mutation::OweOneRange.is_planted() { 1 } else { usize::MAX }) {
            if let Some(exchange) = pending.exchange.as_mut().filter(|_| is_in_doubt) {
                exchange.doubt(to);
            }
            if !Mutation::AcknowledgeInsteadOfRetry.is_planted() {
                pending.parts += u32::from(self.outboxes.insert(driver.now(), to, id, tenant, message.clone()));
            }
        }
        self.part_done(id, Ok(()), driver);
    }

    /// The ranges and nodes among these receivers for which a message must queue. If one destination of another node
    /// must, all of them do, because that node would give the message to all.
    #[cold]
    pub(super) fn obstructed(
        &self,
        publish: &Publish<'_>,
        matches: &Matches,
        driver: &impl Driver,
    ) -> Vec<Destination> {
        let cluster = driver.cluster();
        let ranges = matches.inboxes.iter().map(|(range, _)| (Destination::Range(*range), cluster.lead(*range).node));
        let all = ranges.chain(matches.nodes.iter().map(|node| (Destination::Node(*node), Some(*node))));
        let waits = |&(to, node): &(Destination, Option<NodeIdx>)| {
            node.is_none() && !Mutation::SkipUnledRanges.is_planted() || self.outboxes.has_earlier(to, publish)
        };
        let nodes: Vec<_> = all.clone().filter(waits).filter_map(|(_, node)| node).collect();
        let is_behind = |node: NodeIdx| node != NodeIdx::HERE && nodes.contains(&node);
        all.filter(|it| waits(it) || it.1.is_some_and(is_behind)).map(|(to, _)| to).collect()
    }

    /// Queues a message for its [obstructed](Self::obstructed) destinations. Returns the other ranges and nodes, or
    /// `None` if these are all.
    #[cold]
    pub(super) fn divert(
        &mut self,
        publish: &mut Publish<'_>,
        matches: &Matches,
        driver: &mut impl Driver,
    ) -> Option<Box<Matches>> {
        let obstructed = Some(self.obstructed(publish, matches, driver)).filter(|all| !all.is_empty())?;
        obstructed.iter().for_each(|&to| self.enqueue(publish, to, driver));
        let is_free = |to| obstructed.binary_search(&to).is_err();
        Some(Box::new(Matches {
            inboxes: matches.inboxes.iter().filter(|(range, _)| is_free(Destination::Range(*range))).cloned().collect(),
            nodes: matches.nodes.iter().copied().filter(|node| is_free(Destination::Node(*node))).collect(),
            ..Matches::default()
        }))
    }
}
