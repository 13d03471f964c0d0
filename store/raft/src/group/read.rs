//! Linearizable reads: a read sees everything that was acknowledged before it was requested.
//!
//! A read records the commit index, confirms that this replica is still the leader, and waits until that index is
//! applied (dissertation, 6.4). The index is at least the term's first entry, because the true commit index is unknown
//! before that commits.
//!
//! Leadership is confirmed when a quorum replies to a message sent after the read was requested, or by a valid lease.
//! The lease is valid if a quorum has replied to a message sent less than [`crate::Config::lease`] ago. Those voters
//! refuse other candidates for an election timeout after that message.

use super::leader::WaitingRead;
use super::{Group, State};
use crate::effect::Effect;
use crate::error::ReadError;
use crate::limits::READS_PENDING_MAX;
use crate::message::Round;
use crate::mutation::Mutation;
use crate::types::ReadId;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

impl Group {
    /// Requests a linearizable read. Answered by [`Effect::ReadReady`], or by [`Effect::ReadFailed`] if leadership is
    /// lost first.
    ///
    /// # Errors
    /// If the read is refused.
    pub fn read_index(&mut self, now: Instant, read: ReadId) -> Result<(), ReadError> {
        self.advance(now);
        let waiting = self.confirmed_reads.len();
        let committed = self.log.committed();
        let certain = self.has_leader_lease(self.now) || self.is_planted(Mutation::ReadWithoutQuorum);
        let State::Leader(leader) = &mut self.state else {
            return Err(ReadError::NotLeader { leader: self.leader });
        };
        if waiting + leader.reads.len() >= READS_PENDING_MAX {
            return Err(ReadError::Busy);
        }
        leader.busy_at = self.now;
        let index = committed.max(leader.first);
        if certain {
            self.confirmed_reads.push_back((read, index));
        } else {
            leader.wants_round = true;
            leader.reads.push_back(WaitingRead { read, index, round: Round(leader.round.0 + 1) });
            self.wake();
        }
        Ok(())
    }

    /// Whether this replica leads, and no other can have been elected by `now`.
    pub fn has_leader_lease(&self, now: Instant) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        if self.members.current().is_sole_voter(self.identity.node) {
            return true;
        }
        let Some((_, began)) = leader.confirmed else { return false };
        let running = now.since(began) < self.config.lease() || self.is_planted(Mutation::EternalLease);
        self.config.lease_reads && running && !leader.lease_forfeited
    }

    /// Confirms the rounds that a quorum has acknowledged, and the reads that wait for them.
    pub(super) fn confirm_rounds(&mut self) {
        let node = self.identity.node;
        let State::Leader(leader) = &self.state else { return };
        if leader.rounds.is_empty() && leader.reads.is_empty() {
            return;
        }
        let current = leader.round;
        let acked =
            |peer: NodeId| if peer == node { current } else { leader.peers.get(&peer).map_or(Round(0), |p| p.acked) };
        let confirmed = self.counted_members().reached_by_quorum(acked);
        let State::Leader(leader) = &mut self.state else { return };
        leader.confirm(confirmed);
        while let Some(waiting) = leader.reads.front().copied()
            && waiting.round <= confirmed
        {
            leader.reads.pop_front();
            self.confirmed_reads.push_back((waiting.read, waiting.index));
        }
    }

    /// Fails the unconfirmed reads, because leadership is lost.
    pub(super) fn fail_reads(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        let failed = leader.reads.drain(..).map(|waiting| Effect::ReadFailed { read: waiting.read });
        self.events.extend(failed);
    }

    /// Answers the confirmed reads whose index is applied.
    pub(super) fn answer_reads(&mut self, out: &mut Vec<Effect>) {
        let applied = self.log.applied();
        while let Some((read, index)) = self.confirmed_reads.front().copied()
            && index <= applied
        {
            self.confirmed_reads.pop_front();
            out.push(Effect::ReadReady { read, index });
        }
    }
}
