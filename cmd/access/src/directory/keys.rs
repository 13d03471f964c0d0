//! API keys as they are stored, and their index by tenant and name.

use super::{Directory, Record};
use bifro_api_types::Timestamp;
use bifro_api_types::keys::Role;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A key as it is kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredKey {
    pub name: String,
    pub role: Role,
    pub tenant: Option<String>,
    /// SHA-256 of the whole key, which is random enough to need no slow hash.
    pub hash: String,
    pub created_at: Timestamp,
    pub created_by: String,
}

impl StoredKey {
    pub const RECORDS: &str = bifro_api_types::backup::KEY_RECORDS;
    /// The beginning of the id of a *login*: the key that a person gets for a sign-in.
    pub const LOGIN_IDS: &str = "login-";
    const LOGIN_RECORDS: &str = "login/";

    pub fn is_login(id: &str) -> bool {
        id.starts_with(Self::LOGIN_IDS)
    }

    /// Logins have records apart, which the index, lists and backups leave out.
    pub fn record(id: &str) -> String {
        [if Self::is_login(id) { Self::LOGIN_RECORDS } else { Self::RECORDS }, id].concat()
    }

    /// The record that revokes a key. Only that of a login is ever forgotten, so no node can bring a key back.
    pub fn revocation(id: &str, now: Timestamp) -> Record {
        if Self::is_login(id) {
            Record::deletion(Self::record(id), now)
        } else {
            Record::new(Self::record(id), &(), None)
        }
    }

    /// The records that revoke all keys and logins of a tenant.
    pub fn revoke_tenant(directory: &Directory, tenant: &str, now: Timestamp) -> Vec<Record> {
        let mut records = Self::end_logins(directory, now, |login| login.tenant.as_deref() == Some(tenant));
        records.extend(directory.keys(|keys| keys.ids_of(tenant)).iter().map(|id| Self::revocation(id, now)));
        records
    }

    /// The records that end these logins.
    pub fn end_logins(directory: &Directory, now: Timestamp, is_meant: impl Fn(&Self) -> bool) -> Vec<Record> {
        directory.read(Self::LOGIN_RECORDS, "", |records| {
            let meant = records.filter(|record| record.value().is_some_and(|login| is_meant(&login)));
            meant.map(|record| Record::deletion(record.key().to_owned(), now)).collect()
        })
    }

    /// The records that end all logins whose ids do not begin with `id_prefix`.
    pub fn end_other_logins(directory: &Directory, now: Timestamp, id_prefix: Option<&str>) -> Vec<Record> {
        let kept = id_prefix.map(Self::record);
        directory.read(Self::LOGIN_RECORDS, "", |records| {
            let live = records.filter(|record| record.value::<Self>().is_some());
            let others = live.filter(|record| kept.as_ref().is_none_or(|kept| !record.key().starts_with(kept)));
            others.map(|record| Record::deletion(record.key().to_owned(), now)).collect()
        })
    }

    /// The id and the key, if the record is a key that is not revoked.
    pub fn of(record: &Record) -> Option<(&str, Self)> {
        Some((record.key().strip_prefix(Self::RECORDS)?, record.value()?))
    }

    pub const fn is_cluster_admin(&self) -> bool {
        matches!((self.role, &self.tenant), (Role::Admin, None))
    }
}

/// The keys that are not revoked.
#[derive(Debug, Default)]
pub struct KeyIndex {
    /// The name and the id of each key. Two nodes may have given the same name to two keys.
    by_tenant: BTreeMap<Option<String>, BTreeSet<(String, String)>>,
    pub count: usize,
    pub cluster_admins: usize,
}

impl KeyIndex {
    pub(super) fn add(&mut self, record: &Record) {
        let Some((id, key)) = StoredKey::of(record) else { return };
        self.count += 1;
        self.cluster_admins += usize::from(key.is_cluster_admin());
        self.by_tenant.entry(key.tenant).or_default().insert((key.name, id.to_owned()));
    }

    pub(super) fn remove(&mut self, record: &Record) {
        let Some((id, key)) = StoredKey::of(record) else { return };
        self.count -= 1;
        self.cluster_admins -= usize::from(key.is_cluster_admin());
        if self
            .by_tenant
            .get_mut(&key.tenant)
            .is_some_and(|keys| keys.remove(&(key.name, id.to_owned())) && keys.is_empty())
        {
            self.by_tenant.remove(&key.tenant);
        }
    }

    /// Whether the tenant of `key`, or the cluster, has a key of that name.
    pub fn has_name_of(&self, key: &StoredKey) -> bool {
        let next =
            self.by_tenant.get(&key.tenant).and_then(|keys| keys.range((key.name.clone(), String::new())..).next());
        next.is_some_and(|(name, _)| *name == key.name)
    }

    /// The ids of a tenant's keys.
    pub fn ids_of(&self, tenant: &str) -> BTreeSet<String> {
        self.by_tenant.get(&Some(tenant.to_owned())).into_iter().flatten().map(|(_, id)| id.clone()).collect()
    }
}
