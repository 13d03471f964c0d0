//! Paces a shutdown. Sessions are closed at an even rate over a share of the available time. A minimum rate lets a node
//! with few sessions finish early.

use crate::announce::held::Held;
use crate::clients::Clients;
use crate::hub::Hub;
use crate::hub::peers::ShardMessage;
use crate::hub::port::Awaited;
use crate::mutation::Mutation;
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
    pub(crate) fn new(now: Instant, within: Duration) -> Self {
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

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    /// Ends the next few sessions.
    pub(crate) fn close_next(&mut self, clients: &mut Clients) {
        let indexes = self.advance(clients.now, clients.conns.bound());
        clients.close_all(indexes, Reason::SERVER_SHUTTING_DOWN);
    }

    /// Takes the steps that follow the last connection. Returns true when the shard may stop. Sessions on other shards
    /// may need this shard's data until all shards are empty.
    pub(crate) fn finish(&mut self, hub: &mut Hub, nodes: &Nodes, held: &Held) -> bool {
        let now = hub.clients.now;
        let has_connections = hub.clients.conns.len() > 0 && !Mutation::StopWithConnections.is_planted();
        // A range without a leader blocks publishers on other nodes.
        if has_connections || !hub.services.peek().is_handed_over() {
            return false;
        }
        // Wait for session state, wills and the results of jobs to be stored.
        let is_storing = hub.services.requests.values().any(|awaited| matches!(awaited, Awaited::Leave { .. }))
            || hub.router.has_unrepeatable()
            || !held.is_empty()
            || !hub.last_words.is_empty()
            || hub.services.peek().has_workers();
        if is_storing && self.may_wait(now, nodes) || hub.router.is_redelivering(now) {
            return false;
        }
        if self.announce() {
            hub.peers.broadcast(|| ShardMessage::Emptied);
        }
        if !hub.peers.are_all_empty() {
            return false;
        }
        let wait = hub.services.ask().retire();
        self.deadline = self.deadline.min(now + wait);
        self.is_overdue(now)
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
