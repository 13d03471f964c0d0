//! Plans which nodes have the replicas of a range, and the leader's next step towards that. All functions are pure.

use super::distances::Proximity;
use crate::ranges::inbox_id;
use crate::small::SmallSet;
use bifro_core::ids::{NodeId, RangeId, RangeIdx, keyed_hash};
use bifro_core::nodes::Nodes;
use bifro_core::spread::Spread;
use bifro_raft::Membership;

/// The largest lag, in entries, at which a learner becomes a voter.
pub(super) const LAG_MAX: u64 = 256;

/// A leader's next step towards the desired placement of its range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Move {
    /// Propose these members.
    Change(Membership),
    /// Transfer the leadership, because this node loses its replica or another leader is preferred.
    Transfer(NodeId),
}

/// The candidates for the replicas of a range, alive or not: the nodes that accept replicas, and the voters whose zone
/// is away or that this process may still meet. A dead node whose address another node uses counts only if there are
/// too few others.
pub(super) fn hosts(nodes: &Nodes, current: &Membership) -> Vec<NodeId> {
    let mut hosts = nodes.hosts();
    hosts.extend(current.voters.iter().filter(|node| nodes.spread.awaited.contains(node) || nodes.may_come(**node)));
    let lasting: Vec<NodeId> = hosts.iter().copied().filter(|node| !nodes.away.replaced.contains(node)).collect();
    if lasting.len() < nodes.spread.replicas { hosts } else { lasting }
}

/// The candidates on which the replicas belong, in as many zones as possible. With rendezvous hashing, a node that
/// joins or leaves moves only its own share.
pub(super) fn wanted(range: RangeId, hosts: &[NodeId], spread: &Spread) -> Vec<NodeId> {
    let weight = |node: &NodeId| keyed_hash(range.0, &[&node.0.to_le_bytes()]);
    let mut ranked: Vec<NodeId> = hosts.to_vec();
    bifro_core::sort::by_key(&mut ranked, |node| (std::cmp::Reverse(weight(node)), *node));
    let mut wanted = spread.fill(Vec::new(), ranked, spread.replicas);
    // Four voters in three zones lose their majority with one zone, and three do not.
    if wanted.len() == 4 && !spread.survives_a_zone(&wanted) && spread.survives_a_zone(&wanted[..3]) {
        wanted.pop();
    }
    wanted
}

/// The nodes that have the replicas of these ranges, unless replicas are moving.
pub(crate) fn likely_replicas(nodes: &Nodes, mut ranges: impl Iterator<Item = RangeIdx>) -> SmallSet<NodeId> {
    let (hosts, mut all) = (nodes.hosts(), SmallSet::default());
    while all.len() < hosts.len()
        && let Some(range) = ranges.next()
    {
        for node in wanted(inbox_id(range), &hosts, &nodes.spread) {
            all.insert(node);
        }
    }
    all
}

/// The nodes that should have replicas for now. They differ from [`wanted`] in three cases: a new node replaces a
/// dead voter before a live one if their zones allow it, no live replica is given up for a node that is away, and with
/// zones one voter is replaced at a time.
pub(super) fn attainable(
    current: &Membership,
    wanted: &[NodeId],
    hosts: &[NodeId],
    spread: &Spread,
    lives: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    // Keep waiting for a node that is already a learner.
    let is_new = |node: &NodeId| !current.is_voter(*node) && (lives(*node) || current.contains(*node));
    let mut newcomers: Vec<NodeId> = wanted.iter().copied().filter(is_new).collect();
    let mut voters: Vec<NodeId> = current.voters.iter().copied().filter(|node| hosts.contains(node)).collect();
    bifro_core::sort::by_key(&mut voters, |node| (!lives(*node), !wanted.contains(node), *node));
    if !spread.zones.is_empty() {
        bifro_core::sort::by_key(&mut newcomers, |node| (!lives(*node), !current.contains(*node)));
        newcomers.truncate(wanted.len().saturating_sub(voters.len()).max(1));
    }
    let chosen = spread.fill(newcomers, voters.clone(), wanted.len());
    // A move has one voter too many at most. With more, the number of replicas has been lowered.
    let drops_copies = voters.len() > wanted.len() + 1 && !chosen.iter().all(|node| lives(*node));
    if drops_copies { voters } else { chosen }
}

/// The nodes of a range's replicas, the preferred leader first.
///
/// The nodes take turns from range to range. A shard has every nth range, so the turns slip by one after 48 ranges.
/// Then the usual numbers of shards all get an even share.
pub(super) fn leader_order(range: RangeId, mut wanted: Vec<NodeId>) -> Vec<NodeId> {
    if let Some((_, RangeIdx(nth))) = range.parts().filter(|_| !wanted.is_empty()) {
        bifro_core::sort::ascending(&mut wanted);
        let turn = usize::from(nth + nth / 48) % wanted.len();
        wanted.rotate_left(turn);
    }
    wanted
}

