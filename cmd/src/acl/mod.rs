//! Access rules: who may publish and subscribe where. Checks run on the shards, from memory and without blocking. They
//! allocate only for topics longer than a few hundred bytes.
//!
//! A client's own rules (from its token or the HTTP service) are checked first, then the file's. The first rule that
//! applies decides. If there are rules but none applies, access is denied. With no rules and no file, it is allowed.
//!
//! **Subscriptions.** A rule applies to a filter that its pattern covers as a whole. A deny that merely overlaps it
//! gives [`Verdict::Partly`], and each delivery is then checked by its topic name. An allow that merely overlaps turns
//! a denial into [`Verdict::Beyond`].
//!
//! **Fail closed.** An allow follows MQTT's matching: a leading wildcard does not match topics that start with `$`. In
//! a deny, `#` matches everything. A name that is unsafe to substitute disables an allow and widens a deny; see
//! `pattern`.

mod doubts;
mod file;
mod index;
mod pattern;
#[cfg(test)]
mod tests;

use self::file::RuleFile;
use self::pattern::{Relation, relation};
use crate::auth::LoadError;
use bifro_core::client::ClientInfo;
use bifro_core::plugin::{Action, Authorizer, Effect, Rule, Verdict};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// `[acl]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AclConfig {
    /// The file with access rules; at most 16 MiB and 100,000 rules. Default: none, clients without rules of their own
    /// may do everything. A file without rules denies everything.
    pub file: Option<PathBuf>,
}

impl AclConfig {
    /// Makes a relative path relative to `base`, the directory of the configuration file.
    pub fn resolve_paths(&mut self, base: &Path) {
        if let Some(path) = &mut self.file {
            *path = base.join(&*path);
        }
    }
}

/// The loaded access rules. They are immutable, so shards share them without a lock. A reload creates a new value.
#[derive(Debug, Default)]
pub struct AclAuthorizer {
    file: Option<RuleFile>,
    path: PathBuf,
}

impl AclAuthorizer {
    /// Loads the file, if there is one.
    ///
    /// # Errors
    /// [`LoadError`], with file and line; the caller keeps the authorizer it has, or does not start.
    pub fn load(config: &AclConfig) -> Result<Self, LoadError> {
        let path = config.file.clone().unwrap_or_default();
        Ok(Self { file: config.file.as_deref().map(RuleFile::load).transpose()?, path })
    }

    /// Which rule decides on a topic that [`Authorizer::check`] has refused, for operators. Takes as long as the check.
    pub fn explain(&self, client: &ClientInfo, action: Action, topic: &str) -> Option<String> {
        let mut check = Check { client, action, topic, partly: false, reaches: false };
        if let Some(rule) = client.rules.iter().find(|rule| check.evaluate(rule).is_some()) {
            return Some(format!(
                "the client's own rule for {:?}, from its token or authentication service",
                rule.pattern
            ));
        }
        let Some(file) = &self.file else {
            let reason = "the client's own rules, from its token or authentication service, do not allow it";
            return (!client.rules.is_empty()).then(|| reason.to_owned());
        };
        let path = self.path.display();
        let covers = |rule: &Rule| check.relation_to(rule) == Relation::Covers;
        Some(match file.first_covering(client, topic, covers) {
            Some((place, _)) => format!("{path}:{}", file.line_of(place)),
            None => format!("{path}: no rule allows it"),
        })
    }

    /// Reads a file only to see whether it could be used.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub fn check_file(path: &Path) -> Result<(), LoadError> {
        RuleFile::load(path).map(drop)
    }
}

impl Authorizer for AclAuthorizer {
    fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Verdict {
        let mut check = Check { client, action, topic, partly: false, reaches: false };
        for rule in &client.rules {
            if let Some(verdict) = check.evaluate(rule) {
                return verdict;
            }
        }
        let Some(file) = &self.file else {
            return if client.rules.is_empty() { Verdict::Allowed } else { check.refused() };
        };
        // The result equals that of evaluating the file's rules in order.
        let covers = |rule: &Rule| check.relation_to(rule) == Relation::Covers;
        let found = file.first_covering(client, topic, covers);
        let (end, allows) = found.map_or((u32::MAX, false), |(place, rule)| (place, rule.effect == Effect::Allow));
        // Earlier rules may have the opposite effect on a part of the filter.
        let other = if allows { Effect::Deny } else { Effect::Allow };
        let overlaps = |rule: &Rule| check.relation_to(rule) == Relation::Overlaps;
        let in_part = topic.contains(['+', '#']) && file.has_overlapping(client, topic, end, other, overlaps);
        check.partly |= in_part && allows;
        check.reaches |= in_part && !allows;
        match (allows, check.partly) {
            (true, true) => Verdict::Partly,
            (true, false) => Verdict::Allowed,
            (false, _) => check.refused(),
        }
    }
}

/// The state of one permission check.
struct Check<'a> {
    client: &'a ClientInfo,
    action: Action,
    topic: &'a str,
    /// A deny overlapped the filter.
    partly: bool,
    /// An allow overlapped the filter.
    reaches: bool,
}

impl Check<'_> {
    /// The verdict if the whole filter, or topic, is not permitted.
    const fn refused(&self) -> Verdict {
        if self.reaches { Verdict::Beyond } else { Verdict::Denied }
    }

    /// How `rule` relates to the checked action and topic.
    fn relation_to(&self, rule: &Rule) -> Relation {
        if rule.action.is_some_and(|action| action != self.action) {
            return Relation::Disjoint;
        }
        relation(rule, self.client, self.topic)
    }

    /// The verdict, if `rule` decides.
    fn evaluate(&mut self, rule: &Rule) -> Option<Verdict> {
        match (self.relation_to(rule), rule.effect) {
            (Relation::Covers, Effect::Deny) => Some(self.refused()),
            (Relation::Covers, Effect::Allow) if self.partly => Some(Verdict::Partly),
            (Relation::Covers, Effect::Allow) => Some(Verdict::Allowed),
            (Relation::Overlaps, Effect::Deny) => {
                self.partly = true;
                None
            }
            (Relation::Overlaps, Effect::Allow) => {
                self.reaches = true;
                None
            }
            (Relation::Disjoint, _) => None,
        }
    }
}
