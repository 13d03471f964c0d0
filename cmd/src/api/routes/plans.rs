//! Plans: settings and quotas that many tenants share.

use super::{Route, serve};
use bifro_api_types::keys::Principal;
use bifro_api_types::plans::{Plan, PlanChange, PlanQuery, route};
use bifro_api_types::request::{Body, Nothing, Paged, Query};
use bifro_api_types::{Changed, Page, Problem};
use bifro_control::Control;
use bifro_control::operations::Answer;
use bifro_control::operations::plans::write_plan;
use bifro_control::tenants::flatten;
use serde_json::Value;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::ListPlans, list_plans), serve(route::SetPlan, set_plan), serve(route::DeletePlan, delete_plan)]
}

async fn list_plans(
    control: Arc<Control>,
    _: Principal,
    Paged(Nothing {}, paging): Paged<Nothing>,
) -> Answer<Page<Plan>> {
    let from: String = control.cursors.read("plans", paging.cursor.as_deref())?.unwrap_or_default();
    let mut plans = control.local.policies.plans().split_off(&from).into_iter();
    let show =
        |(name, settings): (String, _)| Plan { tenants: control.local.policies.on_plan(&name).len(), name, settings };
    let items = plans.by_ref().take(paging.limit()).map(show).collect();
    Ok(Page {
        items,
        next_cursor: plans.next().map(|(next, _)| control.cursors.write("plans", &next)),
        unanswered: Vec::new(),
    })
}

async fn set_plan(
    control: Arc<Control>,
    _: Principal,
    Body(PlanChange { plan, settings }): Body<PlanChange>,
) -> Answer<Changed> {
    bifro_core::tenant::check_name(&plan)
        .map_err(|problem| Problem::invalid("plan", problem.replace("tenant", "plan")))?;
    if settings.is_empty() {
        return Err(Problem::invalid("settings", "a plan needs at least one setting"));
    }
    write_plan(&control, &plan, flatten(settings)).await
}

async fn delete_plan(
    control: Arc<Control>,
    _: Principal,
    Query(PlanQuery { plan }): Query<PlanQuery>,
) -> Answer<Changed> {
    let settings = control.local.policies.plans().remove(&plan);
    let settings = settings.ok_or_else(|| Problem::not_found(format!("there is no plan {plan:?}")).at("plan"))?;
    let changed = write_plan(&control, &plan, settings.into_keys().map(|key| (key, Value::Null)).collect()).await?;
    Ok(Changed { count: 1, ..changed })
}
