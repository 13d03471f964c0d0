//! From a person's claims to a name, a role and a tenant.

use crate::auth::error::LoadError;
use crate::auth::jwt::keys::Claims;
use crate::auth::jwt::{claims, discovery};
use bifro_api_types::keys::Role;
use bifro_core::config::{OidcConfig, OidcGrant};
use bifro_core::tenant::check_name;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The upper end is the life of the dashboard's cookie.
const LIFETIME_S: RangeInclusive<u32> = 60..=43_200;
/// A longer name is cut. It is that of the longest mail address.
const NAME_CHARS_MAX: usize = 254;

const EMAIL: &str = "email";
const VERIFIED: &str = "email_verified";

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
    let require = |holds: bool, key: &str, problem: &str| holds.ok_or_else(|| refuse(key, problem.into()));
    discovery::check_issuer_url(&config.issuer_url).map_err(|problem| refuse("issuer_url", problem))?;
    require(!config.client_id.is_empty(), "client_id", "missing: it is the dashboard's name at the provider")?;
    require(config.scopes.iter().any(|scope| scope == "openid"), "scopes", "must contain \"openid\"")?;
    require(!config.name_claim.is_empty(), "name_claim", "must not be empty")?;
    let allowed = format!("is out of range: allowed is {} to {}", LIFETIME_S.start(), LIFETIME_S.end());
    require(LIFETIME_S.contains(&config.lifetime_s), "lifetime_s", &allowed)?;
    require(!config.grant.is_empty(), "grant", "missing: without an [[admin.oidc.grant]], nobody can sign in")?;
    for (index, grant) in config.grant.iter().enumerate() {
        let key = |name: &str| format!("grant[{index}].{name}");
        role(grant).map_err(|problem| refuse(&key("role"), problem))?;
        require(!grant.claim.is_empty(), &key("claim"), "must not be empty")?;
        require(!grant.value.is_empty(), &key("value"), "must not be empty")?;
        require(grant.tenant_claim.as_deref() != Some(""), &key("tenant_claim"), "must not be empty")?;
        require(grant.tenant.is_none() || grant.tenant_claim.is_none(), &key("tenant_claim"), "excludes tenant")?;
        grant.tenant.iter().try_for_each(|name| check_name(name)).map_err(|problem| refuse(&key("tenant"), problem))?;
    }
    Ok(())
}

fn has(claims: &Claims, name: &str) -> bool {
    !matches!(claims::find(claims, name), Ok(None))
}

/// Whether further claims could not change the person's rights.
pub(super) fn are_enough(config: &OidcConfig, claims: &Claims) -> bool {
    for grant in &config.grant {
        if !has(claims, &grant.claim) || doubt(grant, claims).is_some() {
            return false;
        }
        if fits(grant, claims) {
            return grant.tenant_claim.as_ref().is_none_or(|name| has(claims, name));
        }
    }
    true
}

/// The claims of the token, with those that only the userinfo has.
pub(super) fn merge(mut token: Claims, mut userinfo: Claims) -> Claims {
    // `email_verified` speaks only of the address beside it.
    if !token.contains_key(EMAIL) {
        token.remove(VERIFIED);
    } else if userinfo.get(EMAIL) != token.get(EMAIL) {
        userinfo.remove(VERIFIED);
    } else if userinfo.contains_key(VERIFIED) && !is_verified(&userinfo) {
        token.remove(VERIFIED);
    }
    userinfo.append(&mut token);
    userinfo
}

/// At some providers, people enter their address themselves.
fn is_verified(claims: &Claims) -> bool {
    claims.get(VERIFIED).is_some_and(|it| *it == true || *it == "true")
}

fn trusted<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims::find(claims, name).ok()?.filter(|_| name != EMAIL || is_verified(claims))
}

