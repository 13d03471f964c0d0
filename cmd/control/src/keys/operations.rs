//! API keys: list, add, revoke.

use super::{ApiKeys, Permissions, hash, new_key};
use crate::Answer;
use crate::calls::Call;
use crate::policies::was_deleted;
use crate::records::{RecordStore, replication};
use bifro_access::directory::keys::StoredKey;
use bifro_access::directory::{Directory, Record};
use bifro_access::lock;
use bifro_api_types::keys::{CreatedKey, Key, KeyQuery, NewKey, Principal};
use bifro_api_types::request::{Nothing, Paged};
use bifro_api_types::{Changed, Page, Problem, Timestamp};
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a key's name.
const NAME_BYTES_MAX: usize = 128;
/// Keys of one tenant, so that it cannot use up the records of all.
const TENANT_KEYS_MAX: usize = 1_000;

calls! { ApiKeys: LastUses = "last_uses" }

/// Up to `count` of the keys that `who` may see, in the order of their ids, from `from` on.
fn visible(directory: &Directory, who: &Principal, from: &str, count: usize) -> Vec<(String, StoredKey)> {
    if let Some(tenant) = &who.tenant {
        let ids = directory.keys(|keys| keys.ids_of(tenant)).split_off(from).into_iter().take(count);
        return ids.filter_map(|id| directory.get(&StoredKey::record(&id)).map(|key| (id, key))).collect();
    }
    directory.read(StoredKey::RECORDS, &StoredKey::record(from), |records| {
        records.filter_map(StoredKey::of).take(count).map(|(id, key)| (id.to_owned(), key)).collect()
    })
}

pub async fn list_keys(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Key>> {
    let from: String = store.local.cursors.read("keys", paging.cursor.as_deref())?.unwrap_or_default();
    let mut keys = visible(&store.directory, &who, &from, paging.limit() + 1).into_iter();
    let show = |(id, StoredKey { name, role, tenant, created_at, created_by, .. })| Key {
        id,
        name,
        role,
        tenant,
        created_at,
        created_by,
        used_at: None,
    };
    let mut items: Vec<_> = keys.by_ref().take(paging.limit()).map(show).collect();
    let (nodes, unanswered) =
        store.peers.call_all(LastUses(items.iter().map(|key| key.id.clone()).collect())).await.split();
    nodes.for_each(|uses| items.iter_mut().zip(uses).for_each(|(key, at)| key.used_at = key.used_at.max(at)));
    Ok(Page { items, next_cursor: keys.next().map(|(id, _)| store.local.cursors.write("keys", &id)), unanswered })
}

pub async fn add_key(store: Arc<RecordStore>, who: Principal, new: NewKey) -> Answer<CreatedKey> {
    let NewKey { name, role, tenant } = new;
    let tenant = who.checked_scope(tenant)?;
    if let Some(tenant) = tenant.as_deref().filter(|tenant| store.local.policies.is_deleted(tenant)) {
        return Err(was_deleted(tenant));
    }
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let detail = format!("allowed are 1 to {NAME_BYTES_MAX} bytes, without control characters");
        return Err(Problem::invalid("name", detail));
    }
    let (id, key) = new_key("")?;
    let stored = StoredKey { name, role, tenant, hash: hash(&key), created_at: clock::now(), created_by: who.name };
    if store.directory.keys(|keys| keys.has_name_of(&stored)) {
        let detail = format!("a key is called {:?} already: revoke it, or choose another name", stored.name);
        return Err(Problem::conflict(detail).at("name"));
    }
    let is_full = |tenant: &str| store.directory.keys(|keys| keys.ids_of(tenant).len()) >= TENANT_KEYS_MAX;
    if stored.tenant.as_deref().is_some_and(is_full) {
        return Err(Problem::conflict(format!("a tenant has at most {TENANT_KEYS_MAX} keys: revoke some")));
    }
    if who.id.is_none() && !stored.is_cluster_admin() {
        let detail =
            "the first key must have the role admin and no tenant: once one exists, nothing works without a key";
        return Err(Problem::conflict(detail).at("role"));
    }
    let record = Record::new(StoredKey::record(&id), &stored, None).by(who.tenant);
    let unanswered = replication::write(&store, vec![record]).await?;
    Ok(CreatedKey { id, key, unanswered })
}

pub async fn revoke_key(api_keys: Arc<ApiKeys>, who: Principal, KeyQuery { id }: KeyQuery) -> Answer<Changed> {
    let is_visible = |key: &StoredKey| who.tenant.is_none() || who.tenant == key.tenant;
    let Some(key) = api_keys.store.directory.get::<StoredKey>(&StoredKey::record(&id)).filter(is_visible) else {
        let ends = StoredKey::end_logins(&api_keys.store.directory, clock::now(), |login| {
            login.name == id && is_visible(login)
        });
        if ends.is_empty() {
            return Err(Problem::not_found(format!("there is no key with the id {id:?}")).at("id"));
        }
        let ends = Vec::from_iter(ends.into_iter().map(|end| end.by(who.tenant.clone())));
        return Ok(Changed::of(ends.len(), replication::write(&api_keys.store, ends).await?));
    };
    let is_last_admin =
        key.is_cluster_admin() && api_keys.store.directory.keys(|keys| keys.cluster_admins == 1 && keys.count > 1);
    if is_last_admin && !StoredKey::is_login(&id) && api_keys.file.is_none() {
        return Err(Problem::conflict(
            "nobody could manage the remaining keys: add another admin first, or revoke them",
        ));
    }
    let revocation = StoredKey::revocation(&id, clock::now()).by(who.tenant);
    Ok(Changed::of(1, replication::write(&api_keys.store, vec![revocation]).await?))
}

/// Asks a node when these keys were last used there.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LastUses(Vec<String>);

impl Call for LastUses {
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Vec<Option<Timestamp>>;

    async fn run(self, api_keys: &Arc<ApiKeys>) -> Answer<Self::Answer> {
        Ok(self.0.iter().map(|id| lock(&api_keys.used_at).get(id).copied()).collect())
    }
}
