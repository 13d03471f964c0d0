//! The control plane: the records that all nodes share, users, quotas, the deletion of tenants, the readers of queues,
//! and the operations on a cluster. It runs on the admin thread, and any node answers for the whole cluster. It serves
//! no HTTP: the routes are in bifro-node.
//!
//! ```text
//! an operation ─► calls to this node and the others ─► commands to their shards
//! ```
//! [`Control`] holds the parts together.
//!
//! | modules | job |
//! |---|---|
//! | [`operations`], [`walk`], `locate`, [`selector`] | what operators ask about clients, messages and tenants |
//! | [`cluster`] | drains, stops, upgrades, and the recovery of ranges |
//! | [`replication`], [`accounts`], [`files`] | keep the records of all nodes equal and intact |
//! | [`tenants`], `enforcement`, `quotas`, [`usage`], `deletion` | the life of a tenant |
//! | `backlogs` | divides the disks among persistent sessions |
//! | [`queues`] | declares partitions, and runs the readers of connectors |
//! | [`streams`], `webhooks`, `sys`, `history` | events, now and of the last hour |
//! | [`api_keys`], [`identity_provider`] | who may use the API |
//! | [`calls`], [`local`], [`cells`] | the other nodes, and this one |
#![allow(missing_docs, reason = "most items are public only for bifro-node")]

#[macro_use]
pub mod calls;

pub mod accounts;
pub mod api_keys;
mod authorization;
mod backlogs;
pub mod cells;
pub mod cluster;
mod costly;
mod cursors;
mod deletion;
mod detours;
mod enforcement;
mod fetched;
pub mod figures;
pub mod files;
mod history;
pub mod identity_provider;
pub mod local;
mod locate;
mod logouts;
mod metrics;
pub mod operations;
mod pauses;
pub mod queues;
mod quotas;
mod refusals;
mod rehash;
pub mod replication;
pub mod selector;
mod shards;
mod spares;
pub mod streams;
mod sys;
mod tasks;
pub mod tenants;
mod throttle;
pub mod usage;
mod waivers;
pub mod walk;
mod webhooks;

pub use spares::raise_format;

pub use local::Process;
pub use metrics::ApiMetrics;
pub use queues::status::Status as PartitionStatus;

use crate::cells::AdminState;
use crate::tenants::Policies;
use crate::tenants::screen::UnknownTenants;
use bifro_access::accounts::Accounts;
use bifro_access::auth::LoadError;
use bifro_access::directory::Directory;
use bifro_access::lock;
use bifro_access::revocations::Revocations;
use bifro_api_types::status::FillingSession;
use bifro_broker::{EventSink, TenantRegistry};
use bifro_config::Loaded;
use bifro_core::config::StoreDurability;
use bifro_core::ids::{NodeId, ShardId};
use bifro_events::{clock, message};
use bifro_transport::clock::Clock;
use local::Local;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tasks::spawn;

/// How long a start or a stop waits for a web service, or for other nodes.
const PATIENCE: Duration = Duration::from_secs(2);

/// The control plane of a node.
pub struct Control {
    /// This node: its cells, its clock and its shards.
    pub local: Arc<Local>,
    /// The other nodes.
    pub peers: calls::Peers,
    intents: cluster::intents::Intents,
    rebalancer: cluster::rebalance::Rebalancer,
    /// The records that all nodes share.
    pub directory: Arc<Directory>,
    pub accounts: Arc<Accounts>,
    files: files::Files,
    writers: accounts::Writers,
    /// Puts those records in force.
    enforcer: Arc<enforcement::Enforcer>,
    pub freshness: replication::Freshness,
    pauses: pauses::Pauses,
    meter: usage::Meter,
    reviews: operations::Reviews,
    quotas: quotas::Quotas,
    backlogs: backlogs::Backlogs,
    waivers: waivers::Waivers,
    queues: queues::Queues,
    deletions: deletion::Deletions,
    admits_unknown_tenants: bool,
    pub api_keys: api_keys::ApiKeys,
    /// None without `[admin.oidc]`.
    pub oidc: Option<identity_provider::Oidc>,
    /// False without `admin.bind`. Such a node cannot have `[admin.oidc]`, so it does not judge sign-ins.
    serves_dashboard: bool,
    costly: costly::Costly,
    /// None on a node without a disk.
    pub data_dir: Option<PathBuf>,
    cursors: cursors::Cursors,
    pub history: history::History,
    pub streams: Arc<streams::Streams>,
    sys: Arc<sys::Sys>,
    /// None if no webhook is configured.
    webhooks: Option<Arc<webhooks::Webhooks>>,
    /// None without `admin.tenants_url`, and once its task runs.
    fetched: Mutex<Option<fetched::Fetched>>,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control").field("node", &self.local.node()).finish_non_exhaustive()
    }
}

