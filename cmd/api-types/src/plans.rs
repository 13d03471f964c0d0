//! Plans: settings and quotas for many tenants.

use crate::request::{Body, Nothing, Paged, Query};
use crate::{Changed, Page};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

endpoints! {
    /// List the plans, in the order of their names.
    ListPlans: GET "/plans", ClusterViewer, Paged<Nothing> => Page<Plan>;
    /// Make or change a plan. It applies at once to the tenants whose setting `plan` names it.
    SetPlan: PATCH "/plan", ClusterAdmin, Body<PlanChange> => Changed;
    /// Delete a plan that no tenant has.
    DeletePlan: DELETE "/plan", ClusterAdmin, Query<PlanQuery> => Changed;
}

/// A plan.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Plan {
    pub name: String,
    /// Values by their key, such as `maximum_qos` or `quota.total_connections`.
    pub settings: BTreeMap<String, Value>,
    /// The number of tenants whose own settings name it.
    pub tenants: usize,
}

/// Changes of a plan.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PlanChange {
    pub plan: String,
    /// Keys of `[tenant.NAME]`. Null takes a key out of the plan. Other keys stay as they are.
    #[cfg_attr(test, schema(value_type = HashMap<String, Value>))]
    pub settings: Map<String, Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct PlanQuery {
    /// The name of the plan.
    pub plan: String,
}