/// Whether the provider says that the person has this claim, but has not sent it (OpenID Connect Core 1.0, 5.6.2).
/// Entra ID does that with more than 200 groups, and has a second way to say it.
fn is_withheld(claims: &Claims, name: &str) -> bool {
    let referenced = claims.get("_claim_names").and_then(Value::as_object);
    let is_meant =
        |outer: &String| name.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    referenced.is_some_and(|names| names.keys().any(is_meant)) || name == "groups" && claims.contains_key("hasgroups")
}

/// Why it is unknown whether `grant` is for this person, if so.
fn doubt(grant: &OidcGrant, claims: &Claims) -> Option<&'static str> {
    if !has(claims, &grant.claim) && is_withheld(claims, &grant.claim) {
        Some("the provider has left this claim out; let it send only the groups of this application, or use roles")
    } else if grant.claim == EMAIL && !is_verified(claims) && claims.get(EMAIL).is_some_and(|it| *it == grant.value) {
        Some("the provider has not sent email_verified = true; verify the address, or use another claim, such as sub")
    } else {
        None
    }
}

pub(super) fn has_name(config: &OidcConfig, claims: &Claims) -> bool {
    has(claims, &config.name_claim)
}

pub(super) fn name(config: &OidcConfig, claims: &Claims) -> String {
    let mut names = [&config.name_claim, "preferred_username", "sub"].into_iter();
    let name = names.find_map(|claim| trusted(claims, claim)?.as_str().filter(|name| !name.is_empty()));
    name.unwrap_or_default().chars().filter(|c| !c.is_control()).take(NAME_CHARS_MAX).collect()
}

fn fits(grant: &OidcGrant, claims: &Claims) -> bool {
    let equals = |value: &Value| match value {
        Value::String(text) => *text == grant.value,
        Value::Bool(_) | Value::Number(_) => grant.value.parse::<Value>().is_ok_and(|wanted| wanted == *value),
        _ => false,
    };
    trusted(claims, &grant.claim).into_iter().flat_map(claims::elements).any(equals)
}

/// Keycloak names organizations in a list, or as the keys of an object.
fn tenant(claims: &Claims, claim: &str) -> Result<String, String> {
    let name = match trusted(claims, claim) {
        Some(Value::String(name)) => Some(name.as_str()),
        Some(Value::Array(names)) if names.len() == 1 => names[0].as_str(),
        Some(Value::Object(names)) if names.len() == 1 => names.keys().next().map(String::as_str),
        _ => None,
    };
    let name = name.ok_or_else(|| format!("tenant_claim must name one tenant, but {}", describe(claims, claim)))?;
    check_name(name).map(|()| name.to_owned())
}

fn describe(claims: &Claims, name: &str) -> String {
    match trusted(claims, name) {
        Some(value) => format!("{name} is {}", claims::shown(value)),
        None if name == EMAIL && has(claims, name) => format!("{name} is not verified"),
        None => format!("{name} is missing"),
    }
}

/// # Errors
/// Why the person has no rights.
pub(super) fn decide(config: &OidcConfig, claims: &Claims) -> Result<Rights, String> {
    // A later grant may give more than one that cannot be judged.
    let Some(grant) = config.grant.iter().find(|grant| fits(grant, claims) || doubt(grant, claims).is_some()) else {
        let read = BTreeSet::from_iter(config.grant.iter().map(|grant| &grant.claim));
        let values = Vec::from_iter(read.into_iter().map(|name| describe(claims, name))).join(", ");
        let names = Vec::from_iter(claims.keys().map(String::as_str)).join(", ");
        return Err(format!(
            "no [[admin.oidc.grant]] fits, because {values}; the provider has sent the claims {names}"
        ));
    };
    if let Some(why) = doubt(grant, claims) {
        return Err(format!("the grant for {} = {:?} cannot be judged: {why}", grant.claim, grant.value));
    }
    let named = grant.tenant_claim.as_ref().map(|claim| tenant(claims, claim)).transpose()?;
    Ok(Rights { role: role(grant)?, tenant: named.or_else(|| grant.tenant.clone()) })
}
