//! Tenants: their figures, their settings and quotas, and changes of these at run time.

use super::{Answer, Changed, Shared, routes};
use crate::api::access::{ClusterAdmin, Viewer};
use crate::api::calls::{Call, Unanswered};
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Nothing, Paged, Params};
use crate::api::figures::{Figures, Totals};
use crate::api::selector::Selector;
use crate::api::shards::SHARD_TIMEOUT;
use crate::api::state::Record;
use crate::api::timestamp::Timestamp;
use crate::api::walk::Page;
use crate::api::{Api, Problem};
use crate::node::{Overrides, flatten};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::{SLICE_WORK, Scan, Selection};
use bifro_core::client::ClientInfo;
use bifro_core::settings::Resource;
use bifro_net::broker::{AdminCommand, ClientAction};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// The beginning of the records' keys. The tenant and the key of the setting follow.
pub(super) const RECORDS: &str = "tenant/";

routes! {
    GET "/overview" => overview,
    GET "/tenants" => list_tenants,
    GET "/tenant" => show_tenant,
    PATCH "/tenant" => set_tenant,
}

/// The tenant of a record, if it is a setting.
fn tenant_of(key: &str) -> Option<&str> {
    Some(key.strip_prefix(RECORDS)?.split_once('/')?.0)
}

/// The clients of some tenants.
#[derive(Debug)]
struct OfTenants(HashSet<String>);

impl Selection for OfTenants {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.contains(&*client.tenant)
    }
}

impl Api {
    fn overrides_of(&self, tenant: &str) -> Overrides {
        let prefix = format!("{RECORDS}{tenant}/");
        let pair = |record: &Record| (record.key[prefix.len()..].to_owned(), record.value.clone());
        self.state.read(&prefix, "", |records| records.map(pair).collect())
    }

    /// Gives the policy what the records say of some tenants. Returns those of which the shards must be told.
    fn load_tenants<'a>(&self, tenants: impl Iterator<Item = &'a str>) -> Vec<String> {
        let distinct = tenants.collect::<BTreeSet<_>>().into_iter();
        distinct
            .filter(|tenant| self.policies.set(tenant, self.overrides_of(tenant), &self.registry))
            .map(str::to_owned)
            .collect()
    }

    /// Puts the stored settings in force, before the shards start.
    pub(in crate::api) fn restore_tenants(&self) {
        let keys: Vec<_> = self.state.read(RECORDS, "", |records| records.map(|record| record.key.clone()).collect());
        self.load_tenants(keys.iter().filter_map(|key| tenant_of(key)));
    }

    /// Puts the settings in force that these records have changed.
    pub(in crate::api) async fn apply_tenants(&self, records: &[Record]) {
        let changed = self.load_tenants(records.iter().filter_map(|record| tenant_of(&record.key)));
        self.announce_tenants(changed).await;
    }

    /// Makes all shards take a tenant from the registry.
    pub(super) async fn introduce(&self, tenant: &str) -> Result<(), Problem> {
        self.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Tenant(tenant.into(), reply)).await.map(drop)
    }

    /// Tells the shards of new settings, and applies them to connected clients.
    pub(in crate::api) async fn announce_tenants(&self, changed: Vec<String>) {
        if changed.is_empty() {
            return;
        }
        let mut outcome = Ok(());
        for tenant in &changed {
            outcome = outcome.and(self.introduce(tenant).await);
        }
        let scan = Scan {
            selection: Arc::new(OfTenants(changed.into_iter().collect())),
            ..Selector::default().scan(0, SLICE_WORK, false)
        };
        if let Err(problem) = outcome.and(self.for_each_client(scan, ClientAction::Recheck, |_, _| {}).await) {
            tracing::warn!(
                problem = problem.detail,
                "new settings of a tenant may not apply to all its clients before a reload"
            );
        }
    }
}

/// A tenant.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Tenant {
    name: String,
    figures: Figures,
}

/// Asks a node for the tenants that it knows, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListTenants {
    from: String,
    /// The only tenant of interest.
    only: Option<String>,
    limit: usize,
}

impl Call for ListTenants {
    const NAME: &str = "list_tenants";
    /// With `only`, also the use of each quota.
    type Answer = Vec<(Tenant, BTreeMap<String, u64>)>;

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let is_wanted = |name: &str| *name >= *self.from;
        let names: BTreeSet<String> = match &self.only {
            Some(only) => [only.clone()].into(),
            None => {
                let met = api.registry.all().into_iter().filter(|tenant| is_wanted(&tenant.name));
                met.map(|tenant| tenant.name.to_string()).chain(api.policies.names(is_wanted)).collect()
            }
        };
        let report = |name: String| {
            let tenant = api.registry.find(&name);
            let quota = tenant.as_ref().filter(|_| self.only.is_some()).map(|tenant| &tenant.quota);
            let used = Resource::ALL
                .iter()
                .filter_map(|&resource| Some((format!("quota.{}", resource.key()), quota?.used(resource))));
            let used = used.collect();
            (Tenant { name, figures: tenant.map(|tenant| api.figures_of(&tenant)).unwrap_or_default() }, used)
        };
        Ok(names.into_iter().take(self.limit).map(report).collect())
    }
}

