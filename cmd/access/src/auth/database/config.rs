//! `[auth.database]`.

use crate::auth::LoadError;
use crate::auth::config::{Secret, within};
use crate::auth::hash::HashScheme;
use bifro_api_types::connectors::ConnectorConfig;
use bifro_connect::sql::Pool;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// `[auth.database]`. `cmd/node.toml` explains the keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseConfig {
    pub url: Secret,
    pub password_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub user_query: String,
    pub rules_query: Option<String>,
    pub rules_for_all_logins: bool,
    pub hash: HashScheme,
    pub timeout_s: u32,
    pub pool_size: u32,
    pub queue_max: u32,
    pub cache_ttl_s: u32,
    pub cache_entries_max: u32,
}

impl Default for DatabaseConfig {
    fn default() -> Self {
        Self {
            url: Secret(String::new()),
            password_file: None,
            ca_file: None,
            cert_file: None,
            key_file: None,
            user_query: String::new(),
            rules_query: None,
            rules_for_all_logins: true,
            hash: HashScheme::default(),
            timeout_s: 5,
            pool_size: 8,
            queue_max: 65_536,
            cache_ttl_s: 10,
            cache_entries_max: 100_000,
        }
    }
}

impl DatabaseConfig {
    pub(in crate::auth) fn check(&self) -> Result<(), LoadError> {
        within("auth.database.timeout_s", self.timeout_s, 1, 60)?;
        within("auth.database.pool_size", self.pool_size, 1, 256)?;
        within("auth.database.queue_max", self.queue_max, 0, 1_000_000)?;
        within("auth.database.cache_ttl_s", self.cache_ttl_s, 0, 86_400)?;
        within("auth.database.cache_entries_max", self.cache_entries_max, 1, 10_000_000)
    }

    /// Whether `rules_query` also runs for the clients of other providers.
    pub const fn has_rules_for_all_logins(&self) -> bool {
        self.rules_for_all_logins && self.rules_query.is_some()
    }

    /// The hosts that are reached without verified TLS. Empty if the URL is invalid.
    pub(in crate::auth) fn unverified_hosts(&self) -> Vec<String> {
        Pool::new(&self.access()).map_or_default(|pool| pool.unverified_hosts())
    }

    pub(in crate::auth) fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        [&mut self.password_file, &mut self.ca_file, &mut self.cert_file, &mut self.key_file].into_iter().flatten()
    }

    fn access(&self) -> ConnectorConfig {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        ConnectorConfig {
            name: "logins".to_owned(),
            url: self.url.0.clone(),
            password_file: text(&self.password_file),
            ca_file: text(&self.ca_file),
            cert_file: text(&self.cert_file),
            key_file: text(&self.key_file),
            timeout_s: Some(self.timeout_s),
            ..ConnectorConfig::default()
        }
    }

    /// Checks the URL and the files, but does not connect: a node starts while its database is down.
    pub(super) fn pool(&self) -> Result<Pool, LoadError> {
        let access = self.access();
        bifro_connect::check_files(&access).map_err(|fault| LoadError::setting("auth.database", fault.to_string()))?;
        Pool::new(&access).map_err(|error| match &*error.key {
            "user" => LoadError::setting("auth.database.url", "name the database user: postgres://USER@HOST/DATABASE"),
            key => LoadError::setting(format!("auth.database.{key}"), error.problem),
        })
    }
}
