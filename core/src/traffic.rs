//! Traffic rules: which groups of nodes serve which tenants, and with which weights. Operators change them at run time,
//! and they reach all nodes as membership records.
//!
//! A rule applies to one [`Service`] and to the tenants whose names start with its prefix. The longest prefix wins.
//! Each client is assigned, by weight, to one of the rule's groups that has a node. All nodes make the same choice, and
//! it changes only when a group gains its first node or loses its last. **A rule never leaves a tenant without a
//! node**: if all its groups are empty, any node serves the tenant.
//!
//! | record | text |
//! |---|---|
//! | of a node | `groups=blue,canary reference=broker-1.example.com:1883 zone=eu-1a replicas=5 host=broker-1` |
//! | `traffic/mqtt/acme-` | `blue=9 green=1` |

use crate::ids::{NodeId, keyed_hash};
use crate::roles::Roles;
use crate::spread::REPLICAS;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

/// The key prefix of rule records.
const RULES: &str = "traffic/";
/// The highest weight of a group.
const WEIGHT_MAX: u8 = 100;
/// Most groups of one node or one rule.
const GROUPS_MAX: usize = 8;
/// Longest group name, in bytes.
const GROUP_BYTES_MAX: usize = 32;
/// Longest zone name, in bytes: that of a label in Kubernetes.
const ZONE_BYTES_MAX: usize = 63;
/// Longest host name, in bytes, as in Linux.
const HOST_BYTES_MAX: usize = 64;
/// Longest Server Reference that a node advertises, in bytes.
const REFERENCE_BYTES_MAX: usize = 200;

/// A service that traffic rules apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Client connections.
    Mqtt,
    /// Lookups of retained messages by nodes that have no copy.
    Retain,
}

impl Service {
    /// All services.
    pub const ALL: [Self; 2] = [Self::Mqtt, Self::Retain];

    /// The name used in rules.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mqtt => "mqtt",
            Self::Retain => "retain",
        }
    }

    /// The role of the nodes that offer it.
    pub const fn role(self) -> Roles {
        match self {
            Self::Mqtt => Roles::MQTT,
            Self::Retain => Roles::RETAIN,
        }
    }
}

impl FromStr for Service {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let unknown = || format!("there are rules for mqtt and retain, and none for {name:?}");
        Self::ALL.into_iter().find(|service| service.name() == name).ok_or_else(unknown)
    }
}

fn check_group(name: &str) -> Result<(), String> {
    check_name(name, "group", GROUP_BYTES_MAX)
}

fn check_name(name: &str, kind: &str, bytes_max: usize) -> Result<(), String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=bytes_max).contains(&name.len()) && name.bytes().all(is_valid) {
        return Ok(());
    }
    Err(format!("{name:?} is not a valid {kind} name: 1 to {bytes_max} letters, digits, '-', '_' and '.'"))
}

/// Groups and their weights, in the order of their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weights(Vec<(Box<str>, u8)>);

impl Weights {
    /// Each group with its weight.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u8)> {
        self.0.iter().map(|(group, weight)| (&**group, *weight))
    }
}

/// `blue=9 green=1`
impl fmt::Display for Weights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (group, weight)) in self.iter().enumerate() {
            write!(f, "{}{group}={weight}", if at == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

impl FromStr for Weights {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut weights: Vec<(Box<str>, u8)> = Vec::new();
        for one in text.split_ascii_whitespace() {
            let (group, weight) = one.split_once('=').unwrap_or((one, "1"));
            check_group(group)?;
            let weight = weight.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight));
            let weight = weight.ok_or_else(|| format!("{one:?}: a weight is 1 to {WEIGHT_MAX}"))?;
            if weights.iter().any(|(known, _)| **known == *group) {
                return Err(format!("{group} is named twice"));
            }
            weights.push((group.into(), weight));
        }
        if !(1..=GROUPS_MAX).contains(&weights.len()) {
            return Err(format!("a rule names 1 to {GROUPS_MAX} groups, as in \"blue=9 green=1\""));
        }
        crate::sort::ascending(&mut weights);
        Ok(Self(weights))
    }
}

