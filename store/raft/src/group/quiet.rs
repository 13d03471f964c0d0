//! Quiescence: an idle group goes *quiet*, sends nothing and has no timers. The leader is assumed to be alive as long
//! as its node is, which the underlay monitors once for all groups.
//!
//! A leader quiesces when every peer has all entries, knows that they are committed, and has replied recently. So a
//! peer that misses the quiescing heartbeat misses nothing else. A follower quiesces only if its whole log is
//! committed. Otherwise it replies, which wakes the leader. Quiescence only stops timers: safety does not depend on it,
//! and leases still expire.

use super::timers::Timer;
use super::{Group, State};
use crate::message::Body;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use core::time::Duration;

impl Group {
    /// Wakes a quiet group that depends on a node which the underlay has declared dead.
    ///
    /// A leader then stays awake until that peer replies. The node may return without its replica, and only a message
    /// from the group creates a new one.
    pub fn handle_node_down(&mut self, now: Instant, node: NodeId) {
        self.advance(now);
        if let Some(peer) = self.leader_state().and_then(|leader| leader.peers.get_mut(&node)) {
            peer.is_down = true;
            if peer.catch_up.is_some() {
                peer.probe();
            }
        }
        if !self.quiet {
            return;
        }
        if matches!(self.state, State::Leader(_)) {
            if self.members.current().contains(node) {
                self.wake();
            }
        } else if self.leader.is_none_or(|leader| leader == node) {
            self.quiet = false;
            // All groups that the node led wake now, so spread out their elections.
            let timeout = self.config.election_timeout.as_micros() as u64;
            let delay = Duration::from_micros(self.rng.below(timeout));
            // A candidate votes for itself, so it must not campaign while the leader's lease may rest on its promise.
            let promised = self.last_contact.map(|at| (at + self.config.election_timeout).since(now));
            self.arm_election_in(promised.unwrap_or_default() + delay);
        }
    }

    /// Whether all peers are up to date and the group has been idle for long enough.
    pub(super) fn may_quiesce(&self) -> bool {
        let (State::Leader(leader), Some(after)) = (&self.state, self.config.quiesce_after) else { return false };
        if !leader.beat || self.now.since(leader.busy_at) < after {
            return false;
        }
        let last = self.log.last().index;
        let done = self.log.applied() == last && self.log.durable() == last && !self.members.current().is_joint();
        let waiting = leader.transfer.is_some() || leader.peers.is_empty();
        let silence_max = self.config.steady_heartbeat() + self.config.heartbeat * 2;
        let caught_up = leader.peers.values().all(|peer| {
            !peer.is_down && peer.knows_committed(last) && self.now.since(peer.last_contact) <= silence_max
        });
        done && !waiting && caught_up
    }

    /// Quiesces the replica and stops its timers.
    pub(super) fn quiesce(&mut self) {
        self.quiet = true;
        for timer in [Timer::Heartbeat, Timer::CheckQuorum, Timer::Election] {
            self.timers.clear(timer);
        }
        if let Some(leader) = self.leader_state() {
            leader.quiet_round = Some(leader.round);
        }
    }

    /// Leaves quiescence, because there is work or a node may have failed.
    pub(super) fn wake(&mut self) {
        if !self.quiet {
            return;
        }
        self.quiet = false;
        let now = self.now;
        if let Some(leader) = self.leader_state() {
            leader.quiet_round = None;
            leader.busy_at = now;
            leader.beat = true;
            self.arm_leader_timers();
        } else {
            // The leader was assumed to be alive until now. If it is, this reply wakes it, and its heartbeat prevents
            // an election.
            self.last_contact = Some(now);
            self.arm_election();
            if let Some(leader) = self.leader {
                self.send(leader, Body::HeartbeatReply { round: self.quiet_round });
            }
        }
    }
}
