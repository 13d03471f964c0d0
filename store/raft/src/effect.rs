//! The actions that a group requests from its host.

use crate::message::Message;
use crate::types::{Entries, HardState, Index, LogId, SnapshotMeta, Term, WriteId};
use bifro_core::ids::NodeId;

/// An action for the host. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write to the log and report [`crate::Group::handle_durable`] when it has been synced. Writes of a group are done
    /// in order. At most one per turn.
    Persist {
        /// Number of this write.
        write: WriteId,
        /// The new term and vote, if they changed.
        hard_state: Option<HardState>,
        /// The change to the log's entries.
        log: LogWrite,
    },
    /// Send a message, but only once the write `after` is durable, because the message depends on it. The message may
    /// be lost, delayed, reordered or deliberately dropped.
    Send {
        /// The receiver.
        to: NodeId,
        /// What to send.
        message: Message,
        /// The write it waits for; [`WriteId::NONE`] if it waits for nothing.
        after: WriteId,
    },
    /// Apply these committed entries, in order, and report [`crate::Group::handle_applied`]. They are durable here.
    Apply {
        /// They follow those handed out before without a gap.
        entries: Entries,
    },
    /// Read old entries back from the log and report [`crate::Group::handle_fetched`].
    Fetch {
        /// The id of the request.
        fetch: FetchId,
        /// The first index to read.
        first: Index,
        /// The last index to read.
        last: Index,
        /// Stop after this many bytes ([`crate::Entry::cost`]), but not before the first entry.
        bytes_max: usize,
    },
    /// The replica's role, term or leader has changed.
    RoleChanged {
        /// The current role.
        role: Role,
        /// The current term.
        term: Term,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A peer lacks many entries. It gets them only through [`crate::Group::send_piece`], for as long as
    /// [`crate::Group::backlog`] reports it.
    Behind {
        /// The peer.
        peer: NodeId,
    },
    /// Make a snapshot of the state machine available and report [`crate::Group::offer_snapshot`], or
    /// [`crate::Group::handle_snapshot_unavailable`]. A peer needs entries that are compacted.
    PrepareSnapshot {
        /// The peer that needs it.
        to: NodeId,
        /// It must contain at least this entry.
        at_least: Index,
    },
    /// Fetch the snapshot from the leader's host, install it durably in the state machine, and report
    /// [`crate::Group::handle_snapshot_installed`] or [`crate::Group::handle_snapshot_failed`]. A later
    /// `InstallSnapshot` replaces an unfinished one.
    InstallSnapshot {
        /// The node that has the snapshot.
        from: NodeId,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
}

/// What a write does to the entries of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogWrite {
    /// Nothing.
    Nothing,
    /// Remove every entry from the first of these on, then append these. Never empty.
    Append(Entries),
    /// Remove every entry and restart the log after `start`, with `entries`, which may be empty.
    Restart {
        /// The entry that precedes the new log.
        start: LogId,
        /// The first entries of the new log.
        entries: Entries,
    },
}

/// The id of a request for old entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchId(pub u64);

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Neither votes nor campaigns. It is a member that only receives the log, or not a member.
    Learner,
    /// Follows the leader, or waits for one.
    Follower,
    /// Requests pre-votes, to learn whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}
