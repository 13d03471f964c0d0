//! Applies the logs that were found at the start, one range at a time.
//!
//! A replica learns only from its leader which entries are committed. So all logs become due when the node joins its
//! cluster. From then on, clients of other nodes wait for this shard, and its turns must be short.

use super::shard::Host;
use bifro_core::ids::RangeId;
use bifro_raft::Group;

impl Host {
    /// Makes a restored replica wait for its turn, if it has entries to apply.
    pub(super) fn queue_replay(&mut self, id: RangeId, group: &mut Group) {
        if group.applied() < group.last().index && !group.membership().is_sole_voter(self.genesis.node) {
            group.pause_applying(true);
            self.unreplayed.insert(id);
        }
    }

    /// A waiting range that can apply its log now, or no longer has to.
    pub(super) fn replay_due(&self) -> Option<RangeId> {
        let is_due = |group: &Group| group.applied() < group.committed() || group.applied() == group.last().index;
        self.unreplayed.iter().copied().find(|&id| self.multi.group(id).is_none_or(is_due))
    }

    pub(super) fn drive_replays(&mut self) {
        if let Some(id) = self.replay_due() {
            self.unreplayed.remove(&id);
            self.with_group(id, |group| group.pause_applying(false));
        }
    }
}
