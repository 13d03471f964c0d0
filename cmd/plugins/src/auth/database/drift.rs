//! Compares the rules that a client has logged in with to those that the database has now.

use crate::auth::notes;
use bifro_core::plugin::{Effect, Rule};
use std::collections::{HashMap, HashSet};

/// How the database has changed since a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drift {
    /// The client would get the same rights again.
    Same,
    /// It has lost no right, and may have gained some.
    Widened,
    /// It may have lost a right, or its password.
    Revoked,
}

impl Drift {
    pub(super) fn between(old: &[Rule], new: &[Rule]) -> Self {
        match (keeps_rights(old, new), keeps_rights(new, old)) {
            (true, true) => Self::Same,
            (true, false) => Self::Widened,
            (false, _) => Self::Revoked,
        }
    }
}

/// True if each `allow` is still there, no `deny` is new, and none has overtaken an `allow`.
fn keeps_rights(old: &[Rule], new: &[Rule]) -> bool {
    let mut places = HashMap::new();
    for (place, permission) in notes::permissions(old).enumerate() {
        places.entry(permission).or_insert(place);
    }
    let mut missing: HashSet<_> = notes::permissions(old).filter(|(rule, _)| rule.effect == Effect::Allow).collect();
    let mut last_deny = 0;
    for permission in notes::permissions(new) {
        match (permission.0.effect, places.get(&permission)) {
            (Effect::Deny, None) => return false,
            (Effect::Deny, Some(&place)) => last_deny = last_deny.max(place),
            (Effect::Allow, Some(&place)) if place >= last_deny => _ = missing.remove(&permission),
            (Effect::Allow, _) => {}
        }
    }
    missing.is_empty() && (notes::restricts(old) || !notes::restricts(new))
}
