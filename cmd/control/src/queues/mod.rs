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
pub(crate) mod catalog;
mod inlet;
mod opening;
pub mod operations;
mod partitions;
mod pools;
mod readers;
pub(crate) mod relayout;
mod replay;
mod restore;
pub mod status;
mod upkeep;
mod workers;

use crate::Answer;
use crate::calls::{Peers, Served, joined};
use crate::cells::Phase;
use crate::inserted;
use crate::local::Local;
use crate::local::tasks::spawn;
use crate::records::accounts::Writers;
use crate::records::{Follower, RecordStore, replication};
pub use arrival::Arrival;
use bifro_access::auth::LoadError;
use bifro_access::directory::Record;
use bifro_access::lock;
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
use bifro_events::clock;
use bifro_events::reports::Hooks;
use bifro_protocols::records::Shelf;
use bookmarks::Bookmarks;
use catalog::Catalog;
pub use catalog::QueueKey;
use futures_util::{StreamExt, stream};
use partitions::Led;
pub(crate) use partitions::{PartitionKey, note_of, read};
pub(crate) use restore::restore;
use status::{Condition, Status};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
pub(crate) use upkeep::establish;

/// The time between two rounds, and that time while there is no queue.
const ROUND: Duration = Duration::from_millis(500);
const IDLE_ROUND: Duration = Duration::from_secs(10);

/// A round visits every partition that this node leads. With thousands of them, rounds are rarer, whatever happens.
const REST_PER_PARTITION: Duration = Duration::from_micros(500);

pub(crate) const NEEDS_READER: &str =
    "no live node can run the connector: one needs roles.connector, and the newest declaration in its file";

pub(crate) const NEEDS_DISK: &str =
    "a queue is kept on disk, so it cannot be used with --volatile or store.durability = \"volatile\"";

pub(crate) const OVERTAKEN: &str = "another request has changed the queue in the meantime: check it, and try again";

pub(crate) fn calls(queues: &Arc<Queues>) -> Vec<Served> {
    joined([
        admission::calls(queues),
        operations::connectors::calls(queues),
        partitions::calls(queues),
        pools::calls(queues),
        readers::calls(queues),
        status::calls(queues),
        upkeep::calls(queues),
        workers::calls(queues),
    ])
}

/// What a node keeps for queues.
pub struct Queues {
    pub(crate) local: Arc<Local>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Arc<RecordStore>,
    /// What this node's file declares.
    file: Mutex<Arc<BTreeMap<QueueKey, Definition>>>,
    pub(crate) runs_connectors: bool,
    catalog: Mutex<Arc<Catalog>>,
    /// What the shards were told of [`presence_tenants`], if anything.
    hooks: tokio::sync::Mutex<Option<Option<BTreeSet<String>>>>,
    placement: OnceLock<Placement>,
    pools: pools::Pools,
    replays: Bookmarks<replay::WalkKey, replay::Walk>,
    /// By log, and by the revision of its queue.
    restores: Bookmarks<(PartitionKey, LogKind, u64), restore::Index>,
    thaw: Mutex<Option<arrival::Thaw>>,
    declarers: Writers,
    readers: readers::Readers,
    workers: workers::Workers,
    /// The readers of the partitions that this node leads.
    conditions: Mutex<HashMap<PartitionKey, Condition>>,
    /// Those partitions in the last round.
    statuses: Mutex<Arc<[Status]>>,
    /// Begins the next round at once.
    pub(crate) wake: Notify,
}

impl Follower for Queues {
    fn note_thaw(&self) {
        *lock(&self.thaw) = Some(arrival::Thaw::now(self.catalog()));
    }

    fn note_records(&self, new: &[Record]) {
        if new.iter().any(|record| record.key().starts_with(catalog::RECORDS)) {
            self.wake.notify_one();
        }
    }
}

impl Queues {
    pub(crate) fn new(store: &Arc<RecordStore>, loaded: &Loaded) -> Result<Self, LoadError> {
        Self::check(loaded)?;
        let queues = Self {
            runs_connectors: loaded.config.roles.connector,
            local: store.local.clone(),
            peers: store.peers.clone(),
            store: store.clone(),
            file: Mutex::default(),
            catalog: Mutex::default(),
            hooks: tokio::sync::Mutex::default(),
            placement: OnceLock::new(),
            pools: pools::Pools::default(),
            replays: Bookmarks::new(),
            restores: Bookmarks::new(),
            thaw: Mutex::default(),
            declarers: Writers::default(),
            readers: readers::Readers::default(),
            workers: workers::Workers::default(),
            conditions: Mutex::default(),
            statuses: Mutex::default(),
            wake: Notify::new(),
        };
        queues.set_file(loaded);
        Ok(queues)
    }

