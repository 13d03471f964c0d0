//! Bugs that can be injected, to show that the simulator finds them. They need the feature `mutations`, which only the
//! simulator's tests turn on. Without it, every check for one is `false` at compile time.

use crate::group::Group;

/// An injectable bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutations"), expect(unreachable_pub, reason = "public with the feature only"))]
pub enum Mutation {
    /// The leader counts itself for entries that its own log may still lose.
    CountUnsyncedLeader,
    /// A vote is sent before it is durable.
    VoteWithoutSync,
    /// Entries are confirmed before they are durable.
    AcceptWithoutSync,
    /// Entries of earlier terms are committed by counting (Raft figure 8).
    CommitOldTerm,
    /// Entries are appended without checking the preceding entry.
    SkipLogMatching,
    /// In the joint phase the new majority alone decides.
    ForgetOutgoingQuorum,
    /// A lease never ends.
    EternalLease,
    /// A vote is given whether or not one was given before.
    VoteTwice,
    /// A vote is given to a candidate whose log lacks entries.
    VoteForStaleLog,
    /// Heartbeats tell followers to commit what they have not confirmed.
    CommitUnconfirmed,
    /// Elections begin without a pre-vote.
    SkipPreVote,
    /// A replica in recent contact with a leader still votes for another candidate.
    VoteDespiteLeader,
    /// A restarted replica forgets that it promised a leader not to vote.
    #[cfg(feature = "mutations")]
    ForgetPromise,
    /// A new term is not made durable unless it comes with a vote.
    ForgetTerm,
    /// A replica that has lost entries judges candidates by the entries that it still has.
    VoteAfterLoss,
    /// The leader counts a spared follower for the entries that it withholds.
    CountSparedPeer,
    /// Withheld entries are never released.
    SpareForEver,
}

#[cfg(feature = "mutations")]
impl Mutation {
    /// All mutations.
    pub const ALL: [Self; 17] = [
        Self::CountUnsyncedLeader,
        Self::VoteWithoutSync,
        Self::AcceptWithoutSync,
        Self::CommitOldTerm,
        Self::SkipLogMatching,
        Self::ForgetOutgoingQuorum,
        Self::EternalLease,
        Self::VoteTwice,
        Self::VoteForStaleLog,
        Self::CommitUnconfirmed,
        Self::SkipPreVote,
        Self::VoteDespiteLeader,
        Self::ForgetPromise,
        Self::ForgetTerm,
        Self::VoteAfterLoss,
        Self::CountSparedPeer,
        Self::SpareForEver,
    ];
}

#[cfg(feature = "mutations")]
impl Group {
    /// Injects a bug into the group.
    pub fn plant(&mut self, mutation: Mutation) {
        self.mutation = Some(mutation);
        if mutation == Mutation::ForgetPromise {
            self.forget_promise();
        }
    }

    pub(crate) fn is_planted(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

#[cfg(not(feature = "mutations"))]
impl Group {
    pub(crate) const fn is_planted(&self, _mutation: Mutation) -> bool {
        false
    }
}
