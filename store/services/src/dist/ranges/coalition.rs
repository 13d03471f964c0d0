//! Which sets of nodes may speak for the cluster.
//!
//! A set is a *coalition* if it has a majority of the replicas of more than half of the ranges. Two coalitions then
//! have a majority of the same range, so they share a node. Nodes without replicas do not count.
//!
//! A majority of all nodes would not do: the smaller side of a cut could add nodes until it has one. But it cannot move
//! the replicas of a range without a majority of them. A set must have a majority before and after the change that a
//! range may be about to make, so its learners count as well.

use bifro_core::ids::{NodeId, RangeIdx};
use bifro_core::wire;
use bifro_raft::Membership;
use smallvec::SmallVec;
use std::collections::VecDeque;

/// One for each poll during a lease.
const ANSWERS_KEPT: usize = 4;

/// Some nodes.
pub(super) type NodeIds = SmallVec<NodeId, 8>;

wire!(
    /// The replicas of a range, as its leader has last reported them.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Replicas {
        /// Voters and learners.
        nodes: Vec<u64>,
        /// How many of them a majority can do without.
        spare: u16,
    }
);

impl From<&Membership> for Replicas {
    fn from(members: &Membership) -> Self {
        Self { nodes: members.members().into_iter().map(|node| node.0).collect(), spare: spare_of(members) }
    }
}

fn spare_of(members: &Membership) -> u16 {
    let sets = [&members.voters, &members.outgoing].map(Vec::len);
    let voters = sets.into_iter().filter(|&voters| voters > 0).min().unwrap_or(1);
    u16::try_from((voters - 1) / 2).unwrap_or(u16::MAX)
}

impl Replicas {
    /// Whether they are exactly these voters. Each renewal asks, and it needs no allocation.
    pub(super) fn are(&self, members: &Membership) -> bool {
        let are_voters = self.nodes.iter().copied().map(NodeId).eq(members.voters.iter().copied());
        are_voters && members.len() == self.nodes.len() && self.spare == spare_of(members)
    }

    fn has_majority(&self, sorted: &[NodeId]) -> bool {
        self.nodes.iter().filter(|&&node| sorted.binary_search(&NodeId(node)).is_err()).count() <= self.spare.into()
    }
}

/// The replicas of all ranges.
#[derive(Debug)]
pub(super) struct Coalition {
    /// None until a leader of the range has been heard.
    ranges: Vec<Option<Replicas>>,
    /// The last questions, sorted, with their answers. Each subscription and attestation asks, and most ask the same.
    last: VecDeque<(NodeIds, bool)>,
}

impl Coalition {
    pub(super) fn new(ranges: u16) -> Self {
        Self { ranges: vec![None; ranges.into()], last: VecDeque::new() }
    }

    pub(super) fn replicas(&self, range: RangeIdx) -> Option<&Replicas> {
        self.ranges[range.index()].as_ref()
    }

    pub(super) fn set(&mut self, range: RangeIdx, replicas: Replicas) {
        self.ranges[range.index()] = Some(replicas);
        self.last.clear();
    }

    pub(super) fn is_reached_by(&mut self, set: &[NodeId]) -> bool {
        let mut set = NodeIds::from(set);
        set.sort_unstable();
        if let Some((_, answer)) = self.last.iter().find(|(last, _)| *last == set) {
            return *answer;
        }
        let held = self.ranges.iter().flatten().filter(|replicas| replicas.has_majority(&set)).count();
        let answer = 2 * held > self.ranges.len();
        self.last.truncate(ANSWERS_KEPT - 1);
        self.last.push_front((set, answer));
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coalition(ranges: &[Membership]) -> Coalition {
        let mut coalition = Coalition::new(ranges.len() as u16);
        (0..).zip(ranges).for_each(|(range, members)| coalition.set(RangeIdx(range), members.into()));
        coalition
    }

    fn nodes(bits: u32) -> Vec<NodeId> {
        (0..8).filter(|node| bits >> node & 1 == 1).map(NodeId).collect()
    }

    /// One range for each choice of three nodes among five.
    fn three_of_five() -> Vec<Membership> {
        (0..32_u32).filter(|bits| bits.count_ones() == 3).map(|bits| Membership::new(nodes(bits), [])).collect()
    }

    #[test]
    fn any_three_of_five_nodes_are_a_coalition_and_no_two_are() {
        let mut coalition = coalition(&three_of_five());
        for bits in 0..32_u32 {
            assert_eq!(coalition.is_reached_by(&nodes(bits)), bits.count_ones() >= 3, "{bits:b}");
        }
    }

    #[test]
    fn the_smaller_side_of_a_cut_does_not_become_a_coalition_by_adding_nodes() {
        let (small, grown) = (nodes(0b11), nodes(0b1110_0011));
        let mut ranges = three_of_five();
        for members in ranges.iter_mut().filter(|members| Replicas::from(&**members).has_majority(&small)) {
            *members = Membership::new(nodes(0b1110_0000), []);
        }
        assert!(!coalition(&ranges).is_reached_by(&grown));
    }

    #[test]
    fn a_set_needs_a_majority_before_and_after_a_change() {
        let learning = Membership::new(nodes(0b0111), nodes(0b1000));
        let joint = Membership { outgoing: nodes(0b0111), ..Membership::new(nodes(0b1110), []) };
        for members in [learning, joint] {
            let mut coalition = coalition(&[members]);
            assert!(!coalition.is_reached_by(&nodes(0b0011)) && !coalition.is_reached_by(&nodes(0b1100)));
            assert!(coalition.is_reached_by(&nodes(0b1110)));
        }
    }

    #[test]
    fn a_range_whose_replicas_are_unknown_counts_for_nobody() {
        let mut coalition = Coalition::new(2);
        let members = Membership::single(NodeId(0));
        coalition.set(RangeIdx(0), (&members).into());
        assert!(!coalition.is_reached_by(&nodes(1)));
        coalition.set(RangeIdx(1), (&members).into());
        assert!(coalition.is_reached_by(&nodes(1)));
    }
}
