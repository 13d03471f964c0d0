//! Messages about leaderships between the shards of a node.

use crate::links::Peer;
use bifro_core::ids::{NodeId, NodeIdx, RangeIdx};
use bifro_store::host::Frame;

/// A message about leaderships between two shards of a node.
#[derive(Clone, Debug)]
pub enum LeadershipMessage {
    /// To all shards: this node leads the range.
    Leads { range: RangeIdx, term: u64 },
    /// To all shards: that leadership is over. Answered by `Ended`.
    Ends { range: RangeIdx, term: u64 },
    /// The sender has dropped the announcement.
    Ended { range: RangeIdx },
    /// To all shards: this node prepares the transfer of the range. Answered by `Settled`.
    Hold { range: RangeIdx, round: u64 },
    /// The sender and its peers hold their messages for the range, and none is on the way.
    Settled { range: RangeIdx, round: u64 },
    /// To all shards: this node keeps the range after all.
    Release { range: RangeIdx },
    /// To all shards: drop the announcements of a dead node.
    Forget { node: NodeIdx },
    /// To all shards: the link from a peer has ended.
    OwnersLost { peer: Peer },
    /// To all shards: broadcasts wait to be stored on some shard of the cluster.
    FansOut,
    /// To all shards: another node is reading standbys or fetching routes.
    Cold { node: NodeId },
    /// To all shards: this process of another node is about to end.
    Stops { node: NodeId, nonce: u64 },
    /// To all shards: the round trips from a node to others, by their ids.
    Distances { node: NodeId, round_trips_ms: Vec<(u64, u16)> },
    /// Raft messages from another node, for the receiver's host.
    Frame { from: NodeId, frame: Frame },
}
