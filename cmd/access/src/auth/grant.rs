//! Permissions that come with credentials, as tokens and the HTTP service write them.

use super::notes;
use super::terms::{Matching, Terms};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_mqtt::topic::{TopicLimits, check_filter};

/// Maximum permissions per client. They are scanned for each topic that is not in the client's cache.
pub(super) const PERMISSIONS_MAX: usize = 1_000;

pub(super) const TOO_MANY: &str = "lists more permissions than a client may have";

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
    let is_exact = terms.matching == Matching::Exact;
    let pattern = if is_exact { pattern } else { &pattern.replace("${clientid}", "%c").replace("${username}", "%u") };
    if effect == Effect::Deny && !is_exact && !notes::placeholders(pattern).all(notes::is_attribute) {
        return Err("a deny rule has an unknown placeholder; use ${clientid}, ${username}, ${claim.…} or ${cert_…}");
    }
    if rules.len() >= PERMISSIONS_MAX && notes::permissions(rules).count() >= PERMISSIONS_MAX {
        return Err(TOO_MANY);
    }
    if check_filter(pattern, &TopicLimits::HARD).is_err() {
        return Err("a permission's topic is not a valid topic filter");
    }
    rules.extend(notes::of_terms(terms));
    rules.push(Rule { effect, action, pattern: pattern.into() });
    Ok(())
}

/// Appends a rule that denies everything else, so the ACL file is not consulted. An empty list denies everything.
pub(super) fn close_rules(rules: &mut Vec<Rule>) {
    rules.push(Rule { effect: Effect::Deny, action: None, pattern: "#".into() });
}
