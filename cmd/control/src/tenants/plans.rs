//! Plans: settings and quotas that many tenants share.

use super::operations::{changed_settings, setting_records};
use crate::Answer;
use crate::local::Local;
use crate::policies::{Overrides, flatten};
use crate::records::{RecordStore, replication};
use bifro_access::directory::PLANS;
use bifro_api_types::keys::Principal;
use bifro_api_types::plans::{Plan, PlanChange, PlanQuery};
use bifro_api_types::request::{Nothing, Paged};
use bifro_api_types::{Changed, Page, Problem};
use serde_json::Value;
use std::sync::Arc;

pub async fn list_plans(
    local: Arc<Local>,
    _: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Plan>> {
    let from: String = local.cursors.read("plans", paging.cursor.as_deref())?.unwrap_or_default();
    let mut plans = local.policies.plans().split_off(&from).into_iter();
    let show = |(name, settings): (String, _)| Plan { tenants: local.policies.on_plan(&name).len(), name, settings };
    let items = plans.by_ref().take(paging.limit()).map(show).collect();
    Ok(local.cursors.page("plans", items, plans.next().map(|(next, _)| next)))
}

pub async fn set_plan(store: Arc<RecordStore>, _: Principal, change: PlanChange) -> Answer<Changed> {
    let PlanChange { plan, settings } = change;
    bifro_core::tenant::check_name(&plan)
        .map_err(|problem| Problem::invalid("plan", problem.replace("tenant", "plan")))?;
    if settings.is_empty() {
        return Err(Problem::invalid("settings", "a plan needs at least one setting"));
    }
    write_plan(&store, &plan, flatten(settings)).await
}

pub async fn delete_plan(store: Arc<RecordStore>, _: Principal, PlanQuery { plan }: PlanQuery) -> Answer<Changed> {
    let settings = store.local.policies.plans().remove(&plan);
    let settings = settings.ok_or_else(|| Problem::not_found(format!("there is no plan {plan:?}")).at("plan"))?;
    let changed = write_plan(&store, &plan, settings.into_keys().map(|key| (key, Value::Null)).collect()).await?;
    Ok(Changed { count: 1, ..changed })
}

async fn write_plan(store: &RecordStore, plan: &str, changes: Overrides) -> Answer<Changed> {
    let policies = &store.local.policies;
    let all = changed_settings(&store.local, store.enforcer.overrides_of(PLANS, plan), &changes)?;
    if let Some(tenant) = policies.on_plan(plan).pop_first().filter(|_| all.is_empty()) {
        return Err(Problem::conflict(format!("the tenant {tenant:?} has this plan: give it another one first")));
    }
    let checked = policies.check_plan(all).and_then(|()| policies.check_payloads(&changes));
    checked.map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    Ok(Changed::of(changes.len(), replication::write(store, setting_records(PLANS, plan, changes)).await?))
}
