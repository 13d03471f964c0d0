//! How requests and answers of the inbox are addressed, between shards and between nodes. Nothing here depends on
//! which operations exist.

use super::backlogs::PageId;
use super::{InboxAnswer, InboxRequest, Insertion};
use crate::blobs;
use crate::context::Context;
use crate::links::Peer;
use crate::wire::{Received, Remote, RemoteInbox};
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::ports::{PortError, Via};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;

/// A message between the inbox services of two shards.
#[derive(Debug)]
pub enum Envelope {
    /// A request to a range that is not replicated.
    Request { range: RangeIdx, request: InboxRequest },
    /// An answer from a range that is not replicated.
    Answer(InboxAnswer),
    /// A request to the leader of a replicated range.
    ToLeader(Box<LeaderRequest>),
    /// A leader's answer. Goes to the caller's shard, or to the shard where the caller's link arrives.
    FromLeader { caller: Caller, answer: Box<InboxAnswer> },
    /// The pushes of a page of a backlog have left their range. Stays on its shard.
    PagePushed(PageId),
    /// Asks for the receipt of that page. Goes to the shard where the peer's link arrives.
    PageSent { to: Peer, page: PageId },
    /// The receipt, for the shard of the range.
    PageReceived(PageId),
    /// Stores a message. Answered by `Inserted`.
    Insert(Insertion),
    /// The message is stored, or refused.
    Inserted { req: ReqId, result: Result<(), PortError> },
    /// These insertions wait in a queue that moves.
    Progress { reqs: Vec<ReqId> },
    /// Comes just before `Inserted` if the publisher must wait for a slow subscriber.
    Behind { req: ReqId },
    /// These publishers need not wait any longer.
    CaughtUp { reqs: Vec<ReqId> },
}

/// The shard that an answer goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(crate) node: NodeIdx,
    pub(crate) shard: ShardId,
    /// The caller's number for the leader: [`Leader::announcement`](super::Leader::announcement).
    pub(crate) announcement: u32,
}

impl Caller {
    pub(crate) const fn of(conn: ConnRef, announcement: u32) -> Self {
        Self { node: conn.node, shard: conn.shard, announcement }
    }

    pub(super) const fn reply_to(self, req: ReqId) -> ReplyTo {
        ReplyTo { node: self.node, shard: self.shard, announcement: self.announcement, req }
    }
}

impl From<ReplyTo> for Caller {
    fn from(ReplyTo { node, shard, announcement, .. }: ReplyTo) -> Self {
        Self { node, shard, announcement }
    }
}

/// A request for the leader of one term. Any other receiver drops it.
#[derive(Debug)]
pub struct LeaderRequest {
    pub(crate) caller: Caller,
    pub(crate) range: RangeIdx,
    pub(crate) term: u64,
    pub(crate) request: InboxRequest,
}

impl LeaderRequest {
    pub(super) fn send(self, cx: &mut Context, now: Instant, node: NodeIdx) {
        if node == NodeIdx::HERE {
            cx.out.send_to_range(self.range, Envelope::ToLeader(Box::new(self)));
        } else {
            cx.send_remote(Via::To(node), self.request.tenant(), &Remote::Inbox(RemoteInbox::request(&self, now)));
        }
    }
}

/// Replies over the link that carried the request. If that link has closed, the caller notices and retries.
pub(super) fn answer_remote(cx: &mut Context, now: Instant, caller: Caller, answer: InboxAnswer) {
    let via = Via::From(caller.node, caller.shard);
    cx.send_remote(via, None, &Remote::Inbox(answer.to_wire(caller, now)));
    if let InboxAnswer::Push { messages, .. } = &answer {
        messages.iter().for_each(|pushed| blobs::lend(cx, via, &pushed.message));
    }
}

/// Passes a message from another node to the shard that it is for. Returns false if it is invalid.
pub(crate) fn receive_remote(
    cx: &mut Context,
    now: Instant,
    via: Via,
    tenant: Option<TenantIdx>,
    message: Remote,
) -> bool {
    match (via, message) {
        (_, Remote::Inbox(message)) => return receive_addressed(cx, now, via, tenant, message),
        (Via::To(_), Remote::PageSent { range, fetch }) => {
            cx.send_remote(via, None, &Remote::PageReceived { range, fetch });
        }
        (Via::From(..), Remote::PageReceived { range, fetch }) if range < cx.layout.ranges => {
            cx.out.send_to_range(RangeIdx(range), Envelope::PageReceived((RangeIdx(range), fetch)));
        }
        _ => return false,
    }
    true
}

fn receive_addressed(
    cx: &mut Context,
    now: Instant,
    via: Via,
    tenant: Option<TenantIdx>,
    message: RemoteInbox,
) -> bool {
    let node = via.node();
    let known = tenant.and_then(|tenant| cx.tenants.get(tenant));
    if known.is_none() && tenant.is_some() {
        return true;
    }
    match message.read(node, known.map(AsRef::as_ref), now) {
        Some(Received::Request(request)) if request.range.0 < cx.layout.ranges => request.send(cx, now, NodeIdx::HERE),
        Some(Received::Answer(caller, answer)) if caller.shard.0 < cx.layout.shards => {
            cx.out.send(caller.shard, Envelope::FromLeader { caller, answer: Box::new(answer) });
        }
        _ => return false,
    }
    true
}
