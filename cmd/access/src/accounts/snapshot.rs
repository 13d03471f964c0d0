//! All accounts at one moment, with their indexes. A copy costs nothing, and a change copies only a few tree nodes.

use crate::acl::RuleList;
use crate::auth::hash::hash_password_for;
use crate::auth::users::StoredUser;
use crate::auth::weak::WeakLogin;
use bifro_api_types::rules::RuleScope;
use bifro_core::tenant::TenantName;
use bifro_process::RevokedUsers;
use bifro_protocols::records::{Change, Key, Record, Table};
use immutable_chunkmap::map::Map;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

/// Entries in one node of a tree.
const CHUNK: usize = 128;
/// The memory of a record besides its bytes.
const RECORD_OVERHEAD_BYTES: u64 = 58;
/// Rules take this many times their text once they are parsed.
const RULES_GROWTH: u64 = 8;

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
    /// What a record adds to the summary of its tenant.
    pub fn of(record: &Record) -> Self {
        let (live, bytes) = (u64::from(!record.is_deleted()), record.bytes() as u64 + RECORD_OVERHEAD_BYTES);
        match record.account() {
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

/// A [`Table`] of accounts, with their parsed rules and their sums.
#[derive(Clone, Default)]
pub struct Snapshot {
    table: Table,
    lists: Map<Record, Arc<RuleList>, CHUNK>,
    tenants: Map<TenantName, Summary, CHUNK>,
    /// The sum of all tenants.
    total: Summary,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("total", &self.total).finish_non_exhaustive()
    }
}

impl Deref for Snapshot {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl Snapshot {
    pub(super) fn of(table: &Table) -> Self {
        let mut snapshot = Self { table: table.clone(), ..Self::default() };
        table.below("", "").for_each(|record| snapshot.add(record));
        snapshot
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

    pub fn user(&self, tenant: &str, name: &str) -> Option<StoredUser> {
        self.get(&Key::User { tenant, name }.text())?.value()
    }

    pub(super) fn list(&self, tenant: &str, scope: RuleScope, name: &str) -> Option<Arc<RuleList>> {
        self.lists.get(Key::Rules { tenant, scope, name }.text().as_str()).cloned()
    }

    /// The record that gives a user a strong hash of the same password, unless the hash has changed. This is slow.
    ///
    /// It keeps the version, so it cannot undo a change that this node has not seen. It wins the tie by its value.
    pub fn with_stronger_hash(&self, WeakLogin { tenant, user, hash, password }: &WeakLogin) -> Option<Record> {
        let key = Key::User { tenant, name: user };
        let before = self.get(&key.text())?;
        let user = before.value().filter(|user: &StoredUser| *user.hash == **hash)?;
        let strong = hash_password_for(&[&before.version().to_le_bytes(), before.key().as_bytes()], password)?;
        Some(Record::of_account(key, before.version(), &user.rehashed(strong)))
    }

    /// Takes the table that these changes have led to.
    pub(super) fn follow(&mut self, table: &Table, changes: &[Change]) -> Consequences {
        let mut consequences = Consequences::default();
        self.table = table.clone();
        for Change { before, after } in changes {
            before.iter().for_each(|record| self.remove(record));
            let Some(after) = after else { continue };
            self.add(after);
            match after.account() {
                Some(Key::User { tenant, name }) => {
                    consequences.note_user(tenant, name, before.as_ref().and_then(Record::value), after.value());
                }
                Some(Key::Rules { tenant, .. }) => _ = consequences.reruled.insert(tenant.to_owned()),
                Some(Key::Gone(tenant)) => _ = consequences.gone.insert(tenant.to_owned()),
                _ => {}
            }
        }
        consequences
    }

    fn add(&mut self, record: &Record) {
        if let Some(Key::Rules { scope, name, .. }) = record.account().filter(|_| !record.is_deleted()) {
            self.lists.insert_cow(record.clone(), Arc::new(super::access::list_of(record, scope, name)));
        }
        self.count(record, u64::wrapping_add);
    }

    fn remove(&mut self, record: &Record) {
        if Summary::of(record).lists > 0 {
            self.lists.remove_cow(record);
        }
        self.count(record, u64::wrapping_sub);
    }

    fn count(&mut self, record: &Record, op: fn(u64, u64) -> u64) {
        let part = Summary::of(record);
        let Some(tenant) = record.account().map(Key::tenant).filter(|_| part.bytes > 0) else { return };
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
