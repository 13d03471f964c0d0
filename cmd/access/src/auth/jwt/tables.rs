//! The tables `[auth.jwt]` and `[[auth.jwt_issuer]]`: how messages name them, and what is checked before any file is
//! read.
//!
//! Invariant: among tables that passed [`check_tables`], no two name the same issuer and only `[auth.jwt]` may name
//! none. So there is never a choice of keys for a token.

use super::keys::parse_algorithms;
use super::{discovery, required};
use crate::auth::config::{JwtConfig, tenant, within};
use crate::auth::error::LoadError;
use std::collections::HashMap;

/// Most `[[auth.jwt_issuer]]`; more are a configuration error. Each may have a task and connections of its own.
pub(super) const ISSUERS_MAX: usize = 256;

/// Checks each table, and that they fit together.
///
/// # Errors
/// [`LoadError::Setting`], naming the key.
pub(in crate::auth) fn check_tables(tables: &[JwtConfig]) -> Result<(), LoadError> {
    let Some(first) = tables.first() else { return Ok(()) };
    let mut named = HashMap::new();
    for table in tables {
        table.check()?;
        if let Some(index) = table.index {
            table.check_listed(index)?;
        }
        // The token has to be found before it can tell its issuer.
        if table.token != first.token {
            let problem = format!("differs from {}; set the same in all tables", first.key("token"));
            return Err(LoadError::setting(table.key("token"), problem));
        }
        for issuer in table.issuers() {
            if let Some(other) = named.insert(issuer, table).filter(|other| other.index != table.index) {
                let problem = format!("{issuer:?} is the issuer of {} already; keep it in one table", other.name());
                return Err(LoadError::setting(table.key(table.issuer_key()), problem));
            }
        }
    }
    tables.iter().try_for_each(JwtConfig::check_purpose)
}

impl JwtConfig {
    /// The path of the table in the configuration.
    pub fn name(&self) -> String {
        self.index.map_or_else(|| "auth.jwt".to_owned(), |index| format!("auth.jwt_issuer[{index}]"))
    }

    /// The path of one of its keys.
    pub(in crate::auth) fn key(&self, key: &str) -> String {
        format!("{}.{key}", self.name())
    }

    /// The table in brackets, for a refusal. Empty for `[auth.jwt]`, since every refusal begins with that name.
    pub(super) fn mention(&self) -> String {
        if self.index.is_some() { format!(" ({})", self.name()) } else { String::new() }
    }

    /// Whether the keys are a JSON Web Key Set, and not a single key.
    pub(super) fn has_key_set(&self) -> bool {
        self.jwks_file.is_some() || self.url().is_some()
    }

    /// The configured values of `iss`.
    pub(super) fn issuers(&self) -> &[String] {
        if self.issuer_url.is_some() { self.issuer_url.as_slice() } else { &self.issuer }
    }

    /// The key that sets [`Self::issuers`].
    pub(super) const fn issuer_key(&self) -> &'static str {
        if self.issuer_url.is_some() { "issuer_url" } else { "issuer" }
    }

    /// Where fetching the keys begins, if they are not in a file.
    pub(in crate::auth) fn url(&self) -> Option<&str> {
        self.issuer_url.as_deref().or(self.jwks_url.as_deref())
    }

    /// The key that sets [`Self::url`].
    pub(in crate::auth) const fn url_key(&self) -> &'static str {
        if self.issuer_url.is_some() { "issuer_url" } else { "jwks_url" }
    }

    fn check(&self) -> Result<(), LoadError> {
        let sources = [
            self.secret_file.is_some(),
            self.public_key_file.is_some(),
            self.jwks_file.is_some(),
            self.jwks_url.is_some(),
            self.issuer_url.is_some(),
        ];
        if sources.iter().filter(|set| **set).count() != 1 {
            return Err(LoadError::setting(
                self.name(),
                "set exactly one of `secret_file`, `public_key_file`, `jwks_file` and `jwks_url`, or else `issuer_url`",
            ));
        }
        within(&self.key("jwks_refresh_s"), self.jwks_refresh_s, 10, 86_400)?;
        within(&self.key("jwks_refetch_min_s"), self.jwks_refetch_min_s, 1, 86_400)?;
        within(&self.key("jwks_timeout_ms"), self.jwks_timeout_ms, 100, 60_000)?;
        within(&self.key("leeway_s"), self.leeway_s, 0, 3_600)?;
        if let Some(url) = &self.issuer_url {
            discovery::check_issuer_url(url).map_err(|problem| LoadError::setting(self.key("issuer_url"), problem))?;
            if !self.issuer.is_empty() {
                return Err(LoadError::setting(self.key("issuer"), "`issuer_url` is the issuer; remove this key"));
            }
        }
        tenant(&self.key("tenant"), self.tenant.as_deref())?;
        if self.tenant.is_some() && self.tenant_claim.is_some() {
            return Err(LoadError::setting(self.key("tenant"), "excludes `tenant_claim`; remove one of them"));
        }
        // Loading would find this as well, but could not tell the line.
        parse_algorithms(self)?;
        required::check_config(self)
    }

    /// An identity provider signs tokens for many services, and not all tokens have an `aud`.
    fn check_purpose(&self) -> Result<(), LoadError> {
        let tells_apart =
            !self.audience.is_empty() || !self.required_claims.is_empty() || self.client_id_claim.is_some();
        if self.url().is_none() || tells_apart {
            return Ok(());
        }
        let problem = "missing, so tokens for other services could log in: write audience = [\"the aud of your \
                       tokens\"]. If they have no aud, name another claim that marks them in required_claims";
        Err(LoadError::setting(self.key("audience"), problem))
    }

    /// The further checks of an `[[auth.jwt_issuer]]`.
    fn check_listed(&self, index: usize) -> Result<(), LoadError> {
        if index >= ISSUERS_MAX {
            return Err(LoadError::setting(self.name(), format!("at most {ISSUERS_MAX} issuers are possible")));
        }
        if self.issuers().is_empty() {
            let problem =
                "missing: tokens find this table by their `iss`, so write issuer = [\"what they have there\"]";
            return Err(LoadError::setting(self.key("issuer"), problem));
        }
        // Loading would find this as well, but could not tell the line, which matters among many tables.
        if let Some(url) = &self.jwks_url {
            discovery::web_url(url).map_err(|problem| LoadError::setting(self.key("jwks_url"), problem))?;
        }
        Ok(())
    }
}
