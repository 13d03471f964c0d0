//! The users that the provider `users` admits.

use crate::request::{Body, Paged, Query, flag};
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

endpoints! {
    /// List the users of a tenant, in the order of their names.
    ListUsers: GET "/users", Viewer, Paged<UsersQuery> => Page<User>;
    /// Add a user. Without a password or a hash, the broker generates a secret.
    ///
    /// The answer comes when the change is on two disks, and in force on all nodes that have answered. The other nodes
    /// fetch it before they admit a user.
    AddUser: POST "/users", Admin, Body<NewUser> => UserChanged;
    /// Add or change many users: all of them, or none.
    ImportUsers: POST "/users/import", Admin, Body<UserImport> => UsersImported;
    /// Try a login on a listener of this node, and tell what each provider says.
    ///
    /// No client is connected or disconnected. TLS and the quotas of connections are not checked.
    TryLogin: POST "/users/try", ClusterAdmin, Body<TrialLogin> => LoginVerdict;
    /// Show a user.
    ShowUser: GET "/user", Viewer, Query<UserQuery> => User;
    /// Change the password or the roles of a user, or disable it.
    ///
    /// Its clients are disconnected if it is disabled, or if its password is changed without `keep_old_s`.
    ChangeUser: PATCH "/user", Admin, Body<UserChange> => UserChanged;
    /// Delete a user with its rules and its sessions, and disconnect its clients.
    DeleteUser: DELETE "/user", Admin, Query<UserQuery> => Changed;
}

/// Users in one import at most.
pub const IMPORT_USERS_MAX: usize = 10_000;

/// A user.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct User {
    pub tenant: String,
    pub user: String,
    pub roles: Vec<String>,
    pub disabled: bool,
    /// A key for the whole cluster has disabled it. A key of the tenant can neither enable nor delete it.
    pub locked: bool,
    /// The broker has generated its secret.
    pub generated: bool,
    /// Its hash comes from another broker, and is weak. See `auth.replace_weak_hashes`.
    #[serde(default)]
    pub weak_hash: bool,
    /// An earlier password works until then.
    pub old_password_until: Option<Timestamp>,
    pub changed_at: Timestamp,
    /// Only with `with_hashes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct UsersQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// Only the users whose names begin with this.
    pub prefix: Option<String>,
    /// Include the hashes of the passwords. This needs an admin of the whole cluster.
    #[serde(default, deserialize_with = "flag")]
    pub with_hashes: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct UserQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The name of the user, without its tenant.
    pub user: String,
}

/// A user to add. Its clients send `TENANT/USER` as their user name, or only `USER` in the tenant `default`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 1024))]
    pub user: String,
    pub password: Option<String>,
    /// Instead of `password`: a hash in a format of the password file.
    pub password_hash: Option<String>,
    pub roles: Option<Vec<String>>,
    pub disabled: Option<bool>,
}

/// Changes of a user. What is left out stays as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    pub user: String,
    pub password: Option<String>,
    /// Instead of `password`: a hash in a format of the password file.
    pub password_hash: Option<String>,
    /// Instead of `password`: have the broker generate a secret.
    #[serde(default)]
    pub generate_secret: bool,
    /// Seconds for which the old password still works. Clients that log in with it meanwhile are disconnected then.
    /// Passwords that were kept before keep their own time.
    pub keep_old_s: Option<u64>,
    pub roles: Option<Vec<String>>,
    pub disabled: Option<bool>,
}

/// A user has been added or changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct UserChanged {
    /// What its clients send as their user name.
    pub login: String,
    /// The generated secret. It is shown only now.
    pub secret: Option<String>,
    /// A warning for the operator, such as that no listener asks for these users.
    pub notice: Option<String>,
    /// Nodes that get the change later.
    pub unanswered: Vec<Unanswered>,
}

/// A user of an import. If it exists, what is left out stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserRow {
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
    /// Adds the role `superuser`, or removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_superuser: Option<bool>,
    /// Set by `bifroctl`, to save the node the work of comparing a weak `password_hash` with one that it has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_fingerprint: Option<String>,
    /// Its line in a file, for error messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u64>,
}

/// Up to 10,000 users of one tenant. Up to 100 of them may have a `password`, because hashing it takes time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserImport {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[serde(default)]
    pub users: Vec<UserRow>,
    /// Instead of `users`: a table whose header names the columns `user`, `password`, `password_hash`, `roles` and
    /// `disabled`. Only `user` is required. It may also be a user file of EMQX, in CSV or JSON.
    pub csv: Option<String>,
    /// The algorithm of the hashes in `csv` that do not name their own, such as `sha256:suffix` or
    /// `pbkdf2:sha256:4096`. Default: `sha256:prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Generate a secret for each new user that has no password.
    #[serde(default)]
    pub generate_secrets: bool,
    /// Only check and count.
    #[serde(default)]
    pub dry_run: bool,
}

/// A generated secret. It is shown only once.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct GeneratedSecret {
    pub user: String,
    /// None in a dry run.
    pub secret: Option<String>,
}

/// The outcome of an import.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct UsersImported {
    pub added: u64,
    pub changed: u64,
    /// How many users `users_max` allowed to be added before this import. None if there is no limit.
    pub room: Option<u64>,
    pub secrets: Vec<GeneratedSecret>,
    /// In a dry run: the salts of the stored Argon2id hashes, for the rows without a password or a hash. With its
    /// user's salt, an unchanged password gives the same hash again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub salts: BTreeMap<String, String>,
    /// A warning for the operator, such as that no listener asks for these users.
    pub notice: Option<String>,
    /// Nodes that get the users later.
    pub unanswered: Vec<Unanswered>,
}

/// What a client would send.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TrialLogin {
    /// The port or the address of the listener. It is required if the node has several.
    pub listener: Option<String>,
    pub username: Option<String>,
    pub password: Option<String>,
    /// Default: an id such as the broker assigns.
    pub client_id: Option<String>,
    /// The IP address of the client. Default: an unknown address on another machine.
    pub address: Option<String>,
    /// The host name that the client asks for in TLS (SNI).
    pub server_name: Option<String>,
    /// The client's certificate: DER, in Base64. It counts as verified.
    pub certificate: Option<String>,
    /// Instead of `certificate`: the Common Name that a proxy has verified.
    pub common_name: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProviderVerdict {
    Accepted,
    Refused,
    /// The next provider is asked.
    Passed,
}

/// What one provider has said.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct LoginStep {
    /// Its name in the listener's `auth`.
    pub provider: String,
    pub verdict: ProviderVerdict,
    /// Why. It may be empty.
    pub detail: String,
}

/// How a login would end.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct LoginVerdict {
    /// The providers that were asked, in order.
    pub steps: Vec<LoginStep>,
    /// Why the client is refused. None if it is admitted.
    pub refusal: Option<String>,
    /// Who the client is, if a provider has accepted it.
    pub tenant: Option<String>,
    pub user: Option<String>,
    /// The access rules that come with its credentials.
    pub permissions: Vec<String>,
}
