//! Messages between the route sections and match caches of a node.

use super::Route;
use bifro_core::ids::TenantIdx;
use bifro_core::ports::PortError;
use bifro_range::dist::{Answer, Question, RouteFilter};
use std::sync::Arc;

/// A message between the dist services of two shards.
#[derive(Debug)]
pub enum DistMessage {
    /// Adds a route to the receiver's section. Answered by `RouteAdded`. No limit applies to one that `is_admitted`.
    AddRoute { token: u32, route: Route, is_admitted: bool },
    /// The section has the route and no cache contradicts it, or the route is refused.
    RouteAdded { token: u32, result: Result<(), PortError> },
    /// Removes a route from the receiver's section.
    RemoveRoute(Route),
    /// The filter is crowded, so the shard that adds the route keeps it. The owner's `RouteAdded` follows.
    KeepRoute { token: u32, route: Route },
    /// Passes a `RemoveRoute` back to the shard that may keep the route.
    RemoveKept(Route),
    /// Tells the owner that one `KeepRoute` no longer counts: its route is removed, or was there already.
    Released { tenant: TenantIdx, route: Arc<RouteFilter> },
    /// The client of a group member has connected or disconnected.
    Mark { route: Route, is_away: bool },
    /// Invalidates the cached matches of a filter. With `ack`, it is answered by `Forgotten`.
    Forget { tenant: TenantIdx, route: Arc<RouteFilter>, ack: Option<u32> },
    /// The cache is invalidated. It is `interested` if it has or awaits other topics of this tenant.
    Forgotten { tenant: TenantIdx, ack: u32, interested: bool },
    /// Requests a section's receivers of a topic. Answered by `TopicMatched`.
    MatchTopic { tenant: TenantIdx, question: Question },
    /// That section's receivers.
    TopicMatched { tenant: TenantIdx, answer: Box<Answer> },
}
