//! Plans: settings and quotas that many tenants share.

use super::tenants::{changed_settings, setting_records};
use super::{Answer, Route, serve};
use crate::api::{Api, replication};
use crate::tenants::{Overrides, flatten};
use bifro_access::directory::PLANS;
use bifro_api_types::keys::Principal;
use bifro_api_types::plans::{Plan, PlanChange, PlanQuery, route};
use bifro_api_types::request::{Body, Nothing, Paged, Query};
use bifro_api_types::{Changed, Page, Problem};
use serde_json::Value;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::ListPlans, list_plans), serve(route::SetPlan, set_plan), serve(route::DeletePlan, delete_plan)]
}

async fn list_plans(api: Arc<Api>, _: Principal, Paged(Nothing {}, paging): Paged<Nothing>) -> Answer<Page<Plan>> {
    let from: String = api.cursors.read("plans", paging.cursor.as_deref())?.unwrap_or_default();
    let mut plans = api.local.policies.plans().split_off(&from).into_iter();
    let show =
        |(name, settings): (String, _)| Plan { tenants: api.local.policies.on_plan(&name).len(), name, settings };
    let items = plans.by_ref().take(paging.limit()).map(show).collect();
    Ok(Page {
        items,
        next_cursor: plans.next().map(|(next, _)| api.cursors.write("plans", &next)),
        unanswered: Vec::new(),
    })
}

async fn write_plan(api: &Arc<Api>, plan: &str, changes: Overrides) -> Answer<Changed> {
    let all = changed_settings(api, api.enforcer.overrides_of(PLANS, plan), &changes)?;
    if let Some(tenant) = api.local.policies.on_plan(plan).pop_first().filter(|_| all.is_empty()) {
        return Err(Problem::conflict(format!("the tenant {tenant:?} has this plan: give it another one first")));
    }
    api.local.policies.check_plan(all).map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    Ok(Changed::of(changes.len(), replication::write(api, setting_records(PLANS, plan, changes)).await?))
}

async fn set_plan(
    api: Arc<Api>,
    _: Principal,
    Body(PlanChange { plan, settings }): Body<PlanChange>,
) -> Answer<Changed> {
    bifro_core::tenant::check_name(&plan)
        .map_err(|problem| Problem::invalid("plan", problem.replace("tenant", "plan")))?;
    if settings.is_empty() {
        return Err(Problem::invalid("settings", "a plan needs at least one setting"));
    }
    write_plan(&api, &plan, flatten(settings)).await
}

async fn delete_plan(api: Arc<Api>, _: Principal, Query(PlanQuery { plan }): Query<PlanQuery>) -> Answer<Changed> {
    let settings = api.local.policies.plans().remove(&plan);
    let settings = settings.ok_or_else(|| Problem::not_found(format!("there is no plan {plan:?}")).at("plan"))?;
    let changed = write_plan(&api, &plan, settings.into_keys().map(|key| (key, Value::Null)).collect()).await?;
    Ok(Changed { count: 1, ..changed })
}
