//! Keeps release 0.3 from reading a client's own rules as wider rights.
//!
//! Such a node reads the rules of a login on another node only to check a will or the publisher of a retained message.
//! It ignores notes, and takes `${…}` literally.

use super::notes;
use super::terms::{Matching, Terms};
use bifro_core::plugin::{Action, Effect, Rule};

/// If 0.3 would misread `next`, appends a deny at which only that release stops.
pub(super) fn guard(rules: &mut Vec<Rule>, next: &Rule, terms: Terms<'_>) {
    let is_misread = match next.effect {
        _ if next.action == Some(Action::Subscribe) => false,
        _ if terms.matching == Matching::Exact && next.pattern.contains('%') => true,
        Effect::Allow => terms.limit(Action::Publish),
        Effect::Deny => notes::attributes(next).next().is_some(),
    };
    if is_misread && rules.iter().all(|rule| notes::read(rule, notes::OLDER).is_none()) {
        rules.push(notes::note(notes::OLDER, ""));
        rules.push(Rule { effect: Effect::Deny, action: Some(Action::Publish), pattern: "#".into() });
    }
}
