//! Translates a mosquitto ACL file into first-match rules.
//!
//! mosquitto checks the user's `topic deny` lines, the user's other `topic` lines, `pattern deny` lines and then the
//! other patterns. `topic` lines before the first `user` line apply to anonymous clients only.

use super::conf::split_word;
use super::report::{Location, Report, read_lines};
use bifro_access::acl::{LITERAL, needs_literal_mark};
use bifro_access::auth::LoadError;
use bifro_mqtt::topic::{TopicLimits, check_filter, filter_covers};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The only `$SYS` topics to which mosquitto lets clients publish.
pub(super) const BRIDGE_STATE: &str = "$SYS/broker/connection/+/state";

/// The user name of anonymous clients in our rules.
const ANONYMOUS: &str = "";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Permission {
    Deny,
    Read,
    Write,
    ReadWrite,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    permission: Permission,
    filter: String,
}

impl Rule {
    fn parse(at: &Location, text: &str) -> Result<Self, LoadError> {
        // A tab does not end the first word: to mosquitto, `read<tab>a` is a topic.
        let (permission, filter) = match text.split_once(' ') {
            None => (Permission::ReadWrite, text),
            Some(("deny", filter)) => (Permission::Deny, filter),
            Some(("read", filter)) => (Permission::Read, filter),
            Some(("write", filter)) => (Permission::Write, filter),
            Some(("readwrite", filter)) => (Permission::ReadWrite, filter),
            Some((other, _)) => {
                return Err(at.error(format!("expected read, write, readwrite or deny, found {other:?}")));
            }
        };
        let filter = filter.trim_ascii();
        if filter.contains('\t') {
            return Err(at.error("mosquitto reads the tab as part of the topic; separate words with spaces"));
        }
        check_filter(filter, &TopicLimits::HARD).map_err(|error| {
            at.error(format!("{filter:?} is not a topic filter ({error}); comments need a line of their own"))
        })?;
        Ok(Self { permission, filter: filter.to_owned() })
    }

    /// Handles text that is literal in mosquitto and a placeholder here: drops an allow, widens a deny.
    fn without_literals(self, literals: &[&str], at: &Location, report: &mut Report) -> Option<Self> {
        let has_literal = |text: &str| literals.iter().any(|literal| text.contains(literal));
        if !has_literal(&self.filter) {
            return Some(self);
        }
        let is_deny = self.permission == Permission::Deny;
        let outcome = if is_deny { "widened to the whole topic level" } else { "left out" };
        let cause = "its `%` is literal in mosquitto and would start a placeholder here";
        report.note(at, format!("rule {outcome}: {cause}; use `pattern` for %c and %u, or rename the topic"));
        let levels: Vec<_> = self.filter.split('/').map(|level| if has_literal(level) { "+" } else { level }).collect();
        is_deny.then(|| Self { permission: Permission::Deny, filter: levels.join("/") })
    }

    /// Removes the write access to `$SYS` and `$share` that mosquitto refuses whatever the file says.
    fn without_reserved_writes(self) -> Vec<Self> {
        let is_reserved = self.filter.starts_with("$SYS") || self.filter.starts_with("$share");
        let writes = matches!(self.permission, Permission::Write | Permission::ReadWrite);
        if !is_reserved || !writes || filter_covers(BRIDGE_STATE, &self.filter) {
            return vec![self];
        }
        let write = filter_covers(&self.filter, BRIDGE_STATE)
            .then(|| Self { permission: Permission::Write, filter: BRIDGE_STATE.to_owned() });
        let read = (self.permission == Permission::ReadWrite).then_some(Self { permission: Permission::Read, ..self });
        read.into_iter().chain(write).collect()
    }

    fn is_wildcard_deny(&self) -> bool {
        self.permission == Permission::Deny && self.filter.starts_with(['+', '#'])
    }

    fn is_dollar_allow(&self) -> bool {
        self.permission != Permission::Deny && self.filter.starts_with('$')
    }

    /// Denies come first. Ours match `$` topics with a leading wildcard and mosquitto's do not, so those denies follow
    /// the allows for `$` topics.
    fn rank(&self) -> u8 {
        match self.permission {
            _ if self.is_dollar_allow() => 1,
            _ if self.is_wildcard_deny() => 2,
            Permission::Deny => 0,
            _ => 3,
        }
    }

    fn render(&self, user: Option<&str>) -> String {
        line(self.permission, user, &self.filter)
    }
}

/// A parsed file, with each list in the order in which it must be checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Acl {
    users: BTreeMap<String, Vec<Rule>>,
    patterns: Vec<Rule>,
}

