//! Access rules: who may publish and subscribe where. Checks run on the shards, from memory and without blocking. They
//! allocate only for topics longer than a few hundred bytes.
//!
//! Rules are checked in this order: the platform's for the tenant, the client's own (from its token, a web service
//! or a database), those of its user, roles and tenant, and the file's. The first rule that applies decides, but a
//! tenant cannot allow what a rule of the file denies. If there are rules but none applies, access is denied. With no
//! rules and no file, it is allowed. The platform's rules alone do not close anything that they do not name.
//!
//! **Subscriptions.** A rule applies to a filter that its pattern covers as a whole. A deny that merely overlaps it
//! gives [`Verdict::Partly`], and each delivery is then checked by its topic name. An allow that merely overlaps turns
//! a denial into [`Verdict::Beyond`]. While the [`Manner`] is not known, a rule that depends on it merely overlaps.
//!
//! **Queues.** A worker gets and removes all jobs of its queue, whatever their topics are. So for a client that has any
//! rules, only an allow that names `$queue` opens a queue.
//!
//! **Fail closed.** An allow follows MQTT's matching: a leading wildcard does not match topics that start with `$`. In
//! a deny, `#` matches everything. A name that is unsafe to substitute disables an allow and widens a deny; see
//! `pattern`.

mod doubts;
mod file;
mod index;
mod lists;
mod pattern;
mod reserved;
#[cfg(test)]
mod tests;

pub use self::doubts::{LITERAL, is_literal_mark};
pub use self::file::needs_literal_mark;
pub(crate) use self::lists::{ClientRules, RuleList, RuleSource};

use self::file::{FileRule, RuleFile};
use self::pattern::{Relation, are_met, exact_relation, relation};
use crate::auth::terms::{Matching, Terms};
use crate::auth::{LoadError, notes};
use bifro_core::client::{ClientInfo, Transport};
use bifro_core::credentials::Proof;
use bifro_core::message::QoS;
use bifro_core::plugin::{Action, Attributes, Authorizer, Effect, Manner, Rule, Verdict};
use bifro_core::queue::WORKER_PREFIX;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, checked_form};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

/// `[acl]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AclConfig {
    /// The file with access rules; at most 16 MiB and 100,000 rules. Default: none, clients without rules of their own
    /// may do everything. A file without rules denies everything.
    pub file: Option<PathBuf>,
}

/// The loaded access rules. They are immutable, so shards share them without a lock. A reload creates a new value.
#[derive(Debug, Default)]
pub struct AclAuthorizer {
    file: Option<RuleFile>,
    path: PathBuf,
    lists: Option<Arc<dyn RuleSource>>,
    /// See [`Self::within`].
    bound: Option<Arc<Self>>,
}

/// What the broker's rules say without a login.
#[derive(Clone, Copy, Debug)]
pub struct Prediction {
    pub verdict: Verdict,
    /// The client's own rules could not change it.
    pub precedes_login: bool,
    /// A claim or a field of the certificate could change it.
    pub needs_attributes: bool,
}

impl AclAuthorizer {
    /// Loads the file, if there is one.
    ///
    /// # Errors
    /// [`LoadError`], with file and line; the caller keeps the authorizer it has, or does not start.
    pub fn load(config: &AclConfig) -> Result<Self, LoadError> {
        let path = config.file.clone().unwrap_or_default();
        Ok(Self { file: config.file.as_deref().map(RuleFile::load).transpose()?, path, ..Self::default() })
    }

    /// Adds the rules that the management API keeps.
    pub fn with(self, lists: Arc<dyn RuleSource>) -> Self {
        Self { lists: Some(lists), ..self }
    }

    /// Allows only what the rules of the last whole load allow too. `current` are the rules in force.
    pub fn within(self, current: Arc<Self>) -> Self {
        Self { bound: Some(current.bound.clone().unwrap_or(current)), ..self }
    }

