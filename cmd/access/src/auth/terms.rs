//! What a rule can say besides its effect, action and pattern.

use bifro_core::plugin::Action;
use std::fmt;

/// How a rule's pattern is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Matching {
    #[default]
    Filter,
    /// `eq`: the filter itself, and not what it matches.
    Exact,
    /// `dollar`: a leading wildcard also matches the topics that begin with `$`. It opens no queue.
    Dollar,
}

impl Matching {
    pub(crate) fn named(word: &str) -> Option<Self> {
        [Self::Exact, Self::Dollar].into_iter().find(|matching| matching.word() == Some(word))
    }

    pub(crate) const fn word(self) -> Option<&'static str> {
        match self {
            Self::Filter => None,
            Self::Exact => Some("eq"),
            Self::Dollar => Some("dollar"),
        }
    }
}

/// The terms of one rule. By default, it applies in every manner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms<'a> {
    pub matching: Matching,
    /// The name of a shared group, `+` for all groups, or empty for subscriptions that are not shared.
    pub group: Option<&'a str>,
    /// A list such as `0,1`.
    pub qos: Option<&'a str>,
    /// It concerns only publishing.
    pub retain: Option<bool>,
}

/// `$oshare/g` is another group than `$share/g`, and gets its own copy of each message.
pub(crate) const ORDERED: &str = "$oshare/";

/// Whether `group` is a valid [`Terms::group`].
pub(crate) fn is_group(group: &str) -> bool {
    let name = group.strip_prefix(ORDERED).unwrap_or(group);
    group != ORDERED && (name == "+" || !name.contains(['/', '+', '#', '\0']))
}

impl Terms<'_> {
    /// Whether they limit the rule to some manners of `action`.
    pub(crate) fn limit(self, action: Action) -> bool {
        self.qos.is_some() || if action == Action::Publish { self.retain.is_some() } else { self.group.is_some() }
    }
}

/// Each term is followed by a blank.
impl fmt::Display for Terms<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.group.map_or(Ok(()), |group| write!(out, "group={group:?} "))?;
        self.qos.map_or(Ok(()), |qos| write!(out, "qos={qos} "))?;
        self.retain.map_or(Ok(()), |retain| write!(out, "retain={retain} "))?;
        self.matching.word().map_or(Ok(()), |word| write!(out, "{word} "))
    }
}
