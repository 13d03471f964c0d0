//! Routes from topic filters to receivers, and the match caches that must never contradict them.
//!
//! # How a publish after SUBACK always matches
//! There are three parties: the *partition* P that owns the routes of a topic, a *cache* C on each publishing shard,
//! and the requester that adds a route. Each pair communicates over an ordered channel.
//!
//! 1. P handles one request at a time. It answers *match* from its current routes, and marks C as interested.
//! 2. On *add*, P stores the route and asks every interested C to *forget* the topics that the filter matches. It
//!    answers when all have acknowledged. A filter whose first level is a wildcard is added to every partition, and all
//!    of them must answer.
//! 3. C removes those topics and acknowledges, in one step.
//!
//! Suppose a client on C's shard publishes to a matching topic after the SUBACK, and so after any acknowledgement from
//! C.
//! - *C has a cached answer.* If P sent it after storing the route, it includes the route. If P sent it before, C was
//!   marked as interested and received *forget* after that answer, because channels are ordered. So such an answer is
//!   no longer cached.
//! - *C is waiting for an answer* that an earlier publish requested. An answer sent before the route was stored would
//!   have reached C before C acknowledged, as above. So the awaited answer is sent after the route was stored.
//! - *C asks now.* P has stored the route already.
//!
//! Interest ends only with an acknowledgement that says so, which C sends only if it neither caches nor awaits any of
//! the tenant's topics in P. A later request reaches P after that acknowledgement and renews the interest. An earlier
//! request would still be awaited, so C would not have ended its interest. Hence P never drops a C that it has answered
//! since. The order of the channels makes version numbers unnecessary.
//!
//! Removing a route invalidates caches in the same way, but without acknowledgements.

mod cache;
mod partition;
mod routes;
#[cfg(test)]
mod tests;

pub use cache::{MatchCache, WaitingRequests};
pub use partition::{DistEffect, RoutePartition};

use alloc::boxed::Box;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::ports::GroupName;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};

/// What a route listens to: a filter without prefix, alone or as a member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RouteFilter {
    /// Filter without share prefix.
    pub filter: Box<str>,
    /// Group, if shared.
    pub group: Option<GroupName>,
}

impl RouteFilter {
    /// Parses a filter as the client sent it, after the session has validated it. A malformed shared filter is treated
    /// as a plain one.
    pub fn parse(full: &str) -> Self {
        let limits =
            TopicLimits { bytes_max: usize::MAX, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: usize::MAX };
        match ParsedFilter::parse(full, &limits) {
            Ok(ParsedFilter { group: Some((name, ordered)), filter, .. }) => {
                Self { filter: filter.into(), group: Some(GroupName { name: name.into(), ordered }) }
            }
            _ => Self { filter: full.into(), group: None },
        }
    }

    /// Builds it from a parsed filter and group.
    pub fn new(filter: &str, group: Option<&GroupName>) -> Self {
        Self { filter: filter.into(), group: group.cloned() }
    }
}

/// The first level, which determines the partition of a topic, and of a filter unless it [spans](spans_partitions) all
/// of them.
pub fn first_level(topic_or_filter: &str) -> &str {
    topic_or_filter.split_once('/').map_or(topic_or_filter, |(first, _)| first)
}

/// Whether topics with different first levels match the filter, so that every partition needs it.
pub fn spans_partitions(filter: &str) -> bool {
    filter == "#" || first_level(filter) == "+"
}