    /// Which rule decides on a topic or a full filter, for operators. Takes as long as [`Authorizer::check`].
    pub fn explain(&self, client: &ClientInfo, action: Action, topic: &str) -> Option<String> {
        let topic = &if action == Action::Subscribe { checked_form(topic) } else { topic.into() };
        let (lists, path) = (self.lists_of(client), self.path.display());
        let mut check = Check::of_operator(client, action, topic);
        let (verdict, decider) = self.decide(&lists, &mut check);
        Some(match decider {
            Decider::None if verdict == Verdict::Denied && check.is_of_queue() => {
                format!("only a rule that names the queue opens it, such as `allow subscribe user=NAME {topic}`")
            }
            Decider::Own(rule) => {
                format!("the client's own rule for {:?}, from its token or authentication service", rule.pattern)
            }
            Decider::List(list, place) => list.describe(place),
            Decider::Reserved => "only the broker publishes on this topic".to_owned(),
            Decider::Bound => "the earlier rules, because the last reload was refused".to_owned(),
            Decider::File(line) => format!("{path}:{line}"),
            Decider::None if lists.is_closed => "no rule of the user, its roles or the tenant allows it".to_owned(),
            Decider::None if self.file.is_some() => format!("{path}: no rule allows it"),
            Decider::None if !notes::restricts(&client.rules) => return None,
            Decider::None => {
                "the client's own rules, from its token or authentication service, do not allow it".to_owned()
            }
        })
    }

    /// Checks a topic or a full filter for a client that has not logged in.
    pub fn predict(&self, client: &ClientInfo, action: Action, topic: &str) -> Prediction {
        let topic = &if action == Action::Subscribe { checked_form(topic) } else { topic.into() };
        let lists = self.lists_of(client);
        let mut check = Check { needs_attributes: Some(Cell::new(false)), ..Check::of_operator(client, action, topic) };
        let (verdict, decider) = self.decide(&lists, &mut check);
        let precedes_login = match decider {
            Decider::List(list, _) => lists.platform.as_deref().is_some_and(|platform| std::ptr::eq(platform, list)),
            other => matches!(other, Decider::Reserved),
        };
        Prediction { verdict, precedes_login, needs_attributes: check.needs_attributes.is_some_and(Cell::into_inner) }
    }

    /// Whether `acl.file` is set. What no rule allows is denied then.
    pub const fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Warns of rules in the file that are for a tenant which `is_known` rejects.
    pub fn warn_of_tenants(&self, is_known: impl Fn(&str) -> bool) {
        for (line, tenant) in self.file.iter().flat_map(|file| file.strangers(&is_known)) {
            let why = "has no settings, users or clients on this node; check its spelling";
            tracing::warn!("{}:{line}: this rule may never apply: the tenant {tenant:?} {why}", self.path.display());
        }
    }

    /// Whether a customer can have chosen the client's user name.
    fn is_named_by_customer(&self, client: &ClientInfo) -> bool {
        *client.tenant != *DEFAULT_TENANT
            && (notes::find(client, notes::TENANTS_ISSUER).is_some()
                || self.lists.as_ref().is_some_and(|lists| lists.has_user(client)))
    }

    /// Whether a customer has named this user, and so has chosen which rows of the database it gets.
    fn has_rows_of_chosen_name(&self, client: &ClientInfo) -> bool {
        *client.tenant != *DEFAULT_TENANT
            && matches!(client.credentials.proof, Proof::User(_))
            && notes::find(client, notes::ROWS).is_some()
    }

    fn lists_of(&self, client: &ClientInfo) -> ClientRules {
        self.lists.as_ref().and_then(|lists| lists.rules_of(client)).unwrap_or_default()
    }

    fn check_topic(&self, client: &ClientInfo, action: Action, topic: &str, manner: Option<Manner<'_>>) -> Verdict {
        if action == Action::Publish && is_operator(client) {
            return Verdict::Allowed;
        }
        let is_delivery = action == Action::Subscribe;
        self.decide(&self.lists_of(client), &mut Check { is_delivery, ..Check::new(client, action, topic, manner) }).0
    }

