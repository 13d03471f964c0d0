//! Paces a shutdown. Sessions are closed at an even rate over a share of the available time. A minimum rate lets a node
//! with few sessions finish early.

use crate::broker::completions::Awaited;
use crate::publish::Event;
use crate::{Broker, Mutation, RingOp, ShardMessage};
use bifro_core::nodes::Nodes;
use bifro_core::time::Instant;
use bifro_core::timing::DETACH_TIMEOUT_WITH_MAJORITY;
use bifro_mqtt::reason::Reason;
use std::ops::Range;
use std::time::Duration;

/// Share of the time until the deadline in which all sessions are closed.
const SHARE_PERCENT: u32 = 80;
/// Minimum number of sessions closed per step.
const STEP_MIN: u64 = 64;
/// Length of a step.
pub(crate) const STEP: Duration = Duration::from_millis(10);

/// How long to wait after the last connection has closed for session state and wills to be stored. The wait is short
/// because the leaders of the inboxes may be gone too.
const DETACH_TIMEOUT: Duration = Duration::from_secs(1);

/// Ending all sessions of a shard within a deadline.
#[derive(Debug)]
pub(crate) struct Shutdown {
    begun: Instant,
    /// When the last session should be closed.
    until: Instant,
    deadline: Instant,
    /// Sessions below this index have been closed.
    closed: u32,
    /// When the last connection closed.
    empty_since: Option<Instant>,
    announced: bool,
}

impl Shutdown {
    fn new(now: Instant, within: Duration) -> Self {
        let until = now + within * SHARE_PERCENT / 100;
        Self { begun: now, until, deadline: now + within, closed: 0, empty_since: None, announced: false }
    }

    /// The indexes below `bound` to close now. Each is returned once.
    fn advance(&mut self, now: Instant, bound: u32) -> Range<u32> {
        let elapsed = now.since(self.begun).as_micros();
        let even = u128::from(bound) * elapsed / self.until.since(self.begun).as_micros().max(1);
        let least = (elapsed / STEP.as_micros() + 1) * u128::from(STEP_MIN);
        let target = u32::try_from(even.max(least)).unwrap_or(u32::MAX).min(bound).max(self.closed);
        std::mem::replace(&mut self.closed, target)..target
    }

    /// Whether to keep waiting for session state and wills. Called once the shard has no connections.
    fn may_wait(&mut self, now: Instant, nodes: &Nodes) -> bool {
        let hosts = nodes.hosts();
        let running = hosts.iter().filter(|&&host| host == nodes.me || nodes.lives(host)).count();
        let has_majority = !nodes.others.is_empty() && 2 * running > hosts.len();
        let timeout = if has_majority { DETACH_TIMEOUT_WITH_MAJORITY } else { DETACH_TIMEOUT };
        now.since(*self.empty_since.get_or_insert(now)) < timeout
    }

    /// Returns true the first time, when the other shards must be notified that this one is empty.
    const fn announce(&mut self) -> bool {
        !std::mem::replace(&mut self.announced, true)
    }
}

impl Broker {
    /// Stops accepting connections and begins to end all sessions.
    pub(crate) fn begin_shutdown(&mut self, within: Duration) {
        self.clients.ring_ops.push_back(RingOp::StopListening);
        self.shutdown.get_or_insert_with(|| Shutdown::new(self.now, within));
        self.route(Event::ShuttingDown);
        self.services.ask().hand_over(self.now, within);
        self.run_effects();
    }

    pub(crate) const fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Ends the next few sessions of a stopping shard. Returns true when the deadline has passed or no shard has
    /// connections left. Sessions on other shards may need this shard's data until then.
    #[inline]
    pub fn continue_shutdown(&mut self) -> bool {
        self.shutdown.is_some() && self.advance_shutdown()
    }

    fn advance_shutdown(&mut self) -> bool {
        let Some(shutdown) = &mut self.shutdown else { return false };
        if self.now >= shutdown.deadline {
            return true;
        }
        self.clients.close_all(shutdown.advance(self.now, self.clients.conns.bound()), Reason::SERVER_SHUTTING_DOWN);
        self.run_effects();
        let Some(shutdown) = &mut self.shutdown else { return false };
        let has_connections = self.clients.conns.len() > 0 && !Mutation::StopWithConnections.is_planted();
        // A range without a leader blocks publishers on other nodes.
        if has_connections || !self.services.peek().is_handed_over() {
            return false;
        }
        // Wait for session state, wills and the results of jobs to be stored.
        let is_detaching = self.services.requests.values().any(|awaited| matches!(awaited, Awaited::Leave { .. }));
        if (is_detaching
            || self.router.has_unrepeatable()
            || !self.held.is_empty()
            || self.endings.has_last_steps()
            || self.services.peek().has_workers())
            && shutdown.may_wait(self.now, &self.nodes)
        {
            return false;
        }
        if self.router.is_redelivering(self.now) {
            return false;
        }
        if shutdown.announce() {
            self.broadcast(|| ShardMessage::Emptied);
        }
        let are_all_empty = self.peers_emptied + 1 >= self.settings.shards;
        let Some(shutdown) = self.shutdown.as_mut().filter(|_| are_all_empty) else { return false };
        shutdown.deadline = shutdown.deadline.min(self.now + self.services.ask().retire());
        self.now >= shutdown.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::{NodeId, NodeIdx};
    use bifro_core::nodes::{Member, Node};
    use bifro_core::roles::Duties;

    const START: Instant = Instant::from_micros(1_000_000);

    #[test]
    fn many_sessions_are_told_at_an_even_rate_however_often_it_is_asked() {
        let mut shutdown = Shutdown::new(START, Duration::from_secs(100));
        let mut closed = 0;
        for step in 0..=80_000 {
            let range = shutdown.advance(START + Duration::from_millis(step), 1_000_000);
            assert_eq!(range.start, closed);
            closed = range.end;
            assert!(range.len() <= 77, "{} at {step}", range.len());
        }
        assert_eq!(closed, 1_000_000, "all have been told after four fifths of the time");
    }

    #[test]
    fn a_few_sessions_are_told_at_once() {
        let mut shutdown = Shutdown::new(START, Duration::from_secs(100));
        assert_eq!(shutdown.advance(START, 10), 0..10);
        assert_eq!(shutdown.advance(START, 10), 10..10);
        assert!(shutdown.announce() && !shutdown.announce());
    }

    #[test]
    fn wills_are_waited_for_longer_while_most_nodes_run() {
        let (duties, address) = (Duties::default(), ([127, 0, 0, 1], 1).into());
        let other = Node { idx: NodeIdx(1), id: NodeId(2), nonce: 0, address, shards: 1, duties, is_well: true };
        for (count, timeout) in [(3, DETACH_TIMEOUT_WITH_MAJORITY), (4, DETACH_TIMEOUT)] {
            let members = (1..=count).map(|id| Member { id: NodeId(id), duties }).collect();
            let nodes = Nodes { others: vec![other], members, ..Nodes::alone(NodeId(1)) };
            let mut shutdown = Shutdown::new(START, Duration::from_secs(100));
            let waits = [START, START + (timeout - STEP), START + timeout].map(|now| shutdown.may_wait(now, &nodes));
            assert_eq!(waits, [true, true, false]);
        }
    }
}
