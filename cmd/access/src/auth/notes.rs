//! What a client keeps from its login besides its rules, such as the values of placeholders.
//!
//! Rules are checked again long after a login, on any node: for wills, retained messages and offline sessions. So a
//! note has the form of a rule, and is stored and sent with the rules. Its pattern is `\0NAME\0VALUE`. No topic
//! contains U+0000, so a note matches nothing, and nobody can write one as a permission.

use super::certificate;
use super::chain::Call;
use super::terms::{Matching, Terms};
use bifro_core::client::ClientInfo;
use bifro_core::credentials::Proof;
use bifro_core::plugin::{Action, Attributes, Effect, Grant, Rule};
use std::sync::Arc;

/// These, and the words of [`Matching`], are the [`Terms`] of the next rule.
const GROUP: &str = "group";
const QOS: &str = "qos";
const RETAIN: &str = "retain";
/// The next rule does not count. Release 0.4 writes such rules for 0.3, also into stored sessions.
const OLDER: &str = "older";
/// What no rule allows is denied, even if the client has no rules.
pub(crate) const CLOSED: &str = "closed";
/// The token is from an issuer that may belong to a customer.
pub(crate) const TENANTS_ISSUER: &str = "issuer";
/// What the database was asked, and a digest of its answer.
pub const DATABASE: &str = "database";
/// The rules from here on are the database's, although the login is not. The value is its date, in milliseconds.
pub(crate) const ROWS: &str = "rows";
/// The fingerprints of a session's login. Only backups have this note.
pub const CREDENTIALS: &str = "credentials";
/// The settings that the login rests on: see [`super::grounds`].
pub(crate) const GROUNDS: &str = "grounds";
/// How the placeholders for claims begin.
pub(crate) const CLAIM: &str = "claim.";

/// Whether `${name}` stands for a claim, or for a field of the certificate.
pub(crate) fn is_attribute(name: &str) -> bool {
    name.starts_with(CLAIM) || certificate::FIELDS.contains(&name)
}

/// The names of all `${name}` in a pattern.
pub(crate) fn placeholders(pattern: &str) -> impl Iterator<Item = &str> {
    pattern.split("${").skip(1).map(|rest| rest.split_once('}').map_or("", |(name, _)| name))
}

/// The claims and the fields of the certificate that a rule names.
pub(crate) fn attributes(rule: &Rule) -> impl Iterator<Item = &str> {
    placeholders(&rule.pattern).filter(|name| is_attribute(name))
}

pub fn note(name: &str, value: &str) -> Rule {
    Rule { effect: Effect::Deny, action: Some(Action::Publish), pattern: format!("\0{name}\0{value}").into() }
}

/// The value, if `rule` is a note with this name.
pub fn read<'a>(rule: &'a Rule, name: &str) -> Option<&'a str> {
    rule.pattern.strip_prefix('\0')?.strip_prefix(name)?.strip_prefix('\0')
}

pub fn find<'a>(client: &'a ClientInfo, name: &str) -> Option<&'a str> {
    client.rules.iter().rev().find_map(|rule| read(rule, name))
}

/// When a client has got its rules from the database, in milliseconds.
pub fn database_date(client: &ClientInfo) -> Option<u64> {
    match client.credentials.proof {
        Proof::Database(date) => Some(date.to_bits()),
        _ => find(client, ROWS)?.parse().ok(),
    }
}

/// Splits behind [`ROWS`]. Without that note, the first part is empty.
pub(super) fn split_at_rows(rules: &[Rule]) -> (&[Rule], &[Rule]) {
    rules.split_at(rules.iter().position(|rule| read(rule, ROWS).is_some()).map_or(0, |at| at + 1))
}

/// The notes that stand before a rule with these terms.
pub(super) fn of_terms(terms: Terms<'_>) -> impl Iterator<Item = Rule> {
    let notes = [
        terms.matching.word().map(|word| note(word, "")),
        terms.group.map(|group| note(GROUP, group)),
        terms.qos.map(|qos| note(QOS, qos)),
        terms.retain.map(|retain| note(RETAIN, &retain.to_string())),
    ];
    notes.into_iter().flatten()
}

/// The rules that are not notes, each with its terms.
pub fn permissions(rules: &[Rule]) -> impl Iterator<Item = (&Rule, Terms<'_>)> {
    let mut rules = rules.iter();
    std::iter::from_fn(move || {
        let mut terms = Terms::default();
        loop {
            let rule = rules.next()?;
            let Some(note) = rule.pattern.strip_prefix('\0') else { return Some((rule, terms)) };
            match note.split_once('\0').unwrap_or_default() {
                (GROUP, group) => terms.group = Some(group),
                (QOS, qos) => terms.qos = Some(qos),
                (RETAIN, retain) => terms.retain = retain.parse().ok(),
                (OLDER, _) => _ = rules.next(),
                (name, _) => terms.matching = Matching::named(name).unwrap_or(terms.matching),
            }
        }
    })
}

/// Whether a client with these rules is denied what no rule allows.
pub(crate) fn restricts(rules: &[Rule]) -> bool {
    permissions(rules).next().is_some() || rules.iter().any(|rule| read(rule, CLOSED).is_some())
}

/// Lets rules name the fields of the client's certificate, whichever provider has admitted the client.
pub(super) fn add_certificate(call: &Arc<Call>, grant: &mut Grant) {
    if call.request.certificate.is_some() || call.request.enhanced.is_some() {
        grant.attributes.push(call.clone());
    }
}

impl Attributes for Call {
    fn value(&self, name: &str) -> Option<String> {
        match self.request.enhanced.as_ref().and_then(|enhanced| enhanced.reauthenticates.as_ref()) {
            _ if !certificate::FIELDS.contains(&name) => None,
            Some(before) => find(before, name).map(str::to_owned),
            None => certificate::field(&self.request, name),
        }
    }
}
