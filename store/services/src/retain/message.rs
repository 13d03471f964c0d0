//! Messages to and from the ranges of retained messages on a node.

use super::branches::Reach;
use crate::links::Peer;
use bifro_core::ids::{RangeIdx, ReqId, TenantIdx};
use bifro_core::ports::Flush;
use bifro_core::ports::{PortError, RetainWrite, RetainedMessage};
use bifro_range::retain::{Digests, Find, Reached, Replica, Version};

/// An event in a peer's [comparison](super::anti_entropy) with this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A link has come up.
    Begun,
    /// A step has arrived. Answered by [`RetainMessage::Stepped`].
    Step(u64),
    /// All has arrived that can be waited for.
    Finished,
    /// The link has ended.
    Lost,
}

/// A message between the retain services of two shards.
#[derive(Debug)]
pub enum RetainMessage {
    /// Sets or clears a topic's message. Answered by `SetDone`.
    Set { req: ReqId, range: RangeIdx, tenant: TenantIdx, write: RetainWrite },
    /// Comes before `SetDone` on a single node: searches find the message.
    Visible { req: ReqId },
    /// The message is stored and replicated, or it is refused.
    SetDone { req: ReqId, result: Result<(), PortError> },
    /// Stores another node's message or deletion, if it is newer. With `req`, it is answered by `Merged`.
    Merge { req: Option<ReqId>, range: RangeIdx, tenant: TenantIdx, replica: Replica, flush: Flush },
    /// The merge is durable.
    Merged { req: ReqId },
    /// The digests of a peer's range `theirs`, from its link of this `generation`. `Differing` answers, if need be.
    Compare { peer: Peer, generation: u32, range: RangeIdx, theirs: u16, digests: Digests },
    /// The buckets whose versions the peer is to offer.
    Differing { peer: Peer, generation: u32, theirs: u16, buckets: Vec<u8> },
    /// How far the comparison with a peer has come, whose link arrives at the sender.
    Progress { peer: Peer, progress: Progress },
    /// The sender has handled all that came before this [`Progress::Step`].
    Stepped { peer: Peer, step: u64 },
    /// The versions that a peer has of these topics. Answered by `Wanted` if some are newer, and by `Deleted`.
    Offered { peer: Peer, range: RangeIdx, tenant: TenantIdx, offers: Vec<(String, Version)> },
    /// The topics to fetch from the peer.
    Wanted { peer: Peer, tenant: TenantIdx, topics: Vec<String> },
    /// The offered messages that were deleted while the peer was away.
    Deleted { peer: Peer, tenant: TenantIdx, offers: Vec<(String, Version)> },
    /// Searches one range, in a later turn if `is_later`. Answered by `Found`.
    Find { req: ReqId, range: RangeIdx, find: Box<Find>, is_later: bool },
    /// Searches all ranges of a shard that can have a match. Answered by one or more `Found`.
    FindAll { req: ReqId, reach: Reach, find: Box<Find> },
    /// The answer of one range, or of several `ranges` that have no more than these messages.
    Found { req: ReqId, ranges: usize, messages: Vec<RetainedMessage>, reached: Reached },
}
