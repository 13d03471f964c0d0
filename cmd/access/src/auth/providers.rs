//! Loads the providers that a configuration names, and builds the chain of each listener.

use super::anonymous::Anonymous;
use super::certificate::Certificate;
use super::chain::{Chain, Engines, Provider};
use super::config::{AnonymousConfig, AuthConfig, ProviderKind};
use super::database::{Database, DatabaseConfig};
use super::error::LoadError;
use super::jwt::Issuers;
use super::password::PasswordFile;
use super::scram::ScramFile;
use super::tenants::ListenerTenants;
use super::user_file::{FileUser, UserFile};
use super::users::Users;
use super::webhook::Webhook;
use bifro_core::config::ListenerConfig;
use bifro_core::credentials::Fingerprint;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_process::RevokedUsers;
use std::collections::HashSet;
use std::sync::Arc;

/// One load of the configuration.
#[derive(Clone)]
pub(super) struct Providers {
    pub(super) chains: Vec<Arc<Chain>>,
    pub(super) password: Option<Arc<PasswordFile>>,
    /// It has no configuration, so a reload keeps it with its cache.
    pub(super) users: Arc<Users>,
    pub(super) scram: Option<Arc<ScramFile>>,
    pub(super) jwt: Option<Arc<Issuers>>,
    pub(super) http: Option<Arc<Webhook>>,
    pub(super) database: Option<Arc<Database>>,
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) anonymous: AnonymousConfig,
    /// Those that the configuration or a file of users names.
    pub(super) tenants: HashSet<Box<str>>,
    /// See [`super::grounds`].
    pub(super) grounds: HashSet<Fingerprint>,
    pub(super) scram_lines: HashSet<Fingerprint>,
}

impl Providers {
    pub(super) fn load(
        config: &AuthConfig,
        methods: &[Vec<ProviderKind>],
        listeners: &[ListenerConfig],
        engines: &Engines,
        before: Option<&Self>,
    ) -> Result<Self, LoadError> {
        let Engines { pool, runtime } = engines;
        let old_jwt = before.and_then(|before| before.jwt.as_deref());
        let old_database = before.and_then(|before| before.database.as_deref());
        let loaded = Self {
            chains: Vec::new(),
            password: optional(config.password_file.as_ref(), |config| PasswordFile::load(config, pool.clone()))?,
            users: match before {
                Some(before) => before.users.clone(),
                None => Arc::new(Users::new(pool.clone())?),
            },
            scram: optional(config.scram.as_ref(), |config| ScramFile::load(&config.path))?,
            jwt: Issuers::load(&config.jwt_tables(), runtime, old_jwt)?.map(Arc::new),
            http: optional(config.http.as_ref(), Webhook::new)?,
            database: optional(config.database.as_ref(), |config| Database::new(config, pool.clone(), old_database))?,
            certificate: optional(config.certificate.as_ref(), Certificate::load)?,
            anonymous: config.anonymous.clone(),
            tenants: HashSet::new(),
            grounds: HashSet::new(),
            scram_lines: HashSet::new(),
        };
        let loaded = loaded.chained(config, methods, listeners)?.with_grounds();
        loaded.users.weak.set_enabled(config.replace_weak_hashes);
        Ok(loaded)
    }

    /// See [`super::AuthPlane::revoke`].
    pub(super) fn narrowed(
        &self,
        config: &AuthConfig,
        methods: &[Vec<ProviderKind>],
        Engines { pool, runtime }: &Engines,
    ) -> Self {
        let mut narrowed = Self {
            chains: Vec::new(),
            password: renewed(self.password.as_ref(), config.password_file.as_ref(), |config, old| {
                let mut file = PasswordFile::load(config, pool.clone())?;
                file.users.keep_among(&old.users);
                Ok(file)
            }),
            scram: renewed(self.scram.as_ref(), config.scram.as_ref(), |it, old| {
                let mut file = ScramFile::load(&it.path)?;
                file.users.keep_among(&old.users);
                Ok(file)
            }),
            jwt: self.jwt.as_ref().and_then(|old| old.narrowed(&config.jwt_tables(), runtime)).map(Arc::new),
            http: self.http.clone().filter(|_| config.http.is_some()),
            database: self.database.clone().filter(|_| config.database.is_some()),
            certificate: renewed(self.certificate.as_ref(), config.certificate.as_ref(), |config, old| {
                Ok(Certificate::load(config)?.among(old))
            }),
            ..self.clone()
        };
        narrowed.anonymous.loopback_only |= config.anonymous.loopback_only;
        for (old, wanted) in self.chains.iter().zip(methods) {
            let kept = old.kinds.iter().filter(|kind| wanted.contains(kind));
            let kept = kept.filter_map(|&kind| Some((kind, narrowed.provider(kind, old.kinds.len() == 1)?)));
            let (kinds, providers) = kept.unzip();
            narrowed.chains.push(Arc::new(Chain { providers, kinds, ..Chain::clone(old) }));
        }
        narrowed.with_grounds()
    }

