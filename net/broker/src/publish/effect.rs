//! What comes out of the [`Router`](super::Router), and what it reads from the rest of the shard.

use super::{Caller, Departure, NodeReply, NodeRequest, PeerMessage, PublishRef};
use bifro_core::blob::Blob;
use bifro_core::client::Version;
use bifro_core::event::Event as Report;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::{Message, MessageView};
use bifro_core::ports::{
    ClusterView, InboxRequest, Insertion, InternalState, LivePlaces, Matches, RetainRequest, StoredPublish,
};
use bifro_core::round::Standing;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_mqtt::session::{PublishToken, Published};
use std::rc::Rc;
use std::sync::Arc;

/// Something the router wants done.
#[derive(Debug)]
pub(crate) enum Effect<'a> {
    /// A QoS 1 or 2 message misses the subscribers of a filter on an absent node. None stands for any filter.
    Miss(NodeIdx, Option<(TenantIdx, u64)>),
    /// Deliver to this shard's subscribers at these places of the fan-out table.
    Deliver { tenant: TenantIdx, view: &'a MessageView<'a>, owned: Option<&'a Arc<Message>>, places: &'a LivePlaces },
    /// Deliver to the member of a shared group at this place of the fan-out table.
    DeliverToMember { tenant: TenantIdx, message: &'a Arc<Message>, place: Slot },
    /// Send [`Event::CaughtUp`](super::Event::CaughtUp) when this slow receiver has room again.
    WaitFor { receiver: Slot, publish: PublishRef },
    /// Answer a publisher on this shard.
    Answer { conn: Slot, token: PublishToken, outcome: Published },
    /// Answer an operator's publish.
    AnswerOperator(ReqId, Published),
    /// Close a connection whose session belongs to another connection now.
    CloseTakenOver(Slot),
    /// Close an MQTT 3 connection whose publish has failed.
    CloseUnanswered(Slot),
    /// An internal publish of a closed connection is over.
    InternalDone(Slot),
    /// The FIFO that a connection has waited for is empty.
    Resume(Slot),
    /// Detach a closed session from its inbox.
    Detach(Box<Departure>),
    /// Answers [`Event::SettleRange`](super::Event::SettleRange).
    RangeSettled(u64),
    /// Ask the services.
    Ask(ReqId, ServiceRequest<'a>),
    /// Send to the router of another shard.
    ToShard(ShardId, PeerMessage),
    /// Send to another node, which replies under the number. Number 0 asks for no reply.
    ToNode(NodeIdx, u64, NodeRequest<'a>),
    /// Reply to another node.
    Reply(Caller, NodeReply<'a>),
    /// Report an event to the operator.
    Report(&'a Report),
}

/// A request to the services; see [`bifro_core::ports`].
#[derive(Debug)]
pub(crate) enum ServiceRequest<'a> {
    /// Put the new blob of a message on the disks that will need it.
    Stage {
        message: &'a Message,
        matches: &'a Matches,
        is_retained: bool,
    },
    /// Load the blob of a forwarded message.
    LoadBlob {
        message: &'a Message,
        from: NodeIdx,
    },
    Retain(TenantIdx, RetainRequest),
    Insert(Insertion),
    Inbox(RangeIdx, InboxRequest),
    FinishInternal(StoredPublish),
    VacateInternal(StoredPublish),
    PauseInternal(StoredPublish),
}

/// A QoS 2 publish of a session with a durable inbox.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Qos2Publish {
    pub(crate) inbox: (RangeIdx, Slot),
    pub(crate) epoch: u64,
    pub(crate) packet_id: u16,
    /// The client may have sent it before: it has DUP set, or is among the first of a resumed session.
    pub(crate) is_repeated: bool,
    pub(crate) version: Version,
}

/// The link from this shard to a live node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkState {
    pub(crate) is_up: bool,
    /// Its queue takes no more messages.
    pub(crate) is_full: bool,
}

/// The rest of the shard. It must not call the router back from here.
pub(crate) trait Driver {
    /// Carries out an effect.
    fn apply(&mut self, effect: Effect<'_>);

    /// Reports an event in a tenant to the operator.
    fn report(&mut self, tenant: TenantIdx, report: Report) {
        let report = report.in_tenant(&self.tenant(tenant).name);
        self.apply(Effect::Report(&report));
    }

    /// The time of this turn.
    fn now(&self) -> Instant;

    /// An id greater than all that this shard has used.
    fn next_id(&mut self) -> ReqId;

    /// Name, settings and quota of a tenant.
    fn tenant(&self, tenant: TenantIdx) -> &TenantCtx;

    /// Whether the memory budget is used up for this tenant.
    fn is_memory_exhausted(&self, tenant: TenantIdx) -> bool;

    /// The cluster as the services see it.
    fn cluster(&self) -> ClusterView<'_>;

    /// The receivers of a topic.
    fn matches(&mut self, tenant: TenantIdx, topic: &str) -> Rc<Matches>;

    /// Copies a payload into a new blob, if that pays for these receivers.
    fn make_blob(&mut self, payload: &[u8], matches: &Matches, is_retained: bool) -> Option<Arc<Blob>>;

    /// The protocol version of a connection; `None` once its session has ended.
    fn connected(&self, conn: Slot) -> Option<Version>;

    /// Whether a connection only works off what it has sent, because it is broken or taken over.
    fn is_ending(&self, conn: Slot) -> bool;

    /// Whether the answer to this publish would be sent at once.
    fn answers_next(&self, conn: Slot, token: PublishToken) -> bool;

    /// Whether the client has resent this publish, and its tenant still has a full session or queue.
    fn would_be_refused_again(&self, conn: Slot, token: PublishToken) -> bool;

    /// The publish with this token, if it has QoS 2 and its session has a durable inbox.
    fn qos2_publish(&self, conn: Slot, token: PublishToken) -> Option<Qos2Publish>;

    /// See `RangeServices::internal_state`.
    fn internal_state(&self, internal: StoredPublish) -> InternalState;

    /// See `RangeServices::owns_inbox`.
    fn owns_inbox(&self, conn: Slot) -> bool;

    /// How ready the group member at this place of the fan-out table is for a message.
    fn standing(&self, tenant: TenantIdx, place: Slot, view: &MessageView<'_>) -> Standing;

    /// The receiver of the last delivery that its publisher must wait for, if any.
    fn slow_receiver(&self) -> Option<Slot>;

    /// The link to a node; `None` if the node is not alive.
    fn link(&self, node: NodeIdx) -> Option<LinkState>;

    /// The peer whose process has this nonce, if it is alive or in its grace.
    fn node_with(&self, nonce: u64) -> Option<NodeIdx>;

    /// See `RangeServices::followed_by`.
    fn followed_by(&self, caller: Caller) -> u64;
}
