//! Plans which nodes have the replicas of a range, and the leader's next step towards that. All functions are pure.

use bifro_core::ids::{NodeId, RangeId, keyed_hash};
use bifro_core::nodes::Nodes;
use bifro_raft::Membership;

/// Voters of a range, if there are enough nodes. It survives the loss of one at a time.
pub(super) const VOTERS: usize = 3;

/// The largest lag, in entries, at which a learner becomes a voter.
pub(super) const LAG_MAX: u64 = 256;

/// A leader's next step towards the desired placement of its range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Propose these members.
    Change(Membership),
    /// Transfer the leadership, because this node loses its replica or another leader is preferred.
    Transfer(NodeId),
}

/// The candidates for the replicas of a range, alive or not: the nodes that accept replicas, and voters that this
/// process has not met yet. A dead node whose address another node uses counts only if there are too few others.
pub(super) fn hosts(nodes: &Nodes, current: &Membership) -> Vec<NodeId> {
    let mut hosts = nodes.hosts();
    hosts.extend(current.voters.iter().filter(|node| nodes.may_come(**node)));
    let lasting: Vec<NodeId> = hosts.iter().copied().filter(|node| !nodes.away.replaced.contains(node)).collect();
    if lasting.len() < VOTERS { hosts } else { lasting }
}

/// The candidates on which the replicas belong. With rendezvous hashing, a node that joins or leaves moves only its own
/// share.
pub(super) fn wanted(range: RangeId, hosts: &[NodeId]) -> Vec<NodeId> {
    let weight = |node: &NodeId| keyed_hash(range.0, &[&node.0.to_le_bytes()]);
    let mut ranked: Vec<NodeId> = hosts.to_vec();
    ranked.sort_unstable_by_key(|node| (std::cmp::Reverse(weight(node)), *node));
    ranked.truncate(VOTERS);
    ranked
}

/// The nodes that should have replicas for now. They differ from [`wanted`] in two cases: a new node replaces a dead
/// voter before a live one, and no replica is given up for a node that is away.
pub(super) fn attainable(
    current: &Membership,
    wanted: &[NodeId],
    hosts: &[NodeId],
    lives: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    // Keep waiting for a node that is already a learner.
    let is_new = |node: &NodeId| !current.is_voter(*node) && (lives(*node) || current.contains(*node));
    let newcomers: Vec<NodeId> = wanted.iter().copied().filter(is_new).collect();
    let mut voters: Vec<NodeId> = current.voters.iter().copied().filter(|node| hosts.contains(node)).collect();
    voters.sort_by_key(|node| (!lives(*node), !wanted.contains(node), *node));
    voters.truncate(wanted.len() - newcomers.len());
    [newcomers, voters].concat()
}

/// The node that should lead instead of `me`, so that leaders are spread evenly. None unless all replicas are in place
/// and that node is healthy and nearly up to date.
pub(super) fn preferred_leader(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    lag: impl Fn(NodeId) -> Option<u64>,
    is_well: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let preferred = *wanted.first()?;
    let is_ready = is_placed(current, wanted) && lag(preferred).is_some_and(|lag| lag <= LAG_MAX) && is_well(preferred);
    (preferred != me && is_ready).then_some(preferred)
}

/// Whether the replicas are where they belong.
pub(super) fn is_placed(current: &Membership, wanted: &[NodeId]) -> bool {
    *current == Membership::new(wanted.iter().copied(), [])
}

/// The first members of a range.
pub(crate) fn founding(range: RangeId, founders: &[NodeId]) -> Membership {
    Membership::new(wanted(range, founders), [])
}

/// The founder that should lead a range first. The balancer prefers the same one, so it has nothing to move later.
pub(crate) fn first_leader(range: RangeId, founders: &[NodeId]) -> Option<NodeId> {
    wanted(range, founders).first().copied()
}