impl Acl {
    pub(super) fn read(path: &Path, report: &mut Report) -> Result<Self, LoadError> {
        let (mut acl, mut user, mut wildcard_denies) = (Self::default(), ANONYMOUS.to_owned(), Vec::new());
        for (at, text) in read_lines(path)? {
            let (keyword, rest) = split_word(&text);
            let (rules, literals) = match (keyword, rest.is_empty()) {
                ("user", false) => {
                    rest.clone_into(&mut user);
                    continue;
                }
                ("topic", false) => (acl.users.entry(user.clone()).or_default(), &["%c", "%u", "%t"][..]),
                ("pattern", false) => (&mut acl.patterns, &["%t"][..]),
                _ => return Err(at.error("expected `user NAME`, `topic [ACCESS] FILTER` or `pattern [ACCESS] FILTER`")),
            };
            let Some(rule) = Rule::parse(&at, rest)?.without_literals(literals, &at, report) else { continue };
            if rule.filter.starts_with("$SYS") && rule.permission != Permission::Deny {
                report.note(&at, "the broker publishes the usual $SYS/broker topics, but not all; none is retained");
            }
            if keyword == "topic" && rule.is_wildcard_deny() {
                wildcard_denies.push(at);
            }
            rules.extend(rule.without_reserved_writes());
        }
        if acl.patterns.iter().any(Rule::is_dollar_allow) {
            for at in wildcard_denies {
                report.note(&at, "here this deny also overrides patterns for `$` topics; allow those above it");
            }
        }
        for rules in acl.users.values_mut().chain([&mut acl.patterns]) {
            bifro_core::sort::by_key(rules, Rule::rank);
        }
        Ok(acl)
    }

    /// Whether any rule depends on the user name.
    pub(super) fn names_users(&self) -> bool {
        self.users.keys().any(|user| user != ANONYMOUS) || self.patterns.iter().any(|rule| rule.filter.contains("%u"))
    }

    /// Makes patterns use the user name in place of the client id.
    pub(super) fn replace_client_id_with_user(&mut self) {
        for rule in &mut self.patterns {
            rule.filter = rule.filter.replace("%c", "%u");
        }
    }
}

/// The rules for anonymous clients. They end with a deny, so no later rule applies to these clients.
pub(super) fn render_anonymous(acl: Option<&Acl>) -> String {
    let mut text = "# Clients without a user name\n".to_owned();
    match acl {
        Some(acl) => {
            let patterns = acl.patterns.iter().filter(|rule| !rule.filter.contains("%u"));
            let rules = acl.users.get(ANONYMOUS).into_iter().flatten().chain(patterns);
            text.extend(rules.map(|rule| rule.render(Some(ANONYMOUS))));
        }
        None => text += &line(Permission::ReadWrite, Some(ANONYMOUS), "#"),
    }
    text + &line(Permission::Deny, Some(ANONYMOUS), "#")
}

/// The rules for clients with a user name. `known` are the users of the password file.
pub(super) fn render_users<'a>(acl: Option<&'a Acl>, known: impl Iterator<Item = &'a String>) -> String {
    let mut text = "# Users\n".to_owned();
    let Some(acl) = acl else { return text + &line(Permission::ReadWrite, None, "#") };
    let users: BTreeSet<_> = acl.users.keys().chain(known).filter(|user| *user != ANONYMOUS).collect();
    for user in users {
        text.extend(acl.users.get(user).into_iter().flatten().map(|rule| rule.render(Some(user))));
        // mosquitto applies no pattern to a user with a wildcard in the name.
        if user.contains(['+', '#']) {
            text += &line(Permission::Deny, Some(user), "#");
        }
    }
    text += "\n# Patterns, for all users\n";
    text.extend(acl.patterns.iter().map(|rule| rule.render(None)));
    text
}

fn line(permission: Permission, user: Option<&str>, filter: &str) -> String {
    let verdict = match permission {
        Permission::Deny => "deny all",
        Permission::Read => "allow subscribe",
        Permission::Write => "allow publish",
        Permission::ReadWrite => "allow all",
    };
    let condition = user.map_or_default(|user| format!(" user={}", quote(user)));
    marked(format!("{verdict}{condition} {}", quote(filter))).map(|line| line + "\n").collect()
}

/// A rule, after the mark that it needs if it looks like a mistake. mosquitto has taken its text literally too.
pub(super) fn marked(rule: String) -> impl Iterator<Item = String> {
    needs_literal_mark(&rule).then(|| LITERAL.to_owned()).into_iter().chain([rule])
}

pub(super) fn quote(word: &str) -> String {
    if word.is_empty() || word.contains(|c: char| c == '"' || c.is_whitespace()) {
        return format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""));
    }
    word.to_owned()
}
