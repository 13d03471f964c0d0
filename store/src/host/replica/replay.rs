//! Applies the logs that were found at the start, one range at a time.
//!
//! A replica learns only from its leader which entries are committed. So all logs become due when the node joins its
//! cluster. From then on, clients of other nodes wait for this shard, and its turns must be short.

use bifro_core::ids::RangeId;
use bifro_raft::{Group, Multi};
use std::collections::BTreeSet;

/// The replicas that have applied nothing since the start.
#[derive(Default)]
pub(crate) struct Replays {
    waiting: BTreeSet<RangeId>,
}

impl Replays {
    /// Makes a restored replica wait for its turn, if it has entries to apply.
    pub(super) fn queue(&mut self, group: &mut Group) {
        let identity = group.identity();
        if group.applied() < group.last().index && !group.membership().is_sole_voter(identity.node) {
            group.pause_applying(true);
            self.waiting.insert(identity.range);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A waiting range that can apply its log now, or no longer has to.
    pub(crate) fn due(&self, multi: &Multi) -> Option<RangeId> {
        let is_due = |group: &Group| group.applied() < group.committed() || group.applied() == group.last().index;
        self.waiting.iter().copied().find(|&id| multi.group(id).is_none_or(is_due))
    }

    pub(crate) fn drive(&mut self, multi: &mut Multi) {
        let Some(id) = self.due(multi) else { return };
        self.waiting.remove(&id);
        if let Some(group) = multi.input(id) {
            group.pause_applying(false);
        }
    }
}