    pub(crate) fn check(loaded: &Loaded) -> Result<(), LoadError> {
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

    /// Puts the queues and connectors of a file in force.
    pub fn set_file(&self, loaded: &Loaded) {
        *lock(&self.file) = Arc::new(file_of(loaded));
        self.wake.notify_one();
    }

    /// The version before which a record of this node's file is dated, if it must not replace other declarations.
    fn gives_way_to(&self, record: &Record) -> Option<u64> {
        self.catalog().gives_way_to(&self.store.directory, record).filter(|_| self.local.state.readiness.is_starting())
    }

    /// Refuses a file that changes the partitions of a queue while that is not safe.
    pub(crate) fn check_layouts(&self, file: &BTreeMap<QueueKey, Definition>) -> Result<(), String> {
        for record in self.catalog().differences(&self.local, &self.store.directory, file) {
            if self.gives_way_to(&record).is_none() {
                relayout::check(self, &record)?;
            }
        }
        Ok(())
    }

    /// The partitions that this node leads.
    pub fn statuses(&self) -> Arc<[Status]> {
        lock(&self.statuses).clone()
    }

    /// The catalog as of now.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        let mut catalog = lock(&self.catalog);
        if catalog.digest != Some(self.store.directory.table().digest()) {
            *catalog = Arc::new(catalog.renewed(&self.local, &self.store.directory));
        }
        catalog.clone()
    }

    /// Whether this is a queue for workers, and its tenant's clients cannot have QoS 1.
    pub(crate) fn admits_no_worker(&self, tenant: &str, definition: &Definition) -> bool {
        definition.connector().is_none() && self.local.policies.policy(tenant).0.maximum_qos == 0
    }

    /// The definition with its secrets, if this node may read the queue.
    pub(crate) fn own_definition(&self, key: &QueueKey) -> Option<Definition> {
        let catalog = self.catalog();
        let declared = catalog.get(key).filter(|_| self.local.state.readiness.phase() != Phase::Draining)?;
        match &declared.definition {
            Definition::Connector(config) if config.paused || !self.runs_connectors => None,
            Definition::Connector(_) if self.store.directory.awaits_resume(&key.tenant, &key.name) => None,
            Definition::Connector(_) if declared.declared_in == DeclaredIn::File => self.own_file(key),
            definition => Some(definition.clone()),
        }
    }

    /// What this node's file declares, unless a newer declaration differs.
    pub(crate) fn own_file(&self, key: &QueueKey) -> Option<Definition> {
        let (catalog, mut own) = (self.catalog(), lock(&self.file).get(key).cloned()?);
        if let Definition::Connector(config) = &mut own {
            catalog.name_group(key, config, None);
        }
        catalog::is_alike(&catalog.get(key)?.definition, &own).then_some(own)
    }

    /// The same on all nodes of a cluster, and different between clusters.
    pub(crate) async fn cluster_number(&self) -> Answer<u64> {
        if self.placement.get().is_none() {
            Led::read(self, QueueSelector::default()).await?;
        }
        Ok(keyed_hash(self.placement.get().expect("reading has set it").seed, &[b"connectors"]))
    }

    /// Tells the shards which queues there are, and for which tenants they publish presence events.
    async fn install_hooks(&self, catalog: &Catalog) {
        workers::install(self).await;
        let (mut told, tenants) = (self.hooks.lock().await, presence_tenants(catalog));
        if told.as_ref() != Some(&tenants) {
            let hooks =
                tenants.clone().map(|it| Arc::new(Hooks(self.local.reporter.clone(), it)) as Arc<dyn QueueHooks>);
            let command = |reply| AdminCommand::Queues(hooks.clone(), reply);
            if self.local.shards.ask_all(SHARD_TIMEOUT, command).await.is_ok() {
                *told = Some(tenants);
            }
        }
    }
}

