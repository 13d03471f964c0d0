//! The keys of accounts.

use alloc::format;
use alloc::string::String;
use bifro_api_types::Timestamp;
use bifro_api_types::rules::RuleScope;

/// Days of usage that are kept.
pub const USAGE_DAYS: u32 = 100;
pub(super) const DAY_MS: u64 = 86_400_000;

/// The day of a time in UTC, counted from 1970.
pub const fn day_of(time: Timestamp) -> u32 {
    (time.0 / DAY_MS) as u32
}

/// What the key of an account means. A tenant's name has no slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant shows its parts")]
pub enum Key<'a> {
    /// `gone/TENANT`: the tenant's older accounts are void.
    Gone(&'a str),
    /// `logout/TENANT/SESSION`: a database no longer confirms the session's earlier logins. They lose their places in
    /// shared groups, and their will if the value is true.
    Logout { tenant: &'a str, session: &'a str },
    /// `rules/TENANT/SCOPE/NAME`
    Rules { tenant: &'a str, scope: RuleScope, name: &'a str },
    /// `total/TENANT/NODE`: all traffic that a node has counted.
    Total { tenant: &'a str, node: &'a str },
    /// `usage/DAY/TENANT/NODE`. The day comes first, so that the records that change are close together.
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

    /// `None` for a key of the directory, or of a later release.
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

    /// The tenant that the account belongs to.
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
                let scope = SCOPES.iter().find(|(one, _)| *one == scope).expect("each scope has a name").1;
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
