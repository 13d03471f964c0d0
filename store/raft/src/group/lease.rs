//! The leader's lease, during which no other replica can be elected (dissertation, 6.4.1).
//!
//! The lease is valid if a quorum has replied to a message sent less than [`crate::Config::lease`] ago. Those voters
//! refuse other candidates for an election timeout after that message.

use super::{Group, State};
use crate::message::Round;
use crate::mutation::Mutation;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

impl Group {
    /// Whether this replica leads, and no other can have been elected by `now`.
    pub fn has_leader_lease(&self, now: Instant) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        if self.members.current().is_sole_voter(self.identity.node) {
            return true;
        }
        let Some(began) = leader.confirmed else { return false };
        let running = now.since(began) < self.config.lease() || self.is_planted(Mutation::EternalLease);
        running && !leader.lease_forfeited
    }

    /// Confirms the rounds that a quorum has acknowledged.
    pub(super) fn confirm_rounds(&mut self) {
        let node = self.identity.node;
        let State::Leader(leader) = &self.state else { return };
        if leader.rounds.is_empty() {
            return;
        }
        let current = leader.round;
        let acked =
            |peer: NodeId| if peer == node { current } else { leader.peers.get(&peer).map_or(Round(0), |p| p.acked) };
        let confirmed = self.counted_members().reached_by_quorum(acked);
        if let State::Leader(leader) = &mut self.state {
            leader.confirm(confirmed);
        }
    }
}
