//! Elections, from the voter's side.
//!
//! Within an election timeout of contact with a leader, a replica refuses votes and ignores the candidate's term (Raft
//! section 6, dissertation 4.2.3). Leases depend on this, so it also applies after startup, when earlier contact is
//! unknown.

use super::output::Needs;
use super::timers::Timer;
use super::{Group, State};
use crate::message::Body;
use crate::mutation::Mutation;
use crate::types::{LogId, Term};
use bifro_core::ids::NodeId;

impl Group {
    /// Whether a leader is believed to be alive.
    fn has_live_leader(&self) -> bool {
        let is_recent = self.last_contact.is_some_and(|at| self.now.since(at) < self.config.election_timeout);
        self.quiet || is_recent || matches!(self.state, State::Leader(_))
    }

    pub(super) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: LogId) {
        let refused = term < self.term() || self.has_live_leader() || last < self.min_candidate_log();
        self.wake_for(from);
        // Two replicas whose requests cross would both campaign, and split the vote. The slower the links, the likelier
        // that is. So one gives way, but not in the first term, where the first choice asks all the time.
        let gives_way = !refused && from > self.identity.node && term > Term(0);
        if gives_way && matches!(self.state, State::PreCandidate { .. }) {
            self.state = State::Follower;
        }
        self.send(from, Body::PreVoteReply { asked_in: term, granted: !refused });
        if term == self.term() && last < self.log.last() && self.members.current().is_voter(from) {
            self.hasten_election();
        }
    }

    /// Another voter has missed the leader, but lacks entries, as a spared follower does. So this replica campaigns as
    /// soon as its promise to the leader allows. A message from the leader undoes that.
    fn hasten_election(&mut self) {
        let (State::Follower, Some(_), Some(contact)) = (&self.state, self.leader, self.last_contact) else { return };
        let at = self.now.max(contact + self.config.election_timeout);
        if self.timers.is_set(Timer::Election) {
            self.arm_election_in(at.since(self.now));
        }
    }

    pub(super) fn handle_vote(&mut self, from: NodeId, term: Term, last: LogId, transfer: bool) {
        if term < self.term() {
            return self.send(from, Body::VoteReply { granted: false });
        }
        let bound = !transfer && self.has_live_leader() && !self.is_planted(Mutation::VoteDespiteLeader);
        if term > self.term() {
            if bound {
                return self.wake_for(from);
            }
            self.enter_term(term);
        }
        // Another message may have raised the term already. The promise to the earlier leader still holds then.
        let is_repeat = self.hard_state.vote == Some(from);
        let free = (self.hard_state.vote.is_none() && !bound) || is_repeat || self.is_planted(Mutation::VoteTwice);
        let up_to_date = last >= self.min_candidate_log() || self.is_planted(Mutation::VoteForStaleLog);
        let granted = free && up_to_date && self.leader.is_none();
        if granted {
            self.hard_state_changed |= self.hard_state.vote != Some(from);
            self.hard_state.vote = Some(from);
            self.arm_election();
        }
        let needs = if self.is_planted(Mutation::VoteWithoutSync) { Needs::Nothing } else { Needs::HardState };
        self.send_after(from, Body::VoteReply { granted }, needs);
    }

    /// The minimum last entry that a candidate needs to get this vote (Raft section 5.4.1).
    fn min_candidate_log(&self) -> LogId {
        if self.is_planted(Mutation::VoteAfterLoss) && self.is_refilling() {
            return self.log.last();
        }
        self.log.last().max(self.hard_state.removed)
    }

    /// Leaves quiescence if a member suspects the leader. Non-members are ignored, because a replica that is unaware of
    /// its removal campaigns forever.
    fn wake_for(&mut self, candidate: NodeId) {
        if self.quiet && self.members.current().contains(candidate) {
            self.wake();
        }
    }

    /// Records a message from the leader of the current term.
    pub(super) fn follow(&mut self, leader: NodeId) {
        if !matches!(self.state, State::Follower) {
            self.state = State::Follower;
        }
        self.leader = Some(leader);
        self.last_contact = Some(self.now);
        self.quiet = false;
        self.arm_election();
    }

    /// Forgets the promise that a restarted replica must assume it gave.
    #[cfg(feature = "mutations")]
    pub(crate) fn forget_promise(&mut self) {
        self.last_contact = None;
    }
}