/// What a node advertises beyond its duties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The groups that the node belongs to.
    pub groups: Vec<Box<str>>,
    /// Where clients reach it: Server Reference [MQTT5-3.2.2.3.16].
    pub reference: Option<Box<str>>,
    /// Its zone.
    pub zone: Option<Box<str>>,
    /// The replicas that it wants for each range, unless that is the default.
    pub replicas: Option<u8>,
    /// The name of its machine or pod.
    pub host: Option<Box<str>>,
}

impl Place {
    /// # Errors
    /// If a group name is invalid, or there are too many groups.
    pub fn check_groups(&self) -> Result<(), String> {
        if self.groups.len() > GROUPS_MAX {
            return Err(format!("a node belongs to at most {GROUPS_MAX} groups"));
        }
        self.groups.iter().try_for_each(|group| check_group(group))
    }

    /// # Errors
    /// If the name of the zone is invalid.
    pub fn check_zone(&self) -> Result<(), String> {
        self.zone.iter().try_for_each(|zone| check_name(zone, "zone", ZONE_BYTES_MAX))
    }

    /// # Errors
    /// If the name of the host is invalid.
    pub fn check_host(&self) -> Result<(), String> {
        self.host.iter().try_for_each(|host| check_name(host, "host", HOST_BYTES_MAX))
    }

    /// # Errors
    /// If the reference is empty, too long, or not printable ASCII without spaces.
    pub fn check_reference(&self) -> Result<(), String> {
        let is_valid = |reference: &&str| {
            (1..=REFERENCE_BYTES_MAX).contains(&reference.len())
                && reference.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let Some(reference) = self.reference.as_deref().filter(|reference| !is_valid(reference)) else { return Ok(()) };
        let problem = "is not where clients reach a node: host:port, without spaces, at most";
        Err(format!("{reference:?} {problem} {REFERENCE_BYTES_MAX} bytes"))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            (!self.groups.is_empty()).then(|| format!("groups={}", self.groups.join(","))),
            self.reference.as_ref().map(|reference| format!("reference={reference}")),
            self.zone.as_ref().map(|zone| format!("zone={zone}")),
            self.replicas.map(|replicas| format!("replicas={replicas}")),
            self.host.as_ref().map(|host| format!("host={host}")),
        ];
        f.write_str(&fields.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}

impl FromStr for Place {
    type Err = String;

    /// Ignores unknown fields, which a newer version may have added.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut place = Self::default();
        for (name, value) in text.split(' ').filter_map(|part| part.split_once('=')) {
            match name {
                "groups" => place.groups = value.split(',').map(Box::from).collect(),
                "reference" => place.reference = Some(value.into()),
                "zone" => place.zone = Some(value.into()),
                "host" => place.host = Some(value.into()),
                "replicas" => place.replicas = value.parse().ok().filter(|replicas| REPLICAS.contains(replicas)),
                _ => {}
            }
        }
        place.check_zone()?;
        place.check_host()?;
        place.check_groups()?;
        place.check_reference()?;
        Ok(place)
    }
}

/// A rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The service it applies to.
    pub service: Service,
    /// The prefix of the tenant names it applies to.
    pub prefix: Box<str>,
    /// The groups that serve these tenants.
    pub weights: Weights,
}

impl Rule {
    /// The key of its record.
    pub fn key(service: Service, prefix: &str) -> String {
        format!("{RULES}{}/{prefix}", service.name())
    }

    /// Parses a record. Returns `None` if it is not a rule.
    pub fn read(key: &str, text: &str) -> Option<Self> {
        let (service, prefix) = key.strip_prefix(RULES)?.split_once('/')?;
        Some(Self { service: service.parse().ok()?, prefix: prefix.into(), weights: text.parse().ok()? })
    }

    /// Chooses a non-empty group for the hash `name`. Each group gets one hash per unit of weight, and the highest hash
    /// wins. So changing a weight moves as few clients as possible.
    pub fn choose(&self, name: u64, has_node: impl Fn(&str) -> bool) -> Option<&str> {
        let lot = |group: &str, weight: u8| {
            (0..weight).map(|lot| keyed_hash(name, &[group.as_bytes(), &[lot]])).max().unwrap_or(0)
        };
        let groups = self.weights.iter().filter(|(group, _)| has_node(group));
        groups.max_by_key(|(group, weight)| lot(group, *weight)).map(|(group, _)| group)
    }
}

