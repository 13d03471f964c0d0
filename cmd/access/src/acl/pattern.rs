//! How a rule's pattern relates to a topic or filter, for one client.
//!
//! `%c`, `%u` and `%t` stand for client id, user and tenant, and `${…}` also for a claim or a field of the certificate.
//! Clients choose these names, so a name that would change what the pattern means is never substituted: one that
//! contains `+`, `#` or `/`, an empty or missing one, and at the start of the pattern one that starts with `$`. An
//! allow with such a name matches nothing; a deny then covers everything below the level before the name.

use crate::auth::notes;
use crate::auth::terms::{Matching, ORDERED, Terms};
use bifro_core::client::ClientInfo;
use bifro_core::plugin::{Action, Effect, Manner, Rule};
use bifro_mqtt::topic::template::{is_plain, split_name};
use bifro_mqtt::topic::{filter_covers, filter_matches, filters_overlap};
use smallvec::SmallVec;

/// Longest substituted pattern that needs no allocation, in bytes.
const INLINE_BYTES: usize = 256;

type Buffer = SmallVec<u8, INLINE_BYTES>;

/// How a pattern relates to a topic or filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// Everything the filter matches, the pattern matches; for a topic name: the pattern matches it.
    Covers,
    /// They have topics in common.
    Overlaps,
    /// They have nothing in common.
    Disjoint,
}

/// How a rule's pattern relates to `topic` for `client`.
pub(super) fn relation(
    pattern: &str,
    effect: Effect,
    matching: Matching,
    client: &ClientInfo,
    topic: &str,
) -> Relation {
    let has_dollar = effect == Effect::Deny || matching == Matching::Dollar;
    if !pattern.contains(['%', '{']) {
        return compare(pattern, has_dollar, topic);
    }
    let mut buffer = Buffer::new();
    match substitute(pattern, effect, client, &mut buffer) {
        Some(pattern) => compare(pattern, has_dollar, topic),
        None => Relation::Disjoint,
    }
}

/// As [`relation`], for a rule with `eq`. A subscription that it allows also gets its messages.
pub(super) fn exact_relation(rule: &Rule, topic: &str, is_delivery: bool) -> Relation {
    if !rule.pattern.contains(['+', '#']) || is_delivery && rule.effect == Effect::Allow {
        compare(&rule.pattern, false, topic)
    } else if *rule.pattern == *topic {
        Relation::Covers
    } else {
        Relation::Disjoint
    }
}

/// Whether `manner` meets the terms of a rule with this effect.
pub(super) fn are_met(
    terms: Terms<'_>,
    effect: Effect,
    client: &ClientInfo,
    action: Action,
    manner: Manner<'_>,
) -> bool {
    let is_member = |wanted: &str| {
        let Some((name, is_ordered)) = manner.group else { return wanted.is_empty() };
        let pattern = if is_ordered && wanted != "+" { wanted.strip_prefix(ORDERED) } else { Some(wanted) };
        pattern.is_some_and(|it| relation(it, effect, Matching::Dollar, client, name) == Relation::Covers)
    };
    terms.qos.is_none_or(|list| list.contains(char::from(b'0' + manner.qos as u8)))
        && match action {
            Action::Publish => terms.retain.is_none_or(|retain| retain == manner.retain),
            Action::Subscribe => terms.group.is_none_or(is_member),
        }
}

/// With `has_dollar`, a leading wildcard also matches `$` topics.
pub(super) fn compare(pattern: &str, has_dollar: bool, topic: &str) -> Relation {
    let topic = if has_dollar && pattern.starts_with(['+', '#']) { topic.trim_start_matches('$') } else { topic };
    let is_filter = topic.contains(['+', '#']);
    if !is_filter {
        return if filter_matches(pattern, topic) { Relation::Covers } else { Relation::Disjoint };
    }
    if filter_covers(pattern, topic) {
        Relation::Covers
    } else if filters_overlap(pattern, topic) {
        Relation::Overlaps
    } else {
        Relation::Disjoint
    }
}

/// If `text` begins with a placeholder: its value, and the text after it.
fn placeholder<'a>(text: &'a str, client: &'a ClientInfo) -> Option<(&'a str, &'a str)> {
    name_in_rule(text, [&client.client_id, &client.user, &client.tenant]).or_else(|| {
        let (name, rest) = text.strip_prefix("${")?.split_once('}')?;
        notes::is_attribute(name).then(|| (notes::find(client, name).unwrap_or_default(), rest))
    })
}

/// In rules, `${tenant}` has always been literal text. As a placeholder, it would widen an existing `allow`.
fn name_in_rule<'a>(text: &'a str, names: [&'a str; 3]) -> Option<(&'a str, &'a str)> {
    split_name(text, names).filter(|_| !text.starts_with("${tenant}"))
}

/// Whether `${name}` is a placeholder.
pub(super) fn is_placeholder(name: &str) -> bool {
    name_in_rule(&format!("${{{name}}}"), [""; 3]).is_some() || notes::is_attribute(name)
}

/// The pattern with the client's names in it; none if the rule cannot apply to this client.
fn substitute<'b>(pattern: &str, effect: Effect, client: &ClientInfo, buffer: &'b mut Buffer) -> Option<&'b str> {
    let mut rest = pattern;
    while let Some(at) = rest.find(['%', '$']) {
        let Some((name, after)) = placeholder(&rest[at..], client) else {
            buffer.extend_from_slice_copy(&rest.as_bytes()[..=at]);
            rest = &rest[at + 1..];
            continue;
        };
        buffer.extend_from_slice_copy(&rest.as_bytes()[..at]);
        if !is_plain(name, buffer.is_empty()) {
            if effect == Effect::Allow {
                return None;
            }
            let level_start = buffer.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
            buffer.truncate(level_start);
            rest = "#";
            break;
        }
        buffer.extend_from_slice_copy(name.as_bytes());
        rest = after;
    }
    buffer.extend_from_slice_copy(rest.as_bytes());
    // Made of whole strings, cut at a slash: it is UTF-8.
    std::str::from_utf8(buffer).ok()
}
