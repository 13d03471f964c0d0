//! The leader's role: taking office, proposing, committing and stepping down.

use super::leader::Leader;
use super::progress::Progress;
use super::timers::Timer;
use super::{Group, State};
use crate::error::ProposeError;
use crate::membership::Membership;
use crate::mutation::Mutation;
use crate::types::{EntryKind, Index, LogId};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

impl Group {
    /// Appends an entry to the log. [`crate::Effect::Apply`] shows the outcome: if the entry applied at this index has
    /// the same term, it is this one. Otherwise the proposal was permanently replaced.
    ///
    /// # Errors
    /// If the proposal is refused.
    pub fn propose(&mut self, now: Instant, data: &[u8]) -> Result<LogId, ProposeError> {
        self.advance(now);
        let State::Leader(leader) = &mut self.state else {
            return Err(ProposeError::NotLeader { leader: self.leader });
        };
        if let Some(transfer) = leader.transfer {
            return Err(ProposeError::Transferring { to: transfer.to });
        }
        if data.len() > self.config.proposal_bytes_max {
            return Err(ProposeError::TooLarge { bytes_max: self.config.proposal_bytes_max });
        }
        let pending = self.log.pending_entries();
        let bytes = self.log.pending_bytes();
        let full = pending >= self.config.pending_entries_max || bytes >= self.config.pending_bytes_max;
        if pending > 0 && full {
            return Err(ProposeError::Busy);
        }
        leader.busy_at = self.now;
        self.wake();
        Ok(self.append_own(EntryKind::Data(data.into())))
    }

    /// Becomes the leader after a quorum has voted durably.
    pub(super) fn become_leader(&mut self) {
        assert!(matches!(self.state, State::Candidate { .. }), "only a candidate is elected");
        let first = self.log.last().index.next();
        self.state = State::Leader(Box::new(Leader::new(self.now, first)));
        self.leader = Some(self.identity.node);
        self.timers.clear(Timer::Election);
        self.append_own(EntryKind::Noop);
        self.note_members_changed();
    }

    /// Updates peers and timers after a membership change or an election.
    pub(super) fn note_members_changed(&mut self) {
        let (node, now, next) = (self.identity.node, self.now, self.log.last().index);
        let members = self.members.current().members();
        let State::Leader(leader) = &mut self.state else {
            if self.watches_leader() != self.timers.is_set(Timer::Election) {
                self.arm_election();
            }
            return;
        };
        leader.peers.retain(|peer, _| members.contains(peer));
        for peer in members.into_iter().filter(|peer| *peer != node) {
            leader.peers.entry(peer).or_insert_with(|| Progress::new(now, next));
        }
        if leader.peers.is_empty() {
            [Timer::Heartbeat, Timer::CheckQuorum].into_iter().for_each(|timer| self.timers.clear(timer));
        } else if !self.timers.is_set(Timer::Heartbeat) {
            self.arm_leader_timers();
        }
    }

    pub(super) fn arm_leader_timers(&mut self) {
        self.arm_heartbeat();
        self.arm_quorum_check();
    }

    /// All groups of a shard beat at the same moments, so that their heartbeats share one frame for each peer.
    fn arm_heartbeat(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let is_steady = leader.peers.values().all(|peer| peer.keeps_up(self.now, self.config.heartbeat));
        let interval = if is_steady { self.config.steady_heartbeat() } else { self.config.heartbeat };
        self.timers.set(Timer::Heartbeat, self.now.next_tick(interval));
    }

    fn arm_quorum_check(&mut self) {
        self.timers.set_with_grace(Timer::CheckQuorum, self.now + self.config.election_timeout, self.config.grace());
    }

    pub(super) fn handle_heartbeat_timeout(&mut self) {
        let Some(leader) = self.leader_state() else { return };
        leader.beat = true;
        self.arm_heartbeat();
    }

    /// Steps down if no quorum has replied recently, so that clients look for another leader (dissertation, 6.2).
    pub(super) fn check_quorum(&mut self) {
        let (node, now) = (self.identity.node, self.now);
        let State::Leader(leader) = &self.state else { return };
        let last_contact = |peer: NodeId| {
            if peer == node { now } else { leader.peers.get(&peer).map_or(Instant::default(), |p| p.last_contact) }
        };
        let since = self.counted_members().reached_by_quorum(last_contact);
        if now.since(since) <= self.config.election_timeout {
            self.arm_quorum_check();
        } else if !self.timers.begin_grace(Timer::CheckQuorum, now) {
            self.step_down();
        }
    }

    /// Commits up to the highest entry that is durable on a quorum, if it is of this term (Raft sections 5.3 and
    /// 5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let own =
            if self.is_planted(Mutation::CountUnsyncedLeader) { self.log.last().index } else { self.log.durable() };
        let node = self.identity.node;
        let matched =
            |peer: NodeId| if peer == node { own } else { leader.peers.get(&peer).map_or(Index::ZERO, |p| p.matched) };
        let reached = self.counted_members().reached_by_quorum(matched);
        let of_this_term = self.log.term_at(reached) == Some(self.term());
        if (of_this_term || self.is_planted(Mutation::CommitOldTerm)) && self.log.mark_committed(reached) {
            self.note_committed();
        }
    }

    /// Reacts to an advance of the commit index.
    pub(super) fn note_committed(&mut self) {
        let committed = self.log.committed();
        self.members.commit(committed);
        let now = self.now;
        let Some(leader) = self.leader_state() else { return };
        leader.busy_at = now;
        if leader.first <= committed && self.members.since() <= committed {
            self.finish_change();
        }
    }

    /// The membership used for quorums.
    pub(super) fn counted_members(&self) -> Cow<'_, Membership> {
        if self.is_planted(Mutation::ForgetOutgoingQuorum) {
            return Cow::Owned(self.members.current().without_outgoing());
        }
        Cow::Borrowed(self.members.current())
    }
}
