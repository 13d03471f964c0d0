//! Messages between the route partitions and match caches of a node.

use super::Route;
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_core::ports::{Matches, PortError};
use bifro_range::dist::RouteFilter;
use std::sync::Arc;

/// A message between the dist services of two shards.
#[derive(Debug)]
pub enum DistMessage {
    /// Adds a route to the receiver's partition. Answered by `RouteAdded`.
    AddRoute { token: u32, route: Route },
    /// The partition has the route and no cache contradicts it, or the route is refused.
    RouteAdded { token: u32, result: Result<(), PortError> },
    /// Removes a route from the receiver's partition.
    RemoveRoute(Route),
    /// The client of a group member has connected or disconnected.
    Mark { route: Route, is_away: bool },
    /// Invalidates cached matches of the sender's partition. With `ack`, it is answered by `Forgotten`.
    Forget { tenant: TenantIdx, route: Arc<RouteFilter>, ack: Option<u32> },
    /// The cache is invalidated. It is `interested` if it has or awaits other topics of this tenant and partition.
    Forgotten { tenant: TenantIdx, ack: u32, interested: bool },
    /// Requests the receivers of a topic. Answered by `TopicMatched`.
    MatchTopic { tenant: TenantIdx, topic: Arc<str> },
    /// The receivers of a topic.
    TopicMatched { tenant: TenantIdx, topic: Arc<str>, matches: Box<Matches> },
    /// Asks for the members of a group. Answered by `GroupMatched`.
    MatchGroup { req: ReqId, tenant: TenantIdx, route: Arc<RouteFilter> },
    /// The group, or nothing if it has no members.
    GroupMatched { req: ReqId, matches: Box<Matches> },
}
