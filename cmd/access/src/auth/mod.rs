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
mod database;
pub(crate) mod error;
pub mod grant;
pub(crate) mod grounds;
pub mod hash;
pub mod http_client;
pub mod insecure;
pub mod intersection;
mod jwt;
pub mod name;
pub mod notes;
mod password;
mod permissions;
mod pool;
mod providers;
pub mod scram;
pub mod source;
mod tenants;
pub mod terms;
pub mod user_file;
pub mod users;
pub mod weak;
mod webhook;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use self::chain::{NO_PROVIDER, Reply, TenantScreen};
pub use self::client_id::ClientIdRule;
pub use self::config::{AuthConfig, ProviderKind};
pub use self::database::Drift;
pub use self::error::LoadError;
pub use self::jwt::oidc;
pub use self::users::generate_secret;

use self::chain::{Call, Chain, Engines, Run, Tenancy};
use self::database::Database;
use self::http_client::CallError;
use self::pool::HashPool;
use self::providers::Providers;
use self::users::UserSource;
use self::weak::WeakLogins;
use bifro_api_types::users::LoginStep;
use bifro_core::client::ClientInfo;
use bifro_core::config::ListenerConfig;
use bifro_core::credentials::Fingerprint;
use bifro_core::ids::ReqId;
use bifro_core::plugin::{AuthOutcome, AuthRequest, Authenticator, Refusal};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_core::time::{Calendar, Instant};
use bifro_process::{RevokedUsers, TenantRegistry};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};

/// The chain of each listener, by the listener's index.
pub type ListenerChains = Vec<Vec<ProviderKind>>;

/// All authentication state of the process. Clones are cheap and share it.
#[derive(Clone)]
pub struct AuthPlane {
    shared: Arc<Shared>,
}

/// Shows nothing of the providers, which hold secrets.
impl fmt::Debug for AuthPlane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthPlane")
    }
}

struct Shared {
    /// Read once per CONNECT, replaced at reload.
    current: RwLock<Arc<Providers>>,
    engines: Engines,
    tenancy: OnceLock<Arc<Tenancy>>,
}

/// How busy authentication is, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthUsage {
    /// Passwords waiting for or under verification.
    pub hashes_pending: usize,
    /// Clients refused because `auth.hash_queue_max` was reached, since the start.
    pub hashes_refused: u64,
    /// Weak hashes that were not replaced because too many waited, since the start.
    pub weak_hashes_postponed: u64,
    /// Calls of `auth.http` waiting or under way.
    pub http_pending: usize,
    /// Logins that wait for `auth.database`.
    pub database_pending: u64,
    /// Logins that `auth.database` could not answer, since the last reload.
    pub database_failures: u64,
}

