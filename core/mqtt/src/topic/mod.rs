//! Topic names, topic filters and the two indexes that join them. Pure: no I/O, no clock, no recursion over levels.
//!
//! - [`name`]: what a well-formed topic name is, and the tenant's limits on it.
//! - [`filter`]: what a well-formed filter is, and the `$share` and `$oshare` prefixes.
//! - [`relation`]: does a filter match a name, cover or overlap another filter. The definition the indexes are tested
//!   against.
//! - [`template`]: topics and filters with a client's names in them.
//! - [`filter_index`]: filters → values, queried by topic name. For routes.
//! - [`topic_tree`]: topic names → values, queried by filter. For retained messages.
//!
//! **Levels.** Both kinds of string are split at every `/`; empty levels are levels, comparison is byte by byte,
//! nothing is normalised [MQTT-4.7.3-4] [MQTT5-4.7.3-4]. `+` is a wildcard only as a whole level, `#` only as the whole
//! last level; anywhere else they are ordinary characters to [`relation`] and to the indexes, which are therefore total
//! functions and agree on every input, well-formed or not. [`name`] and [`filter`] reject malformed input.

pub mod filter;
pub mod filter_index;
mod hash_trie;
pub mod name;
pub mod relation;
mod seek;
pub mod template;
#[cfg(test)]
mod tests;
pub mod topic_tree;
mod worker;

pub use filter::{ParsedFilter, check_filter, is_shared};
pub use filter_index::{FilterIndex, Root, Search, Shapes};
pub use name::{TopicError, TopicLimits, check_name};
pub use relation::{filter_covers, filter_matches, filters_overlap};
pub use topic_tree::TopicTree;
pub use worker::{WorkerFilter, checked_form, stored_form};

/// The beginning of the topics on which a broker reports about itself.
pub const SYS_PREFIX: &str = "$SYS/";

/// The level wildcard, as a whole level.
const PLUS: &str = "+";
/// The multi-level wildcard, as the whole last level.
const HASH: &str = "#";

/// Takes the first level off `rest`: the level, and what follows its separator, or none if it was the last level.
fn split_level(rest: &str) -> (&str, Option<&str>) {
    match rest.bytes().position(|byte| byte == b'/') {
        Some(end) => (&rest[..end], Some(&rest[end + 1..])),
        None => (rest, None),
    }
}

/// Whether the filter's first level is a wildcard, which `$` topics are hidden from [MQTT-4.7.2-1] [MQTT5-4.7.2-1].
fn starts_with_wildcard(filter: &str) -> bool {
    filter == HASH || split_level(filter).0 == PLUS
}
