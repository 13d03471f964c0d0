//! Scripts in which a publisher sends more at once than the queue holds, while the target is down.

use super::super::cluster::Simulation;
use super::super::messages::{ConnId, Login, Mark, TOPICS, ToClient, ToServer};
use super::super::options::PUBLISH_DEADLINE;
use super::super::scripts::{Channel, PACE, STABILISATION};
use super::{Partition, ROUND};
use bifro_core::client::Version;
use std::ops::Range;

/// The room of the queue.
const BYTES_MAX: u64 = 256;
/// The entries of so many messages need several times that room.
const BURST: u32 = 16;

fn mark(seq: u32) -> Mark {
    Mark { publisher: 0, topic: Channel::of("a/1").topic, seq, once: false }
}

impl Simulation {
    /// Call it before the first event.
    pub(crate) fn narrow_queue(&mut self) {
        self.queues.terms.bytes_max = BYTES_MAX / self.queues.partitions.len() as u64;
    }

    /// An MQTT 3 publisher cannot be told of a refusal. It is disconnected and resends, and must get further each time.
    pub(crate) fn refused_publisher_does_not_starve(&mut self) {
        let login = Login::persistent("repeater".to_owned(), Version::V311);
        self.queues.target_down_until = self.now() + PUBLISH_DEADLINE;
        let mut conn = self.log_in(0, login.clone());
        let mut open = self.publish_burst(conn, 0..BURST);
        self.run_for(PUBLISH_DEADLINE + 2 * ROUND);
        self.take_acknowledged(conn, &mut open);
        assert!(!open.is_empty(), "the queue was meant to be full");
        while !open.is_empty() {
            let is_closed = self.heard_at(conn, |packet| matches!(packet, ToClient::Closed)).is_some();
            assert!(is_closed, "the publisher waits for {open:?} beyond the deadline");
            conn = self.log_in(0, login.clone());
            for &mark in &open {
                // Later messages may have found room before it.
                self.checks.delivery.given_up(mark);
                self.send_to_server(conn, ToServer::Publish(mark));
            }
            let before = open.len();
            self.run_for(PUBLISH_DEADLINE + 2 * ROUND);
            self.take_acknowledged(conn, &mut open);
            assert!(open.len() < before, "the publisher starves with {open:?}, although the target works");
        }
        self.run_for(STABILISATION);
        assert_eq!(self.left_in_queue(), None);
    }

    /// A partition stores messages and drops the oldest, but its answers are lost. So the node sends them again.
    pub(crate) fn dropped_messages_are_retried(&mut self) {
        let topic = TOPICS[mark(0).topic as usize];
        let is_home = |partition: &&Partition| partition.id.share.has(topic);
        let home = self.queues.partitions.iter().find(is_home).expect("every topic has a partition");
        let (leader, _) = home.seen.as_ref().expect("the partition has a leader by now");
        let node = (leader.node + 1) % self.nodes.len();
        let conn = self.log_in(node, Login::transient(ConnId(0)));
        self.run_for(ROUND);
        let until = self.now() + 4 * PACE;
        self.queues.target_down_until = until;
        (0..self.nodes.len()).filter(|from| *from != node).for_each(|from| self.world.network.cut(from, node, until));
        let mut open = self.publish_burst(conn, 0..BURST);
        self.run_for(2 * PACE);
        self.take_acknowledged(conn, &mut open);
        assert_eq!(open.len(), BURST as usize, "the answers were meant to be lost");
        open.iter().for_each(|&mark| self.checks.delivery.resent(mark));
        self.close_links_of(node);
        // These are sent only once, so nothing excuses them from the order.
        for seq in BURST..2 * BURST {
            open.extend(self.publish_burst(conn, seq..seq + 1));
            self.run_for(PACE);
        }
        self.run_for(STABILISATION);
        self.take_acknowledged(conn, &mut open);
        assert_eq!(open, [], "a queue that drops refuses nothing");
        let retried = self.shards().map(|shard| shard.metrics.publishes_retried.read()).sum::<u64>();
        assert!(retried > 0 && self.queues.report.dropped > 0, "messages were meant to be dropped and retried");
        assert_eq!(self.left_in_queue(), None);
    }

    fn publish_burst(&mut self, conn: ConnId, numbers: Range<u32>) -> Vec<Mark> {
        let (marks, now) = (Vec::from_iter(numbers.map(mark)), self.now());
        for &mark in &marks {
            self.checks.delivery.published(mark, now);
            self.send_to_server(conn, ToServer::Publish(mark));
        }
        marks
    }

    /// Removes the messages that this connection has had acknowledged. The queue now owes them to its target.
    fn take_acknowledged(&mut self, conn: ConnId, open: &mut Vec<Mark>) {
        for mark in Vec::from_iter(open.extract_if(.., |mark| self.acknowledged_at(conn, *mark).is_some())) {
            self.checks.delivery.acknowledged(mark);
            self.world.report.acknowledged += 1;
        }
    }
}
