//! Access rules of tenants, roles and users.

use crate::request::{Body, Paged, Query};
use crate::tenants::TenantQuery;
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List the rules of a tenant, its roles and its users.
    ListRules: GET "/rules", Viewer, Paged<TenantQuery> => Page<Rules>;
    /// Replace one list of rules. It applies to connected clients too.
    SetRules: PUT "/rules", Admin, Body<NewRules> => RulesChanged;
    /// Add rules to a list, and keep its other rules. Requests for the same list apply in turn.
    ///
    /// The new rules stay together. If one of them is a `deny`, they come first. Otherwise they come last, but before
    /// a final `deny all #`. A rule that the list has already is moved.
    AddRules: POST "/rules/add", Admin, Body<NewRules> => RulesChanged;
    /// Remove rules from a list, and keep its other rules.
    ///
    /// A list that had only `deny` rules is deleted with the last one. Any other list stays, even if it is empty.
    RemoveRules: POST "/rules/remove", Admin, Body<NewRules> => RulesChanged;
    /// Delete one list of rules.
    DeleteRules: DELETE "/rules", Admin, Query<RulesQuery> => RulesChanged;
    /// Tell whether a client may publish or subscribe, and which rule decides.
    ///
    /// Rules that come with a client's token, and `admin.authorization_url`, are not considered.
    CheckAccess: GET "/access/check", Viewer, Query<AccessQuery> => AccessDecision;
    /// Put changes in the database of `auth.database` in force.
    ///
    /// All nodes clear their cache, and disconnect the clients whose password, tenant or rules have changed. A node
    /// that needs longer, or cannot reach the database, is listed in `unanswered` and continues.
    RefreshUsers: POST "/users/refresh", ClusterAdmin, Body<Refresh> => Changed;
}

/// What has changed in the database.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Refresh {
    /// Only clients of this tenant are compared with the database. Default: all tenants.
    pub tenant: Option<String>,
    /// Only clients of this user are compared. Default: all users.
    pub user: Option<String>,
}

/// Whose rules they are. They are checked in this order. Only a key for the whole cluster can change `platform`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RuleScope {
    Platform,
    User,
    Role,
    Tenant,
}

/// A list of rules.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Rules {
    pub tenant: String,
    pub scope: RuleScope,
    /// The user or the role.
    pub name: Option<String>,
    pub rules: Vec<String>,
    pub changed_at: Timestamp,
}

/// Rules to set, add or remove.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewRules {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    pub scope: RuleScope,
    /// The user or the role.
    pub name: Option<String>,
    /// Lines of a rule file, such as `allow publish devices/%u/#`.
    pub rules: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct RulesQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// Whose rules.
    #[cfg_attr(test, param(inline))]
    pub scope: RuleScope,
    /// The user or the role.
    pub name: Option<String>,
}

/// A list has been changed or deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RulesChanged {
    /// The rules that were set, added or removed, or the lists that were deleted.
    pub count: usize,
    /// What is probably not intended.
    pub warnings: Vec<String>,
    /// Nodes that get the change later.
    pub unanswered: Vec<Unanswered>,
}

/// What a client wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AccessAction {
    Publish,
    Subscribe,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct AccessQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The user, without its tenant. Default: an anonymous client.
    pub user: Option<String>,
    /// The client id. Default: the user.
    pub client_id: Option<String>,
    /// The IP address of the client.
    pub address: Option<String>,
    /// What it wants to do.
    #[cfg_attr(test, param(inline))]
    pub action: AccessAction,
    /// A topic, or a filter to subscribe to.
    pub topic: String,
}

/// What the rules say.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct AccessDecision {
    pub allowed: bool,
    /// The subscription is granted, but the client does not receive all of its topics.
    pub partly: bool,
    /// The rule, ban or setting that decides.
    pub decided_by: String,
    /// Why the answer may be another after a login. The other fields then tell only what the broker's rules say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
}
