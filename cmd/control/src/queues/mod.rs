//! Queues and connectors on a node. The partitions themselves are in the ranges; see [`bifro_core::queue`].
//!
//! ```text
//! file, API ─► catalog ─► upkeep: declares partitions ─► readers: one for each partition ─► a connector
//! ```
//! All of it happens in rounds. Each round reads the catalog and the partitions that this node leads, and repairs what
//! differs. So a change of leader, a restart and a change of the configuration need no code of their own.

mod admission;
mod arrival;
mod bookmarks;
pub(super) mod catalog;
mod inlet;
mod opening;
mod partitions;
mod pools;
mod readers;
pub(super) mod relayout;
mod replay;
mod restore;
pub mod status;
mod upkeep;
mod workers;

pub(super) use admission::admit;
pub use arrival::Arrival;
pub use catalog::QueueKey;
pub use partitions::{PartitionKey, change, note_of, read};
pub use replay::Replay;
pub(super) use restore::restore;
pub(super) use upkeep::establish;
pub use workers::skip_job;

use super::calls::Served;
use super::local::Local;
use super::tasks::spawn;
use super::{Control, clock, lock, replication};
use crate::cells::Phase;
use crate::cluster::upgrade::older_members;
use bifro_access::auth::LoadError;
use bifro_access::directory::{Directory, Record};
use bifro_api_types::Problem;
use bifro_api_types::queues::DeclaredIn;
use bifro_broker::{AdminCommand, QueueHooks, TenantPolicy};
use bifro_config::Loaded;
use bifro_config::queues::Definition;
use bifro_connect::{Fault, group};
use bifro_core::config::StoreDurability;
use bifro_core::ids::keyed_hash;
use bifro_core::jobs::NEEDS_MAXIMUM_QOS_1;
use bifro_core::queue::{LogKind, PRESENCE_PREFIX, QueueSelector};
use bifro_core::ranges::Placement;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_core::timing::api::{QUEUE_REST_MAX, SHARD_TIMEOUT};
use bifro_events::reports::Hooks;
use bookmarks::Bookmarks;
use catalog::Catalog;
use futures_util::{StreamExt, stream};
use partitions::Led;
use status::{Condition, Status};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// The time between two rounds, and that time while there is no queue.
const ROUND: Duration = Duration::from_millis(500);
const IDLE_ROUND: Duration = Duration::from_secs(10);

/// A round visits every partition that this node leads. With thousands of them, rounds are rarer, whatever happens.
const REST_PER_PARTITION: Duration = Duration::from_micros(500);

pub(super) const NEEDS_READER: &str =
    "no live node can run the connector: one needs roles.connector, and the newest declaration in its file";

pub(super) const NEEDS_DISK: &str =
    "a queue is kept on disk, so it cannot be used with --volatile or store.durability = \"volatile\"";

pub(super) const OVERTAKEN: &str = "another request has changed the queue in the meantime: check it, and try again";

pub(super) fn calls() -> Vec<Served> {
    let of_partitions = [partitions::calls(), pools::calls(), status::calls(), upkeep::calls()];
    [of_partitions.concat(), admission::calls(), readers::calls(), workers::calls()].concat()
}

/// What a node keeps for queues.
pub struct Queues {
    pub(super) local: Arc<Local>,
    pub(super) directory: Arc<Directory>,
    /// What this node's file declares.
    file: Mutex<Arc<BTreeMap<QueueKey, Definition>>>,
    pub(super) runs_connectors: bool,
    catalog: Mutex<Arc<Catalog>>,
    /// What the shards were told of [`presence_tenants`], if anything.
    hooks: tokio::sync::Mutex<Option<Option<BTreeSet<String>>>>,
    placement: OnceLock<Placement>,
    pools: pools::Pools,
    replays: Bookmarks<replay::WalkKey, replay::Walk>,
    /// By log, and by the revision of its queue.
    restores: Bookmarks<(PartitionKey, LogKind, u64), restore::Index>,
    thaw: Mutex<Option<arrival::Thaw>>,
    declarers: super::accounts::Writers,
    readers: readers::Readers,
    workers: workers::Workers,
    /// The readers of the partitions that this node leads.
    conditions: Mutex<HashMap<PartitionKey, Condition>>,
    /// Those partitions in the last round.
    statuses: Mutex<Arc<[Status]>>,
    /// Begins the next round at once.
    pub(super) wake: Notify,
}

