//! `bifroctl plans`.

use super::tenants::{nulls, pair, values};
use super::text::Column;
use super::{Done, Shell};
use bifro_api_types::plans::{Plan, PlanChange, PlanQuery, route};
use bifro_api_types::request::{Body, LIMIT_MAX, Nothing, Paged, Paging, Query};
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::tenants::route::ShowTenant;
use clap::{Args, Subcommand};
use serde_json::json;

const PLANS: &[Column<Plan>] = &[
    ("PLAN", |row| json!(row.name)),
    ("TENANTS", |row| json!(row.tenants)),
    ("SETTINGS", |row| {
        json!(Vec::from_iter(row.settings.iter().map(|(key, value)| format!("{key}={value}"))).join(" "))
    }),
];

#[derive(Debug, Args)]
pub(crate) struct PlansArgs {
    #[command(subcommand)]
    command: Option<PlansCommand>,
}

#[derive(Debug, Subcommand)]
enum PlansCommand {
    /// List the plans. This is the default.
    List,
    /// Make or change a plan. A tenant gets it with `bifroctl tenants set TENANT plan=PLAN`.
    Set {
        /// The plan.
        plan: String,
        /// A key of a tenant's table in node.toml, such as maximum_qos=1 or quota.total_connections=500.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = pair)]
        settings: Vec<(String, String)>,
    },
    /// Take keys out of a plan.
    Unset {
        /// The plan.
        plan: String,
        /// The keys.
        #[arg(required = true)]
        keys: Vec<String>,
    },
    /// Delete a plan that no tenant has.
    Delete {
        /// The plan.
        plan: String,
    },
}

impl PlansArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let (plan, settings) = match &self.command {
            None | Some(PlansCommand::List) => return shell.list(route::ListPlans, Nothing {}, None, PLANS),
            Some(PlansCommand::Delete { plan }) => {
                return shell.change(route::DeletePlan, Query(PlanQuery { plan: plan.clone() }), "plans deleted");
            }
            Some(PlansCommand::Set { plan, settings }) => (plan.clone(), values(settings)),
            Some(PlansCommand::Unset { plan, keys }) => (plan.clone(), nulls(keys)),
        };
        shell.change(route::SetPlan, Body(PlanChange { plan, settings }), "settings changed")
    }
}

/// A tenant from another cluster may name a plan that this one lacks.
pub(super) fn warn_if_missing(shell: &mut Shell<'_, '_>, tenant: &str) -> Done {
    let Some(plan) = shell.call(ShowTenant, Query(TenantQuery { tenant: Some(tenant.to_owned()) }))?.plan else {
        return Ok(());
    };
    let plans = shell.call(route::ListPlans, Paged(Nothing {}, Paging { limit: Some(LIMIT_MAX), cursor: None }))?;
    if plans.next_cursor.is_none() && plans.items.iter().all(|known| known.name != plan) {
        shell.note(&format!("the tenant admits no clients until you make its plan {plan:?} with `bifroctl plans set`"));
    }
    Ok(())
}