/// List the tenants that have settings, data or clients, in the order of their names.
#[cfg_attr(test, utoipa::path(get, path = "/tenants", params(Paging), responses((status = 200, body = Page<Tenant>))))]
async fn list_tenants(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Tenant>> {
    let from = api.position("tenants", paging.cursor.as_deref())?.unwrap_or_default();
    let (nodes, unanswered) =
        api.call_all(ListTenants { from, only: who.tenant, limit: paging.limit() + 1 }).await.split();
    let mut joined = BTreeMap::<String, Figures>::new();
    for (Tenant { name, figures }, _) in nodes.flatten() {
        joined.entry(name).and_modify(|sum| *sum = sum.join(figures)).or_insert(figures);
    }
    let mut tenants = joined.into_iter().map(|(name, figures)| Tenant { name, figures });
    let items = tenants.by_ref().take(paging.limit()).collect();
    Ok(Json(Page { items, next_cursor: tenants.next().map(|next| api.cursor("tenants", &next.name)), unanswered }))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct TenantQuery {
    /// The tenant. Default: the key's.
    tenant: Option<String>,
}

/// A setting or quota.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Setting {
    /// Its key in `[tenant.NAME]`, such as `maximum_qos` or `quota.total_connections`.
    key: String,
    /// The value in force on the node that answers.
    value: Value,
    /// `api`, `webhook`, `tenant`, `tenant_defaults` or `default`; the first wins.
    source: &'static str,
    /// For a quota, which applies to each node: the highest use on any node.
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<u64>,
}

/// A tenant with its settings.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TenantDetails {
    name: String,
    figures: Figures,
    settings: Vec<Setting>,
    unanswered: Vec<Unanswered>,
}

/// Show the settings and quotas of a tenant. Any name is a tenant; without a name, `default` is shown.
#[cfg_attr(test, utoipa::path(
    get, path = "/tenant", params(TenantQuery), responses((status = 200, body = TenantDetails))
))]
async fn show_tenant(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(query): Params<TenantQuery>,
) -> Answer<TenantDetails> {
    let name = who.tenant(query.tenant)?;
    let (nodes, unanswered) =
        api.call_all(ListTenants { from: String::new(), only: Some(name.clone()), limit: 1 }).await.split();
    let nodes: Vec<_> = nodes.flatten().collect();
    let figures = nodes.iter().fold(Figures::default(), |sum, (tenant, _)| sum.join(tenant.figures));
    let setting = |(key, value, source): (String, _, _)| {
        let used = key
            .starts_with("quota.")
            .then(|| nodes.iter().filter_map(|(_, used)| used.get(&key).copied()).max().unwrap_or(0));
        Setting { key, value, source, used }
    };
    let settings = api.policies.explain(&name).into_iter().map(setting).collect();
    Ok(Json(TenantDetails { name, figures, settings, unanswered }))
}

/// Changes of a tenant's settings.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct TenantChange {
    tenant: String,
    /// Keys of `[tenant.NAME]`. Null takes back what the API has set. Other keys stay as they are.
    #[cfg_attr(test, schema(value_type = HashMap<String, Value>))]
    settings: Map<String, Value>,
}

/// Change settings and quotas of a tenant, on all nodes and across restarts.
///
/// Nodes that have not answered get them later. Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    patch, path = "/tenant", request_body = TenantChange, responses((status = 200, body = Changed))
))]
async fn set_tenant(
    State(api): Shared,
    ClusterAdmin(who): ClusterAdmin,
    Body(change): Body<TenantChange>,
) -> Answer<Changed> {
    let (tenant, changes) = (who.tenant(Some(change.tenant))?, flatten(change.settings));
    let (mut all, known) = (api.overrides_of(&tenant), api.policies.explain(&tenant));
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
    api.policies
        .check_set(&tenant, all)
        .map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    let record = |(key, value): (String, Value)| match format!("{RECORDS}{tenant}/{key}") {
        key if value.is_null() => Record::deletion(key),
        key => Record::new(key, &value, None),
    };
    Ok(Changed::of(changes.len(), api.write(changes.into_iter().map(record).collect()).await?))
}

/// The figures of the cluster, or of one tenant.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Overview {
    /// The release of the node that answers.
    version: &'static str,
    /// Its time.
    at: Timestamp,
    /// None for the whole cluster.
    tenant: Option<String>,
    figures: Figures,
    /// Only for the whole cluster.
    totals: Option<Totals>,
    unanswered: Vec<Unanswered>,
}

/// Show the figures of the whole cluster, or of one tenant.
#[cfg_attr(test, utoipa::path(
    get, path = "/overview", params(TenantQuery), responses((status = 200, body = Overview))
))]
async fn overview(State(api): Shared, Viewer(who): Viewer, Params(query): Params<TenantQuery>) -> Answer<Overview> {
    let tenant = who.scope(query.tenant)?;
    let (counted, unanswered) = api.count(tenant.iter().cloned().collect()).await;
    let (figures, totals) = counted.in_scope();
    Ok(Json(Overview { version: env!("CARGO_PKG_VERSION"), at: Timestamp::now(), tenant, figures, totals, unanswered }))
}
