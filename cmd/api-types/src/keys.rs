//! API keys, and the sign-in of a browser.

use crate::request::{Body, Nothing, Paged, Query};
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List keys.
    ListKeys: GET "/keys", Admin, Paged<Nothing> => Page<Key>;
    /// Make a key.
    ///
    /// From then on the API needs a key, so the first must be an admin of the whole cluster.
    AddKey: POST "/keys", Admin, Body<NewKey> => CreatedKey;
    /// Revoke a key.
    ///
    /// Nodes that have not answered accept it until they are reached.
    RevokeKey: DELETE "/keys", Admin, Query<KeyQuery> => Changed;
    /// Show the key of this request.
    Whoami: GET "/whoami", Viewer, Query<Nothing> => Principal;
    /// Exchange the key in `Authorization` for a cookie and a token.
    ///
    /// Together they stand for the key on every node, for 12 hours or until it is revoked.
    SignIn: POST "/login", Viewer, Query<Nothing> => Login;
    /// Make the browser drop its cookie.
    SignOut: DELETE "/login", Viewer, Query<Nothing> => Login;
}

/// What a key may do. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Reads, payloads included.
    Viewer,
    /// Also acts on clients, sessions, messages and bans.
    Operator,
    /// Also manages keys, tenants, nodes and backups.
    Admin,
}

impl Role {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// Who makes a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Principal {
    /// The id of the key; none if no key was needed.
    pub id: Option<String>,
    /// The name of the key.
    pub name: String,
    pub role: Role,
    /// The only tenant that it sees; none for the whole cluster.
    pub tenant: Option<String>,
}

/// An API key, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Key {
    pub id: String,
    pub name: String,
    pub role: Role,
    /// None: for the whole cluster.
    pub tenant: Option<String>,
    pub created_at: Timestamp,
    pub created_by: String,
    /// Its last use on a live node since that started.
    pub used_at: Option<Timestamp>,
}

/// A key to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// For the audit log.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    pub name: String,
    pub role: Role,
    /// The only tenant that it sees. Default: the caller's, or the whole cluster.
    pub tenant: Option<String>,
}

/// A new key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct CreatedKey {
    pub id: String,
    /// The secret. It is shown only now.
    pub key: String,
    /// Nodes that get it later.
    pub unanswered: Vec<Unanswered>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct KeyQuery {
    /// The id of the key. The name of a person ends all their sign-ins with OpenID Connect.
    pub id: String,
}

/// A sign-in.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Login {
    /// The cookie counts only with this in the header `X-Bifro-Token`. None after signing out.
    pub token: Option<String>,
    pub expires_at: Timestamp,
}
