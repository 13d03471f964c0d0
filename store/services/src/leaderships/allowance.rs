//! Limits how much one run of the [balancer](super::balancer) begins, so that clients go first.

use super::placement::Move;
use bifro_raft::Membership;

/// One run transfers this fraction of the shard's leaderships, plus one. Clients must reattach after a transfer, so
/// not all ranges move at once. But a node with many ranges should not need minutes.
const TRANSFER_SHARE: usize = 16;

/// One run transfers no further range once it has moved this many sessions. Publishers wait while the new leader loads
/// them.
const TRANSFERRED_SESSIONS_MAX: u64 = 1_024;

/// A shard fills new replicas of this many ranges at one time. A learner counts for a coalition, so a failure
/// must not find most ranges with one.
const FILLING_MAX: usize = 12;

/// What one run may still begin.
#[derive(Debug)]
pub(super) struct Allowance {
    transfers: usize,
    sessions: u64,
    fillings: usize,
    may_weaken: bool,
}

impl Allowance {
    /// For a shard that leads `led` ranges, of which `filling` have a learner that is far behind.
    pub(super) const fn new(led: usize, filling: usize) -> Self {
        Self {
            transfers: 1 + led / TRANSFER_SHARE,
            sessions: TRANSFERRED_SESSIONS_MAX,
            fillings: FILLING_MAX.saturating_sub(filling),
            may_weaken: true,
        }
    }

    pub(super) const fn forbid_transfers(&mut self) {
        self.transfers = 0;
    }

    pub(super) const fn forbid_filling(&mut self) {
        self.fillings = 0;
    }

    /// Forbids changes after which a range survives fewer failures.
    pub(super) const fn forbid_weakening(&mut self) {
        self.may_weaken = false;
    }

    /// Returns whether a range with these members and sessions may take a step, and counts the step then.
    pub(super) fn take(&mut self, step: &Move, current: &Membership, sessions: u64) -> bool {
        match step {
            Move::Transfer(_) => {
                let is_allowed = self.sessions > 0 && take_one(&mut self.transfers);
                self.sessions = self.sessions.saturating_sub(sessions);
                is_allowed
            }
            Move::Change(target) if spare_voters(target) < spare_voters(current) => self.may_weaken,
            Move::Change(target) => {
                let begins_filling = current.learners.is_empty() && !target.learners.is_empty();
                // The new replicas of a range that would not survive a failure never wait.
                !begins_filling || spare_voters(current) == 0 || take_one(&mut self.fillings)
            }
        }
    }
}

/// How many voters may fail.
fn spare_voters(members: &Membership) -> usize {
    members.voters.len().saturating_sub(1) / 2
}

fn take_one(count: &mut usize) -> bool {
    count.checked_sub(1).map(|rest| *count = rest).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::NodeId;

    fn members(voters: u64, learners: u64) -> Membership {
        Membership::new((0..voters).map(NodeId), (voters..voters + learners).map(NodeId))
    }

    /// How many of 80 ranges may take the same step.
    fn allowed(mut allowance: Allowance, current: &Membership, step: &Move, sessions: u64) -> usize {
        (0..80).filter(|_| allowance.take(step, current, sessions)).count()
    }

    #[test]
    fn a_run_transfers_several_small_ranges_or_one_large() {
        let transferred =
            |sessions| allowed(Allowance::new(80, 0), &members(3, 0), &Move::Transfer(NodeId(1)), sessions);
        assert_eq!([0, 400, 4_000].map(transferred), [6, 3, 1]);
    }

    #[test]
    fn ranges_that_are_filling_leave_less_room_for_others() {
        let begun = |filling| allowed(Allowance::new(80, filling), &members(3, 0), &Move::Change(members(3, 1)), 0);
        assert_eq!([0, 5, 20].map(begun), [12, 7, 0]);
    }

    #[test]
    fn only_a_change_that_leaves_fewer_spare_voters_waits_for_news_of_deaths() {
        let steps = |(current, target)| {
            let mut allowance = Allowance::new(80, 0);
            allowance.forbid_weakening();
            allowed(allowance, &members(current, 0), &Move::Change(members(target, 0)), 0)
        };
        assert_eq!([(3, 2), (5, 3), (5, 4), (4, 3), (3, 3)].map(steps), [0, 0, 0, 80, 80]);
    }

    #[test]
    fn a_move_that_has_begun_and_a_range_with_too_few_voters_never_wait() {
        let steps = |current, target| {
            let mut allowance = Allowance::new(80, 0);
            allowance.forbid_filling();
            allowed(allowance, &current, &Move::Change(target), 0)
        };
        assert_eq!(steps(members(3, 0), members(3, 1)), 0);
        assert_eq!(steps(members(3, 1), members(4, 0)), 80);
        assert_eq!(steps(members(2, 0), members(2, 1)), 80);
    }
}
