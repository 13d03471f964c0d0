//! Tenants: their figures, settings and quotas.

use crate::request::{Body, Nothing, Paged, Query};
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

endpoints! {
    /// Show the figures of the whole cluster, or of one tenant.
    Overview: GET "/overview", Viewer, Query<TenantQuery> => Overview;
    /// Create a tenant. This fails if the name is in use.
    CreateTenant: POST "/tenants", ClusterAdmin, Body<NewTenant> => Changed;
    /// List the tenants that have settings, users, data or clients, in the order of their names.
    ListTenants: GET "/tenants", Viewer, Paged<Nothing> => Page<Tenant>;
    /// Show the settings and quotas of a tenant. Any name is a tenant; without a name, `default` is shown.
    ShowTenant: GET "/tenant", Viewer, Query<TenantQuery> => TenantDetails;
    /// Change settings and quotas of a tenant, on all nodes and across restarts.
    ///
    /// Nodes that have not answered get them later.
    SetTenant: PATCH "/tenant", ClusterAdmin, Body<TenantChange> => Changed;
    /// Disconnect the clients of a tenant, and refuse them and its keys. Its data stays.
    SuspendTenant: POST "/tenant/suspend", ClusterAdmin, Body<TenantName> => Changed;
    /// End the suspension of a tenant.
    ResumeTenant: POST "/tenant/resume", ClusterAdmin, Body<TenantName> => Changed;
    /// Delete a tenant with its sessions, messages, users, rules, keys, bans, settings and usage.
    ///
    /// Repeat the request, on any node, until the answer says `done`. The name stays closed to all clients and keys
    /// until the tenant is created again.
    DeleteTenant: DELETE "/tenant", ClusterAdmin, Query<TenantName> => TenantDeletion;
}

/// What there is now, and what has gone through. For one tenant that is all its traffic; for the whole cluster it is
/// the traffic of the live nodes since they started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Figures {
    /// Connected clients.
    pub clients: u64,
    /// Persistent sessions, without those of ranges that have no leader.
    pub sessions: u64,
    /// Of these, the ones whose client is connected.
    pub sessions_connected: u64,
    pub subscriptions: u64,
    /// Bytes in persistent sessions, queues and delayed messages.
    pub queued_bytes: u64,
    /// Retained messages.
    pub retained: u64,
    pub retained_bytes: u64,
    /// Messages accepted from clients and from the API.
    pub messages_received: u64,
    /// PUBLISH packets to clients.
    pub messages_sent: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
}

impl Figures {
    /// Adds the figures of another tenant on the same node.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            clients: self.clients + other.clients,
            sessions: self.sessions + other.sessions,
            sessions_connected: self.sessions_connected + other.sessions_connected,
            subscriptions: self.subscriptions + other.subscriptions,
            queued_bytes: self.queued_bytes + other.queued_bytes,
            retained: self.retained + other.retained,
            retained_bytes: self.retained_bytes + other.retained_bytes,
            messages_received: self.messages_received + other.messages_received,
            messages_sent: self.messages_sent + other.messages_sent,
            bytes_received: self.bytes_received + other.bytes_received,
            bytes_sent: self.bytes_sent + other.bytes_sent,
        }
    }

    /// Adds the figures of another node, which has a copy of the same retained messages or none.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let (retained, retained_bytes) =
            (self.retained.max(other.retained), self.retained_bytes.max(other.retained_bytes));
        Self { retained, retained_bytes, ..self.plus(other) }
    }
}

/// Figures that are not kept for each tenant.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Totals {
    /// Nodes that have answered.
    pub nodes: u64,
    /// Messages queued in persistent sessions.
    pub queued: u64,
    /// Messages dropped because a client was too slow, or its queue full.
    pub dropped: u64,
    /// Connections accepted.
    pub sockets: u64,
    /// CONNECT packets accepted.
    pub connects: u64,
    /// CONNECT packets refused.
    pub connects_refused: u64,
    /// Memory that counts against the nodes' budgets.
    pub memory_bytes: u64,
    /// The longest time that a node has been running.
    pub uptime_s: u64,
}

impl Totals {
    /// Adds the totals of another node.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            nodes: self.nodes + other.nodes,
            queued: self.queued + other.queued,
            dropped: self.dropped + other.dropped,
            sockets: self.sockets + other.sockets,
            connects: self.connects + other.connects,
            connects_refused: self.connects_refused + other.connects_refused,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            uptime_s: self.uptime_s.max(other.uptime_s),
        }
    }
}

/// A tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Tenant {
    pub name: String,
    pub figures: Figures,
    #[serde(default)]
    pub state: TenantState,
    pub plan: Option<String>,
    /// The users that the API keeps for it.
    #[serde(default)]
    pub users: u64,
}

/// Whether a tenant is served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TenantState {
    #[default]
    Active,
    Suspended,
    Deleting,
    Deleted,
}

/// A tenant to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    pub tenant: String,
    /// Keys of `[tenant.NAME]`, such as `plan`.
    #[serde(default)]
    #[cfg_attr(test, schema(value_type = HashMap<String, Value>))]
    pub settings: Map<String, Value>,
}

/// One tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams, utoipa::ToSchema), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TenantName {
    /// The name of the tenant.
    pub tenant: String,
}

/// How far the deletion of a tenant has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TenantDeletion {
    /// Nothing is left, and the tenant can be created again.
    pub done: bool,
    /// What has held it up last.
    pub waiting_for: Option<String>,
    /// Nodes that drop their copy when they are back.
    pub unanswered: Vec<Unanswered>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TenantQuery {
    /// The tenant. Default: the key's.
    pub tenant: Option<String>,
}

/// A setting or quota.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Setting {
    /// Its key in `[tenant.NAME]`, such as `maximum_qos` or `quota.total_connections`.
    pub key: String,
    /// The value in force on the node that answers.
    pub value: Value,
    /// `api`, `webhook`, `tenant`, `plan`, `tenant_defaults` or `default`; the first wins.
    pub source: String,
    /// For a quota: the highest use on any node, or the use of all nodes if `quota_scope` is `cluster`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<u64>,
}

/// A tenant with its settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TenantDetails {
    pub name: String,
    pub figures: Figures,
    #[serde(default)]
    pub state: TenantState,
    pub plan: Option<String>,
    /// The users that the API keeps for it.
    #[serde(default)]
    pub users: u64,
    pub settings: Vec<Setting>,
    pub unanswered: Vec<Unanswered>,
}

/// Changes of a tenant's settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TenantChange {
    pub tenant: String,
    /// Keys of `[tenant.NAME]`. Null takes back what the API has set. Other keys stay as they are.
    #[cfg_attr(test, schema(value_type = HashMap<String, Value>))]
    pub settings: Map<String, Value>,
}

/// The figures of the cluster, or of one tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Overview {
    /// The release of the node that answers.
    pub version: String,
    /// Its time.
    pub at: Timestamp,
    /// None for the whole cluster.
    pub tenant: Option<String>,
    pub figures: Figures,
    /// Only for the whole cluster.
    pub totals: Option<Totals>,
    pub unanswered: Vec<Unanswered>,
}
