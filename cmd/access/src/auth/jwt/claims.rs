//! Converts the claims of a verified token to a grant. Every configured claim must be present and have the right type.
//! A claim of the wrong type is never treated as absent.
//!
//! A claim is named by its key, or by a path through nested objects: `realm_access.tenant`.

use super::keys::Claims;
use super::required;
use crate::auth::config::JwtConfig;
use crate::auth::grant::close_rules;
use crate::auth::name::check_user;
use crate::auth::notes;
use crate::auth::permissions::{self, Permission};
use crate::auth::terms::Terms;
use bifro_core::plugin::{Action, Attributes, AuthRequest, Effect, Grant, Rule};
use bifro_core::tenant::TenantName;
use bifro_core::tenant::check_name;
use bifro_core::time::Instant;
use serde_json::Value;
use std::time::Duration;

/// Maximum characters of a claim in the log.
const SHOWN_CHARS_MAX: usize = 100;

/// What the token grants to the client of `request` at `now`.
///
/// # Errors
/// Why the token is refused.
pub(super) fn to_grant(
    config: &JwtConfig,
    request: &AuthRequest,
    claims: &Claims,
    now: Instant,
) -> Result<Grant, String> {
    let expires_at = check_times(claims, now, Duration::from_secs(config.leeway_s.into()), config.require_exp)?;
    // A single key stands for its issuer. But one key set can sign for all customers of an identity provider.
    if config.has_key_set() || !config.issuers().is_empty() {
        check_named(claims, "iss", config.issuers(), || config.key(config.issuer_key()))?;
    }
    // RFC 7519, 4.1.3.
    check_named(claims, "aud", &config.audience, || config.key("audience"))?;
    required::check_claims(config, request, claims)?;
    let user = text(claims, &config.user_claim)?;
    check_user(user)?;
    if let Some(claim) = &config.client_id_claim {
        let expected = text(claims, claim)?;
        if expected != &*request.client_id {
            return Err(format!("it is for the client id {expected:?} ({claim:?})"));
        }
    }
    let tenant = match &config.tenant_claim {
        Some(claim) => {
            let tenant = text(claims, claim)?;
            check_name(tenant)?;
            Some(TenantName::from(tenant))
        }
        None => config.tenant.as_deref().map(TenantName::from),
    };
    let rules = find(claims, &config.acl_claim)?.map_or(Ok(Vec::new()), rules)?;
    Ok(Grant { tenant, user: user.into(), rules, expires_at, ..Grant::default() })
}

/// A verified token, or the answer of a login service, as the source of `${claim.NAME}` in rules.
#[derive(Debug)]
pub(in crate::auth) struct Token {
    claims: Claims,
    is_of_tenants_issuer: bool,
}

impl Token {
    pub(super) const fn new(config: &JwtConfig, claims: Claims) -> Self {
        Self { claims, is_of_tenants_issuer: config.index.is_some() && config.tenant.is_some() }
    }

    pub(in crate::auth) const fn of_service(claims: Claims) -> Self {
        Self { claims, is_of_tenants_issuer: false }
    }
}

impl Attributes for Token {
    fn value(&self, name: &str) -> Option<String> {
        if name == notes::TENANTS_ISSUER {
            return self.is_of_tenants_issuer.then(String::new);
        }
        match find(&self.claims, name.strip_prefix(notes::CLAIM)?).ok()?? {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        }
    }
}

/// Finds a claim by its exact name, or else by reading the name as a dotted path. A step may contain dots itself.
pub(super) fn find<'a>(claims: &'a Claims, name: &str) -> Result<Option<&'a Value>, String> {
    let (mut object, mut rest) = (claims, name);
    while !object.contains_key(rest) {
        let mut steps = rest.match_indices('.').map(|(at, _)| (&rest[..at], &rest[at + 1..]));
        let Some((part, further)) = steps.find(|(part, _)| object.contains_key(*part)) else { break };
        object = object[part].as_object().ok_or_else(|| format!("there is no {name:?}: {part:?} is no object"))?;
        rest = further;
    }
    Ok(object.get(rest))
}

