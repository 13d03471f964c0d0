//! One versioned value, in a single allocation, and the keys that values have.

use bifro_api_types::rules::RuleScope;
use bifro_core::ids::keyed_hash;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// The version, and the length of the key.
const HEADER_BYTES: usize = 8 + 2;

/// What the key of an entry means. A tenant's name has no slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key<'a> {
    /// `gone/TENANT`: the tenant's older entries are void.
    Gone(&'a str),
    /// `logout/TENANT/SESSION`: a database no longer confirms the session's earlier logins. They lose their places in
    /// shared groups, and their will if the value is true.
    Logout { tenant: &'a str, session: &'a str },
    /// `rules/TENANT/SCOPE/NAME`
    Rules { tenant: &'a str, scope: RuleScope, name: &'a str },
    /// `total/TENANT/NODE`: all traffic that a node has counted.
    Total { tenant: &'a str, node: &'a str },
    /// `usage/DAY/TENANT/NODE`. The day comes first, so that the entries that change are close together.
    Usage { day: u32, tenant: &'a str, node: &'a str },
    /// `user/TENANT/NAME`
    User { tenant: &'a str, name: &'a str },
}

const SCOPES: [(RuleScope, &str); 4] = [
    (RuleScope::Platform, "platform"),
    (RuleScope::Role, "role"),
    (RuleScope::Tenant, "tenant"),
    (RuleScope::User, "user"),
];

impl<'a> Key<'a> {
    /// The beginning of all keys of [`Self::Total`].
    pub const TOTALS: &'static str = "total/";

    /// `None` for a key of a later release.
    pub fn parse(key: &'a str) -> Option<Self> {
        let (kind, rest) = key.split_once('/')?;
        if kind == "gone" {
            return Some(Self::Gone(rest));
        }
        let (first, rest) = rest.split_once('/')?;
        Some(match (kind, rest.split_once('/')) {
            ("user", _) => Self::User { tenant: first, name: rest },
            ("logout", _) => Self::Logout { tenant: first, session: rest },
            ("total", _) => Self::Total { tenant: first, node: rest },
            ("usage", Some((tenant, node))) => Self::Usage { day: first.parse().ok()?, tenant, node },
            ("rules", Some((scope, name))) => {
                Self::Rules { tenant: first, scope: SCOPES.iter().find(|(_, text)| *text == scope)?.0, name }
            }
            _ => return None,
        })
    }

    pub const fn tenant(self) -> &'a str {
        let (Self::Gone(tenant)
        | Self::Logout { tenant, .. }
        | Self::Rules { tenant, .. }
        | Self::Total { tenant, .. }
        | Self::Usage { tenant, .. }
        | Self::User { tenant, .. }) = self;
        tenant
    }

    /// The key as text. With an empty last part, it is the beginning of all such keys.
    pub fn text(self) -> String {
        match self {
            Self::Gone(tenant) => ["gone", tenant].join("/"),
            Self::Logout { tenant, session } => ["logout", tenant, session].join("/"),
            Self::Rules { tenant, scope, name } => {
                let scope = SCOPES.iter().find(|(one, _)| *one == scope).map_or("", |(_, text)| text);
                ["rules", tenant, scope, name].join("/")
            }
            Self::Total { tenant, node } => ["total", tenant, node].join("/"),
            Self::Usage { day, tenant, node } => format!("{}{tenant}/{node}", Self::of_day(day)),
            Self::User { tenant, name } => ["user", tenant, name].join("/"),
        }
    }

    /// The beginning of the keys of a day's usage.
    pub fn of_day(day: u32) -> String {
        format!("usage/{day:06}/")
    }

    /// The beginning of the keys of a tenant's rules.
    pub fn of_rules(tenant: &str) -> String {
        format!("rules/{tenant}/")
    }
}

/// A key, a version and a value in JSON. Entries compare by their keys alone.
#[derive(Clone)]
pub struct AccountEntry(Arc<[u8]>);

impl AccountEntry {
    /// `None` if the key is too long.
    fn of_json(key: &str, version: u64, json: &str) -> Option<Self> {
        let length = u16::try_from(key.len()).ok()?.to_le_bytes();
        Some(Self([&version.to_le_bytes()[..], &length, key.as_bytes(), json.as_bytes()].concat().into()))
    }

    /// A value of `()` or null deletes the key.
    pub(super) fn new(key: &str, version: u64, value: &impl Serialize) -> Self {
        let json = serde_json::to_string(value).expect("values are JSON");
        Self::of_json(key, version, &json).expect("names are checked for their length")
    }

    /// Above the version before. For users and rules it is the wall clock in milliseconds.
    pub fn version(&self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("it has a header"))
    }

    #[inline]
    fn parts(&self) -> (&[u8], &[u8]) {
        self.0[HEADER_BYTES..].split_at(u16::from_le_bytes([self.0[8], self.0[9]]).into())
    }

    pub fn text(&self) -> &str {
        str::from_utf8(self.parts().0).expect("it was made from a string")
    }

    pub fn key(&self) -> Option<Key<'_>> {
        Key::parse(self.text())
    }

    /// `None` if it is deleted, or if this release cannot read it.
    pub fn value<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(self.parts().1).ok()
    }

    pub fn is_deleted(&self) -> bool {
        self.parts().1 == b"null"
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn digest(&self) -> u64 {
        keyed_hash(0, &[&self.0])
    }

    /// Of two writes in the same millisecond, all nodes choose the same.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        (self.version(), self.parts().1) > (other.version(), other.parts().1)
    }
}

impl Borrow<[u8]> for AccountEntry {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.parts().0
    }
}

impl Ord for AccountEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.parts().0.cmp(other.parts().0)
    }
}

impl PartialOrd for AccountEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for AccountEntry {
    fn eq(&self, other: &Self) -> bool {
        self.parts().0 == other.parts().0
    }
}

impl Eq for AccountEntry {}

/// Without the value, which may be a hash.
impl fmt::Debug for AccountEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{}", self.text(), self.version())
    }
}

/// `[key, version, value]`, on disk and between nodes.
impl Serialize for AccountEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value: &RawValue = serde_json::from_slice(self.parts().1).map_err(serde::ser::Error::custom)?;
        (self.text(), self.version(), value).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AccountEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, version, value) = <(String, u64, Box<RawValue>)>::deserialize(deserializer)?;
        Self::of_json(&key, version, value.get()).ok_or_else(|| serde::de::Error::custom("a key is too long"))
    }
}