impl Queues {
    pub(super) fn new(loaded: &Loaded, local: Arc<Local>, directory: Arc<Directory>) -> Result<Self, LoadError> {
        Self::check(loaded)?;
        let (file, catalog, hooks, placement, declarers, readers, workers, conditions, statuses, wake) =
            Default::default();
        let queues = Self {
            runs_connectors: loaded.config.roles.connector,
            local,
            directory,
            file,
            catalog,
            hooks,
            placement,
            pools: pools::Pools::default(),
            replays: Bookmarks::new(),
            restores: Bookmarks::new(),
            thaw: Mutex::default(),
            declarers,
            readers,
            workers,
            conditions,
            statuses,
            wake,
        };
        queues.set_file(loaded);
        Ok(queues)
    }

    pub(super) fn check(loaded: &Loaded) -> Result<(), LoadError> {
        let has_no_disk =
            loaded.config.store.durability == StoreDurability::Volatile && loaded.config.cluster.is_none();
        if has_no_disk && loaded.queues.definitions().next().is_some() {
            return Err(LoadError::setting("store.durability", NEEDS_DISK));
        }
        for (at, config) in loaded.queues.queue.iter().enumerate() {
            if loaded.config.tenant(config.tenant.as_deref().unwrap_or(DEFAULT_TENANT)).settings.maximum_qos == 0 {
                return Err(LoadError::setting(format!("queue[{at}]"), NEEDS_MAXIMUM_QOS_1));
            }
        }
        for (at, config) in loaded.queues.connector.iter().enumerate().filter(|_| loaded.config.roles.connector) {
            let unreadable = |fault: Fault| LoadError::setting(format!("connector[{at}]"), fault.to_string());
            bifro_connect::check_files(config).map_err(unreadable)?;
        }
        Ok(())
    }

    pub(super) fn set_file(&self, loaded: &Loaded) {
        *lock(&self.file) = Arc::new(file_of(loaded));
        self.wake.notify_one();
    }

    /// The version before which a record of this node's file is dated, if it must not replace other declarations.
    fn gives_way_to(&self, record: &Record) -> Option<u64> {
        self.catalog().gives_way_to(&self.directory, record).filter(|_| self.local.state.readiness.is_starting())
    }

    /// Refuses a file that changes the partitions of a queue while that is not safe.
    pub(super) fn check_layouts(&self, file: &BTreeMap<QueueKey, Definition>) -> Result<(), String> {
        for record in self.catalog().differences(&self.local, &self.directory, file) {
            if self.gives_way_to(&record).is_none() {
                relayout::check(self, &record)?;
            }
        }
        Ok(())
    }

    pub(super) fn statuses(&self) -> Arc<[Status]> {
        lock(&self.statuses).clone()
    }

