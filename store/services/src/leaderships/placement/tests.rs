//! Plans for ranges as nodes come and go.

use super::*;
use bifro_core::ids::NodeIdx;
use bifro_core::nodes::{Away, Member, Node};
use bifro_core::roles::Duties;
use std::collections::BTreeSet;

const RANGE: RangeId = RangeId(7);

/// The next three are the functions of the same names for a cluster without zones.
fn wanted(range: RangeId, hosts: &[NodeId]) -> Vec<NodeId> {
    super::wanted(range, hosts, &Spread::default())
}

fn attainable(
    current: &Membership,
    wanted: &[NodeId],
    hosts: &[NodeId],
    lives: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    super::attainable(current, wanted, hosts, &Spread::default(), lives)
}

fn next_step(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    lag: impl Fn(NodeId) -> Option<u64>,
    is_well: impl Fn(NodeId) -> bool,
) -> Option<Move> {
    super::next_step(me, current, wanted, &Spread::default(), lag, is_well)
}

fn nodes(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

/// Executes steps until none is left. The leader may change. `dead` nodes never catch up.
fn converge(mut members: Membership, all: &[NodeId], dead: &[NodeId]) -> (Membership, Vec<Move>) {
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
            Move::Transfer(to) => {
                assert!(members.voters.contains(&to) && !dead.contains(&to), "{to:?}");
                me = to;
            }
            Move::Change(target) => {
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
        assert_eq!(members.voters.len(), all.len().min(3));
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
                let Move::Change(target) = step else { panic!("nobody has to hand over: {step:?}") };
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

fn step_of(me: NodeId, members: &Membership, hosts: &[NodeId], dead: NodeId) -> Option<Move> {
    let lives = |node: NodeId| node != dead;
    let target = attainable(members, &wanted(RANGE, hosts), hosts, lives);
    next_step(me, members, &target, |node| lives(node).then_some(0), |_| true)
}

#[test]
fn a_voter_that_is_replaced_at_its_address_is_let_go_once_there_are_enough_others() {
    let member = |id: &NodeId| Member { id: *id, duties: Duties::default() };
    let view = |ids: &[NodeId]| Nodes {
        members: ids.iter().map(member).collect(),
        away: Away { replaced: nodes([3]), ..Away::default() },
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
        let transfers = steps.iter().filter(|step| matches!(step, Move::Transfer(_))).count();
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
    assert_eq!(next_step(NodeId(1), &members, &nodes([2, 3]), lag, |_| true), Some(Move::Transfer(NodeId(2))));
    assert_eq!(next_step(NodeId(2), &members, &nodes([2, 3]), lag, |_| true), None, "2 alone is no majority of two");
    let step = next_step(NodeId(2), &members, &nodes([2]), lag, |_| true);
    assert_eq!(step, Some(Move::Change(Membership::new(nodes([2]), []))), "3 has been removed");
    let four = Membership::new(nodes(1..=3), nodes([4]));
    let step = next_step(NodeId(2), &four, &nodes([2, 3, 4]), lag, |_| true);
    assert_eq!(step, Some(Move::Change(Membership::new(nodes([2, 3, 4]), []))), "two of three live");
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
    assert_eq!(
        preferred_leader(voters[1], &members, &voters, |_| Some(0), |_| true, |_| Proximity::Near),
        Some(voters[0])
    );
    assert_eq!(
        preferred_leader(voters[1], &members, &voters, |_| Some(0), |_| false, |_| Proximity::Near),
        None,
        "it is not well"
    );
    assert_eq!(
        preferred_leader(voters[0], &members, &voters, |_| Some(0), |_| true, |_| Proximity::Near),
        None,
        "it leads already"
    );
    assert_eq!(
        preferred_leader(voters[1], &members, &voters, |_| None, |_| true, |_| Proximity::Near),
        None,
        "it is away"
    );
    assert_eq!(
        preferred_leader(voters[1], &members, &voters, |_| Some(LAG_MAX + 1), |_| true, |_| Proximity::Near),
        None,
        "it lacks too much"
    );
    assert_eq!(
        preferred_leader(
            voters[1],
            &Membership::single(voters[1]),
            &voters,
            |_| Some(0),
            |_| true,
            |_| Proximity::Near
        ),
        None,
        "replicas move"
    );
}

#[test]
fn founders_that_agree_on_who_they_are_agree_on_the_voters() {
    let spread = (0..64).map(|range| founding(RangeId(range), &nodes(1..=6)));
    let mut counts = [0; 7];
    for members in spread {
        assert_eq!(members.voters.len(), 3);
        members.voters.iter().for_each(|node| counts[node.0 as usize] += 1);
    }
    assert!(counts[1..].iter().all(|&count| count > 16), "{counts:?}");
    assert_eq!(founding(RANGE, &nodes([3, 1, 2])), founding(RANGE, &nodes([1, 2, 3])));
}

/// Node `i` is in zone `i % 3`.
fn three_zones(replicas: usize) -> Spread {
    Spread {
        replicas,
        zones: (0..30).map(|id| (NodeId(id), (id % 3).to_string().into())).collect(),
        awaited: Vec::new(),
    }
}

/// Moves a range to `hosts`, while its learners catch up one after the other. Returns how many replicas were made.
fn spread_over(range: RangeId, members: &mut Membership, hosts: &[NodeId], spread: &Spread, dead: &[NodeId]) -> usize {
    let lives = |node: NodeId| !dead.contains(&node);
    let mut me = members.voters.iter().copied().find(|&node| lives(node)).expect("a leader");
    let (mut caught_up, mut made) = (members.voters.clone(), 0);
    for _ in 0..100 {
        let target = super::attainable(members, &super::wanted(range, hosts, spread), hosts, spread, lives);
        let lag = |node| lives(node).then(|| if caught_up.contains(&node) { 0 } else { u64::MAX });
        match super::next_step(me, members, &target, spread, lag, |_| true) {
            Some(Move::Transfer(to)) => me = to,
            Some(Move::Change(next)) => {
                let (before, after) = (spread.survives_a_zone(&members.voters), spread.survives_a_zone(&next.voters));
                assert!(after || !before, "{members:?} becomes {next:?}");
                made += next.learners.iter().filter(|&&node| !members.contains(node)).count();
                *members = next;
            }
            None => match members.learners.iter().find(|node| !caught_up.contains(node)) {
                Some(&learner) => caught_up.push(learner),
                None => return made,
            },
        }
    }
    panic!("no end: {members:?}");
}

#[test]
fn a_range_survives_a_zone_at_every_step_and_no_replica_is_made_twice() {
    for range in (0..200).map(RangeId) {
        let mut members = founding(range, &nodes([0, 3, 6]));
        for (count, replicas) in [(9, 3), (3, 3), (12, 3), (12, 5), (7, 5), (21, 5), (21, 3), (6, 3)] {
            let (hosts, spread) = (nodes(0..count), three_zones(replicas));
            let wanted = super::wanted(range, &hosts, &spread);
            let lacking = wanted.iter().filter(|&&node| !members.contains(node)).count();
            // Nodes are drained zone by zone.
            let mut made = 0;
            for zone in 0..3 {
                let staying = members.voters.iter().copied().filter(|node| node.0 >= count && node.0 % 3 > zone);
                let hosts: Vec<_> = hosts.iter().copied().chain(staying).collect();
                made += spread_over(range, &mut members, &hosts, &spread, &[]);
            }
            assert!(is_placed(&members, &wanted) && spread.survives_a_zone(&members.voters), "{members:?}");
            assert_eq!((members.voters.len(), made), (replicas, lacking), "{range} with {count} nodes");
        }
    }
}

#[test]
fn five_replicas_on_four_nodes_still_survive_a_zone() {
    let spread = three_zones(5);
    for range in (0..50).map(RangeId) {
        let mut members = Membership::new(nodes(0..5), []);
        spread_over(range, &mut members, &nodes(0..4), &spread, &[NodeId(4)]);
        assert!(members.voters.len() == 3 && spread.survives_a_zone(&members.voters), "{members:?}");
    }
}

#[test]
fn five_replicas_become_three_only_when_all_three_are_alive() {
    let (hosts, spread) = (nodes(0..5), three_zones(3));
    for range in (0..50).map(RangeId) {
        let mut members = Membership::new(nodes(0..5), []);
        spread_over(range, &mut members, &hosts, &spread, &[NodeId(2)]);
        assert_eq!(members.voters, hosts, "node 2 is a whole zone");
        spread_over(range, &mut members, &hosts, &spread, &[]);
        assert!(is_placed(&members, &super::wanted(range, &hosts, &spread)), "{members:?}");
    }
}

#[test]
fn a_new_node_does_not_take_the_place_of_a_dead_one_of_another_zone() {
    for range in (0..50).map(RangeId) {
        let mut members = Membership::new(nodes(0..3), []);
        spread_over(range, &mut members, &nodes(0..5), &three_zones(3), &[NodeId(2)]);
        assert!(
            is_placed(&members, &super::wanted(range, &nodes(0..5), &three_zones(3))) && members.is_voter(NodeId(2))
        );
    }
}

#[test]
fn a_learner_that_is_suspected_gets_no_vote() {
    let members = Membership::new(nodes(1..=2), nodes([3]));
    let (address, duties) = (([10, 0, 0, 1], 7946).into(), Duties::default());
    let other =
        |id: u16| Node { idx: NodeIdx(id), id: NodeId(id.into()), nonce: 0, address, shards: 1, duties, is_well: true };
    let step = |suspected| {
        let others = vec![other(2), other(3)];
        let view = Nodes { others, away: Away { suspected, ..Away::default() }, ..Nodes::alone(NodeId(1)) };
        let lag = |node| trusted_lag(&view, node, Some(0));
        super::next_step(NodeId(1), &members, &nodes(1..=3), &view.spread, lag, |_| true)
    };
    assert_eq!(step(Vec::new()), Some(Move::Change(Membership::new(nodes(1..=3), []))));
    assert_eq!(step(nodes([3])), None);
}

#[test]
fn five_voters_in_three_zones_survive_another_zone_only_if_all_live() {
    let (spread, voters) = (three_zones(5), nodes(0..5));
    assert!(spread.survives_another(&voters, |_| true));
    assert!(!spread.survives_another(&voters, |node| node != NodeId(2)));
    assert!(Spread::default().survives_another(&voters, |node| node != NodeId(2)), "without zones, one more node");
}

#[test]
fn every_shard_of_three_nodes_leads_about_a_third_of_its_ranges() {
    let founders = [NodeId(71), NodeId(5), NodeId(23)];
    for shards in [1, 2, 4, 6, 8, 12, 16, 24, 32] {
        for (shard, node) in (0..shards).flat_map(|shard| founders.map(|node| (shard, node))) {
            let ranges = (shard..256).step_by(shards.into()).map(|range| inbox_id(RangeIdx(range)));
            let led = ranges.clone().filter(|&range| first_leader(range, &founders) == Some(node)).count();
            assert!(led <= ranges.count() / 3 + 2, "shard {shard} of {shards} leads {led}");
        }
    }
}

#[test]
fn leaders_take_turns_by_id_as_in_the_previous_release() {
    let (range, wanted) = (inbox_id(RangeIdx(1)), vec![NodeId(3), NodeId(1), NodeId(2)]);
    assert_eq!(leader_order(range, wanted), [2, 3, 1].map(NodeId));
}
