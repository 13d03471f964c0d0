//! Tenants: their figures, their settings and quotas, and their life from creation to deletion.

use super::deletion::{self, Deletions};
use super::{figures, usage};
use crate::Answer;
use crate::calls::Call;
use crate::inserted;
use crate::keys::Permissions;
use crate::local::Local;
use crate::policies::{CREATED_AT, Overrides, flatten, was_deleted};
use crate::records::{RecordStore, replication};
use bifro_access::accounts::Accounts;
use bifro_access::directory::{Record, SETTINGS, bans};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Nothing, Paged};
use bifro_api_types::tenants::{
    Figures, NewTenant, Overview, Setting, Tenant, TenantChange, TenantDeletion, TenantDetails, TenantName,
    TenantQuery, TenantState,
};
use bifro_api_types::{Changed, Page, Problem};
use bifro_core::settings::Resource;
use bifro_events::clock;
use bifro_protocols::deletion::{SUSPENDED, closure_of};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

calls! { RecordStore: ListTenants = "list_tenants" }

pub async fn list_tenants(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Tenant>> {
    let from = store.local.cursors.read("tenants", paging.cursor.as_deref())?.unwrap_or_default();
    let answers = store.peers.call_all(ListTenants { from, only: who.tenant, limit: paging.limit() + 1 }).await;
    let (answered, (nodes, unanswered)) = (answers.nodes(), answers.split());
    let mut joined = BTreeMap::<String, Figures>::new();
    for (OnNode { name, figures }, _) in nodes.flatten() {
        joined.entry(name).and_modify(|sum| *sum = sum.join(figures)).or_insert(figures);
    }
    let mut tenants =
        joined.into_iter().map(|(name, figures)| shown(&store.local, &store.accounts, name, figures, &answered));
    let items = tenants.by_ref().take(paging.limit()).collect();
    Ok(Page { unanswered, ..store.local.cursors.page("tenants", items, tenants.next().map(|next| next.name)) })
}

pub async fn show_tenant(store: Arc<RecordStore>, who: Principal, query: TenantQuery) -> Answer<TenantDetails> {
    let name = who.tenant(query.tenant)?;
    let answers = store.peers.call_all(ListTenants { from: String::new(), only: Some(name.clone()), limit: 1 }).await;
    let (answered, (nodes, unanswered)) = (answers.nodes(), answers.split());
    let (nodes, summed) = (Vec::from_iter(nodes.flatten()), figures::summed_quotas(&store.local, &name));
    let setting = |(key, value, source): (String, _, &str)| {
        let by_node = nodes.iter().filter_map(|(_, used)| used.get(&key).copied());
        let used = if summed.contains(&key) { by_node.sum() } else { by_node.max().unwrap_or(0) };
        Setting { used: key.starts_with("quota.").then_some(used), key, value, source: source.to_owned() }
    };
    let settings = store.local.policies.explain(&name).into_iter().map(setting).collect();
    let figures = nodes.iter().fold(Figures::default(), |sum, (tenant, _)| sum.join(tenant.figures));
    let Tenant { name, figures, state, plan, users } = shown(&store.local, &store.accounts, name, figures, &answered);
    Ok(TenantDetails { name, figures, state, plan, users, settings, unanswered })
}

pub async fn set_tenant(store: Arc<RecordStore>, who: Principal, new: TenantChange) -> Answer<Changed> {
    change(&store, &who.tenant(Some(new.tenant))?, flatten(new.settings)).await
}

pub async fn create_tenant(store: Arc<RecordStore>, who: Principal, new: NewTenant) -> Answer<Changed> {
    let tenant = who.tenant(Some(new.tenant))?;
    let was_deleted = store.local.policies.is_deleted(&tenant);
    if was_deleted {
        deletion::confirm_end(&store, &tenant).await?;
    }
    // Another request may have changed the tenant meanwhile.
    let mut records = checked_records(&store, &tenant, flatten(new.settings))?;
    if was_deleted && store.local.policies.is_deleted(&tenant) {
        for key in closure_of(&tenant) {
            // The tenant may be created with `suspended`.
            if records.iter().all(|record| record.key() != key) {
                records.push(Record::deletion(key, clock::now()));
            }
        }
    } else if exists(&store, &tenant).await {
        return Err(Problem::conflict(format!("the tenant {tenant:?} exists already: change it, or delete it first"))
            .at("tenant"));
    }
    records.push(Record::new(format!("{SETTINGS}{tenant}/{CREATED_AT}"), &clock::now(), None));
    Ok(Changed::of(1, replication::write(&store, records).await?))
}

pub async fn suspend_tenant(store: Arc<RecordStore>, who: Principal, name: TenantName) -> Answer<Changed> {
    let tenant = existing(&store, &who, name).await?;
    change(&store, &tenant, [(SUSPENDED.to_owned(), true.into())].into()).await
}

pub async fn resume_tenant(store: Arc<RecordStore>, who: Principal, name: TenantName) -> Answer<Changed> {
    let tenant = existing(&store, &who, name).await?;
    let changed = change(&store, &tenant, [(SUSPENDED.to_owned(), Value::Null)].into()).await?;
    if store.local.policies.is_suspended(&tenant) {
        return Err(Problem::conflict(
            "the configuration file or admin.tenants_url suspends this tenant too: change it there",
        ));
    }
    Ok(changed)
}

pub async fn delete_tenant(deletions: Arc<Deletions>, who: Principal, name: TenantName) -> Answer<TenantDeletion> {
    // Another request may have finished the deletion.
    let was_deleted = deletions.store.accounts.snapshot().gone_at(&name.tenant) != 0;
    let tenant = if was_deleted { name.tenant } else { existing(&deletions.store, &who, name).await? };
    deletion::delete(&deletions, tenant).await
}

pub async fn overview(store: Arc<RecordStore>, who: Principal, query: TenantQuery) -> Answer<Overview> {
    let tenant = who.scope(query.tenant)?;
    let (counted, unanswered) = figures::count(&store, tenant.iter().cloned().collect()).await;
    let (figures, totals) = counted.in_scope();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    Ok(Overview { version, at: clock::now(), tenant, figures, totals, unanswered })
}

/// Asks a node for the tenants that it knows, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListTenants {
    from: String,
    /// The only tenant of interest.
    only: Option<String>,
    limit: usize,
}

