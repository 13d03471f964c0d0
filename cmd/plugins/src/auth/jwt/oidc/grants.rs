//! From a person's claims to a name, a role and a tenant.

use crate::auth::error::LoadError;
use crate::auth::jwt::keys::Claims;
use crate::auth::jwt::{claims, discovery};
use bifro_api_types::keys::Role;
use bifro_core::config::{OidcConfig, OidcGrant};
use bifro_core::tenant::check_name;
use serde::Deserialize;
use serde_json::Value;
use std::ops::RangeInclusive;

/// The upper end is the life of the dashboard's cookie.
const LIFETIME_S: RangeInclusive<u32> = 60..=43_200;
/// A longer name is cut. It is that of the longest mail address.
const NAME_CHARS_MAX: usize = 254;

/// What a person may do.
#[derive(Debug, PartialEq, Eq)]
pub struct Rights {
    pub role: Role,
    /// None for the whole cluster.
    pub tenant: Option<String>,
}

fn role(grant: &OidcGrant) -> Result<Role, String> {
    Role::deserialize(Value::from(grant.role.as_str()))
        .map_err(|_| format!("{:?} is no role: write \"viewer\", \"operator\" or \"admin\"", grant.role))
}

/// Checks `[admin.oidc]`, without its files.
///
/// # Errors
/// [`LoadError::Setting`].
pub fn check(config: &OidcConfig) -> Result<(), LoadError> {
    let refuse = |key: &str, problem: String| LoadError::setting(format!("admin.oidc.{key}"), problem);
    let require =
        |holds: bool, key: &str, problem: &str| holds.then_some(()).ok_or_else(|| refuse(key, problem.into()));
    discovery::check_issuer_url(&config.issuer_url).map_err(|problem| refuse("issuer_url", problem))?;
    require(!config.client_id.is_empty(), "client_id", "missing: it is the dashboard's name at the provider")?;
    require(config.scopes.iter().any(|scope| scope == "openid"), "scopes", "must contain \"openid\"")?;
    let allowed = format!("is out of range: allowed is {} to {}", LIFETIME_S.start(), LIFETIME_S.end());
    require(LIFETIME_S.contains(&config.lifetime_s), "lifetime_s", &allowed)?;
    require(!config.grant.is_empty(), "grant", "missing: without an [[admin.oidc.grant]], nobody can sign in")?;
    for (index, grant) in config.grant.iter().enumerate() {
        let key = |name: &str| format!("grant[{index}].{name}");
        role(grant).map_err(|problem| refuse(&key("role"), problem))?;
        require(!grant.claim.is_empty(), &key("claim"), "must not be empty")?;
        require(!grant.value.is_empty(), &key("value"), "must not be empty")?;
        require(grant.tenant.is_none() || grant.tenant_claim.is_none(), &key("tenant_claim"), "excludes tenant")?;
        grant.tenant.iter().try_for_each(|name| check_name(name)).map_err(|problem| refuse(&key("tenant"), problem))?;
    }
    Ok(())
}

/// The claims that the configuration reads.
pub(super) fn claims_of(config: &OidcConfig) -> impl Iterator<Item = &String> {
    let of_grants = config.grant.iter().flat_map(|grant| std::iter::once(&grant.claim).chain(&grant.tenant_claim));
    of_grants.chain([&config.name_claim])
}

pub(super) fn name(config: &OidcConfig, claims: &Claims) -> String {
    let named = claims::text(claims, &config.name_claim).ok().filter(|name| !name.is_empty());
    let name = named.or_else(|| claims::text(claims, "sub").ok()).unwrap_or_default();
    name.chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect()
}

fn fits(grant: &OidcGrant, claims: &Claims) -> bool {
    let equals = |value: &Value| match value {
        Value::String(text) => *text == grant.value,
        Value::Bool(_) | Value::Number(_) => grant.value.parse::<Value>().is_ok_and(|wanted| wanted == *value),
        _ => false,
    };
    // At some providers, people enter their address themselves.
    let is_unconfirmed = claims.get("email_verified").is_some_and(|it| *it == false || *it == "false");
    match claims::find(claims, &grant.claim) {
        _ if grant.claim == "email" && is_unconfirmed => false,
        Ok(Some(Value::Array(values))) => values.iter().any(equals),
        Ok(Some(value)) => equals(value),
        _ => false,
    }
}

/// # Errors
/// Why the person has no rights.
pub(super) fn decide(config: &OidcConfig, claims: &Claims) -> Result<Rights, String> {
    let Some(grant) = config.grant.iter().find(|grant| fits(grant, claims)) else {
        let names = Vec::from_iter(claims.keys().map(String::as_str)).join(", ");
        return Err(format!("no [[admin.oidc.grant]] fits; the provider has sent the claims {names}"));
    };
    let tenant = match &grant.tenant_claim {
        Some(claim) => Some(claims::text(claims, claim).and_then(|name| check_name(name).map(|()| name.to_owned()))?),
        None => grant.tenant.clone(),
    };
    Ok(Rights { role: role(grant)?, tenant })
}
