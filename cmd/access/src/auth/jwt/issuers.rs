//! The provider `jwt`: finds the token in a step, and chooses the table that checks it.
//!
//! Invariant: one table sees a token, and its answer is final. The choice rests on an `iss` that is not verified yet.
//! That is safe, because a false one leads to keys that did not sign the token.

use super::{Jwt, TOKEN_BYTES_MAX, claims, keys, remote};
use crate::auth::chain::{Attempt, Call, Provider};
use crate::auth::config::{JwtConfig, TokenField};
use crate::auth::error::LoadError;
use bifro_core::credentials::Fingerprint;
use bifro_core::plugin::Refusal;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// The method's name in CONNECT and AUTH.
const METHOD: &str = "JWT";

/// Every configured issuer.
pub(in crate::auth) struct Issuers {
    /// Never empty; `[auth.jwt]` comes first, if there is one.
    tables: Vec<Arc<Jwt>>,
    by_issuer: HashMap<String, Arc<Jwt>>,
}

impl Issuers {
    /// Loads tables that have passed [`super::check_tables`]; `None` if there are none. Keys that `before` has fetched
    /// are kept wherever their table now stands in the list.
    ///
    /// # Errors
    /// [`LoadError`], with key or file.
    pub(in crate::auth) fn load(
        configs: &[JwtConfig],
        runtime: &tokio::runtime::Handle,
        before: Option<&Self>,
    ) -> Result<Option<Self>, LoadError> {
        let mut old_tables = before.map_or_default(|before| before.tables.clone());
        let mut tables = Vec::new();
        for config in configs {
            // An old table has one heir at most; two that shared its fetcher would share its limit on fetches too.
            let same = old_tables.iter().position(|old| remote::is_same(&old.config, config));
            let old = same.map(|at| old_tables.remove(at));
            tables.push(Arc::new(Jwt::load(config, runtime, old.as_deref())?));
        }
        Ok(Self::of(tables))
    }

    /// Drops the tables whose issuers `configs` no longer has, and loads each other one again if it can.
    pub(in crate::auth) fn narrowed(&self, configs: &[JwtConfig], runtime: &tokio::runtime::Handle) -> Option<Self> {
        let renew = |old: &Arc<Jwt>| {
            let had = old.config.issuers();
            let config =
                configs.iter().find(|new| new.issuers() == had || new.issuers().iter().any(|it| had.contains(it)))?;
            let adds_none = config.issuers().iter().all(|issuer| had.contains(issuer));
            let heir_of = Some(&**old).filter(|old| remote::is_same(&old.config, config));
            let new = adds_none.then(|| Jwt::load(config, runtime, heir_of).ok()).flatten();
            Some(new.map_or_else(|| old.clone(), Arc::new))
        };
        Self::of(self.tables.iter().filter_map(renew).collect())
    }

    fn of(tables: Vec<Arc<Jwt>>) -> Option<Self> {
        let named = tables.iter().flat_map(|table| table.config.issuers().iter().map(|it| (it.clone(), table.clone())));
        (!tables.is_empty()).then_some(Self { by_issuer: named.collect(), tables })
    }

    /// The [grounds](crate::auth::grounds) of all tables.
    pub(in crate::auth) fn grounds(&self) -> impl Iterator<Item = Fingerprint> {
        self.tables.iter().flat_map(|table| table.grounds())
    }

    fn first(&self) -> &Arc<Jwt> {
        self.tables.first().expect("load makes no provider without a table")
    }

    /// The table that checks `token`.
    ///
    /// # Errors
    /// Why there is none.
    fn choose(&self, token: &str) -> Result<&Arc<Jwt>, String> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(format!("the token has {} bytes, and at most {TOKEN_BYTES_MAX} are read", token.len()));
        }
        // A single table needs no choosing, and checks `iss` itself once the signature holds.
        if let [only] = self.tables.as_slice() {
            return Ok(only);
        }
        let issuer = keys::claimed_issuer(token);
        let named = issuer.as_ref().and_then(Value::as_str).and_then(|issuer| self.by_issuer.get(issuer));
        let for_the_rest = Some(self.first()).filter(|table| table.config.issuers().is_empty());
        named.or(for_the_rest).ok_or_else(|| match &issuer {
            Some(issuer) => {
                format!("the token's iss is {}, which no issuer or issuer_url names", claims::shown(issuer))
            }
            None => "the token has no iss to tell which of the issuers has made it".to_owned(),
        })
    }

    /// The token in a step, if it has one.
    fn token(&self, call: &Call) -> Option<Result<Box<str>, String>> {
        let request = &call.request;
        if let Some(enhanced) = &request.enhanced {
            let data = self.supports_method(&enhanced.method).then_some(enhanced.data.as_deref())?;
            let token = data.and_then(|bytes| std::str::from_utf8(bytes).ok());
            return Some(token.map(Box::from).ok_or_else(|| "the authentication data is not a token".to_owned()));
        }
        let text = match self.first().config.token {
            TokenField::Password => std::str::from_utf8(request.password.as_deref()?).ok()?,
            TokenField::Username => request.username.as_deref()?,
        };
        keys::looks_like_token(text).then(|| Ok(text.into()))
    }
}

impl Provider for Issuers {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let Some(token) = self.token(call) else {
            let key = self.first().config.key("token");
            return Attempt::Now(call.pass(format!("there is no token in the place that {key} names")));
        };
        let attempt = token.and_then(|token| Ok(self.choose(&token)?.clone().verify(call, token)));
        attempt.unwrap_or_else(|problem| Attempt::Now(call.refuse(Refusal::BadCredentials, problem)))
    }

    fn supports_method(&self, method: &str) -> bool {
        method == METHOD
    }
}
