//! What the blob services of two shards, or of two nodes, send each other.

use bifro_core::admin::Reply;
use bifro_core::blob::{Blob, BlobBytes, BlobId};
use bifro_core::ids::{NodeId, PublisherKey, RangeId, ReqId};
use bifro_core::ports::Via;
use bifro_core::wire;
use bifro_store::blobs::Marks;
use std::sync::Arc;

/// A message between the blob services of two shards.
#[derive(Debug)]
pub enum BlobMessage {
    /// For the keeper of the blob. It has the bytes if the sender does.
    Want(Arc<Blob>, Box<Want>),
    /// The keeper's answer.
    Answer(BlobId, Box<Waiter>, Outcome),
    /// For the sender itself: it has named this blob over this link.
    Lend(Via, Arc<Blob>, PublisherKey),
    /// For the collector: a keeper has written a blob.
    Written,
    /// A round of the collector begins. Answered by `Marked`.
    Mark,
    /// `None` if a range could not be read.
    Marked(Option<Box<Marks>>),
    /// The blobs of this keeper that no shard has marked in this round.
    Unmarked(Vec<BlobId>),
}

/// A request for a blob.
#[derive(Debug)]
pub struct Want {
    pub(crate) need: Need,
    /// The node that is asked first.
    pub(crate) source: Option<NodeId>,
    pub(crate) waiter: Waiter,
}

wire!(
    /// Where a blob is needed.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) enum Need {
        Memory,
        Disk,
    }
);

/// Who waits for a blob. It comes back with the answer, so the sender keeps no state.
#[derive(Debug)]
pub enum Waiter {
    /// The driver, for a message that was forwarded or is to be delivered. With `is_stored`, a range refers to it.
    Driver { req: ReqId, publisher: PublisherKey, is_stored: bool },
    /// This node's own part of a [staging](super::offers).
    Staging(ReqId),
    /// Another node has offered it.
    Offer { via: Via, token: u64, publisher: PublisherKey },
    /// Another node reads a piece of it.
    Piece { via: Via, token: u64, offset: u32, bytes: u32 },
    /// A replica, by a [request of its host](bifro_store::host::BlobRequest).
    Replica { range: RangeId, token: u64 },
    /// A chunk that an operation on a partition has read.
    Chunk { operation: u32, at: usize },
    /// A retained message that this node had missed.
    Retained,
    /// The collector has found that its file is missing.
    Repair,
    /// The management API.
    Operator(Reply<Outcome>),
}

/// The answer to a [`Want`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Loaded(BlobBytes),
    Stored,
    /// No live node has it. With `is_lost`, all members were asked.
    Absent {
        is_lost: bool,
    },
    /// The source is gone and no other node has it, or this node's disk cannot take it.
    Failed,
}

impl Outcome {
    pub(crate) fn into_bytes(self) -> Option<BlobBytes> {
        if let Self::Loaded(bytes) = self { Some(bytes) } else { None }
    }
}

wire!(
    /// A request to the blob service of another node.
    #[derive(Clone, Copy, Debug)]
    pub(crate) enum BlobRequest {
        /// The sender keeps the blob until `Taken`. The receiver fetches it, unless it has it.
        Offer { token: u64, id: BlobId, need: Need, publisher: PublisherKey },
        /// Answered by `Piece` or `Absent`.
        Read { token: u64, id: BlobId, offset: u32, bytes: u32 },
    }
);

wire!(
    /// The answer to a [`BlobRequest`]. It repeats the token.
    #[derive(Debug)]
    pub(crate) enum BlobAnswer {
        /// The sender has the blob where it is needed, or has given up.
        Taken { token: u64 },
        /// The bytes that were asked for.
        Piece { token: u64, bytes: Vec<u8> },
        /// The sender lacks the blob.
        Absent { token: u64 },
    }
);
