//! Tenants: their figures, their settings and quotas, and their life from creation to deletion.

use super::{Route, serve};
use bifro_access::directory::{Record, SETTINGS};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Nothing, Paged, Query};
use bifro_api_types::tenants::{
    DeletionQuery, Figures, NewTenant, Overview, Setting, Tenant, TenantChange, TenantDeletion, TenantDetails,
    TenantName, TenantQuery, route,
};
use bifro_api_types::{Changed, Page, Problem};
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
pub(crate) use bifro_control::operations::tenants::{
    ListTenants, OnNode, change, checked_records, existing, exists, shown,
};
use bifro_control::tenants::{CREATED_AT, flatten};
use bifro_control::{Control, deletion, figures, replication};
use bifro_events::clock;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::Overview, overview),
        serve(route::CreateTenant, create_tenant),
        serve(route::ListTenants, list_tenants),
        serve(route::ShowTenant, show_tenant),
        serve(route::SetTenant, set_tenant),
        serve(route::SuspendTenant, suspend_tenant),
        serve(route::ResumeTenant, resume_tenant),
        serve(route::DeleteTenant, delete_tenant),
    ]
}

async fn list_tenants(
    control: Arc<Control>,
    who: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Tenant>> {
    let from = control.cursors.read("tenants", paging.cursor.as_deref())?.unwrap_or_default();
    let answers = control.call_all(ListTenants { from, only: who.tenant, limit: paging.limit() + 1 }).await;
    let (answered, (nodes, unanswered)) = (answers.nodes(), answers.split());
    let mut joined = BTreeMap::<String, Figures>::new();
    for (OnNode { name, figures }, _) in nodes.flatten() {
        joined.entry(name).and_modify(|sum| *sum = sum.join(figures)).or_insert(figures);
    }
    let mut tenants =
        joined.into_iter().map(|(name, figures)| shown(&control.local, &control.accounts, name, figures, &answered));
    let items = tenants.by_ref().take(paging.limit()).collect();
    Ok(Page { items, next_cursor: tenants.next().map(|next| control.cursors.write("tenants", &next.name)), unanswered })
}

async fn show_tenant(control: Arc<Control>, who: Principal, Query(query): Query<TenantQuery>) -> Answer<TenantDetails> {
    let name = who.tenant(query.tenant)?;
    let answers = control.call_all(ListTenants { from: String::new(), only: Some(name.clone()), limit: 1 }).await;
    let (answered, (nodes, unanswered)) = (answers.nodes(), answers.split());
    let (nodes, summed) = (Vec::from_iter(nodes.flatten()), figures::summed_quotas(&control.local, &name));
    let setting = |(key, value, source): (String, _, &str)| {
        let by_node = nodes.iter().filter_map(|(_, used)| used.get(&key).copied());
        let used = if summed.contains(&key) { by_node.sum() } else { by_node.max().unwrap_or(0) };
        Setting { used: key.starts_with("quota.").then_some(used), key, value, source: source.to_owned() }
    };
    let settings = control.local.policies.explain(&name).into_iter().map(setting).collect();
    let figures = nodes.iter().fold(Figures::default(), |sum, (tenant, _)| sum.join(tenant.figures));
    let Tenant { name, figures, state, plan, users } =
        shown(&control.local, &control.accounts, name, figures, &answered);
    Ok(TenantDetails { name, figures, state, plan, users, settings, unanswered })
}

async fn set_tenant(control: Arc<Control>, who: Principal, Body(new): Body<TenantChange>) -> Answer<Changed> {
    change(&control, &who.tenant(Some(new.tenant))?, flatten(new.settings)).await
}

async fn create_tenant(control: Arc<Control>, who: Principal, Body(new): Body<NewTenant>) -> Answer<Changed> {
    let tenant = who.tenant(Some(new.tenant))?;
    let mut records = checked_records(&control, &tenant, flatten(new.settings))?;
    if exists(&control, &tenant).await {
        return Err(Problem::conflict(format!("the tenant {tenant:?} exists already: change it, or delete it first"))
            .at("tenant"));
    }
    records.push(Record::new(format!("{SETTINGS}{tenant}/{CREATED_AT}"), &clock::now(), None));
    Ok(Changed::of(1, replication::write(&control, records).await?))
}

async fn suspend_tenant(control: Arc<Control>, who: Principal, Body(name): Body<TenantName>) -> Answer<Changed> {
    let tenant = existing(&control, &who, name).await?;
    change(&control, &tenant, [("suspended".to_owned(), true.into())].into()).await
}

async fn resume_tenant(control: Arc<Control>, who: Principal, Body(name): Body<TenantName>) -> Answer<Changed> {
    let tenant = existing(&control, &who, name).await?;
    let changed = change(&control, &tenant, [("suspended".to_owned(), Value::Null)].into()).await?;
    if control.local.policies.is_suspended(&tenant) {
        return Err(Problem::conflict(
            "the configuration file or admin.tenants_url suspends this tenant too: change it there",
        ));
    }
    Ok(changed)
}

async fn delete_tenant(
    control: Arc<Control>,
    who: Principal,
    Query(query): Query<DeletionQuery>,
) -> Answer<TenantDeletion> {
    let name = TenantName { tenant: query.tenant };
    // Another request may have finished the deletion.
    let was_deleted = control.accounts.snapshot().gone_at(&name.tenant) != 0;
    let tenant = if was_deleted { name.tenant } else { existing(&control, &who, name).await? };
    deletion::delete(&control, tenant, query.keep_closed).await
}

async fn overview(control: Arc<Control>, who: Principal, Query(query): Query<TenantQuery>) -> Answer<Overview> {
    let tenant = who.scope(query.tenant)?;
    let (counted, unanswered) = figures::count(&control, tenant.iter().cloned().collect()).await;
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