/// The node that should lead instead of `me`, so that leaders are spread evenly over the near nodes. None unless all
/// replicas are in place and that node is healthy and nearly up to date.
pub(super) fn preferred_leader(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    lag: impl Fn(NodeId) -> Option<u64>,
    is_well: impl Fn(NodeId) -> bool,
    proximity: impl Fn(NodeId) -> Proximity,
) -> Option<NodeId> {
    let is_ready = |&node: &NodeId| lag(node).is_some_and(|lag| lag <= LAG_MAX) && is_well(node);
    let mut near = wanted.iter().copied().filter(|&node| node == me || proximity(node) == Proximity::Near);
    let preferred = match proximity(me) {
        Proximity::Far => near.find(|node| *node != me && is_ready(node)),
        _ => near.next().filter(|node| *node != me && is_ready(node)),
    };
    preferred.filter(|_| is_placed(current, wanted))
}

/// The lag by which a node is judged. None if it is dead. It is the maximum if the leader knows none or the node is
/// suspected, so such a node gets neither a vote nor the leadership.
pub(super) fn trusted_lag(nodes: &Nodes, node: NodeId, known: Option<u64>) -> Option<u64> {
    nodes.lives(node).then(|| known.filter(|_| !nodes.away.suspected.contains(&node)).unwrap_or(u64::MAX))
}

/// Whether the replicas are where they belong.
pub(super) fn is_placed(current: &Membership, wanted: &[NodeId]) -> bool {
    *current == Membership::new(wanted.iter().copied(), [])
}

/// The first members of a range. The founders do not know each other's zones yet.
pub(crate) fn founding(range: RangeId, founders: &[NodeId]) -> Membership {
    Membership::new(wanted(range, founders, &Spread::default()), [])
}

/// The founder that should lead a range first. The balancer prefers the same one, so it has nothing to move later.
pub(crate) fn first_leader(range: RangeId, founders: &[NodeId]) -> Option<NodeId> {
    leader_order(range, wanted(range, founders, &Spread::default())).first().copied()
}

/// The next step of the leader `me`. None if all is in place, or a change is in progress. `wanted` comes from
/// [`attainable`]. `lag` is the number of entries that a node lacks, or none if it is dead. A transfer goes to a
/// healthy node.
///
/// A new replica starts as a learner, and votes once it has nearly caught up. No voter is removed before that, or while
/// the remaining voters have no live majority: a voter that should leave is better than a dead one. A range that
/// survives the loss of a zone does so after each step too.
pub(super) fn next_step(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    spread: &Spread,
    lag: impl Fn(NodeId) -> Option<u64>,
    is_well: impl Fn(NodeId) -> bool,
) -> Option<Move> {
    if current.is_joint() || wanted.is_empty() {
        return None;
    }
    let lives = |node: NodeId| node == me || lag(node).is_some();
    let can_decide = |step: &Move| match step {
        Move::Change(target) => 2 * target.voters.iter().filter(|node| lives(**node)).count() > target.voters.len(),
        Move::Transfer(_) => true,
    };
    step_towards(me, current, wanted, spread, &lag, &is_well).filter(can_decide)
}

/// As [`next_step`], without the check for a live majority.
fn step_towards(
    me: NodeId,
    current: &Membership,
    wanted: &[NodeId],
    spread: &Spread,
    lag: &impl Fn(NodeId) -> Option<u64>,
    is_well: &impl Fn(NodeId) -> bool,
) -> Option<Move> {
    let lives = |node: NodeId| node == me || lag(node).is_some();
    let ready: Vec<NodeId> = (current.learners.iter().copied())
        .filter(|node| wanted.contains(node) && lag(*node).is_some_and(|lag| lag <= LAG_MAX))
        .collect();
    let kept: Vec<NodeId> = current.voters.iter().copied().filter(|node| wanted.contains(node)).collect();
    let will_vote: Vec<NodeId> = kept.iter().chain(&ready).copied().collect();
    let surplus: Vec<NodeId> = current.voters.iter().copied().filter(|node| !wanted.contains(node)).collect();
    let crowds = |voters: &[NodeId]| spread.survives_a_zone(&current.voters) && !spread.survives_a_zone(voters);
    if will_vote.len() == wanted.len() && (!ready.is_empty() || !surplus.is_empty()) {
        if surplus.contains(&me) {
            let able = kept.iter().copied().filter(|&node| lag(node).is_some_and(|lag| lag <= LAG_MAX));
            let successor = able.max_by_key(|&node| (is_well(node), std::cmp::Reverse(node)));
            let with_me = [&will_vote[..], &[me]].concat();
            return match successor {
                Some(successor) if ready.is_empty() || crowds(&with_me) => Some(Move::Transfer(successor)),
                // The leader remains a voter until the learners are promoted.
                _ => Some(Move::Change(Membership::new(with_me, []))),
            };
        }
        return Some(Move::Change(Membership::new(will_vote, [])));
    }
    let voters = [&current.voters[..], &ready].concat();
    if !ready.is_empty() && !crowds(&voters) {
        let learners = current.learners.iter().copied().filter(|node| !ready.contains(node));
        return Some(Move::Change(Membership::new(voters, learners)));
    }
    let missing: Vec<NodeId> = wanted.iter().copied().filter(|node| !current.contains(*node) && lives(*node)).collect();
    let stale = current.learners.iter().any(|node| !wanted.contains(node));
    if missing.is_empty() && !stale {
        return None;
    }
    let learners = current.learners.iter().copied().filter(|node| wanted.contains(node)).chain(missing);
    Some(Move::Change(Membership::new(current.voters.iter().copied(), learners)))
}

#[cfg(test)]
mod tests;