impl Control {
    /// Reads what operators have set, and the files of `[admin]`. Before [`Self::start`], only repairs are written.
    pub fn new(
        loaded: &Loaded,
        state: AdminState,
        registry: Arc<TenantRegistry>,
        policies: Arc<Policies>,
        clock: Clock,
    ) -> Result<Arc<Self>, LoadError> {
        let config = &loaded.config.admin;
        let is_durable = loaded.config.store.durability != StoreDurability::Volatile;
        let data_dir = is_durable.then(|| Path::new(&loaded.config.node.data_dir));
        let eviction_grace_s = loaded.config.cluster.as_ref().map_or(0, |cluster| cluster.eviction_grace_s);
        let local = Arc::new(Local::new(state, registry, policies, clock));
        let directory = Arc::new(Directory::open(data_dir, clock::now())?);
        let webhooks = webhooks::Service::load(config)?
            .map(|service| Arc::new(webhooks::Webhooks::new(local.clone(), service, config)));
        let accounts = Arc::new(Accounts::open(data_dir, clock::now())?);
        if loaded.config.cluster.is_some() {
            // The shards can lead ranges, and find wills there, before the first comparison.
            accounts.doubt();
        }
        let revocations = Arc::new(Revocations::open(data_dir, accounts.clone()));
        let fetched =
            webhooks.as_ref().map(|webhooks| fetched::Fetched::open(webhooks, data_dir)).transpose()?.flatten();
        let (is_in_cluster, saved) =
            (loaded.config.cluster.is_some(), fetched.as_ref().map(|it| it.saved.clone() as _));
        let oidc = config.oidc.as_ref().map(identity_provider::Oidc::load).transpose()?;
        let login_ids = oidc.as_ref().map(|oidc| oidc.id_prefix.clone());
        Ok(Arc::new(Self {
            files: files::Files::open(data_dir, is_in_cluster, [directory.clone(), accounts.clone()], saved)?,
            intents: cluster::intents::Intents::default(),
            rebalancer: cluster::rebalance::Rebalancer::new(loaded.config.node.drain_per_s),
            peers: calls::Peers::new(local.clone(), Duration::from_secs(eviction_grace_s.into())),
            enforcer: Arc::new(enforcement::Enforcer::new(local.clone(), directory.clone(), revocations)),
            accounts,
            writers: accounts::Writers::default(),
            freshness: replication::Freshness::default(),
            pauses: pauses::Pauses::new(clock),
            meter: usage::Meter::default(),
            reviews: operations::Reviews::default(),
            quotas: quotas::Quotas::default(),
            backlogs: backlogs::Backlogs::new(u64::from(loaded.config.store.disk_reserve_mib) << 20),
            waivers: waivers::Waivers::default(),
            queues: queues::Queues::new(loaded, local.clone(), directory.clone())?,
            deletions: deletion::Deletions::default(),
            admits_unknown_tenants: config.admit_unknown_tenants,
            api_keys: api_keys::ApiKeys::new(
                api_keys::file_key(config)?,
                login_ids,
                directory.clone(),
                local.policies.clone(),
            ),
            oidc,
            serves_dashboard: config.bind.is_some(),
            costly: costly::Costly::new(),
            data_dir: data_dir.map(Path::to_owned),
            cursors: cursors::Cursors::default(),
            history: history::History::default(),
            streams: Arc::new(streams::Streams::new(local.clone())),
            sys: Arc::new(sys::Sys::new(local.clone(), config)),
            fetched: fetched.into(),
            webhooks,
            directory,
            local,
        }))
    }

    /// Checks the files of `[admin]` and the queues, as a start would.
    pub fn check(loaded: &Loaded) -> Result<(), LoadError> {
        let config = &loaded.config.admin;
        queues::Queues::check(loaded)?;
        api_keys::file_key(config)?;
        config.oidc.as_ref().map(identity_provider::Oidc::load).transpose()?;
        webhooks::Service::load(config).map(drop)
    }

    /// Puts bans and observers in force, and starts the background tasks. Call it before clients are admitted.
    ///
    /// # Errors
    /// Why a queue of the file cannot have effect, with the remedy.
    pub async fn start(self: Arc<Self>, process: Process) -> Result<(), String> {
        spawn(rehash::replace_weak_hashes(self.clone(), process.auth.weak_logins()));
        process.auth.screen_tenants(Box::new(UnknownTenants::new(self.clone())));
        self.local.start(process);
        if let Some(webhooks) = &self.webhooks {
            authorization::start(webhooks).await;
            webhooks.start(&self.streams);
        }
        let fetched = lock(&self.fetched).take();
        if let Some(fetched) = fetched {
            fetched.start(self.enforcer.clone()).await;
        }
        sys::start(&self);
        self.streams.start().await;
        self.enforcer.start().await;
        files::start(&self).await;
        replication::start(&self).await;
        identity_provider::end_outdated_sign_ins(&self).await;
        accounts::start(&self).await;
        quotas::start(&self).await;
        queues::start(&self).await?;
        backlogs::start(&self).await;
        deletion::start(&self);
        self.warn_of_unknown_names();
        spawn(usage::measure(self.clone()));
        spawn(history::recorder::record(self));
        Ok(())
    }

