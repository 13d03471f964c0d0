//! The receivers of a topic.

use super::GroupName;
use crate::ids::{NodeIdx, RangeIdx, ShardId, Slot};
use crate::queue::{FIRST_QUEUE_SUBSCRIPTION, Share};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Who gets the messages of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Receiver {
    /// The live subscribers of one filter on one shard; the shard fans out from this slot of its fan-out table.
    Live {
        /// Shard that fans out.
        shard: ShardId,
        /// Slot in its fan-out table.
        slot: Slot,
    },
    /// One persistent session's subscription, stored at its inbox. That is on the node that leads the range.
    Inbox {
        /// Range that holds the inbox.
        range: RangeIdx,
        /// The inbox's slot in that range.
        inbox: Slot,
        /// The subscription's index in the inbox.
        subscription: u32,
    },
    /// Subscribers of a shard of another node, which fans out there.
    Remote {
        /// The node.
        node: NodeIdx,
        /// The shard that has sent the route.
        shard: ShardId,
        /// The number of the member, for a shared group. Otherwise 0.
        nth: u32,
    },
}

/// A group that matched, with all its members.
#[derive(Clone, Debug)]
pub struct GroupMatch {
    /// Which group.
    pub group: GroupName,
    /// The filter it shares, without prefix.
    pub filter: Box<str>,
    /// Members, sorted.
    pub members: Vec<Receiver>,
    /// The positions in `members` of persistent sessions on this node that are known to be disconnected, ascending.
    pub away: Vec<u32>,
}

impl GroupMatch {
    /// Whether the member at a position is known to be disconnected.
    pub fn is_away(&self, at: usize) -> bool {
        !self.away.is_empty() && self.away.binary_search_by(|away| (*away as usize).cmp(&at)).is_ok()
    }

