//! The rule file: one rule a line, the first that applies decides.
//! ```text
//! # effect  action     who (any of it may be missing)                 topic filter
//! deny      all        peer=10.66.0.0/16                              #
//! allow     publish    tenant=acme  user=alice  client=meter-7        meters/%c/reading
//! allow     subscribe                                                 "public/with space/#"
//! ```
//! Actions are `publish`, `subscribe` (which includes receiving) and `all`. In the filter `%c`, `%u` and `%t` stand for
//! client id, user and tenant. Values with blanks, and empty ones (`user=""` is anonymous), stand in double quotes;
//! inside, `\"` and `\\` are a quote and a backslash. A comment starts with `#` at the start of a line.
//! `group=`, and `eq` or `dollar` before the filter, are explained in [`Terms`].
//!
//! Rules are indexed by name and by topic (`index.rs`), so that files with a section per tenant, user or device stay
//! fast.

use super::doubts::{LITERAL, doubt, is_literal_mark};
use super::index::{Names, RuleIndex};
use super::pattern::{Relation, compare};
use crate::auth::LoadError;
use crate::auth::terms::{Matching, Terms, is_group};
use crate::auth::{notes, source};
use bifro_core::client::ClientInfo;
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_mqtt::topic::{TopicLimits, check_filter};
use bifro_transport::files;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

const FILE_BYTES_MAX: usize = 16 << 20;

const RULES_MAX: usize = 100_000;

/// Maximum number of lines that one warning or refusal names.
const WARNINGS_MAX: usize = 20;

/// One rule of the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileRule {
    user: Option<Box<str>>,
    client: Option<Box<str>>,
    tenant: Option<Box<str>>,
    peer: Option<IpNet>,
    /// Effect, action and pattern.
    pub(super) rule: Rule,
    matching: Matching,
    group: Option<Box<str>>,
    /// Its line in the file.
    line: usize,
}

/// The parsed file: its rules in order, and an index by client and topic.
#[derive(Debug, Default)]
pub(super) struct RuleFile {
    rules: Vec<FileRule>,
    index: RuleIndex,
    /// The claims and fields of certificates that its patterns name.
    pub(super) attributes: BTreeSet<Box<str>>,
    /// See [`FileRule::trusts_name`].
    pub(super) trusts_names: bool,
    /// Some rule has `group=`.
    pub(super) has_groups: bool,
}