    /// Saves the usage, here and on the other nodes.
    pub async fn save_usage(self: Arc<Self>) {
        let _ = tokio::time::timeout(PATIENCE, usage::save_all(&self)).await;
    }

    /// Gives streams and the webhook a moment to take the last events.
    pub async fn stop(self: Arc<Self>) {
        // Memory can still repair a file, and the next start cannot.
        let _ = tokio::time::timeout(PATIENCE, files::check(self.clone())).await;
        self.streams.stop().await;
        if let Some(webhooks) = &self.webhooks {
            let _ = tokio::time::timeout(PATIENCE, webhooks.flush()).await;
        }
    }

    /// Names this node in its events. Call it before the shards start.
    pub fn identify(&self, node: NodeId, nonce: u64) {
        self.local.reporter.process.get_or_init(|| (node, nonce));
    }

    pub fn event_sink(&self, shard: ShardId) -> EventSink {
        let sys = self.sys.clone();
        self.local.reporter.clone().sink(shard, Box::new(move |tenant| sys.note_subscriber(tenant)))
    }

    pub fn webhook_runtime(&self) -> tokio::runtime::Handle {
        self.local.webhook_runtime().clone()
    }

    pub const fn accounts(&self) -> &Arc<Accounts> {
        &self.accounts
    }

    pub fn revocations(&self) -> &Arc<Revocations> {
        &self.enforcer.revocations
    }

    /// Warns of plans, and of tenants in `acl.file`, that may be misspelt.
    pub fn warn_of_unknown_names(&self) {
        for plan in self.local.policies.missing_plans() {
            tracing::warn!("there is no plan {plan:?}, so its tenants admit no clients: see `bifroctl plans`");
        }
        self.state().events.acl().warn_of_tenants(|tenant| self.knows_tenant(tenant));
    }

    /// Whether a tenant is set up, or has clients on this node.
    fn knows_tenant(&self, tenant: &str) -> bool {
        self.is_set_up(tenant) || self.local.registry.find(tenant).is_some()
    }

    /// Whether an operator has given a tenant settings, users or rules, or has named it in the configuration.
    fn is_set_up(&self, tenant: &str) -> bool {
        tenant == bifro_core::tenant::DEFAULT_TENANT
            || self.local.policies.knows(tenant)
            || self.accounts.snapshot().summary(tenant).has_any()
            || self.local.auth().is_some_and(|auth| auth.names_tenant(tenant))
    }

    /// Compares the queues and connectors of a reloaded file with those of the cluster.
    ///
    /// # Errors
    /// Why a change is not safe, with the remedy.
    pub fn check_queues(&self, loaded: &Loaded) -> Result<(), String> {
        self.queues.check_layouts(&queues::file_of(loaded))
    }

    /// Puts the queues and connectors of a reloaded file in force.
    pub fn reload_queues(&self, loaded: &Loaded) {
        self.queues.set_file(loaded);
    }

    /// The partitions that this node leads.
    pub fn partitions(&self) -> Arc<[PartitionStatus]> {
        self.queues.statuses()
    }

    /// The fullest sessions that this node leads, if they have reached half of a limit.
    pub fn filling_sessions(&self) -> Arc<[FillingSession]> {
        self.backlogs.filling()
    }

    pub fn state(&self) -> &AdminState {
        &self.local.state
    }

    pub fn metrics(&self) -> &Arc<ApiMetrics> {
        &self.local.metrics
    }

    /// The metrics, with those that are measured only on demand.
    pub fn current_metrics(&self) -> Arc<ApiMetrics> {
        self.local.measure_logins();
        let (damaged, repaired) = self.files.counts();
        self.local.metrics.files_damaged.set(damaged);
        self.local.metrics.files_repaired.set(repaired);
        self.local.metrics.backup_timestamp_seconds.set(operations::last_backup(self).map_or(0, |at| at.0 / 1_000));
        self.local.metrics.clone()
    }

    /// An estimate of the sessions in ranges without a leader.
    pub fn sessions_unled(&self) -> Option<u64> {
        lock(&self.history.recording).sessions_of(&self.state().unled())
    }
}