/// All rules and node records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The rules, unordered.
    pub rules: Vec<Rule>,
    /// The nodes that have a record.
    pub places: BTreeMap<NodeId, Place>,
}

impl Traffic {
    /// The rule for a tenant, if there is one.
    pub fn rule(&self, service: Service, tenant: &str) -> Option<&Rule> {
        let fits = |rule: &&Rule| rule.service == service && tenant.starts_with(&*rule.prefix);
        self.rules.iter().filter(fits).max_by_key(|rule| rule.prefix.len())
    }

    /// Whether a node belongs to a group.
    pub fn is_of(&self, node: NodeId, group: &str) -> bool {
        self.places.get(&node).is_some_and(|place| place.groups.iter().any(|of| **of == *group))
    }

    /// Where clients reach a node.
    pub fn reference(&self, node: NodeId) -> Option<&str> {
        self.places.get(&node)?.reference.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn rule(prefix: &str, weights: &str) -> Rule {
        Rule { service: Service::Mqtt, prefix: prefix.into(), weights: weights.parse().expect("weights") }
    }

    #[test]
    fn of_several_rules_the_one_with_the_longest_prefix_counts() {
        let other = Rule { service: Service::Retain, ..rule("acme-eu", "c") };
        let traffic = Traffic { rules: [rule("", "a"), rule("acme", "b"), other].into(), places: BTreeMap::new() };
        let found = |tenant| traffic.rule(Service::Mqtt, tenant).map(|rule| rule.weights.to_string());
        assert_eq!(found("acme-eu-1").as_deref(), Some("b=1"));
        assert_eq!(found("other").as_deref(), Some("a=1"));
        assert_eq!(traffic.rule(Service::Retain, "acme"), None);
    }

    #[test]
    fn clients_spread_by_weight_and_a_change_moves_no_more_than_it_has_to() {
        let (before, after) = (rule("", "blue=9 green=1"), rule("", "blue=9 green=3"));
        let choose = |rule: &Rule, client: u64| rule.choose(client, |_| true).map(ToString::to_string);
        let green = (0..10_000).filter(|&client| choose(&before, client).as_deref() == Some("green")).count();
        assert!((850..1_150).contains(&green), "{green}");
        for client in 0..10_000 {
            let (was, is) = (choose(&before, client), choose(&after, client));
            assert!(was == is || is.as_deref() == Some("green"), "{was:?} {is:?}");
        }
        assert_eq!(before.choose(1, |group| group == "green"), Some("green"), "the other group has no node");
        assert_eq!(before.choose(1, |_| false), None);
    }

    #[test]
    fn texts_are_read_as_they_are_written_and_others_are_refused_in_words() {
        assert_eq!(
            "green=1  blue=9".parse::<Weights>().map(|weights| weights.to_string()),
            Ok("blue=9 green=1".into())
        );
        let refused = |text: &str| text.parse::<Weights>().expect_err(text);
        assert!(refused("").contains("1 to 8 groups"));
        assert!(refused("blue=0").contains("a weight is 1 to 100"));
        assert!(refused("blue=101").contains("a weight is 1 to 100"));
        assert!(refused("blue blue=2").contains("named twice"));
        assert!(refused("a/b").contains("not a valid group name"));
        for text in ["groups=blue,canary reference=host:1883", "groups=a", "reference=[::1]:1883", ""] {
            assert_eq!(text.parse::<Place>().map(|place| place.to_string()), Ok(text.into()));
        }
        assert_eq!("color=red groups=a".parse::<Place>().map(|place| place.to_string()), Ok("groups=a".into()));
        assert!("groups=a,".parse::<Place>().is_err() && "reference=".parse::<Place>().is_err());
        let kept = rule("acme/eu", "blue=2");
        assert_eq!(Rule::read(&Rule::key(Service::Mqtt, "acme/eu"), "blue=2"), Some(kept));
        assert_eq!(Rule::read("traffic/mqtt/acme", ""), None, "it was taken back");
        assert_eq!(Rule::read("traffic/dist/acme", "blue=2"), None, "of another version");
    }
}