/// The next step of the leader `me`. None if all is in place, or a change is in progress. `wanted` comes from
/// [`attainable`]. `lag` is the number of entries that a node lacks, or none if it is dead. A transfer goes to a
/// healthy node.
///
/// A new replica starts as a learner, and votes once it has nearly caught up. No voter is removed before that, or while
/// the remaining voters have no live majority: a voter that should leave is better than a dead one.
pub(super) fn next_step(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    lag: impl Fn(NodeId) -> Option<u64>,
    is_well: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    if current.is_joint() || wanted.is_empty() {
        return None;
    }
    let lives = |node: NodeId| node == me || lag(node).is_some();
    let can_decide = |step: &Step| match step {
        Step::Change(target) => 2 * target.voters.iter().filter(|node| lives(**node)).count() > target.voters.len(),
        Step::Transfer(_) => true,
    };
    step_towards(me, current, wanted, &lag, &is_well).filter(can_decide)
}

/// As [`next_step`], without the check for a live majority.
fn step_towards(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    lag: &impl Fn(NodeId) -> Option<u64>,
    is_well: &impl Fn(NodeId) -> bool,
) -> Option<Step> {
    let lives = |node: NodeId| node == me || lag(node).is_some();
    let ready: Vec<NodeId> = (current.learners.iter().copied())
        .filter(|node| wanted.contains(node) && lag(*node).is_some_and(|lag| lag <= LAG_MAX))
        .collect();
    let kept: Vec<NodeId> = current.voters.iter().copied().filter(|node| wanted.contains(node)).collect();
    let will_vote: Vec<NodeId> = kept.iter().chain(&ready).copied().collect();
    let surplus: Vec<NodeId> = current.voters.iter().copied().filter(|node| !wanted.contains(node)).collect();
    if will_vote.len() == wanted.len() && (!ready.is_empty() || !surplus.is_empty()) {
        if surplus.contains(&me) {
            let able = kept.iter().copied().filter(|&node| lag(node).is_some_and(|lag| lag <= LAG_MAX));
            let successor = able.max_by_key(|&node| (is_well(node), std::cmp::Reverse(node)));
            return match (successor, ready.is_empty()) {
                (Some(successor), true) => Some(Step::Transfer(successor)),
                // The leader remains a voter until the learners are promoted.
                _ => Some(Step::Change(Membership::new(will_vote.into_iter().chain([me]), []))),
            };
        }
        return Some(Step::Change(Membership::new(will_vote, [])));
    }
    if !ready.is_empty() {
        let voters = current.voters.iter().copied().chain(ready.iter().copied());
        let learners = current.learners.iter().copied().filter(|node| !ready.contains(node));
        return Some(Step::Change(Membership::new(voters, learners)));
    }
    let missing: Vec<NodeId> = wanted.iter().copied().filter(|node| !current.contains(*node) && lives(*node)).collect();
    let stale = current.learners.iter().any(|node| !wanted.contains(node));
    if missing.is_empty() && !stale {
        return None;
    }
    let learners = current.learners.iter().copied().filter(|node| wanted.contains(node)).chain(missing);
    Some(Step::Change(Membership::new(current.voters.iter().copied(), learners)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::nodes::{Away, Member};
    use bifro_core::roles::Duties;
    use std::collections::BTreeSet;

    const RANGE: RangeId = RangeId(7);

    fn nodes(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    /// Executes steps until none is left. The leader may change. `dead` nodes never catch up.
    fn converge(mut members: Membership, all: &[NodeId], dead: &[NodeId]) -> (Membership, Vec<Step>) {
        let mut me = members.voters[0];
        let mut steps = Vec::new();
        for _ in 0..20 {
            let lives = |node: NodeId| !dead.contains(&node);
            let target = attainable(&members, &wanted(RANGE, all), all, lives);
            let Some(step) = next_step(me, &members, &target, |node| lives(node).then_some(0), |_| true) else {
                return (members, steps);
            };
            steps.push(step.clone());
            match step {
                Step::Transfer(to) => {
                    assert!(members.voters.contains(&to) && !dead.contains(&to), "{to:?}");
                    me = to;
                }
                Step::Change(target) => {
                    assert!(target.is_well_formed() && target != members, "{target:?}");
                    assert!(target.voters.contains(&me), "a leader does not vote itself out");
                    let learned: BTreeSet<_> = members.voters.iter().chain(&members.learners).collect();
                    assert!(target.voters.iter().all(|voter| learned.contains(voter)), "who votes has learned before");
                    members = target;
                }
            }
        }
        panic!("no end: {members:?} {steps:?}");
    }

    #[test]
    fn a_range_of_one_founder_gets_three_voters_as_nodes_come_and_keeps_them() {
        let mut members = Membership::single(NodeId(1));
        for count in 2..8 {
            let all = nodes(1..=count);
            (members, _) = converge(members, &all, &[]);
            assert!(is_placed(&members, &wanted(RANGE, &all)), "{members:?} of {count}");
            assert_eq!(members.voters.len(), VOTERS.min(all.len()));
        }
    }

    #[test]
    fn nobody_is_replaced_until_it_is_evicted_and_then_by_who_lives() {
        let all = nodes(1..=5);
        let voters = wanted(RANGE, &all);
        let members = Membership::new(voters.clone(), []);
        let (dead, leader) = (voters[2], voters[0]);
        let lag = |node: NodeId| (node != dead).then_some(0);
        assert_eq!(next_step(leader, &members, &wanted(RANGE, &all), lag, |_| true), None, "it is expected back");
        let left: Vec<_> = all.iter().copied().filter(|node| *node != dead).collect();
        let (members, _) = converge(members, &left, &[dead]);
        assert!(is_placed(&members, &wanted(RANGE, &left)) && !members.contains(dead));
    }

    /// Covers every placement of the new node, while the dead node is not evicted yet.
    #[test]
    fn a_newcomer_takes_the_place_of_a_dead_voter_and_of_no_other() {
        let all = nodes(1..=4);
        for newcomer in &all {
            let before: Vec<NodeId> = all.iter().copied().filter(|node| node != newcomer).collect();
            for dead in &before {
                let members = Membership::new(before.clone(), []);
                let leader = before.iter().copied().find(|node| node != dead).expect("two live");
                let mut steps = 0;
                let mut now = members.clone();
                while let Some(step) = step_of(leader, &now, &all, *dead) {
                    let Step::Change(target) = step else { panic!("nobody has to hand over: {step:?}") };
                    (now, steps) = (target, steps + 1);
                    assert!(steps < 5, "{now:?}");
                }
                let is_wanted = wanted(RANGE, &all).contains(newcomer);
                let without = |gone: NodeId| all.iter().copied().filter(move |node| *node != gone);
                let expected = if is_wanted { Membership::new(without(*dead), []) } else { members };
                assert_eq!(now, expected, "{newcomer} comes, {dead} is dead");
            }
        }
    }

    fn step_of(me: NodeId, members: &Membership, hosts: &[NodeId], dead: NodeId) -> Option<Step> {
        let lives = |node: NodeId| node != dead;
        let target = attainable(members, &wanted(RANGE, hosts), hosts, lives);
        next_step(me, members, &target, |node| lives(node).then_some(0), |_| true)
    }

    #[test]
    fn a_voter_that_is_replaced_at_its_address_is_let_go_once_there_are_enough_others() {
        let member = |id: &NodeId| Member { id: *id, duties: Duties::default() };
        let view = |ids: &[NodeId]| Nodes {
            members: ids.iter().map(member).collect(),
            away: Away { replaced: nodes([3]), gone: None },
            ..Nodes::alone(NodeId(1))
        };
        let current = Membership::new(nodes(1..=3), []);
        assert_eq!(hosts(&view(&nodes(1..=3)), &current), nodes(1..=3), "two voters are worse than three");
        assert_eq!(hosts(&view(&nodes(1..=4)), &current), nodes([1, 2, 4]));
    }

    /// A cluster that was stopped and is started again, of which one node is late.
    #[test]
    fn a_voter_that_was_not_met_yet_keeps_its_vote_unless_it_is_known_to_be_gone() {
        let mut view = Nodes { away: Away { gone: Some(Vec::new()), ..Away::default() }, ..Nodes::alone(NodeId(1)) };
        let current = Membership::new(nodes(1..=3), []);
        assert_eq!(hosts(&view, &current), nodes(1..=3));
        view.away.gone = Some(nodes([2]));
        assert_eq!(hosts(&view, &current), nodes([1, 3]));
        view.away.gone = None;
        assert_eq!(hosts(&view, &current), nodes([1]));
    }

    /// No replica is removed before its replacement has caught up, and the leader hands the range over.
    #[test]
    fn a_node_that_is_to_go_gives_away_what_it_has_and_leads() {
        let all = nodes(1..=4);
        let voters = wanted(RANGE, &all);
        for going in &voters {
            let hosts: Vec<_> = all.iter().copied().filter(|node| node != going).collect();
            let before = Membership::new(voters.clone(), []);
            let leader = before.voters[0];
            let (members, steps) = converge(before, &hosts, &[]);
            assert!(is_placed(&members, &wanted(RANGE, &hosts)) && !members.contains(*going));
            let transfers = steps.iter().filter(|step| matches!(step, Step::Transfer(_))).count();
            assert_eq!(transfers, usize::from(*going == leader), "{steps:?}");
        }
        let left = wanted(RANGE, &nodes(1..=2));
        let (members, _) = converge(Membership::new(nodes(1..=3), []), &left, &[]);
        assert_eq!(members, Membership::new(left, []), "of three, two remain");
        assert_eq!(next_step(NodeId(1), &members, &[], |_| Some(0), |_| true), None, "there is nobody else");
    }

    /// Otherwise the range would be unavailable until the dead node returns.
    #[test]
    fn a_node_that_is_to_go_stays_while_it_is_needed_for_a_majority() {
        let members = Membership::new(nodes(1..=3), []);
        let lag = |node: NodeId| (node != NodeId(3)).then_some(0);
        assert_eq!(next_step(NodeId(1), &members, &nodes([2, 3]), lag, |_| true), Some(Step::Transfer(NodeId(2))));
        assert_eq!(
            next_step(NodeId(2), &members, &nodes([2, 3]), lag, |_| true),
            None,
            "2 alone is no majority of two"
        );
        let step = next_step(NodeId(2), &members, &nodes([2]), lag, |_| true);
        assert_eq!(step, Some(Step::Change(Membership::new(nodes([2]), []))), "3 has been removed");
        let four = Membership::new(nodes(1..=3), nodes([4]));
        let step = next_step(NodeId(2), &four, &nodes([2, 3, 4]), lag, |_| true);
        assert_eq!(step, Some(Step::Change(Membership::new(nodes([2, 3, 4]), []))), "two of three live");
    }

    #[test]
    fn nothing_is_changed_while_a_change_is_under_way_or_the_newcomer_has_not_learned_enough() {
        let all = nodes(1..=3);
        let learning = Membership::new(nodes([1]), nodes([2, 3]));
        assert_eq!(next_step(NodeId(1), &learning, &wanted(RANGE, &all), |_| Some(LAG_MAX + 1), |_| true), None);
        let joint = Membership { outgoing: nodes([1]), ..Membership::new(nodes([1, 2]), []) };
        assert_eq!(next_step(NodeId(1), &joint, &wanted(RANGE, &all), |_| Some(0), |_| true), None);
    }

    #[test]
    fn leaders_spread_over_the_nodes_once_these_have_everything() {
        let all = nodes(1..=3);
        let voters = wanted(RANGE, &all);
        let members = Membership::new(voters.clone(), []);
        assert_eq!(preferred_leader(voters[1], &members, &voters, |_| Some(0), |_| true), Some(voters[0]));
        assert_eq!(preferred_leader(voters[1], &members, &voters, |_| Some(0), |_| false), None, "it is not well");
        assert_eq!(preferred_leader(voters[0], &members, &voters, |_| Some(0), |_| true), None, "it leads already");
        assert_eq!(preferred_leader(voters[1], &members, &voters, |_| None, |_| true), None, "it is away");
        assert_eq!(
            preferred_leader(voters[1], &members, &voters, |_| Some(LAG_MAX + 1), |_| true),
            None,
            "it lacks too much"
        );
        assert_eq!(
            preferred_leader(voters[1], &Membership::single(voters[1]), &voters, |_| Some(0), |_| true),
            None,
            "replicas move"
        );
    }

    #[test]
    fn founders_that_agree_on_who_they_are_agree_on_the_voters() {
        let spread = (0..64).map(|range| founding(RangeId(range), &nodes(1..=6)));
        let mut counts = [0; 7];
        for members in spread {
            assert_eq!(members.voters.len(), VOTERS);
            members.voters.iter().for_each(|node| counts[node.0 as usize] += 1);
        }
        assert!(counts[1..].iter().all(|&count| count > 16), "{counts:?}");
        assert_eq!(founding(RANGE, &nodes([3, 1, 2])), founding(RANGE, &nodes([1, 2, 3])));
    }
}