    fn decide<'a>(&self, lists: &'a ClientRules, check: &mut Check<'a>) -> (Verdict, Decider<'a>) {
        let bound = self.bound.as_ref().map(|bound| bound.decide_alone(lists, &mut check.clone()).0);
        let own = self.decide_alone(lists, check);
        bound.filter(|bound| *bound > own.0).map_or(own, |bound| (bound, Decider::Bound))
    }

    fn decide_alone<'a>(&self, lists: &'a ClientRules, check: &mut Check<'a>) -> (Verdict, Decider<'a>) {
        if check.action == Action::Publish && reserved::is_reserved(check.topic) {
            return (Verdict::Denied, Decider::Reserved);
        }
        let in_list = |check: &mut Check<'_>, list: &'a Arc<RuleList>| {
            check.search(&list.rules, |_| true).map(|(place, effect)| (effect, Decider::List(list, place)))
        };
        let in_file = |check: &mut Check<'_>| {
            let file = self.file.as_ref()?;
            let is_namesake = file.trusts_names && self.is_named_by_customer(check.client);
            let found = check.search(file, |rule| !(is_namesake && rule.trusts_name()));
            found.map(|(place, effect)| (effect, Decider::File(file.line_of(place))))
        };
        let client = check.client;
        let found = lists.platform.as_ref().and_then(|list| in_list(check, list));
        let found = found.or_else(|| {
            let (rule, _) = notes::permissions(&client.rules).find(|&(rule, terms)| check.applies(rule, terms))?;
            let is_bound = rule.effect == Effect::Allow && self.file.is_some() && self.has_rows_of_chosen_name(client);
            let denial = if is_bound { in_file(check).filter(|(effect, _)| *effect == Effect::Deny) } else { None };
            denial.or(Some((rule.effect, Decider::Own(rule))))
        });
        let found = found.or_else(|| match lists.own.iter().find_map(|list| in_list(check, list)) {
            Some(allowed @ (Effect::Allow, _)) => {
                in_file(check).filter(|(effect, _)| *effect == Effect::Deny).or(Some(allowed))
            }
            other => other.or_else(|| in_file(check)),
        });
        let is_closed = lists.is_closed || lists.platform.is_some() && check.is_of_queue();
        let is_open = self.file.is_none() && !notes::restricts(&client.rules) && !is_closed;
        let (effect, decider) = found.unwrap_or((if is_open { Effect::Allow } else { Effect::Deny }, Decider::None));
        (check.verdict(effect), decider)
    }
}

impl Authorizer for AclAuthorizer {
    fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Verdict {
        self.check_topic(client, action, topic, None)
    }

    fn permits(&self, client: &ClientInfo, action: Action, topic: &str, manner: Manner<'_>) -> bool {
        self.check_topic(client, action, topic, Some(manner)) == Verdict::Allowed
    }

    fn check_filter(&self, client: &ClientInfo, filter: &str, manner: Manner<'_>) -> Verdict {
        self.decide(&self.lists_of(client), &mut Check::new(client, Action::Subscribe, filter, Some(manner))).0
    }

    fn attach(&self, client: &mut ClientInfo, attributes: &[Arc<dyn Attributes>]) {
        if attributes.is_empty() {
            return;
        }
        let lists = self.lists_of(client);
        let loaded = self.file.iter().chain(self.bound.iter().flat_map(|bound| &bound.file));
        let files = lists.platform.iter().chain(&lists.own).map(|list| &list.rules).chain(loaded.clone());
        let mut names = BTreeSet::from_iter(files.flat_map(|file| &file.attributes).map(|name| &**name));
        names.extend(notes::permissions(&client.rules).flat_map(|(rule, _)| notes::attributes(rule)));
        names.extend(loaded.map(|_| notes::TENANTS_ISSUER).chain([notes::GROUNDS]));
        let note = |name| Some(notes::note(name, &attributes.iter().find_map(|source| source.value(name))?));
        let notes = Vec::from_iter(names.into_iter().filter_map(note));
        client.rules = std::mem::take(&mut client.rules).into_iter().chain(notes).collect();
    }
}

/// Whether this is a publisher of the API, which rules do not restrict. No login gives such an identity: a
/// client's own rules always end with a deny or a note.
pub(crate) fn is_operator(client: &ClientInfo) -> bool {
    client.peer.is_none()
        && client.transport == Transport::Tcp
        && matches!(*client.rules, [Rule { effect: Effect::Allow, action: Some(Action::Publish), .. }])
}

/// The rule that has decided.
enum Decider<'a> {
    Own(&'a Rule),
    /// With its place in the list.
    List(&'a RuleList, u32),
    /// Its line.
    File(usize),
    Reserved,
    Bound,
    None,
}

/// The state of one permission check.
#[derive(Clone)]
struct Check<'a> {
    client: &'a ClientInfo,
    action: Action,
    topic: &'a str,
    manner: Option<Manner<'a>>,
    /// Only in a [`Prediction`].
    needs_attributes: Option<Cell<bool>>,
    /// The topic is that of a message for the client, and not a filter.
    is_delivery: bool,
    /// A deny overlapped the filter.
    partly: bool,
    /// An allow overlapped the filter.
    reaches: bool,
}

