//! Authentication providers, and the chains in which listeners try them.
//!
//! [`AuthPlane`] is shared by the process and reloaded as a whole; each shard uses it through a [`ShardAuthenticator`].
//! Nothing slow runs on a shard: passwords are verified on dedicated threads, and HTTP runs on the webhook threads. The
//! chain is documented in `chain`, each provider in its module, every configuration key in [`config`].
//!
//! Invariant: any failure refuses the client. `anonymous` applies only on listeners that name it, and only to clients
//! that no earlier provider has accepted or refused.

mod anonymous;
mod cache;
mod certificate;
mod chain;
mod client_id;
pub mod config;
pub(crate) mod error;
pub mod grant;
pub mod hash;
pub mod http_client;
mod jwt;
pub mod name;
pub mod password;
mod permissions;
mod pool;
pub mod scram;
pub mod source;
pub mod users;
mod webhook;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use self::chain::Reply;
pub use self::client_id::ClientIdRule;
pub use self::config::{AuthConfig, ProviderKind};
pub use self::error::LoadError;
pub use self::users::generate_secret;
pub use chain::NO_PROVIDER;

use self::chain::{Call, Chain, Engines, Provider, Run, Tenancy};
use self::jwt::Issuers;
use self::password::PasswordFile;
use self::pool::HashPool;
use self::scram::Scram;
use self::users::{UserSource, Users};
use self::webhook::Webhook;
use bifro_core::ids::{ReqId, ShardId};
use bifro_core::plugin::{AuthOutcome, AuthRequest, Authenticator};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_core::time::{Calendar, Instant};
use bifro_net::broker::{RevokedUsers, TenantRegistry};
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};

/// The chain of each listener, by the listener's index.
pub type ListenerChains = Vec<Vec<ProviderKind>>;

/// All authentication state of the process. Clones are cheap and share it.
#[derive(Clone, Debug)]
pub struct AuthPlane {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Read once per CONNECT, replaced at reload.
    current: RwLock<Arc<Providers>>,
    engines: Engines,
    tenancy: OnceLock<Arc<Tenancy>>,
}

/// One load of the configuration.
#[derive(Debug)]
struct Providers {
    chains: Vec<Arc<Chain>>,
    password: Option<Arc<PasswordFile>>,
    /// It has no configuration, so a reload keeps it with its cache.
    users: Arc<Users>,
    scram: Option<Arc<Scram>>,
    jwt: Option<Arc<Issuers>>,
    http: Option<Arc<Webhook>>,
}

/// How busy authentication is, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthUsage {
    /// Passwords waiting for or under verification.
    pub hashes_pending: usize,
    /// Clients refused because `auth.hash_queue_max` was reached, since the start.
    pub hashes_refused: u64,
    /// Calls of `auth.http` waiting or under way.
    pub http_pending: usize,
    /// Calls of `auth.http` that failed, since the last reload.
    pub http_failures: u64,
    /// Failed fetches of the key sets of tokens, each since its settings last changed.
    pub jwks_failures: u64,
}

impl AuthPlane {
    /// Loads the configured providers and starts their threads. Call it before pinning the thread to a core, since new
    /// threads inherit the affinity. `runtime` must be running, or asynchronous providers never answer.
    ///
    /// # Errors
    /// [`LoadError`]; nothing runs then.
    pub fn new(
        config: &AuthConfig,
        listeners: &[Vec<ProviderKind>],
        runtime: tokio::runtime::Handle,
    ) -> Result<Self, LoadError> {
        config.check()?;
        let pool = Arc::new(HashPool::start(config.hash_threads_for(1, 0), config.hash_queue_max as usize)?);
        let engines = Engines { pool, runtime };
        let providers = Providers::load(config, listeners, &engines, None)?;
        let shared = Shared { current: RwLock::new(Arc::new(providers)), engines, tenancy: OnceLock::new() };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Connects it to the users and the quotas of a node.
    pub fn attached(self, users: Arc<dyn UserSource>, registry: Arc<TenantRegistry>) -> Self {
        self.shared.tenancy.get_or_init(|| Arc::new(Tenancy { users, registry }));
        self.shared.report_use_of_users();
        self
    }

    /// Reloads the configuration and its files. Steps in progress finish with the old providers. Returns the users who
    /// were deleted or whose password changed.
    ///
    /// # Errors
    /// [`LoadError`]; the previous configuration stays in use.
    pub fn reload(&self, config: &AuthConfig, listeners: &[Vec<ProviderKind>]) -> Result<RevokedUsers, LoadError> {
        config.check()?;
        let before = self.shared.providers();
        let providers = Providers::load(config, listeners, &self.shared.engines, Some(&before))?;
        let revoked = before.revoked_by(&providers);
        *self.shared.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(providers);
        self.shared.report_use_of_users();
        Ok(revoked)
    }

    /// The authenticator of one shard. `reply` is called from other threads, once for each step that was not answered
    /// at once.
    pub fn for_shard(&self, shard: ShardId, reply: Reply) -> ShardAuthenticator {
        ShardAuthenticator {
            shard,
            shared: Arc::clone(&self.shared),
            reply,
            calendar: Calendar::default(),
            pending: HashMap::new(),
            prune_at: PRUNE_MIN,
        }
    }

    /// Whether the password file or the SCRAM file has this user.
    pub fn has_in_file(&self, tenant: &str, user: &str) -> bool {
        let Providers { password, scram, .. } = &*self.shared.providers();
        let has = |login: &str| password.iter().any(|file| file.has(login)) || scram.iter().any(|file| file.has(login));
        has(&format!("{tenant}/{user}")) || tenant == DEFAULT_TENANT && has(user)
    }

    /// How busy authentication is.
    pub fn usage(&self) -> AuthUsage {
        let providers = self.shared.providers();
        let pool = &self.shared.engines.pool;
        AuthUsage {
            hashes_pending: pool.taken(),
            hashes_refused: pool.refused(),
            http_pending: providers.http.as_ref().map_or(0, |http| http.pending()),
            http_failures: providers.http.as_ref().map_or(0, |http| http.failures()),
            jwks_failures: providers.jwt.as_ref().map_or(0, |jwt| jwt.failures()),
        }
    }
}

impl Shared {
    fn report_use_of_users(&self) {
        let is_in_use = self.providers().chains.iter().any(|chain| chain.kinds.contains(&ProviderKind::Users));
        self.tenancy.get().into_iter().for_each(|tenancy| tenancy.users.set_in_use(is_in_use));
    }

