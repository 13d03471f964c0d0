//! Bans of client ids, users and networks.

use crate::request::{Body, Paged, Query};
use crate::{Changed, Page, Timestamp};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List the bans in force.
    ListBans: GET "/bans", Viewer, Paged<BansQuery> => Page<Ban>;
    /// Ban clients. Connected ones are disconnected, without their wills.
    ///
    /// Nodes that have not answered get the ban later.
    AddBan: POST "/bans", Operator, Body<NewBan> => Changed;
    /// Remove a ban.
    RemoveBan: DELETE "/bans", Operator, Query<BanQuery> => Changed;
}

/// What a ban applies to. `address` takes a network too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BanKind {
    ClientId,
    User,
    Address,
}

/// A ban.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Ban {
    /// None: in all tenants.
    pub tenant: Option<String>,
    pub kind: BanKind,
    pub value: String,
    /// None: for ever.
    pub until: Option<Timestamp>,
    pub reason: Option<String>,
    pub created_at: Timestamp,
    /// The name of the key.
    pub created_by: String,
    /// A key for the whole cluster has made it. A key of the tenant can neither replace nor remove it.
    #[serde(default)]
    pub locked: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct BansQuery {
    /// Only the bans of this tenant. Default: all that the key may see.
    pub tenant: Option<String>,
}

/// A ban to add. It replaces one of the same tenant, kind and value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewBan {
    /// The tenant. Default: the key's, or all tenants.
    pub tenant: Option<String>,
    pub kind: BanKind,
    #[cfg_attr(test, schema(min_length = 1, max_length = 4096))]
    pub value: String,
    /// When it ends. Default: never.
    pub until: Option<Timestamp>,
    /// Instead of `until`: seconds from now.
    #[cfg_attr(test, schema(minimum = 1))]
    pub duration_s: Option<u64>,
    /// For operators. The client is not told.
    #[cfg_attr(test, schema(max_length = 1024))]
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct BanQuery {
    /// The tenant of the ban. Default: the key's, or the ban of all tenants.
    pub tenant: Option<String>,
    /// What it applies to.
    #[cfg_attr(test, param(inline))]
    pub kind: BanKind,
    /// The client id, user, address or network.
    #[cfg_attr(test, param(min_length = 1, max_length = 4096))]
    pub value: String,
}
