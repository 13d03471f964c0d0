//! The users that the provider `users` admits.

use crate::request::{Body, Paged, Query, flag};
use crate::{Changed, Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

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
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct User {
    pub tenant: String,
    pub user: String,
    pub roles: Vec<String>,
    pub disabled: bool,
    /// A key for the whole cluster has disabled it. A key of the tenant can neither enable nor delete it.
    pub locked: bool,
    /// The broker has generated its secret.
    pub generated: bool,
    /// The previous password works until then.
    pub old_password_until: Option<Timestamp>,
    pub changed_at: Timestamp,
    /// Only with `with_hashes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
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

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct UserQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The name of the user, without its tenant.
    pub user: String,
}

/// A user to add. Its clients send `TENANT/USER` as their user name, or only `USER` in the tenant `default`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[schema(min_length = 1, max_length = 1024)]
    pub user: String,
    pub password: Option<String>,
    /// Instead of `password`: a hash in a format of the password file.
    pub password_hash: Option<String>,
    pub roles: Option<Vec<String>>,
    pub disabled: Option<bool>,
}

/// Changes of a user. What is left out stays as it is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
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
    pub keep_old_s: Option<u64>,
    pub roles: Option<Vec<String>>,
    pub disabled: Option<bool>,
}

/// A user has been added or changed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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
    /// Its line in a file, for error messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u64>,
}

/// Up to 10,000 users of one tenant. Up to 100 of them may have a `password`, because hashing it takes time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserImport {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[serde(default)]
    pub users: Vec<UserRow>,
    /// Instead of `users`: a table whose header names the columns `user`, `password`, `password_hash`, `roles` and
    /// `disabled`. Only `user` is required.
    pub csv: Option<String>,
    /// Generate a secret for each new user that has no password.
    #[serde(default)]
    pub generate_secrets: bool,
    /// Only check and count.
    #[serde(default)]
    pub dry_run: bool,
}

/// A generated secret. It is shown only once.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct GeneratedSecret {
    pub user: String,
    /// None in a dry run.
    pub secret: Option<String>,
}

/// The outcome of an import.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsersImported {
    pub added: u64,
    pub changed: u64,
    /// How many users `users_max` allowed to be added before this import. None if there is no limit.
    pub room: Option<u64>,
    pub secrets: Vec<GeneratedSecret>,
    /// A warning for the operator, such as that no listener asks for these users.
    pub notice: Option<String>,
    /// Nodes that get the users later.
    pub unanswered: Vec<Unanswered>,
}