    fn provider(&self, kind: ProviderKind, is_alone: bool) -> Option<Arc<dyn Provider>> {
        Some(match kind {
            ProviderKind::Anonymous => Arc::new(Anonymous::new(&self.anonymous, is_alone)),
            ProviderKind::PasswordFile => self.password.clone()?,
            ProviderKind::Users => self.users.clone(),
            ProviderKind::Scram => self.scram.clone()?,
            ProviderKind::Jwt => self.jwt.clone()?,
            ProviderKind::Database => self.database.clone()?,
            ProviderKind::Http => self.http.clone()?,
            ProviderKind::Certificate => self.certificate.clone()?,
        })
    }

    /// Fills in `chains` and `tenants`.
    fn chained(
        mut self,
        config: &AuthConfig,
        methods: &[Vec<ProviderKind>],
        listeners: &[ListenerConfig],
    ) -> Result<Self, LoadError> {
        let rules_all = config.database.as_ref().is_some_and(DatabaseConfig::has_rules_for_all_logins);
        let separator = config.client_id_separator.as_ref().and_then(|text| text.chars().next());
        for (listener, kinds) in methods.iter().enumerate() {
            let tenants = ListenerTenants::new(listener, listeners, methods);
            let rules = self.database.clone().filter(|_| rules_all);
            let mut chain = Chain { client_id: config.client_id, separator, tenants, rules, ..Chain::default() };
            for kind in kinds {
                let missing = LoadError::NotConfigured { listener, provider: *kind };
                chain.providers.push(self.provider(*kind, kinds.len() == 1).ok_or(missing)?);
                chain.kinds.push(*kind);
            }
            self.chains.push(Arc::new(chain));
        }
        let of_listeners = listeners.iter().flat_map(|it| it.tenant.iter().chain(it.tenant_by_server_name.values()));
        let mut tenants = HashSet::from_iter(config.tenants().chain(of_listeners).map(|name| name.as_str().into()));
        tenants.extend(self.file_users().filter_map(|user| user.tenant.as_deref().map(Box::from)));
        Ok(Self { tenants, ..self })
    }

    /// The password file and the SCRAM file.
    pub(super) fn files(&self) -> [Option<&UserFile>; 2] {
        [self.password.as_ref().map(|file| &file.users), self.scram.as_ref().map(|file| &file.users)]
    }

    pub(super) fn file_users(&self) -> impl Iterator<Item = &FileUser> {
        self.files().into_iter().flatten().flat_map(UserFile::all)
    }

    /// Users whose credentials are missing or different in `newer`.
    pub(super) fn revoked_by(&self, newer: &Self) -> RevokedUsers {
        let mut revoked = RevokedUsers::new();
        let files = self.files().into_iter().zip(newer.files());
        for FileUser { tenant, user, .. } in files.filter_map(|(old, new)| Some(old?.revoked_by(new))).flatten() {
            let tenant = tenant.clone().unwrap_or_else(|| DEFAULT_TENANT.into());
            revoked.entry(tenant).or_default().insert(user.clone());
        }
        revoked
    }
}

fn optional<C, P>(
    config: Option<&C>,
    load: impl FnOnce(&C) -> Result<P, LoadError>,
) -> Result<Option<Arc<P>>, LoadError> {
    config.map(load).transpose().map(|provider| provider.map(Arc::new))
}

/// Loads a provider again if it is still configured, and keeps the old one if that fails.
fn renewed<C, P>(
    old: Option<&Arc<P>>,
    config: Option<&C>,
    load: impl FnOnce(&C, &P) -> Result<P, LoadError>,
) -> Option<Arc<P>> {
    old.zip(config).map(|(old, config)| load(config, old).map_or_else(|_| old.clone(), Arc::new))
}
