//! All entries at one moment, with their indexes. A copy costs nothing, and a change copies only a few tree nodes.

use super::entry::{AccountEntry, Key};
use crate::acl::RuleList;
use crate::auth::hash::hash_password_for;
use crate::auth::users::StoredUser;
use crate::auth::weak::WeakLogin;
use bifro_api_types::Timestamp;
use bifro_api_types::rules::RuleScope;
use bifro_broker::RevokedUsers;
use bifro_core::tenant::TenantName;
use immutable_chunkmap::map::Map;
use immutable_chunkmap::set::Set;
use serde::Serialize;
use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

/// Entries in one node of a tree.
const CHUNK: usize = 128;
/// Days of usage that are kept.
pub const USAGE_DAYS: u32 = 100;
/// The memory of an entry besides its bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 48;
/// Rules take this many times their text once they are parsed.
const RULES_GROWTH: u64 = 8;

/// The day of a time in UTC, counted from 1970.
pub const fn day_of(time: Timestamp) -> u32 {
    (time.0 / 86_400_000) as u32
}

/// What one tenant has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub users: u64,
    /// The memory of its users and rules, deleted ones included.
    pub bytes: u64,
    pub(super) lists: u64,
    /// Its lists that belong to a role or to the whole tenant.
    pub shared_lists: u64,
}

impl Summary {
    /// What an entry adds to the summary of its tenant.
    pub fn of(entry: &AccountEntry) -> Self {
        let (live, bytes) = (u64::from(!entry.is_deleted()), entry.bytes() as u64 + ENTRY_OVERHEAD_BYTES);
        match entry.key() {
            Some(Key::User { .. }) => Self { users: live, bytes, ..Self::default() },
            Some(Key::Rules { scope, .. }) => {
                let is_shared = matches!(scope, RuleScope::Role | RuleScope::Tenant);
                Self { users: 0, bytes: bytes * RULES_GROWTH, lists: live, shared_lists: live * u64::from(is_shared) }
            }
            _ => Self::default(),
        }
    }

    /// Whether it has users or rules.
    pub const fn has_any(self) -> bool {
        self.users + self.lists > 0
    }

    pub const fn has_rules(self) -> bool {
        self.lists > 0
    }

    fn join(self, other: Self, op: fn(u64, u64) -> u64) -> Self {
        Self {
            users: op(self.users, other.users),
            bytes: op(self.bytes, other.bytes),
            lists: op(self.lists, other.lists),
            shared_lists: op(self.shared_lists, other.shared_lists),
        }
    }
}

/// What a merge means for connected clients.
#[derive(Clone, Debug, Default)]
pub struct Consequences {
    pub revoked: RevokedUsers,
    /// Tenants in which some client has other rules now.
    pub reruled: BTreeSet<String>,
    /// Tenants that were deleted.
    pub gone: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub struct Snapshot {
    entries: Set<AccountEntry, CHUNK>,
    lists: Map<AccountEntry, Arc<RuleList>, CHUNK>,
    tenants: Map<TenantName, Summary, CHUNK>,
    /// The sum of all tenants.
    total: Summary,
    /// The exclusive or of the digests of all entries.
    digest: u64,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("total", &self.total).finish_non_exhaustive()
    }
}

impl Snapshot {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Equal on nodes that have the same entries.
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    pub const fn total(&self) -> Summary {
        self.total
    }

    pub fn summary(&self, tenant: &str) -> Summary {
        self.tenants.get(tenant).copied().unwrap_or_default()
    }

    /// The tenants that have users or rules.
    pub fn tenants(&self) -> impl Iterator<Item = &str> {
        self.tenants.into_iter().filter(|(_, of)| of.has_any()).map(|(name, _)| &**name)
    }

    /// A deleted entry is returned too.
    pub fn entry(&self, key: &str) -> Option<&AccountEntry> {
        self.entries.get(key.as_bytes())
    }

    pub fn user(&self, tenant: &str, name: &str) -> Option<StoredUser> {
        self.entry(&Key::User { tenant, name }.text())?.value()
    }

    pub(super) fn list(&self, tenant: &str, scope: RuleScope, name: &str) -> Option<Arc<RuleList>> {
        self.lists.get(Key::Rules { tenant, scope, name }.text().as_bytes()).cloned()
    }

    /// The entries from a key on, deleted ones included.
    pub fn starting_at<'a>(&'a self, from: &'a str) -> impl Iterator<Item = &'a AccountEntry> {
        self.entries.range::<[u8], _>((Included(from.as_bytes()), Unbounded))
    }

