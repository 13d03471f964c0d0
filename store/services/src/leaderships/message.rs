//! Messages about leaderships, between the shards of a node and between nodes.

use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{NodeId, NodeIdx, RangeIdx};
use bifro_core::ports::Via;
use bifro_core::wire;
use bifro_store::host::Frame;

wire!(
    /// What the leader of a range tells all shards of its node. Each passes it on to its peers.
    #[derive(Clone, Copy, Debug)]
    pub enum Announcement {
        /// The node leads the range. A peer answers `Follows`.
        Leads { range: RangeIdx, term: u64 },
        /// That leadership is over. A shard of the same node answers [`LeadershipMessage::Ended`].
        Ends { range: RangeIdx, term: u64 },
        /// The node prepares the transfer of the range. Answered by `Settled`.
        Hold { range: RangeIdx, round: u64 },
        /// The node keeps the range after all.
        Release { range: RangeIdx },
    }
);

wire!(
    /// What a shard tells the nodes that lead ranges, or may lead them.
    #[derive(Clone, Debug)]
    pub enum Notice {
        /// Acknowledges the oldest unacknowledged `Leads` of this link.
        Follows,
        /// The sender and its peers hold their messages for the range, and none is on the way.
        Settled { range: RangeIdx, round: u64 },
        /// Broadcasts wait to be stored on the sender's shard. It is repeated while they do.
        FansOut,
        /// The sender's shard is reading standbys or fetching routes, or stops. It is repeated while it does.
        Cold,
        /// The sender is about to end, and must get no range.
        Stops,
        /// The round trips from the sender to other nodes, by their ids. It is repeated while one of them is long.
        Distances { round_trips_ms: Vec<(u64, u16)> },
    }
);

/// A message about leaderships between two shards of a node.
#[derive(Clone, Debug)]
pub enum LeadershipMessage {
    /// To all shards, about a range of this node.
    Announcement(Announcement),
    /// From the process `nonce` of a node. For this node, the nonce is 0.
    Notice { node: NodeId, nonce: u64, notice: Notice },
    /// The sender has dropped the announcement.
    Ended { range: RangeIdx },
    /// To all shards: drop the announcements of a dead node.
    Forget { node: NodeIdx },
    /// To all shards: the link from a peer has ended.
    OwnersLost { peer: Peer },
    /// Raft messages from another node, for the receiver's host.
    Frame { from: NodeId, frame: Frame },
}

impl LeadershipMessage {
    /// A notice from this shard.
    pub(super) fn own(cx: &Context, notice: Notice) -> Self {
        Self::Notice { node: cx.links.nodes().me, nonce: 0, notice }
    }
}

impl Notice {
    /// Sends it to all shards of this node, and to all linked nodes.
    pub(super) fn send_to_all(self, cx: &mut Context) {
        cx.out.broadcast(LeadershipMessage::own(cx, self.clone()));
        let message = Remote::Notice(self);
        cx.links.up().into_iter().for_each(|node| cx.send_remote(Via::To(node), None, &message));
    }
}
