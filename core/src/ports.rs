//! What the driver of a shard and its stateful services exchange. They use request ids and completions, not futures:
//! the driver hands in a request, and its [`Completion`] appears in [`Out`], in the same call or a later one.
//!
//! Every shard owns one `RangeServices` of bifro-services, whose methods the comments here name. It puts messages for
//! other shards into [`Out::sends`]. The driver carries them over the mesh, in order for each pair of shards.

mod cluster;
mod inbox;
mod internal;
mod matches;
mod requests;

pub use cluster::{ClusterView, Lead};
pub use inbox::{
    AttachTerms, Attached, Cut, DetachState, FutureWill, Given, InFlight, InHand, InboxMessage, InboxOwner, Left,
    OpenLookup, Origin, OwnerRef, Subscribed,
};
pub use internal::{ConnectionId, DuePublish, HandedBack, InternalKind, InternalState, StoredPublish};
pub use matches::{GroupMatch, InboxPlaces, LivePlaces, Matches, Receiver};
pub use requests::{
    Asker, DictAnswer, InboxAnswer, InboxRequest, InsertAnswer, Insertion, RetainAnswer, RetainRequest,
};

use crate::absence::Missed;
use crate::client::Client;
use crate::ids::{ConnRef, NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use crate::message::{Message, QoS};
use crate::plugin::Authorizer;
use crate::round::Standing;
use crate::tenant::TenantName;
use crate::time::Instant;
use crate::wire;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

wire!(
    /// The delivery options of a subscription.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct SubOptions {
        /// Granted QoS: the highest its messages are delivered with.
        pub qos: QoS,
        /// Do not deliver the subscriber's own messages [MQTT5-3.8.3-3].
        pub no_local: bool,
        /// Keep the retain flag as published [MQTT5-3.3.1-13].
        pub retain_as_published: bool,
        /// Subscription Identifier, if the client gave one; 1 to 268,435,455.
        pub subscription_id: Option<core::num::NonZeroU32>,
        /// Each delivery must be checked, because the permission covers only a part of the filter.
        pub check_deliveries: bool,
    }
);

wire!(
    /// A `$share` or `$oshare` group a subscription belongs to.
    #[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
    pub struct GroupName {
        /// The ShareName.
        pub name: Box<str>,
        /// `$oshare`: the member is chosen by publisher, so that one publisher's messages stay in order.
        pub ordered: bool,
    }
);

/// Why a port refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PortError {
    /// A quota or limit is reached: 0x97.
    QuotaExceeded,
    /// The session is no longer the owner of what it asked about.
    NotOwner,
    /// Temporarily unavailable; the client may retry: 0x83.
    Unavailable,
    /// A member of a shared group leaves the message to the others, and reports its standing.
    Declined(Standing),
}

/// A link between this shard and another node. Its messages arrive once and in order, or the link ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Via {
    /// The link that this shard has to the node.
    To(NodeIdx),
    /// The link that a shard of the node has to this shard.
    From(NodeIdx, ShardId),
}

impl Via {
    /// The node at the other end.
    pub const fn node(self) -> NodeIdx {
        let (Self::To(node) | Self::From(node, _)) = self;
        node
    }
}

wire!(
    /// When a retained message must be on the disk.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Flush {
        /// Before the answer.
        #[default]
        Awaited,
        /// Within [`RETAINED_POSTPONED_MAX`](crate::timing::RETAINED_POSTPONED_MAX). The answer says only that lookups
        /// find the message.
        Postponed,
    }
);

wire!(
    /// A message that sets or clears the retained value of its topic.
    #[derive(Clone, Debug)]
    pub struct RetainWrite {
        /// The message and its publisher.
        pub retained: RetainedMessage,
        /// When it must be on the disk.
        #[since(V0_6)]
        pub flush: Flush,
        /// See [`StoredPublish::lost_at`]. If the topic has a newer value, the answer is [`PortError::NotOwner`].
        #[since(V0_6)]
        pub lost_at: Option<Instant>,
    }
);

/// A message stream within a link. Order is kept within a lane, but not between lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// The ordinary lane: what clients wait for.
    Control,
    /// Takes the bandwidth that the others leave, which can be little. It has one queue for all its senders, so each
    /// must wait for confirmations of its own before it sends more.
    Bulk,
    /// Goes first, and is never held: small messages that a timer waits for.
    Urgent,
}

impl Lane {
    /// All, in the order of their streams.
    pub const ALL: [Self; 3] = [Self::Control, Self::Bulk, Self::Urgent];