impl RuleFile {
    /// Loads the file as a whole.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub(super) fn load(path: &Path) -> Result<Self, LoadError> {
        let mut file = Self::default();
        let text = files::read_text(path, FILE_BYTES_MAX)?;
        for (number, line) in source::entries(path, &text) {
            file.add(number, &line).map_err(|problem| LoadError::line(path, number, problem))?;
        }
        if let Some((line, problem)) = file.mistake(&Vec::from_iter(text.lines()), None) {
            return Err(LoadError::line(path, line, problem));
        }
        Ok(file)
    }

    /// Appends the rule of one line, or says what is wrong with it.
    pub(super) fn add(&mut self, number: usize, line: &str) -> Result<(), String> {
        let rule = FileRule { line: number, ..parse_rule(line)? };
        if self.rules.len() >= RULES_MAX {
            return Err(format!("more than {RULES_MAX} rules; use `%c`, `%u` or `%t`"));
        }
        let place = u32::try_from(self.rules.len()).expect("bounded by RULES_MAX");
        self.index.add(place, rule.names(), &rule.rule, |earlier| &self.rules[earlier as usize].rule);
        self.attributes.extend(notes::attributes(&rule.rule).map(Box::from));
        self.trusts_names |= rule.trusts_name();
        self.has_groups |= rule.group.is_some();
        self.rules.push(rule);
        Ok(())
    }

    /// The first rule that is probably mistaken: its line, and why. `lines` are those that the rules were read from.
    /// With `tenant`, the rules are for that tenant alone.
    pub(super) fn mistake(&self, lines: &[impl AsRef<str>], tenant: Option<&str>) -> Option<(usize, String)> {
        let is_marked = |one: &FileRule| one.line > 1 && is_literal_mark(lines[one.line - 2].as_ref());
        let mut found = self.rules.iter().filter(|one| !is_marked(one)).filter_map(|one| {
            let is_foreign = tenant.zip(one.tenant.as_deref()).is_some_and(|(own, named)| own != named);
            let why = doubt(one.names(), &one.rule.pattern).or(is_foreign.then_some("it is for another tenant"))?;
            Some((one.line, why))
        });
        let (line, why) = found.next()?;
        let others = Vec::from_iter(found.take(WARNINGS_MAX).map(|(line, _)| line.to_string())).join(", ");
        let others = if others.is_empty() { others } else { format!(". Further lines to check: {others}") };
        let remedy = format!("If the text is meant as it is, put the line `{LITERAL}` before it");
        Some((line, format!("this rule would not apply as intended: {why}. {remedy}{others}")))
    }

    /// The line of an earlier `deny` that leaves the `allow` in this line nothing to allow.
    pub(super) fn deny_covering(&self, line: usize) -> Option<usize> {
        let place = self.rules.binary_search_by_key(&line, |one| one.line).ok()?;
        let allow = Some(&self.rules[place]).filter(|one| one.rule.effect == Effect::Allow)?;
        let deny = self.rules[..place].iter().find(|one| one.rule.effect == Effect::Deny && one.covers(allow))?;
        Some(deny.line)
    }

    /// The first rules that are for a tenant which `is_known` rejects: their lines, and the tenant.
    pub(super) fn strangers(&self, is_known: impl Fn(&str) -> bool) -> impl Iterator<Item = (usize, &str)> {
        let (named, mut seen) =
            (self.rules.iter().filter_map(|one| Some((one.line, one.tenant.as_deref()?))), BTreeSet::new());
        named.filter(move |(_, tenant)| seen.insert(*tenant) && !is_known(tenant)).take(WARNINGS_MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.rules.len()
    }

    /// The line number of the rule at index `place`.
    pub(super) fn line_of(&self, place: u32) -> usize {
        self.rules[place as usize].line
    }

    /// The first rule for `client` that covers all of `topic` according to `covers`, with its index.
    pub(super) fn first_covering(
        &self,
        client: &ClientInfo,
        topic: &str,
        covers: impl Fn(&FileRule) -> bool,
    ) -> Option<(u32, &FileRule)> {
        let mut found =
            self.index.covering(client, topic).into_iter().map(|place| (place, &self.rules[place as usize]));
        found.find(|(_, rule)| rule.is_for(client) && covers(rule))
    }

    /// Whether a rule for `client` before index `end` has this effect and overlaps `filter` according to `overlaps`.
    pub(super) fn has_overlapping(
        &self,
        client: &ClientInfo,
        filter: &str,
        end: u32,
        effect: Effect,
        overlaps: impl Fn(&FileRule) -> bool,
    ) -> bool {
        self.index.has_overlapping(client, filter, end, effect, |place| {
            let rule = &self.rules[place as usize];
            rule.rule.effect == effect && rule.is_for(client) && overlaps(rule)
        })
    }
}

impl FileRule {
    /// Whether it allows something to a user name in whichever tenant.
    pub(super) fn trusts_name(&self) -> bool {
        self.rule.effect == Effect::Allow && self.tenant.is_none() && self.user.is_some()
    }

    pub(super) fn terms(&self) -> Terms<'_> {
        Terms { matching: self.matching, group: self.group.as_deref(), ..Terms::default() }
    }

    fn names(&self) -> Names<'_> {
        [self.tenant.as_deref(), self.user.as_deref(), self.client.as_deref()]
    }

    /// Whether this `deny` applies wherever `other` does.
    fn covers(&self, other: &Self) -> bool {
        let (pattern, of_other) = (&*self.rule.pattern, &*other.rule.pattern);
        self.names().into_iter().zip(other.names()).all(|(own, named)| own.is_none() || own == named)
            && self.peer.is_none_or(|network| other.peer.is_some_and(|inner| network.contains(&inner)))
            && (self.rule.action.is_none() || self.rule.action == other.rule.action)
            && (self.group.is_none() || self.group == other.group)
            && match self.matching {
                Matching::Exact => other.matching == Matching::Exact && pattern == of_other,
                Matching::Filter | Matching::Dollar => compare(pattern, true, of_other) == Relation::Covers,
            }
    }

    fn is_for(&self, client: &ClientInfo) -> bool {
        let names = |wanted: &Option<Box<str>>, name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
        names(&self.user, &client.user)
            && names(&self.client, &client.client_id)
            && names(&self.tenant, &client.tenant)
            && self.peer.is_none_or(|network| client.peer.is_some_and(|peer| is_in(network, peer.ip)))
    }
}

