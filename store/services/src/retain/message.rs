//! Messages to and from the ranges of retained messages on a node, and between the nodes that keep copies of them.

use super::branches::Reach;
use crate::links::Peer;
use bifro_core::ids::{RangeIdx, ReqId, TenantIdx};
use bifro_core::ports::{Flush, RetainAnswer, RetainWrite, RetainedMessage};
use bifro_core::wire;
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

/// A topic, and the version of its message or deletion.
pub(crate) type Offer = (String, Version);

wire!(
    /// What a retain node sends to another one, so that their copies become equal.
    #[derive(Debug)]
    pub(crate) enum ReplicaRequest {
        /// An encoded [`Replica`]. With `token`, it is answered by `Retained`.
        Retain { token: Option<u32>, replica: Vec<u8> },
        /// As `Retain`, but it is answered before it is on the disk.
        RetainLazily { token: u32, replica: Vec<u8> },
        /// The digests of a range. Answered by `Differing`, if need be.
        Digests { range: u16, digests: Vec<u64> },
        /// The versions of the sender's topics. Answered by `Want` and `Deleted`, if need be.
        Offer { offers: Vec<Offer> },
        /// Ends one step of digests, offers and retained messages.
        StepSent,
        /// The sender has sent all retained messages that the receiver lacked.
        RetainedSynced,
    }
);

wire!(
    /// The answer to a [`ReplicaRequest`].
    #[derive(Debug)]
    pub enum ReplicaAnswer {
        /// The sender has stored the replica.
        Retained { token: u32 },
        /// Asks for offers of the topics in these buckets.
        Differing { range: u16, buckets: Vec<u8> },
        /// Asks for the offered topics that the sender lacks.
        Want { topics: Vec<String> },
        /// These offered messages were deleted while the receiver was away.
        Deleted { offers: Vec<Offer> },
        /// All other answers for the step have been sent.
        StepAnswered,
    }
);

/// A message between the retain services of two shards.
#[derive(Debug)]
pub enum RetainMessage {
    /// Sets or clears a topic's message. Answered by `Answer`.
    Set { req: ReqId, range: RangeIdx, tenant: TenantIdx, write: RetainWrite },
    /// For the shard that has sent `Set`.
    Answer { req: ReqId, answer: RetainAnswer },
    /// Stores another node's message or deletion, if it is newer. With `req`, it is answered by `Merged`.
    Merge { req: Option<ReqId>, range: RangeIdx, tenant: TenantIdx, replica: Replica, flush: Flush },
    /// The merge is durable.
    Merged { req: ReqId },
    /// The digests of a peer's range `theirs`, from its link of this `generation`. `ToPeer` answers, if need be.
    Compare { peer: Peer, generation: u32, range: RangeIdx, theirs: u16, digests: Digests },
    /// How far the comparison with a peer has come, whose link arrives at the sender.
    Progress { peer: Peer, progress: Progress },
    /// The sender has handled all that came before this [`Progress::Step`].
    Stepped { peer: Peer, step: u64 },
    /// The versions that a peer has of these topics. `ToPeer` answers, if need be.
    Offered { peer: Peer, range: RangeIdx, tenant: TenantIdx, offers: Vec<Offer> },
    /// For the shard where the peer's link arrives. With a `generation`, it is dropped if that link has been replaced.
    ToPeer { peer: Peer, generation: Option<u32>, tenant: Option<TenantIdx>, answer: ReplicaAnswer },
    /// Searches one range, in a later turn if `is_later`. Answered by `Found`.
    Find { req: ReqId, range: RangeIdx, find: Box<Find>, is_later: bool },
    /// Searches all ranges of a shard that can have a match. Answered by one or more `Found`.
    FindAll { req: ReqId, reach: Reach, find: Box<Find> },
    /// The answer of one range, or of several `ranges` that have no more than these messages.
    Found { req: ReqId, ranges: usize, messages: Vec<RetainedMessage>, reached: Reached },
}
