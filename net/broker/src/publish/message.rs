//! What routers send each other: between the shards of a node, and between nodes.

use super::shared::{Failure, Offer};
use crate::frames::ForwardError;
use bifro_core::delivered::Over;
use bifro_core::ids::{NodeIdx, PublisherKey, RangeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::inquiry::{Holder, Inquiry};
use bifro_core::message::{Message, MessageView};
use bifro_core::ports::{LivePlaces, Origin};
use bifro_core::round::Standing;
use std::sync::Arc;

/// A publish that waits on some shard of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PublishRef {
    pub(super) shard: ShardId,
    pub(super) id: ReqId,
}

/// A message between the routers of two shards.
#[derive(Debug)]
pub struct PeerMessage(pub(super) Peer);

/// A request names a publish of its sender, an answer one of its receiver.
#[derive(Debug)]
pub(super) enum Peer {
    /// Deliver to the subscribers at these places. Answered by `Taken` if a publish waits.
    Deliver {
        tenant: TenantIdx,
        message: Arc<Message>,
        places: LivePlaces,
        origin: Option<Box<Origin>>,
        publish: Option<ReqId>,
    },
    /// The group member whose turn it is lives on the receiving shard.
    Offer(Offer),
    /// These QoS 2 publishes are over. Answered by `Taken` if a publish waits.
    Forget { over: Box<Over>, publish: Option<ReqId> },
    /// Which groups have this QoS 2 publish? Answered by `Found`.
    Inquire { inquiry: Inquiry, publish: ReqId },
    /// Answered by `Taken`, behind all that the sender has sent before.
    Barriers(Vec<ReqId>),
    /// One part of each publish is done.
    Taken(Vec<ReqId>),
    /// No member is known to have taken this offer.
    Failed(Box<Offer>, Failure),
    /// These groups have the publish.
    Found { publish: ReqId, groups: Vec<u64> },
    /// `holder` may have noted the origin of the publish.
    Noted { publish: ReqId, holder: Holder },
    /// Publishes that must wait for a slow receiver, and those that may go on.
    Paced { behind: Vec<ReqId>, caught_up: Vec<ReqId> },
}

impl PeerMessage {
    /// Roughly how many bytes it keeps allocated.
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.0 {
            Peer::Deliver { message, .. } | Peer::Offer(Offer { message, .. }) => message.footprint_bytes(),
            Peer::Forget { over, .. } => size_of::<Over>() + size_of_val(&*over.others),
            Peer::Barriers(publishes) | Peer::Taken(publishes) => size_of_val(&**publishes),
            Peer::Found { groups, .. } => size_of_val(&**groups),
            Peer::Paced { behind, caught_up } => size_of_val(&**behind) + size_of_val(&**caught_up),
            Peer::Failed(offer, _) => offer.message.footprint_bytes(),
            Peer::Inquire { .. } | Peer::Noted { .. } => 0,
        }
    }
}

/// The shard of another node that has sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) node: NodeIdx,
    pub(crate) shard: ShardId,
    /// Its number for the request; 0 if it wants no reply.
    pub(crate) number: u64,
}

/// A request to another node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeRequest<'a> {
    /// Route this message on your node.
    Forward(&'a Forward<'a>),
    /// These QoS 2 publishes are over.
    Forget(&'a Over),
    /// Which groups have this QoS 2 publish?
    Inquire(&'a Inquiry),
    /// Reply when the earlier messages of this publisher have reached their receivers.
    Barrier(PublisherKey),
}

/// A message for another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forward<'a> {
    pub(crate) tenant: TenantIdx,
    pub(crate) view: &'a MessageView<'a>,
    pub(crate) target: Target<'a>,
    /// Set for a QoS 2 publish that may be retried.
    pub(crate) origin: Option<Origin>,
}

/// Who on the other node gets a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// All subscribers. If the sender lacks the node's routes, also the groups whose members are all on that node.
    Subscribers { unsynced: bool },
    /// The persistent sessions of these ranges.
    Ranges(&'a [RangeIdx]),
    /// The subscribers without an inbox.
    Connections,
    /// One member of this group whose standing is `worst` or better.
    Member { filter: &'a str, name: &'a str, ordered: bool, worst: Standing },
}

/// A reply to a [`NodeRequest`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeReply<'a> {
    /// Done, or refused.
    Done(Result<(), ForwardError>),
    /// Answers an inquiry: these groups have the publish.
    Found(&'a [u64]),
    /// Comes before `Done`: these ranges have noted the origin, and so have connections if `live` is set.
    Noted { live: bool, ranges: &'a [RangeIdx] },
    /// Comes before `Done`, any number of times: the node has lost this range, which may not have the message.
    Missed(RangeIdx),
    /// Comes before `Done`, any number of times: the fan-out makes progress.
    Progress,
    /// Comes before `Done`: the publisher must wait for a slow receiver.
    Behind,
    /// Comes after `Done`: the publisher may go on.
    CaughtUp,
}
