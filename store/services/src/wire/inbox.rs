//! The frames that carry inbox requests and answers between nodes.
//!
//! Messages and clients inside them are [`bifro_range::record`]s. A message's expiry is by the sender's clock, so it
//! travels with the time of sending. All other durations count from when the request is executed.

#[cfg(test)]
pub(super) mod tests;

use super::Conn;
use super::parts::Queued;
use crate::inbox::{Caller, InboxAnswer, LeaderRequest, WireAnswer, WireRequest};
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use serde::{Deserialize, Serialize};

/// A message about an inbox. `shard` and `announcement` are always those of the [`Caller`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RemoteInbox {
    /// For the node that leads `range` in `term`.
    Request { shard: u16, range: u16, term: u64, announcement: u32, request: WireRequest },
    /// For the caller.
    Answer { shard: u16, announcement: u32, answer: WireAnswer },
    /// Messages for a connection of the receiver.
    Push { conn: Conn, announcement: u32, messages: Vec<Queued> },
}

/// A [`RemoteInbox`] that was read. Its range or shard may not exist here.
#[derive(Debug)]
pub(crate) enum Received {
    Request(LeaderRequest),
    Answer(Caller, InboxAnswer),
}

impl RemoteInbox {
    pub(crate) fn request(LeaderRequest { caller, range, term, request }: &LeaderRequest, now: Instant) -> Self {
        let (shard, announcement) = (caller.shard.0, caller.announcement);
        Self::Request { shard, range: range.0, term: *term, announcement, request: request.to_wire(now) }
    }

    /// Converts a message that `node` has sent for `tenant`. `None` if it is invalid.
    pub(crate) fn read(self, node: NodeIdx, tenant: Option<&TenantCtx>, now: Instant) -> Option<Received> {
        Some(match self {
            Self::Request { shard, range, term, announcement, request } => {
                let (caller, range) = (Caller { node, shard: ShardId(shard), announcement }, RangeIdx(range));
                let request = request.read(node, tenant, range, now)?;
                Received::Request(LeaderRequest { caller, range, term, request })
            }
            Self::Answer { shard, announcement, answer } => {
                Received::Answer(Caller { node: NodeIdx::HERE, shard: ShardId(shard), announcement }, answer.read(now)?)
            }
            Self::Push { conn, announcement, messages } => {
                let (conn, messages) = (conn.of(NodeIdx::HERE), Queued::read_all(messages, now)?);
                Received::Answer(Caller::of(conn, announcement), InboxAnswer::Push { conn, messages })
            }
        })
    }
}
