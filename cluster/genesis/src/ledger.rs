//! The value to agree on, and a node's durable Paxos state.

use alloc::vec::Vec;
use bifro_core::ids::{ClusterId, NodeId};
use rkyv::{Archive, Deserialize, Serialize};

/// The permanent parameters that all nodes of a cluster agree on.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterGenesis {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The secret key of the placement hashes.
    pub seed: u64,
    /// Ranges of persistent sessions, and as many of retained messages; at least one.
    pub ranges: u16,
    /// The founding nodes: sorted, unique and not empty.
    pub founders: Vec<NodeId>,
}

impl ClusterGenesis {
    /// Whether a correct node could have proposed this value.
    pub fn is_valid(&self) -> bool {
        let ascending = self.founders.is_sorted_by(|one, next| one < next);
        self.cluster.0 != 0 && self.ranges > 0 && ascending && (1..=crate::limits::SEEDS).contains(&self.founders.len())
    }

    /// Whether `node` is the only founder.
    pub fn is_of_one(&self, node: NodeId) -> bool {
        self.founders == [node]
    }
}

/// A proposal number. It is unique, because a node persists each ballot before using it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than any round the proposer has seen. Zero means no proposal.
    pub round: u64,
    /// Number of the proposer's [`NodeId`].
    pub node: u64,
}

/// A value that an acceptor has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Vote {
    /// The proposal's ballot.
    pub ballot: Ballot,
    /// The proposal's value.
    pub value: ClusterGenesis,
}

/// A node's acceptor and learner state. It must be durable before any message that depends on it is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// Lower ballots are rejected.
    pub promised: Ballot,
    /// The last accepted proposal.
    pub accepted: Option<Vote>,
    /// The decided value, if this node knows it.
    pub decided: Option<ClusterGenesis>,
}
