//! Divides one limit among the nodes.

use crate::mutation::Mutation;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use serde::{Deserialize, Serialize};

/// Of the free part of a level, a node that has refused a client gets this many times as much as any other.
const DEMAND_WEIGHT: u128 = 16;
/// Together, idle nodes keep one such part of a rate.
const IDLE_RATE_PARTS: u64 = 32;

/// What a node uses of a limit, and what it may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub(super) used: u64,
    pub(super) part: u64,
    /// It has recently refused a client, or slowed one down.
    pub(super) wants_more: bool,
}

/// The next part of each node. A part grows only by what no node holds, so one that shrinks frees room for the next
/// round. Then the parts never add up to more than `total`, in whatever order the nodes take them.
pub(super) fn divide(total: u64, is_rate: bool, claims: &[Claim]) -> Vec<u64> {
    let held = |claim: &Claim| if is_rate { claim.part } else { claim.part.max(claim.used) };
    let mut unclaimed = claims.iter().fold(total, |left, claim| left.saturating_sub(held(claim)));
    let mut parts = if is_rate { divide_rate(total, claims) } else { divide_level(total, claims) };
    for at in by_demand(claims).into_iter().filter(|_| !Mutation::GrowAtOnce.is_planted()) {
        parts[at] = parts[at].min(held(&claims[at]).saturating_add(unclaimed));
        unclaimed -= parts[at].saturating_sub(held(&claims[at]));
    }
    parts
}

/// Among equals, a node that has room comes first, so that the last free units do not move around.
fn by_demand(claims: &[Claim]) -> Vec<usize> {
    let mut order = Vec::from_iter(0..claims.len());
    bifro_core::sort::by_key(&mut order, |&at| {
        Reverse((claims[at].wants_more, claims[at].part.saturating_sub(claims[at].used)))
    });
    order
}

fn divide_level(total: u64, claims: &[Claim]) -> Vec<u64> {
    let free = claims.iter().fold(total, |left, claim| left.saturating_sub(claim.used));
    let weight = |claim: &Claim| if claim.wants_more { DEMAND_WEIGHT } else { 1 };
    let weights: u128 = claims.iter().map(weight).sum();
    let mut shares = Vec::from_iter(claims.iter().map(|claim| (u128::from(free) * weight(claim) / weights) as u64));
    let rest = free - shares.iter().sum::<u64>();
    by_demand(claims).into_iter().take(rest as usize).for_each(|at| shares[at] += 1);
    claims.iter().zip(shares).map(|(claim, share)| claim.used + share).collect()
}

/// Max-min fairness: each node gets what it needs, or an equal share of what the more modest ones leave.
fn divide_rate(total: u64, claims: &[Claim]) -> Vec<u64> {
    let nodes = claims.len() as u64;
    let need = |Claim { used, wants_more, .. }: Claim| match wants_more {
        true => u64::MAX,
        false => used.saturating_add(used / 8).max(total / IDLE_RATE_PARTS / nodes),
    };
    let (mut order, mut parts, mut left) = (Vec::from_iter(0..claims.len()), vec![0; claims.len()], total);
    bifro_core::sort::by_key(&mut order, |&at| need(claims[at]));
    for (at, waiting) in order.into_iter().zip((1..=nodes).rev()) {
        parts[at] = need(claims[at]).min(left / waiting);
        left -= parts[at];
    }
    parts.into_iter().map(|part| part + left / nodes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn claim(used: u64, part: u64, wants_more: bool) -> Claim {
        Claim { used, part, wants_more }
    }

    fn after_two_rounds(total: u64, is_rate: bool, mut claims: [Claim; 3]) -> Vec<u64> {
        divide(total, is_rate, &claims).into_iter().zip(&mut claims).for_each(|(part, claim)| claim.part = part);
        divide(total, is_rate, &claims)
    }

    #[test]
    fn a_level_moves_to_the_node_that_refuses_clients() {
        let idle = claim(0, 33, false);
        assert_eq!(after_two_rounds(100, false, [claim(33, 33, true), idle, idle]), [93, 4, 3]);
        let last = [claim(9, 10, false), claim(10, 10, true), claim(0, 0, false)];
        assert_eq!(divide(20, false, &last), [9, 10, 0], "first the other node gives it up");
        assert_eq!(after_two_rounds(20, false, last), [9, 11, 0]);
    }

    #[test]
    fn a_rate_goes_to_the_busy_node_except_for_what_the_others_use() {
        let claims = [claim(3_200, 3_200, true), claim(800, 3_200, false), claim(0, 3_200, false)];
        assert_eq!(after_two_rounds(9_600, true, claims), [8_600, 900, 100]);
    }

    proptest! {
        #[test]
        fn old_and_new_parts_never_add_up_to_more_than_the_limit(
            nodes in prop::collection::vec((0..50_u64, 0..50_u64, any::<bool>()), 1..6), spare in 0..50_u64, is_rate: bool,
        ) {
            let claims = Vec::from_iter(nodes.into_iter().map(|(used, room, wants_more)| claim(used, used + room, wants_more)));
            let total = claims.iter().map(|claim| claim.part).sum::<u64>() + spare;
            let larger = divide(total, is_rate, &claims).into_iter().zip(&claims).map(|(part, claim)| part.max(claim.part));
            prop_assert!(larger.sum::<u64>() <= total);
        }
    }
}