fn is_in(network: IpNet, peer: IpAddr) -> bool {
    network.contains(&peer.to_canonical())
}

fn parse_network(text: &str) -> Option<IpNet> {
    let network = match text.split_once('/') {
        Some((address, prefix)) => IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()?,
        None => IpNet::from(text.parse::<IpAddr>().ok()?),
    };
    match (network.addr().to_canonical(), network.prefix_len()) {
        // Clients' addresses are compared in this form.
        (plain, prefix @ 96..) if plain != network.addr() => IpNet::new(plain, prefix - 96).ok(),
        _ => Some(network),
    }
}

/// Reads one rule.
///
/// # Errors
/// What is wrong with it, as a sentence.
fn parse_rule(line: &str) -> Result<FileRule, String> {
    let mut words = split_words(line)?.into_iter();
    let effect = match words.next().as_deref() {
        Some("allow") => Effect::Allow,
        Some("deny") => Effect::Deny,
        Some(word) if ["%%", "{allow", "{deny"].iter().any(|start| word.starts_with(start)) => {
            return Err("this is EMQX's syntax: rewrite the rules as docs/from-emqx.md shows".to_owned());
        }
        other => return Err(format!("expected `allow` or `deny`, found {:?}", other.unwrap_or_default())),
    };
    let action = match words.next().as_deref() {
        Some("publish") => Some(Action::Publish),
        Some("subscribe") => Some(Action::Subscribe),
        Some("all") => None,
        other => {
            return Err(format!("expected `publish`, `subscribe` or `all`, found {:?}", other.unwrap_or_default()));
        }
    };
    let Some(pattern) = words.next_back() else { return Err("no topic filter at the end of the line".to_owned()) };
    check_filter(&pattern, &TopicLimits::HARD)
        .map_err(|error| format!("{pattern:?} is not a topic filter ({error})"))?;
    let rule = Rule { effect, action, pattern: pattern.into() };
    let matching = words.as_slice().last().and_then(|word| Matching::named(word));
    let matching = matching.inspect(|_| _ = words.next_back()).unwrap_or_default();
    let mut parsed =
        FileRule { user: None, client: None, tenant: None, peer: None, rule, matching, group: None, line: 0 };
    for word in words {
        let Some((name, value)) = word.split_once('=') else {
            return Err(format!(
                "expected `user=`, `client=`, `tenant=` or `peer=`, found {word:?}; quote topics with blanks, and give comments lines of their own"
            ));
        };
        let field = match name {
            "user" => &mut parsed.user,
            "client" => &mut parsed.client,
            "tenant" => &mut parsed.tenant,
            "group" if action != Some(Action::Subscribe) => {
                return Err("`group=` needs the action `subscribe`".to_owned());
            }
            "group" if !is_group(value) || value.contains("${") => {
                return Err(format!("{value:?} is not a group: write its name, + for all groups, or \"\" for none"));
            }
            "group" => &mut parsed.group,
            "peer" if parsed.peer.is_some() => return Err("`peer=` appears twice".to_owned()),
            "peer" => {
                let network =
                    parse_network(value).ok_or_else(|| format!("{value:?} is not an address or a network"))?;
                parsed.peer = Some(network);
                continue;
            }
            other => {
                return Err(format!("unknown condition {other:?}; there are user, client, tenant, peer and group"));
            }
        };
        if field.replace(value.into()).is_some() {
            return Err(format!("`{name}=` appears twice"));
        }
    }
    Ok(parsed)
}

