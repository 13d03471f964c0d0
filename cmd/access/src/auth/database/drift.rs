//! Compares the rules that a client has logged in with to those that the database has now.

use crate::auth::notes;
use bifro_core::client::ClientInfo;
use bifro_core::message::QoS;
use bifro_core::plugin::{Action, Authorizer, Effect, Manner, Rule, Verdict};
use std::collections::{HashMap, HashSet};

/// How the database has changed since a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Drift {
    /// The client would get the same rights again.
    Same,
    /// It has lost no right, and may have gained some.
    Widened,
    /// It may have lost a right. These are its rules now.
    Narrowed(Box<[Rule]>),
    /// The database does not confirm the login, but may still have its user: with another password, or unusable rows.
    Unconfirmed,
    /// The database no longer has its user.
    Revoked,
}

impl Drift {
    pub(super) fn between(old: &[Rule], new: &[Rule]) -> Self {
        match (keeps_rights(old, new), keeps_rights(new, old)) {
            (true, true) => Self::Same,
            (true, false) => Self::Widened,
            (false, _) => Self::Narrowed(new.into()),
        }
    }

    /// Whether the database no longer confirms the password of the login.
    pub const fn ends_login(&self) -> bool {
        matches!(self, Self::Unconfirmed | Self::Revoked)
    }

    /// Whether the change leaves `client` its right to publish to `topic`, with each QoS and retain flag.
    pub fn spares(&self, acl: &dyn Authorizer, client: &ClientInfo, topic: &str) -> bool {
        let Self::Narrowed(rules) = self else { return !self.ends_login() };
        // The values of placeholders follow the receipt.
        let values = client.rules.iter().skip_while(|rule| notes::read(rule, notes::DATABASE).is_none());
        let (own, _) = notes::split_at_rows(&client.rules);
        let changed = ClientInfo { rules: own.iter().chain(rules).chain(values).cloned().collect(), ..client.clone() };
        let levels = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter();
        let mut manners = levels.flat_map(|qos| [false, true].map(|retain| Manner::message(qos, retain)));
        let permits = |client, manner| acl.permits(client, Action::Publish, topic, manner);
        acl.check(&changed, Action::Publish, topic) != Verdict::Denied
            && manners.all(|manner| permits(&changed, manner) || !permits(client, manner))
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
