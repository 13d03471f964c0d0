//! Translates the ACLs of the dynamic security plugin into first-match rules.
//!
//! mosquitto delivers a message if one list allows the subscription and another allows the topic. We have one list for
//! both, so it holds the intersections of their filters. Where that is not exact, an allow is narrowed or a deny is
//! widened. With first-match rules, neither can grant more.

use super::file::{Acl, Defaults, Role, Source};
use crate::import::acl::{BRIDGE_STATE, quote};
use crate::import::report::{Location, Report};
use bifro_access::auth::LoadError;
use bifro_access::auth::intersection::{Intersection, split_shared};
use bifro_mqtt::topic::{TopicLimits, check_filter, filter_covers};
use std::cmp::Reverse;

const UNKNOWN: &str = "ACL left out: mosquitto ignores its acltype too; correct the type and import again";
const UNSUBSCRIBE: &str = "ACL left out: here every client may unsubscribe; check that no client relies on the ban";
const CONTROL: &str = "ACL left out: there are no $CONTROL topics; use `bifroctl users` and `bifroctl rules`";
const SHARED: &str = "ACL left out: only a subscription can begin with `$share`, as `$share/GROUP/FILTER`; correct it";
const LITERAL: &str = "its `%` is literal in mosquitto and would start a placeholder here; rename the topic. %c and %u \
                       count only as whole levels, not in subscribeLiteral, and in a file of mosquitto 2.1, which has \
                       the key changeIndex";
const HIDES: &str = "this ban now withholds all topics of its filter, where mosquitto refused only certain \
                     subscriptions; if clients need these topics, remove or narrow the rule in rules.jsonl";
const NO_WILDCARDS: &str = "wildcards cannot be forbidden for one role, so its users lose the subscribe permissions \
                            with wildcards from this role and later ones, and the default; set allowwildcardsubs to \
                            true and import again, then see tenant_defaults.wildcard_subscription_enabled";
const SHADOWS: &str = "here this ban also overrides later permissions for `$` topics; give these a higher priority and \
                       import again";
const NO_DOLLAR: &str = "imported without `$` topics, as in mosquitto 2.1; mosquitto 2.0 included them, so add rules \
                         for those that clients need, such as `allow subscribe $SYS/#`";
const DEPENDS: &str = "ACL left out in part: whether it overlaps a publishClientReceive ACL depends on %c or %u; add a \
                       rule with `user=` or `client=` for the clients that need the common topics";

/// An ACL, or the intersection of two.
#[derive(Clone, Debug)]
struct Clause {
    allow: bool,
    filter: String,
    /// The value of `group=`.
    group: Option<String>,
    at: Location,
}

impl Clause {
    /// Here, a leading wildcard matches `$` topics in a deny, but not in an allow.
    fn reaches_dollar_topics(&self) -> bool {
        !self.allow && self.filter.starts_with(['+', '#'])
    }

    /// The topics of this subscribe ACL that `filter` matches too.
    fn within(&self, filter: &str, report: &mut Report) -> Option<Self> {
        let is_wild = |level: &str| level.starts_with(['+', '#']);
        let dollar_topics_are_hidden = filter.starts_with('$') && self.allow && is_wild(&self.filter);
        if dollar_topics_are_hidden || self.filter.starts_with('$') && is_wild(filter) {
            return None;
        }
        let Intersection { pattern, depends_on_names } = Intersection::of(&self.filter, filter)?;
        if depends_on_names && self.allow {
            report.note(&self.at, DEPENDS);
            return None;
        }
        Some(Self { filter: pattern, ..self.clone() })
    }

    fn covers(&self, other: &Self) -> bool {
        (self.group.is_none() || self.group == other.group) && filter_covers(&self.filter, &other.filter)
    }
}

fn is_placeholder(level: &str) -> bool {
    matches!(level, "%c" | "%u")
}

/// What `%c` and `%u` mean in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placeholders {
    Literal,
    Replaced,
    /// With `use_username_as_clientid`.
    BothForUser,
}

/// The ACLs of one role, each list in the order in which mosquitto checks it.
#[derive(Debug)]
pub(super) struct RoleAcls {
    send: Vec<Clause>,
    receive: Vec<Clause>,
    subscribe: Vec<Clause>,
    forbids_wildcards: bool,
    at: Location,
}

