//! The errors of a group. None of them changes its state.

use crate::types::{Index, LogId};
use bifro_core::ids::NodeId;
use core::fmt;

/// Why a proposal was refused. It is not in the log and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Too many entries are unapplied. Retry after some have been applied.
    Busy,
    /// A leadership transfer is in progress. Retry at the new leader.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// Larger than [`crate::Config::proposal_bytes_max`].
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
}

/// Why a membership change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Another change, or the leader's first entry, is not committed yet.
    Pending,
    /// The target equals the current membership.
    Unchanged,
    /// A group needs a voter, at most [`crate::limits::MEMBERS_MAX`] members, and no duplicates.
    Malformed,
    /// A leadership transfer is in progress.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// A new voter's log is too far behind the leader's. Add it as a learner first.
    NotCaughtUp {
        /// The lagging node.
        node: NodeId,
        /// Its match index.
        matched: Index,
    },
}

/// Why a leadership transfer was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This replica is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter, or is the leader already.
    NotEligible,
    /// A transfer to another node is in progress.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
}

/// Why a replica is not made the only voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceError {
    /// The replica is the leader, so the group has a quorum.
    Leads,
    /// An incoming snapshot is about to replace the replica's state.
    Installing,
    /// The replica is no longer a member.
    NoMember,
}

/// A peer's protocol violation. The message was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The entries do not follow `prev` consecutively, or their terms decrease or exceed the message's.
    EntriesOutOfOrder,
    /// More than [`crate::limits::MESSAGE_ENTRIES_MAX`] entries.
    TooManyEntries,
    /// A set of members that is empty, unsorted or too large.
    MalformedMembership,
    /// Two leaders in one term. A replica has lost durable state, which breaks election safety.
    TwoLeaders {
        /// The leader that was known before.
        known: NodeId,
    },
    /// Entries conflict with committed ones, because a replica has lost durable state.
    ContradictsCommitted {
        /// The index of the conflict.
        at: Index,
    },
    /// The peer acknowledges entries that the leader does not have.
    ConfirmsBeyondLog {
        /// The acknowledged index.
        matched: Index,
    },
    /// A term or index is so large that incrementing it could overflow.
    NumberTooLarge,
    /// The sender is this replica.
    FromSelf,
}

/// Why a replica cannot start from its stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// Entries between the checkpoint and the log's beginning are missing.
    BeginsAfterCheckpoint {
        /// The entry that precedes the log.
        log_start: LogId,
    },
    /// The entry does not follow the one before it.
    Gap {
        /// The entry.
        before: LogId,
    },
    /// The log has entries of a later term than the hard state.
    TermForgotten {
        /// The last entry.
        last: LogId,
    },
}

/// Why old entries could not be read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// They are no longer in the log.
    Compacted,
    /// The log could not be read. The group retries later.
    Failed,
}

macro_rules! display_as {
    ($type:ty, $self:ident, $f:ident, { $($pattern:pat => $text:expr),+ $(,)? }) => {
        impl fmt::Display for $type {
            fn fmt(&$self, $f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match $self { $($pattern => $text),+ }
            }
        }
        impl core::error::Error for $type {}
    };
}

fn not_leader(f: &mut fmt::Formatter<'_>, leader: Option<NodeId>) -> fmt::Result {
    match leader {
        Some(leader) => write!(f, "{leader} leads"),
        None => f.write_str("no leader is known"),
    }
}

display_as!(ChangeError, self, f, {
    Self::NotLeader { leader } => not_leader(f, *leader),
    Self::Pending => f.write_str("another change is not committed yet"),
    Self::Unchanged => f.write_str("the members are these already"),
    Self::Malformed => f.write_str("the set of members is invalid"),
    Self::Transferring { to } => write!(f, "leadership is going to {to}"),
    Self::NotCaughtUp { node, matched } => write!(f, "{node} has the log only up to {}", matched.0),
});
display_as!(TransferError, self, f, {
    Self::NotLeader { leader } => not_leader(f, *leader),
    Self::NotEligible => f.write_str("the target cannot take over"),
    Self::Transferring { to } => write!(f, "leadership is going to {to}"),
});
display_as!(ForceError, self, f, {
    Self::Leads => f.write_str("it leads"),
    Self::Installing => f.write_str("a snapshot is being received"),
    Self::NoMember => f.write_str("the replica is no longer a member"),
});
display_as!(RestoreError, self, f, {
    Self::BeginsAfterCheckpoint { log_start } => write!(f, "the log begins after {log_start}, but the checkpoint is older"),
    Self::Gap { before } => write!(f, "the log has a gap before {before}"),
    Self::TermForgotten { last } => write!(f, "the log ends with {last}, which is later than the stored term"),
});