    fn providers(&self) -> Arc<Providers> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Providers {
    fn load(
        config: &AuthConfig,
        listeners: &[Vec<ProviderKind>],
        engines: &Engines,
        before: Option<&Self>,
    ) -> Result<Self, LoadError> {
        let password =
            optional(config.password_file.as_ref(), |config| PasswordFile::load(config, Arc::clone(&engines.pool)))?;
        let users = match before {
            Some(before) => before.users.clone(),
            None => Arc::new(Users::new(Arc::clone(&engines.pool))?),
        };
        let scram = optional(config.scram.as_ref(), Scram::load)?;
        let old_jwt = before.and_then(|before| before.jwt.as_deref());
        let jwt = Issuers::load(&config.jwt_tables(), &engines.runtime, old_jwt)?.map(Arc::new);
        let http = optional(config.http.as_ref(), Webhook::new)?;
        let certificate = optional(config.certificate.as_ref(), |config| Ok(certificate::Certificate::new(config)))?;
        let provider = |kind: ProviderKind, is_alone: bool| -> Option<Arc<dyn Provider>> {
            match kind {
                ProviderKind::Anonymous => Some(Arc::new(anonymous::Anonymous::new(&config.anonymous, is_alone))),
                ProviderKind::PasswordFile => password.clone().map(|provider| provider as _),
                ProviderKind::Users => Some(users.clone()),
                ProviderKind::Scram => scram.clone().map(|provider| provider as _),
                ProviderKind::Jwt => jwt.clone().map(|provider| provider as _),
                ProviderKind::Http => http.clone().map(|provider| provider as _),
                ProviderKind::Certificate => certificate.clone().map(|provider| provider as _),
            }
        };
        let mut chains = Vec::with_capacity(listeners.len());
        for (listener, kinds) in listeners.iter().enumerate() {
            let mut chain = Chain { client_id: config.client_id, ..Chain::default() };
            for kind in kinds {
                let missing = LoadError::NotConfigured { listener, provider: *kind };
                chain.providers.push(provider(*kind, kinds.len() == 1).ok_or(missing)?);
                chain.kinds.push(*kind);
            }
            chains.push(Arc::new(chain));
        }
        Ok(Self { chains, password, users, scram, jwt, http })
    }

    /// Users whose credentials are missing or different in `newer`.
    fn revoked_by(&self, newer: &Self) -> RevokedUsers {
        let mut revoked = RevokedUsers::new();
        let passwords = self.password.iter().flat_map(|file| file.revoked_by(newer.password.as_deref()));
        let scram = self.scram.iter().flat_map(|file| file.revoked_by(newer.scram.as_deref()));
        for (tenant, user) in passwords.chain(scram) {
            let tenant = tenant.unwrap_or_else(|| DEFAULT_TENANT.into());
            revoked.entry(tenant).or_default().insert(user);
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

/// Minimum number of pending steps before finished ones are pruned.
const PRUNE_MIN: usize = 64;

/// One shard's access to the [`AuthPlane`].
pub struct ShardAuthenticator {
    shard: ShardId,
    shared: Arc<Shared>,
    reply: Reply,
    calendar: Calendar,
    /// Steps that were not answered at once. A finished step has a dead reference.
    pending: HashMap<ReqId, Weak<Call>>,
    prune_at: usize,
}

impl fmt::Debug for ShardAuthenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardAuthenticator").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl ShardAuthenticator {
    fn remember(&mut self, req: ReqId, call: Weak<Call>) {
        if self.pending.len() >= self.prune_at {
            self.pending.retain(|_, call| call.strong_count() > 0);
            self.prune_at = PRUNE_MIN.max(self.pending.len() * 2);
        }
        self.pending.insert(req, call);
    }
}

impl Authenticator for ShardAuthenticator {
    fn start(&mut self, req: ReqId, request: AuthRequest, now: Instant) -> Option<AuthOutcome> {
        let providers = self.shared.providers();
        // A listener without a chain admits nobody: an empty chain is exhausted at once.
        let chain = providers.chains.get(usize::from(request.listener)).cloned().unwrap_or_default();
        let call = Arc::new(Call::new(request, now).dated_by(self.calendar).within(self.shared.tenancy.get().cloned()));
        let weak = Arc::downgrade(&call);
        let outcome = Run::new(chain, call, req, Arc::clone(&self.reply), self.shared.engines.clone()).start();
        if outcome.is_none() {
            self.remember(req, weak);
        }
        outcome
    }

    fn set_calendar(&mut self, calendar: Calendar) {
        self.calendar = calendar;
    }

    fn cancel(&mut self, req: ReqId) {
        if let Some(call) = self.pending.remove(&req).and_then(|call| call.upgrade()) {
            call.abandon();
        }
    }
}