    /// The lane's place in tables, and the index of its stream.
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// A message of the services for the services of another node.
#[derive(Debug)]
pub struct RemoteSend {
    /// The link.
    pub via: Via,
    /// The tenant, if any. The other node has another index for it.
    pub tenant: Option<TenantIdx>,
    /// The encoded message.
    pub bytes: Vec<u8>,
    /// The lane.
    pub lane: Lane,
    /// It may wait for [`LAZY_SEND_MAX`](crate::timing::LAZY_SEND_MAX). No later message of its lane overtakes it.
    pub is_lazy: bool,
}

/// The effects of the services: messages to send, and completions.
#[derive(Debug)]
pub struct Out<M> {
    /// Messages for the same service on other shards, in order.
    pub sends: Vec<(ShardId, M)>,
    /// Messages for other nodes, in order within each lane.
    pub remote: Vec<RemoteSend>,
    /// Answers and notifications for the local driver, in order.
    pub completions: Vec<Completion>,
}

impl<M> Out<M> {
    /// Whether there are no effects.
    pub fn is_empty(&self) -> bool {
        self.sends.is_empty() && self.remote.is_empty() && self.completions.is_empty()
    }
}

impl<M> Default for Out<M> {
    fn default() -> Self {
        Self { sends: Vec::new(), remote: Vec::new(), completions: Vec::new() }
    }
}

/// An answer or a notification from the services to the driver.
#[derive(Debug)]
pub enum Completion {
    /// Another node has gone on without this one.
    Missed(Arc<Missed>),
    /// From the session dict.
    Dict(DictAnswer),
    /// From a range of persistent sessions.
    Inbox(Asker, InboxAnswer),
    /// About an [`Insertion`].
    Insert(InsertAnswer),
    /// About retained messages.
    Retain(ReqId, RetainAnswer),
    /// A range has a message to publish.
    Due(DuePublish),
    /// `add_route` is done: from now on every publish on this node finds the route.
    RouteAdded {
        /// The request.
        req: ReqId,
        /// Refusal, if any; then there is no route.
        result: Result<(), PortError>,
    },
    /// The connection's inbox has a new leader. Answer with [`InboxRequest::Reattach`].
    InboxMoved {
        /// Connection on this shard.
        conn: ConnRef,
    },
    /// The node no longer leads a range, so messages in flight to it may miss the sessions of that range.
    LeaderLost {
        /// The node. It may be this one.
        node: NodeIdx,
        /// The range.
        range: RangeIdx,
    },
    /// A range is [in transfer](ClusterView::transfers). The driver calls `range_settled` when none of its
    /// messages is on the way there any more.
    SettleRange {
        /// The range.
        range: RangeIdx,
        /// Names this request.
        token: u64,
    },
    /// Sessions or routes of a tenant were loaded. The driver must make the tenant known to all shards.
    TenantFound {
        /// Its name.
        name: TenantName,
    },
    /// `stage` is done.
    BlobStaged {
        /// The request.
        req: ReqId,
    },
    /// `load_blob` is done.
    BlobLoaded {
        /// The request.
        req: ReqId,
        /// `None` if no node has the blob.
        bytes: Option<crate::blob::BlobBytes>,
    },
    /// Jobs for a worker on this shard.
    Jobs(crate::jobs::Handout),
    /// This connection must close, because it does not answer its jobs.
    WorkerHangs(Slot),
    /// Something an operator may want to know.
    Event(crate::event::Event),
}

/// One retained message with its publisher, whose permission is checked again before each delivery.
#[derive(Clone, Debug)]
pub struct RetainedMessage {
    /// The message.
    pub message: Arc<Message>,
    /// Who set it.
    pub publisher: Client,
}

wire!(
    /// A cursor for continuing a search for retained messages.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RetainedRest {
        /// The range that is next.
        pub range: RangeIdx,
        /// The first topic in that range that has not been visited.
        pub topic: Box<str>,
        /// Messages that may still be found, and their bytes; `u64::MAX` = no limit.
        pub within: (u64, u64),
    }
);

/// What the services must know of the broker around them.
pub struct Policy {
    /// The nonce of this process.
    pub nonce: u64,
    /// Decides whether a member of a shared group may get a message.
    pub authorizer: Arc<dyn Authorizer>,
    /// Whether a queue of the tenant with this name takes presence events.
    pub wants_presence: Box<dyn Fn(&str) -> bool>,
}
