//! API keys: list, add, revoke.

use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Admin, Principal, Role, StoredKey, Viewer, hash};
use crate::api::calls::{Call, Unanswered};
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Nothing, Paged, Params};
use crate::api::state::Record;
use crate::api::timestamp::Timestamp;
use crate::api::walk::Page;
use crate::api::{Api, Problem, lock};
use axum::Json;
use axum::extract::State;
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a key's name.
const NAME_BYTES_MAX: usize = 128;
/// Keys of one tenant, so that it cannot use up the records of all.
const TENANT_KEYS_MAX: usize = 1_000;

routes! {
    GET "/keys" => list_keys,
    POST "/keys" => add_key,
    DELETE "/keys" => revoke_key,
    GET "/whoami" => whoami,
}

/// An API key, without its secret.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Key {
    id: String,
    name: String,
    role: Role,
    /// None: for the whole cluster.
    tenant: Option<String>,
    created_at: Timestamp,
    created_by: String,
    /// Its last use on a live node since that started.
    used_at: Option<Timestamp>,
}

/// Asks a node when these keys were last used there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct LastUses(Vec<String>);

impl Call for LastUses {
    const NAME: &str = "last_uses";
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Vec<Option<Timestamp>>;

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let used_at = lock(&api.keys.used_at);
        Ok(self.0.iter().map(|id| used_at.get(id).copied()).collect())
    }
}

impl Api {
    /// The keys that `who` may see, by id.
    fn keys_of(&self, who: &Principal) -> BTreeMap<String, StoredKey> {
        let read = |record: &Record| {
            Some((record.key[StoredKey::RECORDS.len()..].to_owned(), StoredKey::deserialize(&record.value).ok()?))
        };
        let is_visible = |(_, key): &(String, StoredKey)| who.tenant.is_none() || who.tenant == key.tenant;
        self.state.read(StoredKey::RECORDS, "", |records| records.filter_map(read).filter(is_visible).collect())
    }
}

const fn is_cluster_admin(key: &StoredKey) -> bool {
    matches!((key.role, &key.tenant), (Role::Admin, None))
}

/// List keys.
///
/// Needs the role `admin`.
#[cfg_attr(test, utoipa::path(get, path = "/keys", params(Paging), responses((status = 200, body = Page<Key>))))]
async fn list_keys(
    State(api): Shared,
    Admin(who): Admin,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Key>> {
    let from: String = api.position("keys", paging.cursor.as_deref())?.unwrap_or_default();
    let mut keys = api.keys_of(&who).split_off(&from).into_iter();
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
    let (nodes, unanswered) = api.call_all(LastUses(items.iter().map(|key| key.id.clone()).collect())).await.split();
    nodes.for_each(|uses| items.iter_mut().zip(uses).for_each(|(key, at)| key.used_at = key.used_at.max(at)));
    Ok(Json(Page { items, next_cursor: keys.next().map(|(id, _)| api.cursor("keys", &id)), unanswered }))
}

/// A key to make.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewKey {
    /// For the audit log.
    name: String,
    role: Role,
    /// The only tenant that it sees. Default: the caller's, or the whole cluster.
    tenant: Option<String>,
}

/// A new key.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct CreatedKey {
    id: String,
    /// The secret. It is shown only now.
    key: String,
    /// Nodes that get it later.
    unanswered: Vec<Unanswered>,
}

/// Make a key.
///
/// From then on the API needs a key, so the first must be an admin of the whole cluster. Needs the role `admin`.
#[cfg_attr(test, utoipa::path(
    post, path = "/keys", request_body = NewKey, responses((status = 200, body = CreatedKey))
))]
async fn add_key(
    State(api): Shared,
    Admin(who): Admin,
    Body(NewKey { name, role, tenant }): Body<NewKey>,
) -> Answer<CreatedKey> {
    let tenant = who.checked_scope(tenant)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(Problem::invalid(
            "name",
            format!("allowed are 1 to {NAME_BYTES_MAX} bytes, without control characters"),
        ));
    }
    let siblings: Vec<_> = api.keys_of(&who).into_values().filter(|key| key.tenant == tenant).collect();
    if siblings.iter().any(|key| key.name == name) {
        return Err(Problem::conflict(format!("a key is called {name:?} already: revoke it, or choose another name"))
            .at("name"));
    }
    if tenant.is_some() && siblings.len() >= TENANT_KEYS_MAX {
        return Err(Problem::conflict(format!("a tenant has at most {TENANT_KEYS_MAX} keys: revoke some")));
    }
    let random = generate::<[u8; 40]>(&SystemRandom::new())
        .map_err(|_| Problem::unavailable("the system gives no random numbers"))?;
    let digits: String = random.expose().iter().map(|byte| format!("{byte:02x}")).collect();
    let (id, secret) = digits.split_at(16);
    let key = format!("bfk_{id}_{secret}");
    let stored = StoredKey { name, role, tenant, hash: hash(&key), created_at: Timestamp::now(), created_by: who.name };
    if who.id.is_none() && !is_cluster_admin(&stored) {
        let detail =
            "the first key must have the role admin and no tenant: once one exists, nothing works without a key";
        return Err(Problem::conflict(detail).at("role"));
    }
    let unanswered = api.write(vec![Record::new(StoredKey::record(id), &stored, None)]).await?;
    Ok(Json(CreatedKey { id: id.to_owned(), key, unanswered }))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct KeyQuery {
    /// The id of the key.
    id: String,
}

/// Revoke a key.
///
/// Nodes that have not answered accept it until they are reached. Needs the role `admin`.
#[cfg_attr(test, utoipa::path(delete, path = "/keys", params(KeyQuery), responses((status = 200, body = Changed))))]
async fn revoke_key(
    State(api): Shared,
    Admin(who): Admin,
    Params(KeyQuery { id }): Params<KeyQuery>,
) -> Answer<Changed> {
    let mut others = api.keys_of(&who);
    let key =
        others.remove(&id).ok_or_else(|| Problem::not_found(format!("there is no key with the id {id:?}")).at("id"))?;
    if is_cluster_admin(&key) && !others.is_empty() && !others.values().any(is_cluster_admin) && !api.keys.has_file() {
        return Err(Problem::conflict(
            "nobody could manage the remaining keys: add another admin first, or revoke them",
        ));
    }
    // It is never forgotten, so that no node can bring the key back, however long it was away.
    Ok(Changed::of(1, api.write(vec![Record::new(StoredKey::record(&id), &(), None)]).await?))
}

/// Show the key of this request.
#[cfg_attr(test, utoipa::path(get, path = "/whoami", responses((status = 200, body = Principal))))]
async fn whoami(Viewer(who): Viewer, Params(Nothing {}): Params<Nothing>) -> Json<Principal> {
    Json(who)
}