/// Checks `exp` and `nbf`. Returns when the token expires, leeway included.
pub(super) fn check_times(
    claims: &Claims,
    now: Instant,
    leeway: Duration,
    needs_exp: bool,
) -> Result<Option<Instant>, String> {
    let apart = |one: Instant, other: Instant| one.as_unix_secs().saturating_sub(other.as_unix_secs());
    if let Some(nbf) = claims.get("nbf") {
        let begins_at = instant(nbf).ok_or("its nbf is not a time")?;
        if now + leeway < begins_at {
            return Err(format!("it becomes valid only in {} s; is a clock wrong?", apart(begins_at, now)));
        }
    }
    let Some(exp) = claims.get("exp") else {
        return if needs_exp { Err("it has no exp, and require_exp is on".to_owned()) } else { Ok(None) };
    };
    let expires_at = instant(exp).ok_or("its exp is not a time")? + leeway;
    if expires_at <= now {
        return Err(format!("it expired {} s ago", apart(now, expires_at) + leeway.as_secs()));
    }
    Ok(Some(expires_at))
}

/// A `NumericDate`: seconds since the epoch, perhaps with a fraction.
pub(super) fn instant(value: &Value) -> Option<Instant> {
    if let Some(seconds) = value.as_u64() {
        return Some(Instant::from_micros(seconds.saturating_mul(1_000_000)));
    }
    let seconds = value.as_f64().filter(|seconds| seconds.is_finite() && *seconds >= 0.0)?;
    // A float-to-integer cast saturates, which for a time in the far future is the right answer.
    Some(Instant::from_micros((seconds * 1e6) as u64))
}

/// Checks that a claim, a string or a list of strings, names one of `accepted`. If that is empty, the claim must be
/// absent.
pub(super) fn check_named(
    claims: &Claims,
    claim: &str,
    accepted: &[String],
    key: impl Fn() -> String,
) -> Result<(), String> {
    let is_accepted = |value: &Value| value.as_str().is_some_and(|name| accepted.iter().any(|other| other == name));
    match claims.get(claim) {
        None if accepted.is_empty() => Ok(()),
        None => Err(format!("it has no {claim}, and {} is set", key())),
        Some(value) if elements(value).iter().any(is_accepted) => Ok(()),
        Some(value) => Err(format!(
            "its {claim} is {}, which {} does not list; if the tokens for this broker have that value, set it there",
            shown(value),
            key()
        )),
    }
}

/// The elements of a list; any other value counts as a list of one.
pub(super) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// A claim, truncated for the log.
pub(super) fn shown(value: &Value) -> String {
    value.to_string().chars().take(SHOWN_CHARS_MAX).collect()
}

pub(super) fn text<'a>(claims: &'a Claims, claim: &str) -> Result<&'a str, String> {
    find(claims, claim)?
        .and_then(Value::as_str)
        .ok_or_else(|| format!("its claim {claim:?} is missing or not a string"))
}

/// The rules of an `acl` claim: what it allows is allowed, and nothing else.
fn rules(acl: &Value) -> Result<Vec<Rule>, String> {
    if acl.is_array() {
        let list: Vec<Permission> =
            serde_json::from_value(acl.clone()).map_err(|error| format!("its list of permissions: {error}"))?;
        return permissions::rules(&list);
    }
    let lists = acl.as_object().ok_or("its list of permissions is neither a list nor an object")?;
    let mut rules = Vec::new();
    for (name, patterns) in lists {
        let action = match name.as_str() {
            "pub" => Some(Action::Publish),
            "sub" => Some(Action::Subscribe),
            "all" => None,
            _ => return Err(format!("its permissions have {name:?}, and only pub, sub and all are known")),
        };
        let patterns = patterns.as_array().ok_or_else(|| format!("its permissions {name:?} are no list"))?;
        for pattern in patterns {
            let pattern =
                pattern.as_str().ok_or_else(|| format!("a topic of its permissions {name:?} is no string"))?;
            permissions::add(&mut rules, Effect::Allow, action, Terms::default(), pattern)?;
        }
    }
    close_rules(&mut rules);
    Ok(rules)
}
