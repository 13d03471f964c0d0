//! Messages to and from the owner of a route.

use super::Route;
use bifro_core::ports::PortError;

/// A message between the dist services of two shards.
#[derive(Debug)]
pub enum DistMessage {
    /// Adds a route to the receiver's section. Answered by `RouteAdded`. No limit applies to one that `is_admitted`.
    AddRoute { token: u32, route: Route, is_admitted: bool },
    /// All shards find the route, or it is refused.
    RouteAdded { token: u32, result: Result<(), PortError> },
    /// Removes a route from the receiver's section.
    RemoveRoute(Route),
    /// The client of a group member has connected or disconnected.
    Mark { route: Route, is_away: bool },
}