impl AuthPlane {
    /// Loads the configured providers and starts their threads. Call it before pinning the thread to a core, since new
    /// threads inherit the affinity. `runtime` must be running, or asynchronous providers never answer.
    ///
    /// # Errors
    /// [`LoadError`]; nothing runs then.
    pub fn new(
        config: &AuthConfig,
        methods: &[Vec<ProviderKind>],
        listeners: &[ListenerConfig],
        runtime: tokio::runtime::Handle,
    ) -> Result<Self, LoadError> {
        config.check()?;
        let pool = Arc::new(HashPool::start(config.hash_threads_for(1, 0), config.hash_queue_max as usize)?);
        let engines = Engines { pool, runtime };
        let providers = Providers::load(config, methods, listeners, &engines, None)?;
        let shared = Shared { current: RwLock::new(Arc::new(providers)), engines, tenancy: OnceLock::new() };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Connects it to the users and the quotas of a node.
    pub fn attached(self, users: Arc<dyn UserSource>, registry: Arc<TenantRegistry>) -> Self {
        self.shared.tenancy.get_or_init(|| Arc::new(Tenancy { users, registry, screen: OnceLock::new() }));
        self.shared.report_use_of_users();
        self
    }

    /// From now on, `screen` checks the tenant of each login. Call [`Self::attached`] first.
    pub fn screen_tenants(&self, screen: Box<dyn TenantScreen>) {
        self.shared.tenancy.get().expect("the plane is attached").screen.get_or_init(|| screen);
    }

    /// Reloads the configuration and its files. Steps in progress finish with the old providers. Returns the users who
    /// were deleted or whose password changed.
    ///
    /// # Errors
    /// [`LoadError`]; the previous configuration stays in use.
    pub fn reload(
        &self,
        config: &AuthConfig,
        methods: &[Vec<ProviderKind>],
        listeners: &[ListenerConfig],
    ) -> Result<RevokedUsers, LoadError> {
        config.check()?;
        let before = self.shared.providers();
        let providers = Providers::load(config, methods, listeners, &self.shared.engines, Some(&before))?;
        Ok(self.shared.replace(providers))
    }

    /// As [`Self::reload`], when some file is invalid. A provider that cannot be loaded stays as it is. No user, issuer
    /// or provider is added, because the invalid file may have its rules.
    pub fn revoke(&self, config: &AuthConfig, methods: &[Vec<ProviderKind>]) -> RevokedUsers {
        self.shared.replace(self.shared.providers().narrowed(config, methods, &self.shared.engines))
    }

    /// The authenticator of one shard. `reply` is called from other threads, once for each step that was not answered
    /// at once.
    pub fn for_shard(&self, reply: Reply) -> ShardAuthenticator {
        ShardAuthenticator {
            shared: Arc::clone(&self.shared),
            reply,
            calendar: Calendar::default(),
            pending: HashMap::new(),
            prune_at: PRUNE_MIN,
        }
    }

    /// The lines of the password file and the SCRAM file.
    pub fn file_lines(&self) -> Vec<Fingerprint> {
        self.shared.providers().file_users().map(|user| user.line).collect()
    }

    /// The [grounds](mod@grounds) that logins can have now. `None` on a node without listeners.
    pub(crate) fn grounds(&self) -> Option<Vec<Fingerprint>> {
        let providers = self.shared.providers();
        (!providers.chains.is_empty()).then(|| providers.grounds.iter().copied().collect())
    }

    /// Whether one of the [grounds](mod@grounds) in a client's list is still there.
    pub(crate) fn has_listed_ground(&self, client: &ClientInfo) -> bool {
        self.shared.providers().has_listed_ground(client)
    }

    /// Why the listener with this index no longer admits a login.
    pub(crate) fn objection(&self, client: &ClientInfo, listener: usize) -> Option<&'static str> {
        self.shared.providers().objection(client, listener)
    }

    /// The providers in use that accept credentials which the management API cannot delete.
    pub fn outside_providers(&self) -> BTreeSet<String> {
        let providers = self.shared.providers();
        let kinds = providers.chains.iter().flat_map(|chain| &chain.kinds);
        let outside = kinds.filter(|kind| !matches!(kind, ProviderKind::Users | ProviderKind::Anonymous));
        outside.map(ToString::to_string).collect()
    }

    /// Whether the database adds rules to the logins of other providers.
    pub fn has_rules_for_all_logins(&self) -> bool {
        self.shared.providers().chains.iter().any(|chain| chain.rules.is_some())
    }

    /// Whether the password file or the SCRAM file has this user.
    pub fn has_in_file(&self, tenant: &str, user: &str) -> bool {
        let providers = self.shared.providers();
        let has = |login: &str| providers.files().into_iter().flatten().any(|file| file.get(login).is_some());
        has(&format!("{tenant}/{user}")) || tenant == DEFAULT_TENANT && !user.contains('/') && has(user)
    }

    /// Whether a listener, a provider or a file of users names this tenant.
    pub fn names_tenant(&self, tenant: &str) -> bool {
        self.shared.providers().tenants.contains(tenant)
    }