impl RoleAcls {
    pub(super) fn read(
        role: &Role,
        source: &Source,
        placeholders: Placeholders,
        report: &mut Report,
    ) -> Result<Self, LoadError> {
        let (at, forbids_wildcards) = (source.at(&role.rolename), role.allowwildcardsubs == Some(false));
        if forbids_wildcards {
            report.note(&at, NO_WILDCARDS);
        }
        let mut lists = Self { send: Vec::new(), receive: Vec::new(), subscribe: Vec::new(), forbids_wildcards, at };
        let mut acls: Vec<_> = role.acls.iter().map(|acl| (acl.acltype.to_ascii_lowercase(), acl)).collect();
        // Literals come before patterns, whatever their priority.
        bifro_core::sort::by_key(&mut acls, |(kind, acl)| (kind != "subscribeliteral", Reverse(acl.priority)));
        for (kind, acl) in acls {
            lists.add(&kind, acl, source.at(&acl.topic), placeholders, report)?;
        }
        Ok(lists)
    }

    fn add(
        &mut self,
        kind: &str,
        acl: &Acl,
        at: Location,
        placeholders: Placeholders,
        report: &mut Report,
    ) -> Result<(), LoadError> {
        let (topic, is_subscribe) = (&*acl.topic.text, kind.starts_with("subscribe"));
        let is_shared =
            split_shared(topic).is_some_and(|(group, _)| is_subscribe && (group != "+" || kind == "subscribepattern"));
        let list = match kind {
            "unsubscribeliteral" | "unsubscribepattern" if acl.allow => return Ok(()),
            "unsubscribeliteral" | "unsubscribepattern" => Err(UNSUBSCRIBE),
            _ if topic.starts_with("$CONTROL") => Err(CONTROL),
            _ if topic.starts_with("$share") && !is_shared => Err(SHARED),
            "publishclientsend" => Ok(&mut self.send),
            "publishclientreceive" => Ok(&mut self.receive),
            "subscribeliteral" | "subscribepattern" => Ok(&mut self.subscribe),
            _ => Err(UNKNOWN),
        };
        let Ok(list) = list.inspect_err(|advice| report.note(&at, *advice)) else { return Ok(()) };
        if check_filter(topic, &TopicLimits::HARD).is_err() || topic.contains(char::is_control) {
            return Err(at.error(format!("{topic:?} is not a topic filter; correct it or remove the ACL")));
        }
        let placeholders = if kind == "subscribeliteral" { Placeholders::Literal } else { placeholders };
        let (filter, is_widened) = filter_of(topic, placeholders);
        if is_widened {
            let outcome = if acl.allow { "left out" } else { "widened to the whole topic level" };
            report.note(&at, format!("ACL {outcome}: {LITERAL}"));
        }
        // In mosquitto 2.0, a leading wildcard of a pattern also matches `$share` and `$SYS`.
        let matches_dollar = kind == "subscribepattern" && placeholders == Placeholders::Literal;
        if is_subscribe && !acl.allow {
            report.note(&at, HIDES);
        } else if matches_dollar && topic == "#" {
            report.note(&at, NO_DOLLAR);
        }
        let has_all_groups = if acl.allow { matches_dollar && topic == "#" } else { topic.starts_with(['+', '#']) };
        let as_shared =
            filter.strip_prefix('+').filter(|_| matches_dollar && !acl.allow).map(|it| ["$share", it].concat());
        if let Some((group, filter)) = as_shared.as_deref().and_then(split_shared) {
            list.push(Clause { group: Some(group.to_owned()), ..fixed(false, filter, &at) });
        }
        let (group, filter) = split_shared(&filter).unwrap_or(("", &filter));
        let group = (is_subscribe && !has_all_groups).then(|| group.to_owned());
        let entry = Clause { allow: acl.allow, filter: filter.to_owned(), group, at };
        // mosquitto refuses all other writes to `$SYS`, whatever the file says.
        let writes_sys = kind == "publishclientsend" && topic.starts_with("$SYS");
        let entry = if writes_sys { entry.within(BRIDGE_STATE, report) } else { Some(entry) };
        list.extend(entry.filter(|entry| !(is_widened && entry.allow)));
        Ok(())
    }

    pub(super) fn limits_receiving(&self) -> bool {
        self.receive.iter().any(|entry| !entry.allow)
    }
}

