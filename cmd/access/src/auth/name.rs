//! Validates user names, and parses logins.
//!
//! A login is `user`, or `tenant/user`: it is what a client sends as its user name, and the key of the credential
//! files. Where the listener decides the tenant, clients send only `user`.

use bifro_core::plugin::AuthRequest;
use bifro_core::tenant::{self, DEFAULT_TENANT};

/// Longest user name, in bytes: what MQTT can carry.
const USER_BYTES_MAX: usize = 65_535;

/// A parsed login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login<'a> {
    /// Tenant, if the login names one.
    pub tenant: Option<&'a str>,
    /// User.
    pub user: &'a str,
}

/// Splits a login at its only slash.
///
/// # Errors
/// What is wrong with it, as a sentence.
pub fn parse_login(login: &str) -> Result<Login<'_>, String> {
    let (tenant, user) = match login.split_once('/') {
        Some((tenant, user)) => (Some(tenant), user),
        None => (None, login),
    };
    if let Some(tenant) = tenant {
        tenant::check_name(tenant)?;
        if tenant.contains(':') {
            return Err(format!("in a file, the tenant name {tenant:?} must contain no ':'"));
        }
    }
    check_user(user)?;
    if user.contains(['/', ':']) {
        return Err(format!("the user name {user:?} must contain neither '/' nor ':'"));
    }
    Ok(Login { tenant, user })
}

/// The tenant and the user that a client means by `username`.
pub fn login<'a>(request: &'a AuthRequest, username: &'a str) -> (&'a str, &'a str) {
    match &request.tenant {
        Some(tenant) => (tenant, username),
        None => username.split_once('/').unwrap_or((DEFAULT_TENANT, username)),
    }
}

/// Validates a user name. Wildcards are allowed, because access rules never substitute a name that has them.
///
/// # Errors
/// What is wrong with it, as a sentence.
pub fn check_user(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > USER_BYTES_MAX {
        return Err(format!("a user name has 1 to {USER_BYTES_MAX} bytes, this one has {}", name.len()));
    }
    if name.contains(char::is_control) {
        return Err(format!("the user name {name:?} must contain no control character"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_a_user_or_a_tenant_and_a_user() {
        assert_eq!(parse_login("alice"), Ok(Login { tenant: None, user: "alice" }));
        assert_eq!(parse_login("acme/alice"), Ok(Login { tenant: Some("acme"), user: "alice" }));
        assert_eq!(parse_login("a+b@example.org"), Ok(Login { tenant: None, user: "a+b@example.org" }));
    }

    #[test]
    fn a_login_that_could_be_read_in_two_ways_is_refused() {
        for login in ["", "/alice", "acme/", "a/b/c", "a:b", "al\nice", "+/alice", "#/alice", "$x/alice"] {
            assert!(parse_login(login).is_err(), "{login:?}");
        }
        assert!(tenant::check_name(&"t".repeat(129)).is_err());
    }
}
