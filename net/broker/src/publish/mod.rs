//! A publish, from its session to its acknowledgement. Each shard has one [`Router`].
//!
//! | file | job |
//! |---|---|
//! | [`event`] | takes every input of the router |
//! | [`routing`] | hands a message to its receivers |
//! | [`fifo`], [`barrier`] | looks up the receivers, and keeps the order of one publisher's messages |
//! | [`blobs`] | large payloads, which travel apart from their messages |
//! | [`large`] | limits the large payloads that travel in their messages |
//! | [`outbox`], [`resending`] | messages whose destination has no leader, or has not answered |
//! | [`transfers`] | holds messages while a range changes its leader as planned |
//! | [`shards`], [`nodes`] | receivers on other shards and other nodes |
//! | [`storing`] | persistent sessions and retained messages |
//! | [`shared`], [`choice`], [`redelivery`] | shared groups |
//! | [`pending`] | counts the answers, then answers the publisher |
//! | [`deadline`], [`latency`], [`pace`] | an answer is late, or held back |
//! | [`window`] | how many publishes are under way at once |
//! | [`internal`] | wills and other messages that the broker publishes itself |
//! | [`exactly_once`], [`numbered`], [`delivered`], [`inquiry`], [`departure`] | QoS 2 across crashes |
//!
//! # Invariants
//! - A publisher is answered once. It gets a success only when every receiver has accepted the message.
//! - Messages of one publisher leave for each destination in the order in which they were published.

mod barrier;
mod blobs;
mod by_request;
mod certificates;
mod choice;
mod deadline;
mod delivered;
mod departure;
mod effect;
mod event;
mod exactly_once;
mod fifo;
mod inquiry;
mod internal;
mod large;
mod latency;
mod local_members;
mod message;
mod nodes;
mod numbered;
mod outbox;
mod pace;
mod pending;
mod redelivery;
mod resending;
mod routing;
mod seats;
mod shards;
mod shared;
mod storing;
mod sweep;
#[cfg(test)]
mod tests;
mod transfers;
mod window;

pub(super) use departure::Departure;
pub(super) use effect::{Driver, Effect, LinkState, Qos2Publish, ServiceRequest};
pub(super) use event::Event;
pub(super) use internal::Principal;
pub use message::PeerMessage;
pub(super) use message::{Caller, Forward, NodeReply, NodeRequest, PublishRef, Target};

use bifro_core::delivered::Delivered;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::metrics::ShardMetrics;
use bifro_core::rng::Prng;
use bifro_core::time::{Instant, earlier};
use bifro_process::BrokerSettings;
use by_request::ByRequest;
use litemap::LiteMap;
use std::sync::Arc;

/// The messages with QoS 1 or 2 that a shard has routed for the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routed {
    count: u64,
    pub(crate) last_at: Instant,
}

impl Routed {
    const fn note(&mut self, now: Instant) {
        (self.count, self.last_at) = (self.count + 1, now);
    }
}

/// Routes the publishes of one shard.
///
/// It does no I/O and knows no connection, link or service. [`Router::handle`] takes an [`Event`] and passes each
/// [`Effect`] to the [`Driver`] at once, so a message can be delivered straight from the receive buffer.
///
/// In each turn the driver calls [`Router::begin_turn`], passes its events, then [`Event::Timeout`], and last
/// [`Event::EndOfTurn`]. Time never goes back.
#[derive(Debug)]
pub(super) struct Router {
    shard: ShardId,
    settings: Arc<BrokerSettings>,
    metrics: Arc<ShardMetrics>,
    rng: Prng,
    /// Publishes whose publisher waits for an answer.
    pending: ByRequest<pending::Pending>,
    window: window::Window,
    deadlines: deadline::Deadlines,
    fifos: fifo::Fifos,
    local_members: local_members::LocalMembers,
    payload_waits: blobs::PayloadWaits,
    large: large::LargeMessages,
    recent_destinations: barrier::RecentDestinations,
    outboxes: outbox::Outboxes,
    internals: ByRequest<internal::InternalPublish>,
    transfers: transfers::Transfers,
    held: pace::Held,
    redeliveries: redelivery::Redeliveries,
    departures: departure::Departures,
    /// QoS 2 publishes that connections of this shard have received.
    delivered: Delivered,
    /// Open requests to the services.
    requests: ByRequest<event::Awaited>,
    /// Open requests to each other live node.
    nodes: LiteMap<NodeIdx, nodes::Node>,
    routed: Routed,
    /// Answers for each shard, gathered during the turn.
    answers: Vec<shards::Answers>,
}

impl Router {
    pub(super) fn new(shard: ShardId, settings: Arc<BrokerSettings>, metrics: Arc<ShardMetrics>, rng: Prng) -> Self {
        Self {
            shard,
            answers: (0..settings.shards).map(|_| shards::Answers::default()).collect(),
            window: window::Window::new(settings.shards),
            large: large::LargeMessages::new(settings.large.clone()),
            settings,
            metrics,
            rng,
            pending: ByRequest::default(),
            deadlines: deadline::Deadlines::default(),
            fifos: fifo::Fifos::default(),
            local_members: local_members::LocalMembers::default(),
            payload_waits: blobs::PayloadWaits::default(),
            recent_destinations: barrier::RecentDestinations::default(),
            outboxes: outbox::Outboxes::default(),
            internals: ByRequest::default(),
            transfers: transfers::Transfers::default(),
            held: pace::Held::default(),
            redeliveries: redelivery::Redeliveries::default(),
            departures: departure::Departures::default(),
            delivered: Delivered::default(),
            requests: ByRequest::default(),
            nodes: LiteMap::new(),
            routed: Routed::default(),
        }
    }

    pub(super) fn begin_turn(&mut self) {
        self.departures.begin_turn();
    }

    pub(super) const fn routed(&self) -> Routed {
        self.routed
    }

    /// Whether the [`window`] is full.
    #[inline]
    pub(super) fn is_crowded(&self) -> bool {
        self.window.is_full(self.pending.len().saturating_sub(self.deadlines.refused_count))
    }

    /// When [`Event::Timeout`] is due.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let retries = earlier(self.outboxes.next_timeout(), self.redeliveries.next_timeout());
        let waiting =
            earlier(self.fifos.next_timeout(), earlier(self.payload_waits.next_timeout(), self.large.next_timeout()));
        earlier(earlier(self.deadlines.next_timeout(), waiting), earlier(retries, self.transfers.next_timeout()))
    }

    /// Bytes of the messages that wait here. They count against the memory budget.
    pub(super) const fn queued_bytes(&self) -> u64 {
        self.fifos.bytes() + self.transfers.bytes() + self.outboxes.bytes() + self.redeliveries.bytes()
    }

    /// Whether no publish is under way.
    pub(super) fn is_idle(&self) -> bool {
        let is_departing = !self.departures.is_empty() || !self.large.turns.is_empty();
        self.pending.is_empty() && self.held.is_empty() && !is_departing && self.queued_bytes() == 0
    }

    /// Panics if an invariant is broken.
    pub(super) fn validate(&self) {
        for (publish, pending) in &self.pending {
            assert!(pending.parts > 0, "{publish:?} waits for nothing");
        }
        self.deadlines.validate(&self.pending);
        self.fifos.validate();
        self.large.validate();
        self.outboxes.validate();
        self.held.validate();
    }
}
