//! Which member of a shared group is asked first. [`bifro_core::round`] decides who is next if it declines.
//!
//! - `$share` draws one of the members that are connected, as far as the routes know. If that one is on another node,
//!   a member of this node may take its place. So fewer messages cross the network. No member gets more than twice its
//!   share, or less than half.
//! - `$oshare` [hashes](super::seats) the publisher to a member, connected or not, and skips it only if its queue is
//!   full. So the messages of one publisher stay in order while the group does not change. Each node numbers the
//!   members in its own way, so two nodes may hash one key to different members.

use super::local_members::LocalMembers;
use bifro_core::ids::NodeIdx;
use bifro_core::message::MessageView;
use bifro_core::ports::{ClusterView, GroupMatch};
use bifro_core::rng::Prng;
use bifro_core::round::{Round, Standing};
use std::sync::Arc;

/// The first round through a non-empty group. Members with a standing worse than `limit` do not get the message.
pub(super) fn first_round(
    group: &Arc<GroupMatch>,
    message: &MessageView<'_>,
    limit: Standing,
    cluster: &ClusterView<'_>,
    local: &mut LocalMembers,
    rng: &mut Prng,
) -> Round {
    let members = group.members.len();
    if group.group.ordered {
        let first = local.member_of(message.publisher, group, cluster);
        return Round::new(first, members, Standing::Away, limit, Prng::new(message.publisher.0));
    }
    let connected = members - group.away.len();
    let is_here = |at: usize| cluster.node_of(&group.members[at]) == Some(NodeIdx::HERE);
    let first = match connected {
        0 => rng.below(members as u64) as usize,
        _ => match group.nth_there(rng.below(connected as u64) as usize) {
            drawn if is_here(drawn) => drawn,
            drawn => substitute(local.connected(group, cluster), connected, rng).unwrap_or(drawn),
        },
    };
    // A sole candidate is asked only once, so messages stay in order.
    let worst = match (members, connected) {
        (1, _) => Standing::Full,
        (_, 0) => Standing::Away,
        (_, 1) if is_here(first) => Standing::Silent,
        // A member of another node may be away, and that node would accept the message at `Silent`.
        (_, 1) => Standing::Busy,
        _ => Standing::Ready,
    };
    Round::new(first, members, worst, limit, rng.derive(first as u64))
}

/// Draws which of the `near` members takes the place of one on another node, if any.
fn substitute(near: &[u32], connected: usize, rng: &mut Prng) -> Option<usize> {
    // The far members together give one share to each near one, but at most half of what they have.
    let lots = (connected - near.len()).max(2 * near.len());
    near.get(rng.below(lots as u64) as usize).map(|&at| at as usize)
}

#[cfg(test)]
mod tests {
    use super::super::local_members::tests::{group, view};
    use super::*;
    use bifro_core::ports::Lead;

    /// How often each of six members is asked first, in hundredths of a fair share. The first `near` are on this node.
    fn shares(near: usize, away: &[u32]) -> [usize; 6] {
        let leads = [0, 1, 2, 3, 4, 5].map(|at| Lead { node: Some(NodeIdx((at >= near).into())), ..Lead::default() });
        let group = Arc::new(GroupMatch { away: away.into(), ..Arc::unwrap_or_clone(group(&[0, 1, 2, 3, 4, 5])) });
        let message = super::super::tests::view("t", bifro_core::message::QoS::AtMostOnce);
        let (cluster, mut local, mut rng) = (view(&leads, 1), LocalMembers::default(), Prng::new(1));
        let mut counts = [0; 6];
        for _ in 0..100_000 * (6 - away.len()) {
            counts[first_round(&group, &message, Standing::Full, &cluster, &mut local, &mut rng).at()] += 1;
        }
        counts.map(|count| (count + 2_500) / 5_000 * 5)
    }

    #[test]
    fn members_of_this_node_get_at_most_twice_their_share_and_the_others_at_least_half() {
        assert_eq!(shares(0, &[]), [100; 6]);
        assert_eq!(shares(1, &[]), [200, 80, 80, 80, 80, 80]);
        assert_eq!(shares(2, &[]), [200, 200, 50, 50, 50, 50]);
        assert_eq!(shares(4, &[]), [125, 125, 125, 125, 50, 50]);
        assert_eq!(shares(2, &[0]), [0, 200, 75, 75, 75, 75]);
    }
}