    /// The position of the `nth` member that is not away.
    pub fn nth_there(&self, nth: usize) -> usize {
        // `away[k] - k` connected members come before the kth disconnected one.
        let (mut low, mut high) = (0, self.away.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.away[middle] as usize - middle <= nth {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        nth + low
    }

    /// The ranges of the persistent members, each once. It does not visit all members.
    pub fn ranges(&self) -> impl Iterator<Item = RangeIdx> {
        let first = self.members.partition_point(|member| matches!(member, Receiver::Live { .. }));
        distinct(&self.members[first..], |member| match member {
            Receiver::Inbox { range, .. } => Some(*range),
            Receiver::Live { .. } | Receiver::Remote { .. } => None,
        })
    }

    /// The other nodes that have members without an inbox, each once. It does not visit all members.
    pub fn nodes(&self) -> impl Iterator<Item = NodeIdx> {
        let first = self.members.partition_point(|member| !matches!(member, Receiver::Remote { .. }));
        distinct(&self.members[first..], |member| match member {
            Receiver::Remote { node, .. } => Some(*node),
            Receiver::Live { .. } | Receiver::Inbox { .. } => None,
        })
    }
}

/// The homes of sorted receivers, up to the first receiver without one. A binary search skips each run.
fn distinct<T: Copy + Eq>(mut rest: &[Receiver], home: impl Fn(&Receiver) -> Option<T>) -> impl Iterator<Item = T> {
    core::iter::from_fn(move || {
        let next = home(rest.first()?)?;
        rest = &rest[rest.partition_point(|receiver| home(receiver) == Some(next))..];
        Some(next)
    })
}

/// Slots of one shard's fan-out table; shared because they cross shards with each message.
pub type LivePlaces = Arc<[Slot]>;

/// Pairs of inbox and subscription in one range; shared because they cross shards with each message.
pub type InboxPlaces = Arc<[(Slot, u32)]>;

/// All receivers of a topic, grouped by delivery path.
#[derive(Debug, Default)]
pub struct Matches {
    /// Live subscribers: per shard the slots of its fan-out table, shards ascending.
    pub live: Vec<(ShardId, LivePlaces)>,
    /// Persistent sessions: per range the (inbox, subscription) pairs, ranges ascending.
    pub inboxes: Vec<(RangeIdx, InboxPlaces)>,
    /// Other nodes that may have subscribers in no range, ascending: each gets the message once.
    pub nodes: Vec<NodeIdx>,
    /// Shared groups: one member of each gets the message.
    pub groups: Vec<Arc<GroupMatch>>,
    /// The subscribers who miss the message because their node is absent, by [`filter_id`](crate::absence::filter_id).
    pub missed: Vec<(NodeIdx, u64)>,
}

/// Stands for the delayed messages of a range. It looks like the partition of a queue, because it needs the same: the
/// sender field, and the disk for any QoS.
const SCHEDULE: (Slot, u32) = (Slot { index: u32::MAX, generation: 0 }, FIRST_QUEUE_SUBSCRIPTION);

impl Matches {
    /// The only receiver of a [delayed](crate::delayed) message until it is due.
    pub fn of_schedule(range: RangeIdx) -> Self {
        Self { inboxes: [(range, [SCHEDULE].into())].into(), ..Self::default() }
    }

    /// Whether it comes from [`Self::of_schedule`].
    pub fn is_schedule(&self) -> bool {
        matches!(&self.inboxes[..], [(_, places)] if **places == [SCHEDULE])
    }

    /// Whether there are no receivers.
    pub const fn is_empty(&self) -> bool {
        self.live.is_empty() && self.inboxes.is_empty() && self.nodes.is_empty() && self.groups.is_empty()
    }

    /// Whether the partition of a queue is among the receivers.
    pub fn has_queue(&self) -> bool {
        self.shares().next().is_some()
    }

    /// The shares of the partitions among the receivers.
    pub fn shares(&self) -> impl Iterator<Item = Share> {
        let places = self.inboxes.iter().flat_map(|(_, places)| places.iter());
        places.filter_map(|&(_, subscription)| Share::of_subscription(subscription))
    }

    /// Leaves out the partitions that do not get `topic`. All partitions of a queue subscribe to the same filters.
    #[must_use]
    pub fn with_partitions_of(&self, topic: &str) -> Self {
        let is_meant = |(_, number): &(Slot, u32)| Share::of_subscription(*number).is_none_or(|share| share.has(topic));
        let chosen = self.inboxes.iter().filter(|(_, places)| places.iter().any(is_meant)).map(|(range, places)| {
            let are_all = places.iter().all(is_meant);
            (*range, if are_all { places.clone() } else { places.iter().copied().filter(is_meant).collect() })
        });
        Self {
            live: self.live.clone(),
            inboxes: chosen.collect(),
            nodes: self.nodes.clone(),
            groups: self.groups.clone(),
            missed: self.missed.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_names_each_range_and_each_node_once() {
        let slot = |index| Slot { index, generation: 0 };
        let live = (0..3).map(|n| Receiver::Live { shard: ShardId(2), slot: slot(n) });
        let inboxes = [(1, 0), (1, 1), (4, 0), (7, 0), (7, 1), (7, 2)].map(|(range, n)| Receiver::Inbox {
            range: RangeIdx(range),
            inbox: slot(n),
            subscription: 0,
        });
        let remote = [(2, 0), (2, 1), (3, 0)].map(|(node, nth)| Receiver::Remote {
            node: NodeIdx(node),
            shard: ShardId(0),
            nth,
        });
        let group = |members| {
            let group = GroupName { name: "g".into(), ordered: false };
            GroupMatch { group, filter: "t".into(), members, away: Vec::new() }
        };
        let mixed = group(live.clone().chain(inboxes).chain(remote).collect());
        assert!(mixed.ranges().eq([1, 4, 7].map(RangeIdx)));
        assert!(mixed.nodes().eq([2, 3].map(NodeIdx)));
        let local = group(live.collect());
        assert_eq!((local.ranges().count(), local.nodes().count()), (0, 0));
    }
}
