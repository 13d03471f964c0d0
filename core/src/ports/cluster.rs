//! What routing has to know of the cluster.

use super::{GroupMatch, Matches, Receiver};
use crate::ids::{NodeIdx, RangeIdx};

/// The cluster as one shard sees it at this moment.
#[derive(Clone, Copy, Debug)]
pub struct ClusterView<'a> {
    /// Whether sessions fail over to other nodes.
    pub is_replicated: bool,
    /// Every range has an announced leader.
    pub are_ranges_led: bool,
    /// This node has the routes of all ranges. If not, a match may lack persistent sessions.
    pub are_ranges_known: bool,
    /// One for each range. Empty without replication.
    pub leads: &'a [Lead],
    /// Changes whenever `leads` does.
    pub leads_version: u64,
    /// Ranges that change their leader as planned, in order. New messages for them must wait.
    pub transfers: &'a [RangeIdx],
    /// Live nodes whose routes are unknown, including their shared groups. Any message may concern them.
    pub unsynced: &'a [NodeIdx],
    /// Live nodes whose shared groups are known, while their other routes are being copied. Every topic matches them.
    pub copying: &'a [NodeIdx],
    /// Number of ranges of persistent sessions.
    pub inbox_ranges: u16,
}

/// Who leads a range, as one shard sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    /// The announced leader.
    pub node: Option<NodeIdx>,
    /// The [`ClusterView::leads_version`] with which this node has told the others that it leads, unless it has taken
    /// that back. It may know of a successor already.
    pub announced_here: Option<u64>,
}

impl Lead {
    /// Whether this node leads, as far as a peer knows: see `RangeServices::followed_by`.
    #[inline]
    pub fn is_followed(self, followed: u64) -> bool {
        self.announced_here.is_some_and(|version| version <= followed)
    }
}

impl ClusterView<'_> {
    /// Who leads a range.
    #[inline]
    pub fn lead(&self, range: RangeIdx) -> Lead {
        self.leads.get(range.index()).copied().unwrap_or(Lead { node: Some(NodeIdx::HERE), announced_here: Some(0) })
    }

    /// The node that has a receiver. None for a session whose range has no leader.
    #[inline]
    pub fn node_of(&self, receiver: &Receiver) -> Option<NodeIdx> {
        match *receiver {
            Receiver::Live { .. } => Some(NodeIdx::HERE),
            Receiver::Inbox { range, .. } => self.lead(range).node,
            Receiver::Remote { node, .. } => Some(node),
        }
    }

    /// Whether a message cannot reach all these receivers, because a range has no leader.
    #[inline]
    pub fn lacks_leader(&self, matches: &Matches) -> bool {
        !self.are_ranges_led
            && (matches.inboxes.iter().any(|(range, _)| self.lead(*range).node.is_none())
                || matches.groups.iter().any(|group| self.lacks_leader_for(group)))
    }

    /// Whether a group needs a range that has no leader. An ordered one needs all its members, any other just one.
    pub fn lacks_leader_for(&self, group: &GroupMatch) -> bool {
        let is_unled = |range| self.lead(range).node.is_none();
        if group.group.ordered {
            return group.ranges().any(is_unled);
        }
        // Members without an inbox come first or last.
        let mut ends = group.members.first().into_iter().chain(group.members.last());
        ends.all(|member| matches!(member, Receiver::Inbox { .. })) && group.ranges().all(is_unled)
    }

    /// Whether a range is among [`Self::transfers`].
    pub fn is_in_transfer(&self, range: RangeIdx) -> bool {
        self.transfers.binary_search(&range).is_ok()
    }

    /// Whether some range has no leader, and is not in transfer either.
    pub fn has_lost_leader(&self) -> bool {
        let is_lost = |(range, lead): (u16, &Lead)| lead.node.is_none() && !self.is_in_transfer(RangeIdx(range));
        !self.are_ranges_led && (0..).zip(self.leads).any(is_lost)
    }

    /// Whether a match finds every receiver. If not, it finds those that are known.
    ///
    /// Messages that must not be lost wait for this. An unsynced node could find its own subscribers, but it leaves
    /// a shared group with members elsewhere to those members.
    pub const fn are_receivers_known(&self) -> bool {
        !self.is_replicated || self.are_ranges_known && self.unsynced.is_empty()
    }
}
