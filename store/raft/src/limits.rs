//! Limits that are the same for every group, each with its reason and what happens at it. What an operator may tune is
//! in [`crate::Config`].

/// Bytes an entry costs beyond its data: its frame in messages and in the log, its place in memory.
pub const ENTRY_OVERHEAD_BYTES: usize = 48;

/// The maximum size of a membership, summed over its lists. A larger change is refused, and a larger membership from a
/// peer is a violation.
pub const MEMBERS_MAX: usize = 1_024;

/// The maximum number of entries in a peer's message. More are a violation. Bounds the work of one call.
pub const MESSAGE_ENTRIES_MAX: usize = 65_536;

/// The maximum lag of a new voter, in entries. A node that lags more must catch up as a learner first, so that the
/// group does not wait for it.
pub const CATCH_UP_ENTRIES_MAX: u64 = 1_024;

/// Messages of one group that may wait for a write. Further ones are dropped: the log is far behind, and newer messages
/// will follow once it has caught up.
pub const MESSAGES_HELD_MAX: usize = 1_024;

const _: () = assert!(MEMBERS_MAX > 1 && MESSAGE_ENTRIES_MAX > 0, "somebody must fit");

/// Bytes of applied entries that stay in memory although no peer is known to lack them. After an election, they save a
/// read for a peer that is a little behind. Each group has its own, so this is small.
pub const SPARE_TAIL_BYTES: usize = 16 << 10;
