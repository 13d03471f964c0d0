//! How requests and answers of the inbox are addressed, between shards and between nodes.

use super::backlogs::PageId;
use crate::blobs;
use crate::context::Context;
use crate::links::Peer;
use crate::wire::{Remote, is_filter};
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ReqId, ShardId};
use bifro_core::ports::{Asker, InboxAnswer, InboxRequest, InsertAnswer, Insertion, OpenLookup, Via};
use bifro_core::time::Instant;
use bifro_core::wire;
use bifro_range::ReplyTo;

/// A message between the inbox services of two shards.
#[derive(Debug)]
pub enum Envelope {
    /// A request to a range that is not replicated.
    Request { range: RangeIdx, req: ReqId, request: InboxRequest },
    /// An answer from a range that is not replicated.
    Answer(Asker, InboxAnswer),
    /// A request to the leader of a replicated range.
    ToLeader(Box<LeaderRequest>),
    /// A leader's answer. Goes to the caller's shard, or to the shard where the caller's link arrives.
    FromLeader(Box<LeaderAnswer>),
    /// The pushes of a page of a backlog have left their range. Stays on its shard.
    PagePushed(PageId),
    /// Asks for the receipt of that page. Goes to the shard where the peer's link arrives.
    PageSent { to: Peer, page: PageId },
    /// The receipt, for the shard of the range.
    PageReceived(PageId),
    /// Stores a message.
    Insert(ReqId, Insertion),
    /// For the driver that has inserted a message.
    InsertAnswer(InsertAnswer),
}

wire!(
    /// The shard that an answer goes to.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Caller {
        pub(crate) node: NodeIdx,
        pub(crate) shard: ShardId,
        /// The caller's number for the leader: [`Leader::announcement`](super::Leader::announcement).
        pub(crate) announcement: u32,
    }
);

impl Caller {
    pub(crate) const fn of(conn: ConnRef, announcement: u32) -> Self {
        Self { node: conn.node, shard: conn.shard, announcement }
    }

    pub(crate) const fn reply_to(self, req: ReqId) -> ReplyTo {
        ReplyTo { node: self.node, shard: self.shard, announcement: self.announcement, req }
    }
}

impl From<ReplyTo> for Caller {
    fn from(ReplyTo { node, shard, announcement, .. }: ReplyTo) -> Self {
        Self { node, shard, announcement }
    }
}

wire!(
    /// A request for the leader of one term. Any other receiver drops it.
    #[derive(Debug)]
    pub struct LeaderRequest {
        pub(crate) to: ReplyTo,
        pub(crate) range: RangeIdx,
        pub(crate) term: u64,
        pub(crate) request: InboxRequest,
    }
);

impl LeaderRequest {
    pub(super) fn send(self, cx: &mut Context, now: Instant, node: NodeIdx) {
        if node == NodeIdx::HERE {
            return cx.out.send_to_range(self.range, Envelope::ToLeader(Box::new(self)));
        }
        let tenant = match self.request {
            InboxRequest::Attach { tenant, .. } | InboxRequest::Discard { tenant, .. } => Some(tenant),
            _ => None,
        };
        cx.send_remote_at(now, Via::To(node), tenant, &Remote::InboxRequest(self));
    }

    /// Passes another node's request to the shard of its range. Returns false if it is invalid.
    pub(crate) fn receive(self, cx: &mut Context) -> bool {
        let is_valid = self.range.0 < cx.layout.ranges && self.is_valid();
        if is_valid {
            cx.out.send_to_range(self.range, Envelope::ToLeader(Box::new(self)));
        }
        is_valid
    }

    /// Checks what the types do not ensure, and what a table relies on.
    pub(crate) fn is_valid(&self) -> bool {
        match &self.request {
            InboxRequest::Subscribe { filter, .. } => is_filter(filter),
            InboxRequest::Detach { state, .. } => are_valid(&state.lookups),
            InboxRequest::Receive(origin) | InboxRequest::Release(origin) | InboxRequest::Give { origin, .. } => {
                origin.inbox.0 == self.range
            }
            _ => true,
        }
    }
}

wire!(
    /// The answer of a leader, with its address.
    #[derive(Debug)]
    pub struct LeaderAnswer {
        pub(crate) caller: Caller,
        pub(crate) asker: Asker,
        pub(crate) answer: InboxAnswer,
    }
);

impl LeaderAnswer {
    /// Replies over the link that carried the request. If that link has closed, the caller notices and retries.
    pub(super) fn send_back(self, cx: &mut Context, now: Instant) {
        let via = Via::From(self.caller.node, self.caller.shard);
        if let InboxAnswer::Push(messages) = &self.answer {
            messages.iter().for_each(|pushed| blobs::lend(cx, via, &pushed.message));
        }
        cx.send_remote_at(now, via, None, &Remote::InboxAnswer(self));
    }

    /// Passes another node's answer to the caller's shard. Returns false if it is invalid.
    pub(crate) fn receive(self, cx: &mut Context) -> bool {
        let is_valid = match &self.answer {
            _ if self.caller.shard.0 >= cx.layout.shards => false,
            InboxAnswer::Attached(Ok(attached)) => are_valid(&attached.lookups),
            _ => true,
        };
        if is_valid {
            cx.out.send(self.caller.shard, Envelope::FromLeader(Box::new(self)));
        }
        is_valid
    }
}

fn are_valid(lookups: &[OpenLookup]) -> bool {
    lookups.iter().all(|lookup| is_filter(&lookup.full))
}
