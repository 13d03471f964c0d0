//! The messages between replicas. They are plain data, and the host encodes them.

use crate::error::Violation;
use crate::limits::MESSAGE_ENTRIES_MAX;
use crate::types::{Entries, Entry, EntryKind, Index, LogId, SnapshotMeta, Term};
use serde::{Deserialize, Serialize};

/// A message between two replicas of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender's term.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// A sequence number on a leader's heartbeats and appends, which replies echo. A lease counts from the time at
/// which the acknowledged round began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Round(pub u64);

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Asks whether the receiver would grant a vote in the next term. Changes neither its term nor its vote
    /// (dissertation, 9.6).
    PreVote {
        /// The end of the sender's log.
        last: LogId,
    },
    /// The reply to `PreVote`. The message's `term` is the voter's own.
    PreVoteReply {
        /// The term of the request, so that stale replies can be ignored.
        asked_in: Term,
        /// Whether the vote would be granted.
        granted: bool,
    },
    /// Requests a vote in this term (Raft section 5.2).
    Vote {
        /// The end of the sender's log.
        last: LogId,
        /// The election is a leadership transfer, so recent contact with the leader is no reason to refuse.
        transfer: bool,
    },
    /// The reply to `Vote`. Sent only once the vote is durable.
    VoteReply {
        /// Whether the vote is granted.
        granted: bool,
    },
    /// Entries of the leader's log (Raft section 5.3); without entries it is a probe.
    Append {
        /// The entry before the first of `entries`.
        prev: LogId,
        /// In order, without gaps.
        entries: Entries,
        /// The leader's commit index.
        commit: Index,
        /// The leader's current round.
        round: Round,
    },
    /// The follower's log durably matches the leader's up to `matched`.
    Accepted {
        /// The last entry known to match.
        matched: Index,
        /// The round of the request, or zero if there was none.
        round: Round,
    },
    /// The follower's entry at the append's `prev` is different or missing.
    Rejected {
        /// Index of that `prev`.
        at: Index,
        /// The follower's last entry that can still match: the last one at or before `at` whose term is not above
        /// `prev`'s.
        hint: LogId,
        /// The round of the request.
        round: Round,
    },
    /// Shows that the leader is alive.
    Heartbeat {
        /// The commit index, capped at the receiver's match index.
        commit: Index,
        /// The leader's current round.
        round: Round,
        /// The group goes quiet. The leader is then assumed to be alive as long as its node is.
        quiesce: bool,
    },
    /// The reply to `Heartbeat`.
    HeartbeatReply {
        /// The round of the request.
        round: Round,
    },
    /// The receiver needs compacted entries, and should fetch a snapshot from the leader's host.
    SnapshotOffer {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The leader's current round.
        round: Round,
    },
    /// The snapshot offered is being fetched.
    SnapshotPending {
        /// The round of the request.
        round: Round,
    },
    /// The snapshot could not be fetched or installed. The leader offers one again later.
    SnapshotFailed {
        /// The last entry of the snapshot that failed.
        last: LogId,
    },
    /// Asks the target of a leadership transfer to campaign immediately (dissertation, 3.10).
    TimeoutNow,
    /// The reply to a leader of an old term. The message's `term` is the current one.
    TermIsOver,
}

/// Larger terms and indexes are rejected, so that incrementing a received one cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

impl Message {
    /// Checks that the message is well formed, independently of the receiver's state.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let plausible = |number: u64| number <= NUMBER_MAX;
        let (numbers, round) = match &self.body {
            Body::PreVote { last } | Body::Vote { last, .. } | Body::SnapshotFailed { last } => (*last, Round(0)),
            Body::Append { prev, round, commit, .. } => {
                (LogId { term: prev.term, index: prev.index.max(*commit) }, *round)
            }
            Body::Accepted { matched, round } => (LogId { term: Term(0), index: *matched }, *round),
            Body::Rejected { at, hint, round } => (LogId { term: hint.term, index: hint.index.max(*at) }, *round),
            Body::Heartbeat { commit, round, .. } => (LogId { term: Term(0), index: *commit }, *round),
            Body::SnapshotOffer { meta, round } => (meta.last, *round),
            Body::HeartbeatReply { round } | Body::SnapshotPending { round } => (LogId::ZERO, *round),
            Body::PreVoteReply { asked_in, .. } => (LogId { term: *asked_in, index: Index::ZERO }, Round(0)),
            Body::VoteReply { .. } | Body::TimeoutNow | Body::TermIsOver => (LogId::ZERO, Round(0)),
        };
        if ![self.term.0, numbers.term.0, numbers.index.0, round.0].into_iter().all(plausible) {
            return Err(Violation::NumberTooLarge);
        }
        match &self.body {
            Body::Append { prev, entries, .. } => self.check_entries(*prev, entries),
            Body::SnapshotOffer { meta, .. } if !meta.membership.is_well_formed() => {
                Err(Violation::MalformedMembership)
            }
            Body::SnapshotOffer { meta, .. } if meta.last.term > self.term => Err(Violation::EntriesOutOfOrder),
            _ => Ok(()),
        }
    }

    fn check_entries(&self, prev: LogId, entries: &[Entry]) -> Result<(), Violation> {
        if entries.len() > MESSAGE_ENTRIES_MAX {
            return Err(Violation::TooManyEntries);
        }
        let mut before = prev;
        for entry in entries {
            if entry.id.index != before.index.next() || entry.id.term < before.term {
                return Err(Violation::EntriesOutOfOrder);
            }
            if let EntryKind::Membership(membership) = &entry.kind
                && !membership.is_well_formed()
            {
                return Err(Violation::MalformedMembership);
            }
            before = entry.id;
        }
        if before.term > self.term { Err(Violation::EntriesOutOfOrder) } else { Ok(()) }
    }
}

impl Body {
    /// Whether only the leader of the message's term sends it.
    pub const fn is_from_leader(&self) -> bool {
        matches!(self, Self::Append { .. } | Self::Heartbeat { .. } | Self::SnapshotOffer { .. } | Self::TimeoutNow)
    }
}
