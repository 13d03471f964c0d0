//! Tenants: their figures, their settings and quotas, and changes of these at run time.

use super::{Answer, Route, serve};
use crate::api::access::Permissions;
use crate::api::calls::Call;
use crate::api::{Api, clock, figures, replication};
use crate::directory::{Record, SETTINGS};
use crate::tenants::flatten;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Nothing, Paged, Query};
use bifro_api_types::tenants::{Figures, Overview, Setting, Tenant, TenantChange, TenantDetails, TenantQuery, route};
use bifro_api_types::{Changed, Page, Problem};
use bifro_core::settings::Resource;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

calls! { ListTenants = "list_tenants" }

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::Overview, overview),
        serve(route::ListTenants, list_tenants),
        serve(route::ShowTenant, show_tenant),
        serve(route::SetTenant, set_tenant),
    ]
}

/// Asks a node for the tenants that it knows, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListTenants {
    from: String,
    /// The only tenant of interest.
    only: Option<String>,
    limit: usize,
}

impl Call for ListTenants {
    /// With `only`, also the use of each quota.
    type Answer = Vec<(Tenant, BTreeMap<String, u64>)>;

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let is_wanted = |name: &str| *name >= *self.from;
        let names: BTreeSet<String> = match &self.only {
            Some(only) => [only.clone()].into(),
            None => {
                let met = api.local.registry.all().into_iter().filter(|tenant| is_wanted(&tenant.name));
                met.map(|tenant| tenant.name.to_string()).chain(api.local.policies.names(is_wanted)).collect()
            }
        };
        let report = |name: String| {
            let tenant = api.local.registry.find(&name);
            let quota = tenant.as_ref().filter(|_| self.only.is_some()).map(|tenant| &tenant.quota);
            let used = Resource::ALL
                .iter()
                .filter_map(|&resource| Some((format!("quota.{}", resource.key()), quota?.used(resource))));
            let used = used.collect();
            (
                Tenant {
                    name,
                    figures: tenant.map(|tenant| figures::of_tenant(&api.local, &tenant)).unwrap_or_default(),
                },
                used,
            )
        };
        Ok(names.into_iter().take(self.limit).map(report).collect())
    }
}

async fn list_tenants(
    api: Arc<Api>,
    who: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Tenant>> {
    let from = api.cursors.read("tenants", paging.cursor.as_deref())?.unwrap_or_default();
    let (nodes, unanswered) =
        api.call_all(ListTenants { from, only: who.tenant, limit: paging.limit() + 1 }).await.split();
    let mut joined = BTreeMap::<String, Figures>::new();
    for (Tenant { name, figures }, _) in nodes.flatten() {
        joined.entry(name).and_modify(|sum| *sum = sum.join(figures)).or_insert(figures);
    }
    let mut tenants = joined.into_iter().map(|(name, figures)| Tenant { name, figures });
    let items = tenants.by_ref().take(paging.limit()).collect();
    Ok(Page { items, next_cursor: tenants.next().map(|next| api.cursors.write("tenants", &next.name)), unanswered })
}

async fn show_tenant(api: Arc<Api>, who: Principal, Query(query): Query<TenantQuery>) -> Answer<TenantDetails> {
    let name = who.tenant(query.tenant)?;
    let (nodes, unanswered) =
        api.call_all(ListTenants { from: String::new(), only: Some(name.clone()), limit: 1 }).await.split();
    let nodes: Vec<_> = nodes.flatten().collect();
    let figures = nodes.iter().fold(Figures::default(), |sum, (tenant, _)| sum.join(tenant.figures));
    let setting = |(key, value, source): (String, _, &str)| {
        let used = key
            .starts_with("quota.")
            .then(|| nodes.iter().filter_map(|(_, used)| used.get(&key).copied()).max().unwrap_or(0));
        Setting { key, value, source: source.to_owned(), used }
    };
    let settings = api.local.policies.explain(&name).into_iter().map(setting).collect();
    Ok(TenantDetails { name, figures, settings, unanswered })
}

async fn set_tenant(api: Arc<Api>, who: Principal, Body(change): Body<TenantChange>) -> Answer<Changed> {
    let (tenant, changes) = (who.tenant(Some(change.tenant))?, flatten(change.settings));
    let (mut all, known) = (api.enforcer.overrides_of(&tenant), api.local.policies.explain(&tenant));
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
    api.local
        .policies
        .check_set(&tenant, all)
        .map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    let record = |(key, value): (String, Value)| match format!("{SETTINGS}{tenant}/{key}") {
        key if value.is_null() => Record::deletion(key, clock::now()),
        key => Record::new(key, &value, None),
    };
    Ok(Changed::of(changes.len(), replication::write(&api, changes.into_iter().map(record).collect()).await?))
}

async fn overview(api: Arc<Api>, who: Principal, Query(query): Query<TenantQuery>) -> Answer<Overview> {
    let tenant = who.scope(query.tenant)?;
    let (counted, unanswered) = figures::count(&api, tenant.iter().cloned().collect()).await;
    let (figures, totals) = counted.in_scope();
    Ok(Overview {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        at: clock::now(),
        tenant,
        figures,
        totals,
        unanswered,
    })
}