    /// The catalog as of now.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        let mut catalog = lock(&self.catalog);
        if catalog.digest != Some(self.directory.digest()) {
            *catalog = Arc::new(catalog.renewed(&self.local, &self.directory));
        }
        catalog.clone()
    }

    /// Whether this is a queue for workers, and its tenant's clients cannot have QoS 1.
    pub(super) fn admits_no_worker(&self, tenant: &str, definition: &Definition) -> bool {
        definition.connector().is_none() && self.local.policies.policy(tenant).0.maximum_qos == 0
    }

    /// The definition with its secrets, if this node may read the queue.
    pub(super) fn own_definition(&self, key: &QueueKey) -> Option<Definition> {
        let catalog = self.catalog();
        let declared = catalog.get(key).filter(|_| self.local.state.readiness.phase() != Phase::Draining)?;
        match &declared.definition {
            Definition::Connector(config) if config.paused || !self.runs_connectors => None,
            Definition::Connector(_) if self.directory.awaits_resume(&key.tenant, &key.name) => None,
            Definition::Connector(_) if declared.declared_in == DeclaredIn::File => self.own_file(key),
            definition => Some(definition.clone()),
        }
    }

    /// What this node's file declares, unless a newer declaration differs.
    pub(super) fn own_file(&self, key: &QueueKey) -> Option<Definition> {
        let (catalog, mut own) = (self.catalog(), lock(&self.file).get(key).cloned()?);
        if let Definition::Connector(config) = &mut own {
            catalog.name_group(key, config, None);
        }
        catalog::is_alike(&catalog.get(key)?.definition, &own).then_some(own)
    }

    /// The same on all nodes of a cluster, and different between clusters.
    pub(super) async fn cluster_number(&self) -> Result<u64, Problem> {
        if self.placement.get().is_none() {
            Led::read(self, QueueSelector::default()).await?;
        }
        Ok(keyed_hash(self.placement.get().expect("reading has set it").seed, &[b"connectors"]))
    }

    /// Runs a task on the threads of connectors.
    pub(super) async fn on_connector_thread<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Problem> {
        let outcome = self.readers.runtime(&self.local).spawn(task).await;
        outcome.map_err(|_| Problem::unavailable("the connector has failed: see the log"))
    }

    /// Tells the shards which queues there are, and for which tenants they publish presence events.
    async fn install_hooks(&self, catalog: &Catalog) {
        workers::install(self).await;
        let (mut told, tenants) = (self.hooks.lock().await, presence_tenants(catalog));
        if told.as_ref() != Some(&tenants) {
            let hooks =
                tenants.clone().map(|it| Arc::new(Hooks(self.local.reporter.clone(), it)) as Arc<dyn QueueHooks>);
            if self
                .local
                .shards
                .ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Queues(hooks.clone(), reply))
                .await
                .is_ok()
            {
                *told = Some(tenants);
            }
        }
    }
}

pub(super) fn file_of(loaded: &Loaded) -> BTreeMap<QueueKey, Definition> {
    let keyed = |definition: Definition| Some((QueueKey::of(&definition.shape().ok()?), definition));
    loaded.queues.definitions().filter_map(keyed).collect()
}

pub fn random() -> u64 {
    bifro_store::host::random().expect("the kernel has given random numbers at the start")
}

/// The tenants that have a queue for presence events. `None` if there is no queue at all.
fn presence_tenants(catalog: &Catalog) -> Option<BTreeSet<String>> {
    let wants = |filters: &[String]| filters.iter().any(|filter| filter.starts_with(PRESENCE_PREFIX));
    let wanting = catalog.declared().filter(|(_, declared)| wants(&declared.shape.terms.filters));
    catalog.declared().next().map(|_| wanting.map(|(key, _)| key.tenant.clone()).collect())
}

/// Makes this node's declarations equal to its file. Returns the queues of the file.
async fn declare_file(control: &Arc<Control>) -> Arc<BTreeMap<QueueKey, Definition>> {
    let file = lock(&control.queues.file).clone();
    if let Err(Problem { detail: problem, .. }) = write_declarations(control, &file).await {
        tracing::error!(problem, "the queues of the configuration cannot be declared");
    }
    file
}

/// The declarations of the file, as all members can read them.
async fn shared_file(
    control: &Control,
    file: &BTreeMap<QueueKey, Definition>,
) -> Result<BTreeMap<QueueKey, Definition>, Problem> {
    let has_older_members = older_members(control).is_some();
    // A node of 0.5 may have the same file, and would read in another group.
    let may_generate = !has_older_members && file.values().filter_map(Definition::connector).any(group::is_unnamed);
    let cluster = if may_generate { Some(control.queues.cluster_number().await?) } else { None };
    let (catalog, mut shared) = (control.queues.catalog(), file.clone());
    for (key, definition) in &mut shared {
        if has_older_members {
            *definition = catalog::for_previous_release(definition);
        }
        if let Definition::Connector(config) = definition {
            catalog.name_group(key, config, cluster);
        }
    }
    Ok(shared)
}

