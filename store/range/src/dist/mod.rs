//! Routes from topic filters to receivers.
//!
//! Each route is in one *section*, which the hash of its tenant and its filter's prefix chooses. A search of the
//! [index](bifro_mqtt::topic::filter_index) finds the filters of a topic, and the cache merges their receivers.

mod cache;
mod packed;
mod routes;
mod section;
#[cfg(test)]
mod tests;

pub use cache::MatchCache;
pub use packed::{BUCKETS, PackedRoute, RouteSet, difference, digest_of, records};
pub use routes::{FilterRoutes, Peers};
pub use section::{RouteSection, Routes};

use alloc::boxed::Box;
use alloc::sync::Arc;
use bifro_core::ids::TenantIdx;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::ports::{GroupName, Receiver};
use bifro_core::wire;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};

/// Memory of a route in its section and at its receiver, without the filter.
const ROUTE_BYTES: usize = 300;
/// Copies of the filter that a route keeps in memory.
const FILTER_COPIES: usize = 4;

/// One receiver of one filter.
#[derive(Clone, Debug)]
pub struct Route {
    /// Whose filter it is.
    pub tenant: TenantIdx,
    /// The filter and its group.
    pub filter: Arc<RouteFilter>,
    /// Who gets the messages.
    pub receiver: Receiver,
}

impl Route {
    /// The memory that it needs.
    pub fn bytes(&self) -> u64 {
        (ROUTE_BYTES + FILTER_COPIES * self.filter.filter.len()) as u64
    }
}

wire!(
    /// What a route listens to: a filter without prefix, alone or as a member of a group.
    #[derive(Clone, Debug, PartialEq, Eq, Hash)]
    pub struct RouteFilter {
        /// Filter without share prefix.
        pub filter: Box<str>,
        /// Group, if shared.
        pub group: Option<GroupName>,
    }
);

impl RouteFilter {
    /// Parses a filter as the client sent it, after the session has validated it. A malformed shared filter is treated
    /// as a plain one.
    pub fn parse(full: &str) -> Self {
        let limits =
            TopicLimits { bytes_max: usize::MAX, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: usize::MAX };
        match ParsedFilter::parse(full, &limits) {
            Ok(ParsedFilter { group: group @ Some(_), filter, .. }) => Self::from_parts(filter, group),
            _ => Self::from_parts(full, None),
        }
    }

    /// Builds it from a filter without prefix, and the name of its group with whether that is ordered.
    pub fn from_parts(filter: &str, group: Option<(&str, bool)>) -> Self {
        Self { filter: filter.into(), group: group.map(|(name, ordered)| GroupName { name: name.into(), ordered }) }
    }

    /// Builds it from a parsed filter and group.
    pub fn new(filter: &str, group: Option<&GroupName>) -> Self {
        Self { filter: filter.into(), group: group.cloned() }
    }
}
