//! The basic types of the protocol: terms, indexes, entries and persistent state.

use crate::membership::Membership;
use alloc::boxed::Box;
use alloc::sync::Arc;
use bifro_core::ids::NodeId;
use core::fmt;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// A period with at most one leader. Zero before the first election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A position in the log. The first entry has index 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Index(pub u64);

impl Index {
    /// The index before the first entry.
    pub const ZERO: Self = Self(0);

    /// The index after this one.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The index before this one, saturating at [`Index::ZERO`].
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// Identifies an entry uniquely within its group (Log Matching, Raft section 5.3). Ordered by term, then by index,
/// which is Raft's "more up to date" (section 5.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct LogId {
    /// Term of the leader that appended it.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

impl LogId {
    /// The position before the first entry.
    pub const ZERO: Self = Self { term: Term(0), index: Index(0) };

    /// Builds an id from raw numbers.
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term: Term(term), index: Index(index) }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term.0, self.index.0)
    }
}

/// The sequence number of an [`crate::Effect::Persist`]. A write counts as durable only if all earlier ones do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct WriteId(pub u64);

impl WriteId {
    /// No write. It always counts as durable.
    pub const NONE: Self = Self(0);
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// A new leader's first entry. Committing it commits all earlier entries (Raft section 5.4.2).
    Noop,
    /// Opaque data for the state machine. The log in memory and the messages to all peers share it.
    Data(#[serde(with = "data")] Arc<[u8]>),
    /// From this entry on, committed or not, the group has these members (Raft section 6).
    Membership(Box<Membership>),
}

/// Serde would otherwise handle the data of an entry byte by byte.
mod data {
    use alloc::sync::Arc;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(data: &Arc<[u8]>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(data)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<[u8]>, D::Error> {
        <&[u8]>::deserialize(from).map(Arc::from)
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's term and index.
    pub id: LogId,
    /// The entry's content.
    pub kind: EntryKind,
}

/// Consecutive entries. Most appends and writes have one.
pub type Entries = SmallVec<Entry, 1>;

impl Entry {
    /// The size that counts against all limits: the data plus a fixed overhead.
    pub fn cost(&self) -> usize {
        crate::limits::ENTRY_OVERHEAD_BYTES
            + match &self.kind {
                EntryKind::Noop => 0,
                EntryKind::Data(data) => data.len(),
                EntryKind::Membership(membership) => membership.len() * size_of::<NodeId>(),
            }
    }
}

/// The state that a replica must persist besides its log (Raft figure 2, "persistent state").
///
/// It outlives the replica: a node that leaves a group keeps it in the tombstone and starts from it if it ever joins
/// again, because a replica that forgot its vote could give a second one in the same term. [`crate::Group::tombstone`]
/// is what to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct HardState {
    /// The newest term it has seen.
    pub term: Term,
    /// The candidate it voted for in that term.
    pub vote: Option<NodeId>,
    /// The entry that removed the node's earlier replica, or a later committed one. [`LogId::ZERO`] if there was no
    /// removal.
    ///
    /// The replica refuses candidates whose log ends before this, as it would have with its deleted log, which may have
    /// counted towards quorums. It also does not campaign until its own log reaches this entry.
    /// [`HardState::after_loss`] uses the same two rules.
    pub removed: LogId,
}

impl HardState {
    /// The state of a replica whose disk has lost entries or votes. `highest` is at least the highest term it has used.
    ///
    /// Any entry of a later term is more up to date than all that was lost. So the replica supports no candidate that
    /// its whole log would have refused, and it is complete once it has such an entry. The later term also ends the
    /// leadership that still counts on the lost entries, and rules out a second vote.
    pub const fn after_loss(highest: Term) -> Self {
        Self { term: highest.next(), vote: None, removed: LogId { term: highest.next(), index: Index::ZERO } }
    }

    /// Whether a replica whose log ends with `last` still lacks what it lost.
    pub fn is_refilling(&self, last: LogId) -> bool {
        self.removed.index == Index::ZERO && last < self.removed
    }
}

/// The metadata of a snapshot: its last entry and the membership at that point.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry it contains.
    pub last: LogId,
    /// The members as of that entry.
    pub membership: Membership,
}
