//! Waits until the QoS 0 messages of a publisher have reached their receivers.
//!
//! Nobody answers for a QoS 0 message. But a SUBSCRIBE, an UNSUBSCRIBE or the client's next connection takes another
//! way, and must not overtake it. So a *barrier* follows the messages: through their [FIFO](super::fifo), to each node
//! that has got one, and to each shard there. It is answered like a publish.

use super::nodes::Open;
use super::pending::Waiter;
use super::{Caller, Driver, NodeRequest, Router};
use bifro_core::ids::{NodeIdx, PublisherKey, ReqId, ShardId};
use bifro_core::time::Instant;
use bifro_core::timing::FIFO_WAIT_MAX;

/// Publishers of one shard share the slots, which only makes a barrier visit more places.
const SLOTS: usize = 1_024;

/// Where messages have gone. Shards and nodes share the bits, too.
#[derive(Clone, Copy, Debug, Default)]
struct Destinations {
    /// A barrier would not wait longer for the last of them.
    until: Instant,
    shards: u32,
    nodes: u32,
}

/// Where the recent QoS 0 messages of each publisher have gone.
#[derive(Debug)]
pub(super) struct RecentDestinations(Box<[Destinations; SLOTS]>);

impl Default for RecentDestinations {
    fn default() -> Self {
        Self(Box::new([Destinations::default(); SLOTS]))
    }
}

const fn bit(index: usize) -> u32 {
    1 << (index % u32::BITS as usize)
}

impl RecentDestinations {
    #[inline]
    fn extend(&mut self, publisher: PublisherKey, now: Instant) -> &mut Destinations {
        let destinations = &mut self.0[publisher.0 as usize % SLOTS];
        if destinations.until <= now {
            *destinations = Destinations::default();
        }
        destinations.until = now + FIFO_WAIT_MAX;
        destinations
    }

    /// A message has gone to this shard, or to any.
    #[inline]
    pub(super) fn note_shard(&mut self, publisher: PublisherKey, shard: Option<ShardId>, now: Instant) {
        self.extend(publisher, now).shards |= shard.map_or(u32::MAX, |shard| bit(shard.index()));
    }

    #[inline]
    pub(super) fn note_node(&mut self, publisher: PublisherKey, node: NodeIdx, now: Instant) {
        self.extend(publisher, now).nodes |= bit(node.0 as usize);
    }

    fn get(&self, publisher: PublisherKey, now: Instant) -> Option<Destinations> {
        Some(self.0[publisher.0 as usize % SLOTS]).filter(|destinations| now < destinations.until)
    }

    /// Whether a message of this publisher may still be on its way.
    pub(super) fn is_fresh(&self, publisher: PublisherKey, now: Instant) -> bool {
        self.get(publisher, now).is_some()
    }
}

impl Router {
    /// Another node has sent a barrier behind the messages of a publisher.
    pub(super) fn receive_barrier(&mut self, caller: Caller, publisher: PublisherKey, driver: &mut impl Driver) {
        let id = self.enter(Waiter::Node(caller), None, driver);
        self.push_barrier(publisher, Some(id), driver);
    }

    /// Sends a barrier along the destinations of a publisher. The pending entry `id` counts the answers.
    pub(super) fn send_barrier(
        &mut self,
        publisher: PublisherKey,
        id: ReqId,
        to_nodes: bool,
        driver: &mut impl Driver,
    ) {
        let destinations = self.recent_destinations.get(publisher, driver.now()).unwrap_or_default();
        let mut parts = 0;
        for (index, answers) in self.answers.iter_mut().enumerate() {
            if destinations.shards & bit(index) != 0 && index != self.shard.index() {
                answers.barriers.push(id);
                parts += 1;
            }
        }
        for node in
            self.live_nodes().into_iter().filter(|node| to_nodes && destinations.nodes & bit(node.0 as usize) != 0)
        {
            if driver.link(node).is_some_and(|link| link.is_up) {
                parts += u32::from(self.ask_node(node, NodeRequest::Barrier(publisher), Open::Barrier(id), driver));
            }
        }
        self.add_parts(id, parts);
        self.part_done(id, Ok(()), driver);
    }
}
