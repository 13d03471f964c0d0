//! Stores a plan.

use super::Answer;
use super::tenants::{changed_settings, setting_records};
use crate::tenants::Overrides;
use crate::{Control, replication};
use bifro_access::directory::PLANS;
use bifro_api_types::{Changed, Problem};
use std::sync::Arc;

pub async fn write_plan(control: &Arc<Control>, plan: &str, changes: Overrides) -> Answer<Changed> {
    let all = changed_settings(control, control.enforcer.overrides_of(PLANS, plan), &changes)?;
    if let Some(tenant) = control.local.policies.on_plan(plan).pop_first().filter(|_| all.is_empty()) {
        return Err(Problem::conflict(format!("the tenant {tenant:?} has this plan: give it another one first")));
    }
    control
        .local
        .policies
        .check_plan(all)
        .map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    Ok(Changed::of(changes.len(), replication::write(control, setting_records(PLANS, plan, changes)).await?))
}
