//! Unsafe recovery: rebuilds a group that has permanently lost its quorum from one replica. This is not part of Raft,
//! and entries that only the lost replicas had are lost. The caller must ensure that lost replicas never rejoin, and
//! that no live replica is the leader.
//!
//! The replica makes itself the sole voter with an entry in a term far above any that the others may have reached.
//! Normal Raft rules apply from then on: the membership takes effect when it is appended, and the new leader's first
//! commit also commits all earlier entries. The replica must have the most up-to-date log of the survivors. It then has
//! every entry that any of them knows to be committed (Raft section 5.4.1), and their other entries can be replaced.

use super::{Group, State};
use crate::error::ForceError;
use crate::membership::Membership;
use crate::types::{EntryKind, LogId, Term};
use bifro_core::time::Instant;
use litemap::LiteMap;

/// How far to jump beyond the highest known term. Candidates among the lost replicas may have reached a few more.
const TERMS_SKIPPED: u64 = 1_000;

impl Group {
    /// Makes this replica the only voter. `newest` is the highest term that any surviving replica has seen.
    ///
    /// # Errors
    /// If the recovery is refused. The group is unchanged then.
    pub fn force_sole_voter(&mut self, now: Instant, newest: Term) -> Result<LogId, ForceError> {
        self.advance(now);
        let (node, members) = (self.identity.node, self.members.current());
        if matches!(self.state, State::Leader(_)) {
            return Err(ForceError::Leads);
        }
        if self.installing.is_some() {
            return Err(ForceError::Installing);
        }
        // A replica without members was just created, and the group restarts from it.
        if !members.is_empty() && !members.contains(node) {
            return Err(ForceError::NoMember);
        }
        self.enter_term(Term(self.term().max(newest).0 + TERMS_SKIPPED));
        self.hard_state.vote = Some(node);
        let id = self.append_own(EntryKind::Membership(Membership::single(node).into()));
        // The replica wins once its own vote is durable. The vote is written together with the entry.
        self.state = State::Candidate { votes: LiteMap::new() };
        self.arm_election();
        Ok(id)
    }
}
