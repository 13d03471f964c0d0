//! Permissions that come with credentials, as tokens and the HTTP service write them.

use super::notes;
use super::terms::{Matching, Terms};
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_mqtt::topic::{TopicLimits, check_filter};

/// Maximum permissions per client. They are scanned for each topic that is not in the client's cache.
pub(super) const PERMISSIONS_MAX: usize = 1_000;

pub(super) const TOO_MANY: &str = "lists more permissions than a client may have";

/// Longest pattern, in bytes: that of a topic filter [MQTT5-4.7.3-3].
const PATTERN_BYTES_MAX: usize = 65_535;

/// The limits of the matchers. A tenant's own limits apply to the topics that are checked.
pub const PATTERN_LIMITS: TopicLimits =
    TopicLimits { bytes_max: PATTERN_BYTES_MAX, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: PATTERN_BYTES_MAX };

/// Adds a permission. EMQX's placeholders `${clientid}` and `${username}` mean what `%c` and `%u` do.
///
/// # Errors
/// If the list is full or the pattern is not a topic filter; the whole list is then invalid. Also if a `deny` has an
/// unknown placeholder, since it would deny less than intended. An `allow` with one allows nothing.
pub(super) fn push_rule(
    rules: &mut Vec<Rule>,
    effect: Effect,
    action: Option<Action>,
    terms: Terms<'_>,
    pattern: &str,
) -> Result<(), &'static str> {
    if terms.matching == Matching::Exact {
        return push(rules, Rule { effect, action, pattern: pattern.into() }, terms);
    }
    let pattern = pattern.replace("${clientid}", "%c").replace("${username}", "%u");
    if effect == Effect::Deny && !notes::placeholders(&pattern).all(notes::is_attribute) {
        return Err("a deny rule has an unknown placeholder; use ${clientid}, ${username}, ${claim.…} or ${cert_…}");
    }
    push(rules, Rule { effect, action, pattern: pattern.into() }, terms)
}

fn push(rules: &mut Vec<Rule>, rule: Rule, terms: Terms<'_>) -> Result<(), &'static str> {
    if rules.len() >= PERMISSIONS_MAX && notes::permissions(rules).count() >= PERMISSIONS_MAX {
        return Err(TOO_MANY);
    }
    if check_filter(&rule.pattern, &PATTERN_LIMITS).is_err() {
        return Err("a permission's topic is not a valid topic filter");
    }
    rules.extend(notes::of_terms(terms));
    rules.push(rule);
    Ok(())
}

/// Appends a rule that denies everything else, so the ACL file is not consulted. An empty list denies everything.
pub(super) fn close_rules(rules: &mut Vec<Rule>) {
    rules.push(Rule { effect: Effect::Deny, action: None, pattern: "#".into() });
}