async fn write_declarations(control: &Arc<Control>, file: &BTreeMap<QueueKey, Definition>) -> Result<(), Problem> {
    let shared = shared_file(control, file).await?;
    let mut records = control.queues.catalog().differences(&control.local, &control.directory, &shared);
    if records.is_empty() {
        return Ok(());
    }
    let (queues, mut marks, mut openings) = (&control.queues, Vec::new(), Vec::new());
    for record in records.iter().filter(|record| queues.gives_way_to(record).is_none()) {
        marks.extend(relayout::marks_for(queues, record));
        openings.extend(opening::mark_for(queues, record));
    }
    let opens_now = !openings.is_empty() && !control.state().readiness.is_starting();
    records.extend(marks.into_iter().chain(openings));
    replication::stamp(control, &mut records, clock::now())?;
    for record in &mut records {
        if let Some(oldest) = queues.gives_way_to(record) {
            record.date_before(oldest);
        }
    }
    replication::send(control, records).await?;
    if opens_now {
        spawn(opening::complete_after_reload(control.clone()));
    }
    Ok(())
}

/// Returns when the new queues of the file get messages. Call it before clients are admitted. Fails if the file
/// cannot have effect.
pub(super) async fn start(control: &Arc<Control>) -> Result<(), String> {
    let file = lock(&control.queues.file).clone();
    control.queues.check_layouts(&file)?;
    let file = declare_file(control).await;
    let catalog = control.queues.catalog();
    if let Some(key) = file.keys().find(|key| catalog.get(key).is_none())
        && control.state().readiness.phase() != Phase::Draining
    {
        return Err(format!("{key} cannot be declared: correct the error above, or remove it from the file"));
    }
    control.queues.install_hooks(&catalog).await;
    let existing = Vec::from_iter(file.keys().filter(|key| !opening::is_marked(&control.queues, key)));
    let attempts = Vec::from_iter(existing.into_iter().map(|key| establish(control, key)));
    opening::complete(control).await?;
    // These get their messages already. The rounds bring changed settings to a partition that has no leader now.
    let mut outcomes = stream::iter(attempts).buffer_unordered(upkeep::AT_ONCE);
    while matches!(outcomes.next().await, Some(Ok(()))) {}
    spawn(run_rounds(control.clone()));
    Ok(())
}

fn log_taken_names(catalog: &Catalog, file: &BTreeMap<QueueKey, Definition>) {
    for (QueueKey { tenant, name }, _) in file.iter().filter(|(key, filed)| catalog.is_name_taken(key, filed)) {
        tracing::error!(
            tenant,
            connector = name,
            "a connector does not run, because a queue has the same name: rename the connector, or delete the queue"
        );
    }
}

async fn run_rounds(control: Arc<Control>) {
    let (mut file, mut known) = (Arc::default(), None);
    while control.state().readiness.phase() != Phase::Draining {
        let members = (catalog::removed_nodes(&control.local), older_members(&control).is_some());
        let now = Some((control.queues.catalog().digest, members));
        let is_reloaded = !Arc::ptr_eq(&file, &lock(&control.queues.file));
        if known != now || is_reloaded {
            (known, file) = (now, declare_file(&control).await);
        }
        if is_reloaded {
            log_taken_names(&control.queues.catalog(), &file);
        }
        let is_idle = round(&control).await;
        let rest = (REST_PER_PARTITION * control.queues.statuses().len() as u32).min(QUEUE_REST_MAX);
        tokio::time::sleep(rest).await;
        let left = if is_idle { IDLE_ROUND } else { ROUND.saturating_sub(rest) };
        let _ = tokio::time::timeout(left, control.queues.wake.notified()).await;
    }
    control.queues.readers.stop();
}

/// Returns true if there is nothing to look after.
async fn round(control: &Arc<Control>) -> bool {
    let catalog = control.queues.catalog();
    control.queues.install_hooks(&catalog).await;
    let Ok(led) = Led::read(&control.queues, QueueSelector::default()).await else { return false };
    pools::run(control, &led).await;
    relayout::run(control, &catalog, &led).await;
    workers::run(control).await;
    readers::run(control, &catalog, &led).await;
    let statuses = led.partitions.iter().map(|(key, report)| Status::of(&control.queues, &catalog, key, report));
    *lock(&control.queues.statuses) = statuses.collect();
    if upkeep::run(control, &catalog, &led).await {
        control.queues.wake.notify_one();
    }
    catalog.declared().next().is_none() && led.partitions.is_empty() && control.queues.readers.is_empty()
}
