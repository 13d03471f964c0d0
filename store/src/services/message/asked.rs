//! What is asked of a range's leader, and how answers find their way back.

use super::Inbox;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, TenantIdx};

/// What is asked of a range's leader.
#[derive(Debug)]
pub struct Asked {
    /// Node that asks.
    pub node: NodeIdx,
    /// Its shard.
    pub shard: ShardId,
    /// Term in which it takes this node for the leader.
    pub term: u64,
    /// How it counts this leader.
    pub announcement: u32,
    /// A request.
    pub request: Inbox,
}

/// How an asker numbers what it asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AskedAs {
    /// As a request of its driver's.
    Req(ReqId),
    /// As an attach of its own that waits for all ranges.
    Token(u32),
}

impl Inbox {
    /// The range that is asked; none if this is no request.
    pub const fn range(&self) -> Option<RangeIdx> {
        match self {
            Self::Attach { range, .. }
            | Self::Discard { range, .. }
            | Self::Reattach { range, .. }
            | Self::Detach { range, .. }
            | Self::Subscribe { range, .. }
            | Self::Unsubscribe { range, .. }
            | Self::Insert { range, .. }
            | Self::Step { range, .. }
            | Self::Settle { range, .. }
            | Self::Commit { range, .. } => Some(*range),
            Self::Attached { .. }
            | Self::Detached { .. }
            | Self::Subscribed { .. }
            | Self::Unsubscribed { .. }
            | Self::Inserted { .. }
            | Self::Behind { .. }
            | Self::CaughtUp { .. }
            | Self::Done { .. }
            | Self::Found { .. }
            | Self::Settled { .. }
            | Self::Push { .. }
            | Self::Lost { .. }
            | Self::Answer { .. } => None,
        }
    }

    /// The tenant, where it is not clear from what the range knows.
    pub const fn tenant(&self) -> Option<TenantIdx> {
        match self {
            Self::Attach { tenant, .. } | Self::Discard { tenant, .. } => Some(*tenant),
            _ => None,
        }
    }

    /// How the asker numbers the request; none if it is not answered.
    pub const fn asked_as(&self) -> Option<AskedAs> {
        match self {
            Self::Attach { req, .. }
            | Self::Discard { req, .. }
            | Self::Detach { req, .. }
            | Self::Subscribe { req, .. }
            | Self::Unsubscribe { req, .. }
            | Self::Insert { req, .. }
            | Self::Step { req, .. } => Some(AskedAs::Req(*req)),
            Self::Settle { token, .. } => Some(AskedAs::Token(*token)),
            _ => None,
        }
    }
}
