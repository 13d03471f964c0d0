//! Messages about routes: to and from the shard that owns a route, and between nodes.

use super::Digest;
use crate::absences::Report;
use bifro_core::ports::PortError;
use bifro_core::wire;
use bifro_range::dist::{Route, RouteFilter};
use std::sync::Arc;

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

wire!(
    /// What a shard tells another node about its own routes.
    #[derive(Debug)]
    pub(crate) enum FromExporter {
        /// The sender has a route. `nth` numbers the members of a group. With `token`, it is answered by `Added`.
        Add { token: Option<u32>, route: Arc<RouteFilter>, nth: u32 },
        /// The sender no longer has the route.
        Remove { route: Arc<RouteFilter>, nth: u32 },
        /// The sender's buckets of routes that are not empty, and the seed of their hashes. It precedes all routes.
        RouteDigests { seed: u64, digests: Vec<(u16, Digest)> },
        /// Some routes of the buckets that `FetchRoutes` has named, each with its `nth`.
        Routes { routes: Vec<(Arc<RouteFilter>, u32)> },
        /// Ends the answer to `FetchRoutes`.
        RoutesSynced,
        /// Grants the lease that was requested at `at`.
        LeaseGranted { at: u64 },
        /// What the sender has done without the receiver's node. Answered by `MissedNoted`.
        Missed(Report),
    }
);

wire!(
    /// What that node says in return.
    #[derive(Debug)]
    pub(crate) enum FromImporter {
        /// From now on, every publish on the sender's node finds the route.
        Added { token: u32 },
        /// Asks for the routes of these buckets, and says whether an earlier link has brought all routes.
        FetchRoutes { buckets: Vec<u16>, was_complete: bool },
        /// The sender has all routes.
        RoutesCopied,
        /// Asks for a lease on the receiver's routes. `at` is the sender's time, in microseconds.
        RenewLease { at: u64 },
        /// All shards of the sender's node get the report.
        MissedNoted,
    }
);
