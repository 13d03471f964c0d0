//! Events that a host reports to the owner of the state machines.

use crate::kv::{KvError, Pair};
use bifro_core::ids::{NodeId, RangeId};
use bifro_raft::Term;

/// An event on a range. [`super::Host::take_changes`] returns them in order.
#[derive(Clone, Debug)]
pub enum Change {
    /// This node leads the range and has applied all entries of earlier terms. The range's space holds all committed
    /// state, and only changes recorded here modify it. The owner loads the space, builds a machine and starts
    /// recording.
    Leads {
        /// The range.
        range: RangeId,
        /// The term of the leadership.
        term: Term,
    },
    /// This node is not the leader, or has learned of another leader. The owner must drop the machine and all effects
    /// held for its gates.
    Follows {
        /// The range.
        range: RangeId,
        /// The leader, if known.
        leader: Option<NodeId>,
        /// The current term.
        term: Term,
    },
    /// A page of the records requested with [`super::Host::begin_load`], in key order.
    Loaded {
        /// The range.
        range: RangeId,
        /// Keys and values.
        pairs: Vec<Pair>,
        /// Whether this is the last page.
        is_last: bool,
    },
    /// Loading failed. No more pages follow.
    LoadFailed {
        /// The range.
        range: RangeId,
        /// The cause.
        error: KvError,
    },
}
