//! The requests and replies of the protocol.

use crate::ledger::{Ballot, ClusterGenesis, Vote};
use bifro_core::ids::NodeId;
use rkyv::{Archive, Deserialize, Serialize};

/// A request to a seed. A node that knows the decided value replies with it to every request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Question {
    /// Asks for the decided value.
    Ask,
    /// Asks for a promise to reject lower ballots, and for the last accepted value (Paxos, 2.2, phase 1).
    Prepare {
        /// Number of the proposal.
        ballot: Ballot,
    },
    /// Asks to accept a proposal, unless a higher ballot was promised (Paxos, 2.2, phase 2).
    Accept {
        /// Number and value of the proposal.
        vote: Vote,
    },
}

/// What a seed answers.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Answer {
    /// The decided value.
    Decided(ClusterGenesis),
    /// The seed knows no decided value.
    Undecided,
    /// The seed has no storage, and so no vote.
    NoVote,
    /// The seed will reject lower ballots.
    Promise {
        /// The promised ballot.
        ballot: Ballot,
        /// The last proposal that the seed accepted.
        accepted: Option<Vote>,
    },
    /// The seed has accepted the proposal.
    Accepted {
        /// Its number.
        ballot: Ballot,
    },
    /// The seed has promised a higher ballot.
    Refused {
        /// The promised ballot.
        promised: Ballot,
    },
}

/// An answer with its sender.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Reply {
    /// The sender.
    pub from: NodeId,
    /// The answer.
    pub answer: Answer,
}