impl<'a> Check<'a> {
    const fn new(client: &'a ClientInfo, action: Action, topic: &'a str, manner: Option<Manner<'a>>) -> Self {
        Self {
            client,
            action,
            topic,
            manner,
            needs_attributes: None,
            is_delivery: false,
            partly: false,
            reaches: false,
        }
    }

    /// An operator's question has no QoS, on which only a client's own rules can depend.
    fn of_operator(client: &'a ClientInfo, action: Action, topic: &'a str) -> Self {
        match ParsedFilter::parse(topic, &TopicLimits::HARD) {
            Ok(parsed) if action == Action::Subscribe => {
                Self::new(client, action, parsed.filter, Some(Manner::subscription(QoS::AtMostOnce, parsed.group)))
            }
            _ => Self::new(client, action, topic, None),
        }
    }

    /// Whether the client wants to be a worker of a queue.
    fn is_of_queue(&self) -> bool {
        self.action == Action::Subscribe && self.topic.starts_with(WORKER_PREFIX)
    }

    /// The verdict if the rule that covers the whole filter, or topic, has this effect.
    const fn verdict(&self, effect: Effect) -> Verdict {
        match effect {
            Effect::Allow if self.partly => Verdict::Partly,
            Effect::Allow => Verdict::Allowed,
            Effect::Deny if self.reaches => Verdict::Beyond,
            Effect::Deny => Verdict::Denied,
        }
    }

    /// How `rule` relates to the checked action and topic.
    fn relation_to(&self, rule: &Rule, terms: Terms<'_>) -> Relation {
        if rule.action.is_some_and(|action| action != self.action)
            || self.is_of_queue() && rule.effect == Effect::Allow && !rule.pattern.starts_with(WORKER_PREFIX)
            || self.manner.is_some_and(|manner| !are_met(terms, rule.effect, self.client, self.action, manner))
        {
            return Relation::Disjoint;
        }
        let read_as = |effect| match terms.matching {
            Matching::Exact => exact_relation(rule, self.topic, self.is_delivery),
            matching => relation(&rule.pattern, effect, matching, self.client, self.topic),
        };
        // In a deny, a missing value stands for all values.
        if let Some(needs_attributes) = &self.needs_attributes
            && notes::attributes(rule).next().is_some()
            && read_as(Effect::Deny) != Relation::Disjoint
        {
            needs_attributes.set(true);
        }
        match read_as(rule.effect) {
            Relation::Covers if self.manner.is_none() && terms.limit(self.action) => Relation::Overlaps,
            relation => relation,
        }
    }

    /// A deny with `eq` stops no delivery, so no part of its filter may be granted.
    fn is_all_or_nothing(&self, terms: Terms<'_>) -> bool {
        terms.matching == Matching::Exact && !self.is_delivery
    }

    /// Whether `rule` decides.
    fn applies(&mut self, rule: &Rule, terms: Terms<'_>) -> bool {
        let relation = self.relation_to(rule, terms);
        self.partly |= relation == Relation::Overlaps && rule.effect == Effect::Deny;
        self.reaches |= relation == Relation::Overlaps && rule.effect == Effect::Allow;
        self.reaches &= !(self.is_all_or_nothing(terms) && relation == Relation::Covers);
        relation == Relation::Covers
    }

    /// The place and the effect of the rule that decides. The result equals that of trying the rules in order.
    fn search(&mut self, rules: &RuleFile, counts: impl Fn(&FileRule) -> bool) -> Option<(u32, Effect)> {
        let has = |one: &FileRule, relation| counts(one) && self.relation_to(&one.rule, one.terms()) == relation;
        let first = rules.first_covering(self.client, self.topic, |one| has(one, Relation::Covers));
        let found = first.map(|(place, one)| (place, one.rule.effect));
        if self.topic.contains(['+', '#']) || self.manner.is_none() && rules.has_groups {
            // Earlier rules may have another effect on a part of the filter.
            let (end, effect) = (found.map_or(u32::MAX, |(place, _)| place), found.map(|(_, effect)| effect));
            let overlaps = |one: &FileRule| has(one, Relation::Overlaps);
            let [denies, allows] = [Effect::Deny, Effect::Allow].map(|other| {
                effect != Some(other) && rules.has_overlapping(self.client, self.topic, end, other, overlaps)
            });
            self.partly |= denies;
            self.reaches =
                (self.reaches || allows) && !first.is_some_and(|(_, one)| self.is_all_or_nothing(one.terms()));
        }
        found
    }
}