/// Whether a line is a rule that needs [`LITERAL`] before it.
pub fn needs_literal_mark(line: &str) -> bool {
    parse_rule(line).is_ok_and(|one| doubt(one.names(), &one.rule.pattern).is_some())
}

/// The words of a line, with quotes resolved.
///
/// # Errors
/// If a quote is not closed, or a backslash in it stands before anything but a quote or backslash.
fn split_words(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match characters.next() {
                        Some('"') => break,
                        Some('\\') => match characters.next() {
                            Some(escaped @ ('"' | '\\')) => word.push(escaped),
                            _ => return Err("in quotes only `\\\"` and `\\\\` may follow a backslash".to_owned()),
                        },
                        Some(other) => word.push(other),
                        None => return Err("a quote is not closed".to_owned()),
                    }
                }
            }
            blank if blank.is_whitespace() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_word_by_word() {
        let parsed = parse_rule(r#"allow  publish user="a \"b\" \\" peer=10.0.0.0/8 "x y/%c""#).expect("well-formed");
        assert_eq!(parsed.user.as_deref(), Some(r#"a "b" \"#));
        assert_eq!(&*parsed.rule.pattern, "x y/%c");
        assert_eq!((parsed.rule.effect, parsed.rule.action), (Effect::Allow, Some(Action::Publish)));
        let network = parsed.peer.expect("a network");
        assert!(is_in(network, IpAddr::from([10, 200, 0, 1])));
        assert!(!is_in(network, IpAddr::from([11, 0, 0, 1])));
        assert_eq!(parse_rule("deny all user=\"\" #").expect("well-formed").user.as_deref(), Some(""));
    }

    #[test]
    fn networks_compare_by_prefix_in_one_family() {
        let all = parse_network("0.0.0.0/0").expect("valid");
        assert!(is_in(all, IpAddr::from([1, 2, 3, 4])));
        assert!(is_in(all, "::ffff:1.2.3.4".parse().expect("valid")), "a mapped address is the one it maps");
        assert!(!is_in(all, "2001:db8::1".parse().expect("valid")));
        assert_eq!(parse_network("::ffff:10.0.0.0/104"), parse_network("10.0.0.0/8"));
        let one = parse_network("::1").expect("valid");
        assert!(is_in(one, "::1".parse().expect("valid")));
        assert!(!is_in(one, "::2".parse().expect("valid")));
        for wrong in ["", "10.0.0.0/33", "10.0.0/8", "::/129", "10.0.0.0/", "10.0.0.0/-1"] {
            assert_eq!(parse_network(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn a_deny_covers_only_an_allow_that_is_no_wider_in_any_way() {
        for (deny, allow, is_covered) in [
            ("all a/#", "publish user=ann a/%u", true),
            ("all #", "subscribe $queue/jobs", true),
            ("all peer=10.0.0.0/8 a", "all peer=10.1.0.0/16 a", true),
            ("all peer=10.0.0.0/8 a", "all a", false),
            ("all a/b", "all a/#", false),
            ("all a/%u", "all a/%c", false),
            ("publish a", "all a", false),
            ("all user=ann a", "all a", false),
            ("subscribe group=g a", "subscribe a", false),
            ("subscribe eq #", "subscribe a/#", false),
        ] {
            let mut file = RuleFile::default();
            file.add(1, &format!("deny {deny}")).expect("a rule");
            file.add(2, &format!("allow {allow}")).expect("a rule");
            assert_eq!(file.deny_covering(2), is_covered.then_some(1), "{deny} before {allow}");
        }
    }

    #[test]
    fn a_malformed_line_is_refused_with_a_reason() {
        for wrong in [
            "permit all #",
            "allow",
            "allow everything #",
            "allow all",
            "allow all user #",
            "allow all group=x #",
            "allow subscribe group=$share/x #",
            "allow subscribe group=# #",
            "allow all user=a user=b #",
            "allow all peer=10.0.0.0/8 peer=11.0.0.0/8 #",
            "allow all peer=nowhere #",
            "allow all a/#/b",
            "allow all a b",
            "allow all \"open",
            r#"allow all "a\n""#,
        ] {
            assert!(parse_rule(wrong).is_err(), "{wrong:?}");
        }
    }
}