pub(crate) fn file_of(loaded: &Loaded) -> BTreeMap<QueueKey, Definition> {
    let keyed = |definition: Definition| Some((QueueKey::of(&definition.shape().ok()?), definition));
    inserted(loaded.queues.definitions().filter_map(keyed))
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
async fn declare_file(queues: &Arc<Queues>) -> Arc<BTreeMap<QueueKey, Definition>> {
    let file = lock(&queues.file).clone();
    if let Err(Problem { detail: problem, .. }) = write_declarations(queues, &file).await {
        tracing::error!(problem, "the queues of the configuration cannot be declared");
    }
    file
}

/// The declarations of the file, as all members can read them.
async fn shared_file(queues: &Queues, file: &BTreeMap<QueueKey, Definition>) -> Answer<BTreeMap<QueueKey, Definition>> {
    let has_older_members = queues.peers.older_members().is_some();
    // A node of 0.5 may have the same file, and would read in another group.
    let may_generate = !has_older_members && file.values().filter_map(Definition::connector).any(group::is_unnamed);
    let cluster = if may_generate { Some(queues.cluster_number().await?) } else { None };
    let (catalog, mut shared) = (queues.catalog(), file.clone());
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

async fn write_declarations(queues: &Arc<Queues>, file: &BTreeMap<QueueKey, Definition>) -> Answer<()> {
    let shared = shared_file(queues, file).await?;
    let mut records = queues.catalog().differences(&queues.local, &queues.store.directory, &shared);
    if records.is_empty() {
        return Ok(());
    }
    let (mut marks, mut openings) = (Vec::new(), Vec::new());
    for record in records.iter().filter(|record| queues.gives_way_to(record).is_none()) {
        marks.extend(relayout::marks_for(queues, record));
        openings.extend(opening::mark_for(queues, record));
    }
    let opens_now = !openings.is_empty() && !queues.local.state.readiness.is_starting();
    records.extend(marks.into_iter().chain(openings));
    replication::stamp(&queues.store, &mut records, clock::now())?;
    for record in &mut records {
        if let Some(oldest) = queues.gives_way_to(record) {
            record.date_before(oldest);
        }
    }
    replication::send(&queues.peers, Shelf::Directory, records).await?;
    if opens_now {
        spawn(opening::complete_after_reload(queues.clone()));
    }
    Ok(())
}

/// Returns when the new queues of the file get messages. Call it before clients are admitted. Fails if the file
/// cannot have effect.
pub(crate) async fn start(queues: &Arc<Queues>) -> Result<(), String> {
    let file = lock(&queues.file).clone();
    queues.check_layouts(&file)?;
    let file = declare_file(queues).await;
    let catalog = queues.catalog();
    if let Some(key) = file.keys().find(|key| catalog.get(key).is_none())
        && queues.local.state.readiness.phase() != Phase::Draining
    {
        return Err(format!("{key} cannot be declared: correct the error above, or remove it from the file"));
    }
    queues.install_hooks(&catalog).await;
    let existing = Vec::from_iter(file.keys().filter(|key| !opening::is_marked(queues, key)));
    let attempts = Vec::from_iter(existing.into_iter().map(|key| establish(queues, key)));
    opening::complete(queues).await?;
    // These get their messages already. The rounds bring changed settings to a partition that has no leader now.
    let mut outcomes = stream::iter(attempts).buffer_unordered(upkeep::AT_ONCE);
    while matches!(outcomes.next().await, Some(Ok(()))) {}
    spawn(run_rounds(queues.clone()));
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

async fn run_rounds(queues: Arc<Queues>) {
    let (mut file, mut known) = (Arc::default(), None);
    while queues.local.state.readiness.phase() != Phase::Draining {
        let members = (catalog::removed_nodes(&queues.local), queues.peers.older_members().is_some());
        let now = Some((queues.catalog().digest, members));
        let is_reloaded = !Arc::ptr_eq(&file, &lock(&queues.file));
        if known != now || is_reloaded {
            (known, file) = (now, declare_file(&queues).await);
        }
        if is_reloaded {
            log_taken_names(&queues.catalog(), &file);
        }
        let is_idle = round(&queues).await;
        let rest = (REST_PER_PARTITION * queues.statuses().len() as u32).min(QUEUE_REST_MAX);
        tokio::time::sleep(rest).await;
        let left = if is_idle { IDLE_ROUND } else { ROUND.saturating_sub(rest) };
        let _ = tokio::time::timeout(left, queues.wake.notified()).await;
    }
    queues.readers.stop();
}

/// Returns true if there is nothing to look after.
async fn round(queues: &Arc<Queues>) -> bool {
    let catalog = queues.catalog();
    queues.install_hooks(&catalog).await;
    let Ok(led) = Led::read(queues, QueueSelector::default()).await else { return false };
    pools::run(queues, &led).await;
    relayout::run(queues, &catalog, &led).await;
    workers::run(queues).await;
    readers::run(queues, &catalog, &led).await;
    let statuses = led.partitions.iter().map(|(key, report)| Status::of(queues, &catalog, key, report));
    *lock(&queues.statuses) = statuses.collect();
    if upkeep::run(queues, &catalog, &led).await {
        queues.wake.notify_one();
    }
    catalog.declared().next().is_none() && led.partitions.is_empty() && queues.readers.is_empty()
}