/// A tenant on one node.
#[derive(Debug, Serialize, Deserialize)]
struct OnNode {
    name: String,
    figures: Figures,
}

impl Call for ListTenants {
    /// With `only`, also the use of each quota.
    type Answer = Vec<(OnNode, BTreeMap<String, u64>)>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        let (snapshot, is_wanted) = (store.accounts.snapshot(), |name: &str| *name >= *self.from);
        let names: BTreeSet<String> = match &self.only {
            Some(only) => [only.clone()].into(),
            None => {
                // The registry never forgets a name.
                let is_left = |name: &str| {
                    snapshot.gone_at(name) == 0
                        || figures::of_name(&store.local, &store.accounts, name) != Figures::default()
                };
                let met = store.local.registry.all();
                let met = met.iter().map(|tenant| &*tenant.name).filter(|name| is_wanted(name) && is_left(name));
                let with_users = snapshot.tenants().filter(|name| is_wanted(name));
                met.chain(with_users).map(str::to_owned).chain(store.local.policies.names(is_wanted)).collect()
            }
        };
        let report = |name: String| {
            let tenant = store.local.registry.find(&name).filter(|_| self.only.is_some());
            let used = |&resource: &Resource| {
                Some((format!("quota.{}", resource.key()), tenant.as_ref()?.quota.used(resource)))
            };
            let figures = figures::of_name(&store.local, &store.accounts, &name);
            (OnNode { name, figures }, inserted(Resource::ALL.iter().filter_map(used)))
        };
        Ok(names.into_iter().take(self.limit).map(report).collect())
    }
}

