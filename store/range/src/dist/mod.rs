//! Routes from topic filters to receivers, and the match caches that must never contradict them.
//!
//! # Where a route is
//! - A filter without wildcards is *owned* by the section of the whole filter.
//! - A filter with wildcards is owned by the section of its *prefix*, the levels before the first wildcard. If it
//!   begins with a wildcard, every section has it, and only the section of the topic answers for it. Else one
//!   lookup could find a new route in another section, and the next lookup miss it.
//! - If a filter is *crowded* with receivers, its owner hands further persistent sessions back to the shards that add
//!   them. The owner records these *overflow shards*, and names them in its answers.
//!
//! So a *lookup* asks the sections of the topic and of its prefixes, then any overflow shards, and merges the
//! answers. Many topics share a prefix such as `devices`, whose owner would take part in all their lookups. Therefore
//! an owner also sends a *summary* of the prefix: its few filters with their receivers, most often none. The cache
//! keeps the summary and uses it instead of asking again.
//!
//! # How a publish after SUBACK always matches
//! There are three parties: a *section* P, a *cache* C on each publishing shard, and the requester that adds a route.
//! Each pair communicates over an ordered channel. Call an answer or a summary a *part*.
//!
//! 1. P handles one request at a time. It makes parts from its current routes, and marks C as interested.
//! 2. On *add*, P stores the route and asks every interested C to *forget* the filter. It answers when all have
//!    acknowledged. If every section needs the route, all of them must answer. If the filter is crowded, the owner
//!    stores the overflow shard and the overflow shard stores the route. Both follow this step, and both must answer.
//! 3. In one step, C removes the topics that the filter matches and the summary of its prefix, marks the open lookups
//!    of those topics as *outdated*, and acknowledges.
//! 4. The result of an outdated lookup is not cached. It serves only the requests that joined before it was outdated.
//!    Later ones get the next lookup. So no request waits for more than two, however often the routes change.
//!
//! Suppose a client on C's shard publishes to a matching topic after the SUBACK. Every lookup of that topic uses a part
//! from the filter's owner, or from the topic's section if all have the route. It also uses a part from the overflow
//! shard, if the owner's part names one; a summary never stands for a prefix that has overflow shards. So the route is
//! missed only through an *old* part, which P made before it stored the route or the overflow shard. But then C was
//! marked as interested. It received *forget* after that part, because channels are ordered, and before the SUBACK,
//! which waited for its acknowledgement. At that moment, the old part was in one of three places:
//! - *In a cached topic.* The topic was removed.
//! - *Among the summaries.* It was removed, so no later lookup uses it.
//! - *In an open lookup* that awaited other parts. The lookup was outdated, so it serves no later publish and is not
//!   cached. A lookup with a single part ends when that part arrives, so it never needs this mark.
//!
//! Interest ends only with an acknowledgement that says so, which C sends only if it neither caches nor awaits any of
//! the tenant's topics. It gives up the tenant's summaries in the same step. A later question reaches P after that
//! acknowledgement and renews the interest. An earlier question would still be awaited, so C would not have ended its
//! interest. Hence P never drops a C that has one of its parts. The order of the channels makes version numbers
//! unnecessary.
//!
//! Removing a route invalidates caches in the same way, but without acknowledgements. It follows its addition on the
//! same channels: to the owner, and from there to the overflow shard. The owner counts the routes that it has handed to
//! a overflow shard, less those that the overflow shard has released, and so never forgets an overflow shard that still
//! has one.

mod cache;
mod lookup;
mod packed;
mod room;
mod routes;
mod section;
mod spread;
mod summaries;
#[cfg(test)]
mod tests;

pub use cache::MatchCache;
pub use lookup::{Answer, Progress, Question, Questions, WaitingRequests};
pub use packed::{BUCKETS, PackedRoute, RouteSet, difference, digest_of, records};
pub use section::{DistEffect, RouteSection};
pub use spread::Spread;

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