/// Our filter for a topic of an ACL, and whether `+` stands for a level that we would misread as a placeholder.
fn filter_of(topic: &str, placeholders: Placeholders) -> (String, bool) {
    let mut is_widened = false;
    let levels = topic.split('/').map(|level| match placeholders {
        Placeholders::Replaced if is_placeholder(level) => level,
        Placeholders::BothForUser if is_placeholder(level) => "%u",
        _ if ["%c", "%u", "%t", "${"].iter().any(|placeholder| level.contains(placeholder)) => {
            is_widened = true;
            "+"
        }
        _ => level,
    });
    (levels.collect::<Vec<_>>().join("/"), is_widened)
}

/// Our rules for the two actions.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    publish: Vec<Clause>,
    subscribe: Vec<Clause>,
}

impl Rules {
    /// The rules of a client with these roles. The rules [for the defaults](Self::of_defaults) must follow them.
    pub(super) fn of_roles(roles: &[&RoleAcls], defaults: Defaults, report: &mut Report) -> Self {
        let (mut subscribe, mut wildcard_ban) = (Vec::new(), None);
        for role in roles {
            wildcard_ban = wildcard_ban.or(role.forbids_wildcards.then_some(&role.at));
            let is_usable =
                |entry: &&Clause| wildcard_ban.is_none() || !(entry.allow && entry.filter.contains(['+', '#']));
            subscribe.extend(role.subscribe.iter().filter(is_usable).cloned());
        }
        let mut receive: Vec<_> = roles.iter().flat_map(|role| &role.receive).collect();
        while receive.pop_if(|last| last.allow == defaults.receive).is_some() {}
        let mut read = Vec::new();
        for entry in receive {
            if entry.allow {
                read.extend(subscribe.iter().filter_map(|other| other.within(&entry.filter, report)));
            }
            if !entry.allow || defaults.subscribe && wildcard_ban.is_none() {
                read.push(entry.clone());
            }
        }
        if defaults.receive {
            read.extend(subscribe);
            read.extend(wildcard_ban.filter(|_| defaults.subscribe).map(|at| fixed(false, "#", at)));
        }
        let publish = roles.iter().flat_map(|role| role.send.iter().cloned());
        Self { publish: reachable(publish, report), subscribe: reachable(read, report) }
    }

    /// What every client may do if no other rule applies.
    pub(super) fn of_defaults(defaults: Defaults, at: &Location) -> Self {
        let allow = |is_allowed, filters: [&str; 2]| match is_allowed {
            true => filters.map(|filter| fixed(true, filter, at)).into(),
            false => Vec::new(),
        };
        Self {
            publish: allow(defaults.send, ["#", BRIDGE_STATE]),
            subscribe: allow(defaults.subscribe && defaults.receive, ["#", "$SYS/#"]),
        }
    }

    /// The rules of these lists, one list after the other.
    pub(super) fn chain(lists: &[&Self], report: &mut Report) -> Self {
        Self {
            publish: reachable(lists.iter().flat_map(|list| list.publish.iter().cloned()), report),
            subscribe: reachable(lists.iter().flat_map(|list| list.subscribe.iter().cloned()), report),
        }
    }

    /// The lines of the rules. `condition` is empty, or ends with a blank.
    pub(super) fn render(&self, condition: &str) -> Vec<String> {
        let publish = self.publish.iter().map(|entry| ("publish", entry));
        let line = |(action, entry): (&str, &Clause)| {
            let effect = if entry.allow { "allow" } else { "deny" };
            let group = entry.group.as_ref().map_or_default(|group| format!("group={} ", quote(group)));
            format!("{effect} {action} {condition}{group}{}", quote(&entry.filter))
        };
        publish
            .chain(self.subscribe.iter().map(|entry| ("subscribe", entry)))
            .map(line)
            .flat_map(crate::import::acl::marked)
            .collect()
    }
}

fn fixed(allow: bool, filter: &str, at: &Location) -> Clause {
    Clause { allow, filter: filter.to_owned(), group: None, at: at.clone() }
}

/// Leaves out the entries that an earlier one covers.
fn reachable(entries: impl IntoIterator<Item = Clause>, report: &mut Report) -> Vec<Clause> {
    let mut kept = Vec::<Clause>::new();
    for entry in entries {
        if kept.iter().any(|earlier| earlier.covers(&entry)) {
            continue;
        }
        if entry.allow && entry.filter.starts_with('$') {
            let bans = kept.iter().filter(|earlier| earlier.reaches_dollar_topics());
            bans.for_each(|ban| report.note(&ban.at, SHADOWS));
        }
        kept.push(entry);
    }
    kept
}