/// Completes the figures that the nodes in `answered` have given.
fn shown(local: &Local, accounts: &Accounts, name: String, figures: Figures, answered: &[String]) -> Tenant {
    let policies = &local.policies;
    let state = match policies.is_suspended(&name) {
        true if policies.is_deleting(&name) => TenantState::Deleting,
        true if policies.is_deleted(&name) => TenantState::Deleted,
        true => TenantState::Suspended,
        false => TenantState::Active,
    };
    let (plan, users) = (policies.plan_of(&name), accounts.snapshot().summary(&name).users);
    Tenant { figures: usage::with_absent(accounts, &name, figures, answered), name, state, plan, users }
}

/// All settings of a tenant or a plan, once these changes are made.
pub(crate) fn changed_settings(local: &Local, mut all: Overrides, changes: &Overrides) -> Answer<Overrides> {
    let known = local.policies.explain("");
    let is_known = |key: &String| known.iter().any(|(known, ..)| known == key);
    if let Some((key, _)) =
        changes.iter().find(|(key, value)| value.is_null() && !is_known(key) && !all.contains_key(*key))
    {
        return Err(Problem::invalid(key, "there is no such key").within("settings"));
    }
    // What a later release has set does not stand in the way.
    all.retain(|key, _| is_known(key));
    all.extend(changes.clone());
    all.retain(|_, value| !value.is_null());
    Ok(all)
}

/// The records that make these changes to a tenant or a plan.
pub(crate) fn setting_records(prefix: &str, name: &str, changes: Overrides) -> Vec<Record> {
    let record = |(key, value): (String, Value)| match format!("{prefix}{name}/{key}") {
        key if value.is_null() => Record::deletion(key, clock::now()),
        key => Record::new(key, &value, None),
    };
    changes.into_iter().map(record).collect()
}

fn checked_records(store: &RecordStore, tenant: &str, changes: Overrides) -> Answer<Vec<Record>> {
    let policies = &store.local.policies;
    if policies.is_deleting(tenant) {
        return Err(Problem::conflict("the tenant is being deleted: repeat the deletion until it is done"));
    }
    let all = changed_settings(&store.local, store.enforcer.overrides_of(SETTINGS, tenant), &changes)?;
    let checked = policies.check_set(tenant, all).and_then(|()| policies.check_effects(tenant, &changes));
    checked.map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    match changes.get("plan").and_then(Value::as_str) {
        Some(plan) if !plan.is_empty() && !policies.plans().contains_key(plan) => {
            Err(Problem::invalid("settings.plan", format!("there is no plan {plan:?}: make it first")))
        }
        _ => Ok(setting_records(SETTINGS, tenant, changes)),
    }
}

async fn change(store: &RecordStore, tenant: &str, changes: Overrides) -> Answer<Changed> {
    if store.local.policies.is_deleted(tenant) {
        return Err(was_deleted(tenant));
    }
    let count = changes.len();
    let unanswered = replication::write(store, checked_records(store, tenant, changes)?).await?;
    Ok(Changed::of(count, unanswered))
}

/// Whether anything belongs to this name.
pub(crate) async fn exists(store: &RecordStore, tenant: &str) -> bool {
    store.local.policies.knows(tenant)
        || store.accounts.snapshot().summary(tenant).has_any()
        || store.directory.keys(|keys| !keys.ids_of(tenant).is_empty())
        || store.directory.read(&format!("{}{tenant}/", bans::RECORDS), "", |bans| bans.next().is_some())
        || figures::count(store, vec![tenant.to_owned()]).await.0.in_scope().0 != Figures::default()
}

/// A typing error must not look like a success.
pub(crate) async fn existing(store: &RecordStore, who: &Principal, name: TenantName) -> Answer<String> {
    let tenant = who.tenant(Some(name.tenant))?;
    let missing = Problem::not_found(format!("there is no tenant {tenant:?}")).at("tenant");
    exists(store, &tenant).await.then_some(tenant).ok_or(missing)
}