    /// The entries whose keys begin with `prefix`, from `from` on, deleted ones included.
    pub fn below<'a>(&'a self, prefix: &'a str, from: &'a str) -> impl Iterator<Item = &'a AccountEntry> {
        self.starting_at(from.max(prefix))
            .take_while(|&entry| Borrow::<[u8]>::borrow(entry).starts_with(prefix.as_bytes()))
    }

    /// The beginnings of all keys of a tenant, in order.
    pub fn prefixes_of(tenant: &str, now: Timestamp) -> Vec<String> {
        let days =
            (day_of(now).saturating_sub(USAGE_DAYS)..=day_of(now) + 1).map(|day| Key::Usage { day, tenant, node: "" });
        let others = [Key::Total { tenant, node: "" }].into_iter().chain(days).chain([Key::User { tenant, name: "" }]);
        [Key::of_rules(tenant)].into_iter().chain(others.map(Key::text)).collect()
    }

    fn all_of(&self, tenant: &str, now: Timestamp) -> Vec<AccountEntry> {
        let logouts = Key::Logout { tenant, session: "" }.text();
        Self::prefixes_of(tenant, now)
            .iter()
            .chain([&logouts])
            .flat_map(|prefix| self.below(prefix, "").cloned())
            .collect()
    }

    /// The version at which a tenant was last deleted, or 0.
    pub fn gone_at(&self, tenant: &str) -> u64 {
        self.entry(&Key::Gone(tenant).text()).map_or(0, AccountEntry::version)
    }

    /// An entry whose version is above all that it is to replace.
    pub fn stamp(&self, key: Key<'_>, value: &impl Serialize, now: Timestamp) -> AccountEntry {
        let text = key.text();
        let before = match key {
            Key::Gone(tenant) => self.all_of(tenant, now).iter().map(AccountEntry::version).max(),
            _ => self.entry(&text).map(AccountEntry::version),
        };
        // Only one node writes a figure, so a counter is enough. Then a deletion that the node has missed voids it.
        let now = if matches!(key, Key::Total { .. } | Key::Usage { .. }) { 0 } else { now.0 };
        AccountEntry::new(&text, now.max(before.unwrap_or(0).max(self.gone_at(key.tenant())) + 1), value)
    }

    /// The entry that gives a user a strong hash of the same password, unless the hash has changed. This is slow.
    ///
    /// It keeps the version, so it cannot undo a change that this node has not seen. It wins the tie by its value.
    pub fn with_stronger_hash(&self, WeakLogin { tenant, user, hash, password }: &WeakLogin) -> Option<AccountEntry> {
        let before = self.entry(&Key::User { tenant, name: user }.text())?;
        let user = before.value().filter(|user: &StoredUser| *user.hash == **hash)?;
        let strong = hash_password_for(&[&before.version().to_le_bytes(), before.text().as_bytes()], password)?;
        Some(AccountEntry::new(before.text(), before.version(), &user.rehashed(strong)))
    }

    /// Takes an entry if it is newer than what is known. Returns whether it was.
    pub(super) fn merge(&mut self, entry: &AccountEntry, now: Timestamp, consequences: &mut Consequences) -> bool {
        let (key, before) = (entry.key(), self.entries.get::<[u8]>(entry.borrow()).cloned());
        let is_outdated = matches!(key, Some(Key::Usage { day, .. }) if day + USAGE_DAYS <= day_of(now));
        let is_void = key.is_some_and(|key| entry.version() <= self.gone_at(key.tenant()));
        if is_outdated || is_void || before.as_ref().is_some_and(|before| !entry.is_newer_than(before)) {
            return false;
        }
        before.iter().for_each(|before| self.remove(before));
        self.entries.insert_cow(entry.clone());
        self.count(entry, u64::wrapping_add);
        match key {
            Some(Key::User { tenant, name }) => {
                consequences.note_user(tenant, name, before.and_then(|before| before.value()), entry.value());
            }
            Some(Key::Rules { tenant, scope, name }) => {
                if !entry.is_deleted() {
                    self.lists.insert_cow(entry.clone(), Arc::new(super::access::list_of(entry, scope, name)));
                }
                consequences.reruled.insert(tenant.to_owned());
            }
            Some(Key::Gone(tenant)) => {
                let void = self.all_of(tenant, now).into_iter().filter(|old| old.version() <= entry.version());
                void.for_each(|old| self.remove(&old));
                consequences.gone.insert(tenant.to_owned());
            }
            _ => {}
        }
        true
    }

    /// The usage of the days that are no longer kept.
    pub(super) fn outdated(&self, now: Timestamp) -> Vec<AccountEntry> {
        let first_kept = Key::of_day((day_of(now) + 1).saturating_sub(USAGE_DAYS));
        self.below("usage/", "").take_while(|entry| *entry.text() < *first_kept).cloned().collect()
    }

    pub(super) fn remove(&mut self, entry: &AccountEntry) {
        self.entries.remove_cow(entry);
        if Summary::of(entry).lists > 0 {
            self.lists.remove_cow(entry);
        }
        self.count(entry, u64::wrapping_sub);
    }

    fn count(&mut self, entry: &AccountEntry, op: fn(u64, u64) -> u64) {
        self.digest ^= entry.digest();
        let part = Summary::of(entry);
        let Some(tenant) = entry.key().map(Key::tenant).filter(|_| part.bytes > 0) else { return };
        self.total = self.total.join(part, op);
        let (sum, tenant) = (self.summary(tenant).join(part, op), TenantName::from(tenant));
        if sum.bytes == 0 {
            self.tenants.remove_cow(&tenant)
        } else {
            self.tenants.insert_cow(tenant, sum)
        };
    }
}

impl Consequences {
    fn note_user(&mut self, tenant: &str, name: &str, before: Option<StoredUser>, now: Option<StoredUser>) {
        // Another provider may have admitted clients under the name of a new user. They were enabled, without roles.
        let unmanaged = || now.as_ref().map(|now| StoredUser { hash: now.hash.clone(), ..StoredUser::default() });
        let Some(before) = before.or_else(unmanaged) else { return };
        match now.filter(|now| now.keeps_clients_of(&before)) {
            None => _ = self.revoked.entry(tenant.into()).or_default().insert(name.into()),
            Some(now) if now.roles != before.roles => _ = self.reruled.insert(tenant.to_owned()),
            Some(_) => {}
        }
    }
}