    /// Makes all further logins ask the database. Returns false if there is none.
    pub fn clear_database_cache(&self) -> bool {
        self.shared.providers().database.as_deref().map(Database::clear_cache).is_some()
    }

    /// How the database has changed the password, tenant or rules with which a client has logged in.
    ///
    /// # Errors
    /// If the database does not answer.
    pub async fn drift(&self, client: &ClientInfo) -> Result<Drift, CallError> {
        let Some(database) = self.shared.providers().database.clone() else { return Ok(Drift::Same) };
        database.drift(client).await
    }

    /// The logins whose hashes wait to be replaced.
    pub fn weak_logins(&self) -> Arc<WeakLogins> {
        self.shared.providers().users.weak.clone()
    }

    /// Asks the providers of a listener as for a client. Returns also what each of them has said.
    pub async fn try_login(
        &self,
        request: AuthRequest,
        now: Instant,
        calendar: Calendar,
    ) -> (AuthOutcome, Vec<LoginStep>) {
        let (chain, call) = match self.shared.prepare(request, now, calendar) {
            Ok((chain, call)) => (chain, Arc::new(call.on_trial())),
            Err(refusal) => return (refusal, Vec::new()),
        };
        let (sender, mut later) = tokio::sync::mpsc::channel(1);
        let reply = Arc::new(move |_, outcome| _ = sender.try_send(outcome));
        let at_once = Run::new(chain, call.clone(), ReqId(0), reply, self.shared.engines.clone()).start();
        let outcome = at_once.or(later.recv().await).expect("a step is answered exactly once");
        (outcome, call.steps())
    }

    /// How busy authentication is.
    pub fn usage(&self) -> AuthUsage {
        let providers = self.shared.providers();
        let pool = &self.shared.engines.pool;
        AuthUsage {
            hashes_pending: pool.taken(),
            hashes_refused: pool.refused(),
            weak_hashes_postponed: providers.users.weak.postponed(),
            http_pending: providers.http.as_ref().map_or(0, |http| http.pending()),
            database_pending: providers.database.as_deref().map_or(0, Database::pending),
            database_failures: providers.database.as_deref().map_or(0, Database::failures),
        }
    }
}

impl Shared {
    /// Finds the chain and the tenant of a step.
    fn prepare(
        &self,
        mut request: AuthRequest,
        now: Instant,
        calendar: Calendar,
    ) -> Result<(Arc<Chain>, Call), AuthOutcome> {
        // A listener without a chain admits nobody: an empty chain is exhausted at once.
        let chain = self.providers().chains.get(usize::from(request.listener)).cloned().unwrap_or_default();
        chain.tenants.choose(&mut request).map_err(|why| AuthOutcome::Refused(Refusal::NotAuthorized, why.into()))?;
        Ok((chain, Call::new(request, now).within(self.tenancy.get().cloned(), calendar)))
    }

    fn replace(&self, providers: Providers) -> RevokedUsers {
        let revoked = self.providers().revoked_by(&providers);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(providers);
        self.report_use_of_users();
        revoked
    }

    fn report_use_of_users(&self) {
        let is_in_use = self.providers().chains.iter().any(|chain| chain.kinds.contains(&ProviderKind::Users));
        self.tenancy.get().into_iter().for_each(|tenancy| tenancy.users.set_in_use(is_in_use));
    }

    fn providers(&self) -> Arc<Providers> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Minimum number of pending steps before finished ones are pruned.
const PRUNE_MIN: usize = 64;

/// One shard's access to the [`AuthPlane`].
pub struct ShardAuthenticator {
    shared: Arc<Shared>,
    reply: Reply,
    calendar: Calendar,
    /// Steps that were not answered at once. A finished step has a dead reference.
    pending: HashMap<ReqId, Weak<Call>>,
    prune_at: usize,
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
        let (chain, call) = match self.shared.prepare(request, now, self.calendar) {
            Ok((chain, call)) => (chain, Arc::new(call)),
            Err(refusal) => return Some(refusal),
        };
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
