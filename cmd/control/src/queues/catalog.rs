//! Which queues there are. Every declaration is a record of the [directory](bifro_access::directory), so all nodes know
//! it.
//!
//! | key | value |
//! |---|---|
//! | `queue/TENANT/NAME/api` | what the API has set |
//! | `queue/TENANT/NAME/NODE` | what the file of that node has, without secrets |
//!
//! Until a node is removed, only that node withdraws its declaration, so a queue goes on while the node is away. A
//! withdrawn declaration is `false`. Of several declarations of one queue, the newest holds.

use crate::inserted;
use crate::local::Local;
use bifro_access::directory::{Directory, REMEMBERED_FOR, Record};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::queues::DeclaredIn;
use bifro_config::queues::{Definition, Shape, files_of};
use bifro_config::secrets;
use bifro_connect::group;
use bifro_core::ids::NodeId;
use bifro_core::queue::QueueSelector;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

pub(crate) const RECORDS: &str = "queue/";

/// The last part of the key of what the API has set.
pub(crate) const BY_API: &str = "api";

/// Names a queue in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueKey {
    pub tenant: String,
    pub name: String,
}

impl QueueKey {
    pub fn of(shape: &Shape) -> Self {
        Self { tenant: shape.tenant.clone(), name: shape.config.name.clone() }
    }

    /// The queue and the author of a record.
    pub(crate) fn parse(record: &str) -> Option<(Self, &str)> {
        let (rest, author) = record.strip_prefix(RECORDS)?.rsplit_once('/')?;
        let (tenant, name) = rest.rsplit_once('/')?;
        Some((Self { tenant: tenant.to_owned(), name: name.to_owned() }, author))
    }

    pub(crate) fn record(&self, author: &str) -> String {
        format!("{RECORDS}{}/{}/{author}", self.tenant, self.name)
    }
}

impl fmt::Display for QueueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the queue {:?} of the tenant {:?}", self.name, self.tenant)
    }
}

impl From<QueueKey> for QueueSelector {
    fn from(key: QueueKey) -> Self {
        Self { tenant: Some(key.tenant), name: Some(key.name) }
    }
}

/// The record that withdraws a declaration. Unlike a deletion, it can be read, and so is evidence.
pub(crate) fn withdrawal(record: String) -> Record {
    Record::new(record, &false, Some(clock::now().after(REMEMBERED_FOR)))
}

/// The definition in the value of a record. It goes through text, as in a call, so that its large reader is compiled
/// once.
pub(crate) fn definition_in(value: &Value) -> serde_json::Result<Definition> {
    serde_json::from_slice(value.to_string().as_bytes())
}

/// `None` for a withdrawal.
pub(super) fn shape_of(declaration: &Record) -> Option<Shape> {
    declaration.value::<Definition>()?.shape().ok()
}

/// The declaration that holds.
#[derive(Clone, Debug)]
pub(crate) struct Declared {
    pub(crate) definition: Definition,
    pub(crate) shape: Shape,
    pub(crate) declared_in: DeclaredIn,
}

impl Declared {
    /// Whether it is a stored connector that is no longer accepted. Other partitions may be the remedy.
    pub(crate) fn has_mistakes(&self) -> bool {
        self.definition.connector().is_some_and(|config| !bifro_connect::mistakes(config).is_empty())
    }
}

/// What the records say about one queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    pub(crate) declared: Option<Declared>,
    /// The API and the nodes that declare it.
    pub(crate) authors: Vec<String>,
    /// Their declarations are not all [alike](is_alike).
    pub(super) is_disputed: bool,
    /// One of them has no `client_id`, and so reads Kafka in the [group] of release 0.5.
    has_plain_group: bool,
    /// The newest version of any of its records.
    pub(crate) revision: u64,
    /// A digest of its records.
    stamp: u64,
}

/// All queues, at one state of the directory.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub(super) digest: Option<u64>,
    pub(crate) queues: BTreeMap<QueueKey, Arc<Known>>,
}

impl Known {
    fn of(local: &Local, mut records: Vec<&Record>, stamp: u64) -> Self {
        // What a node has declared while it was alone does not hold in a cluster, and the other way round.
        let is_alone = local.state.seeds.is_none();
        let counts = |author: &str| author.parse().map_or(true, |node: NodeId| (node == NodeId(0)) == is_alone);
        let mut known = Self { stamp, ..Self::default() };
        bifro_core::sort::by_key(&mut records, |record| record.version());
        for record in records {
            known.revision = record.version();
            if let Some((_, author)) = record.key().rsplit_once('/').filter(|(_, author)| counts(author))
                && let Some(definition) = record.value::<Definition>()
                && let Ok(shape) = definition.shape()
            {
                let declared_in = if author == BY_API { DeclaredIn::Api } else { DeclaredIn::File };
                known.is_disputed |= known.declared.as_ref().is_some_and(|it| !is_alike(&it.definition, &definition));
                known.has_plain_group |= definition.connector().is_some_and(group::is_unnamed);
                known.declared = Some(Declared { definition, shape, declared_in });
                known.authors.push(author.to_owned());
            }
        }
        known
    }
}

impl Catalog {
    /// The catalog as of now. Only queues whose records have changed are parsed again.
    pub(super) fn renewed(&self, local: &Local, directory: &Directory) -> Self {
        let digest = Some(directory.table().digest());
        let queues = directory.read(RECORDS, "", |all| {
            let mut records = HashMap::<_, Vec<_>>::new();
            for (key, record) in all.filter_map(|record| Some((QueueKey::parse(record.key())?.0, record))) {
                records.entry(key).or_default().push(record);
            }
            let renew = |(key, records): (QueueKey, Vec<&Record>)| {
                let stamp = records.iter().fold(0, |stamp, record| stamp ^ record.digest());
                let kept = self.queues.get(&key).filter(|known| known.stamp == stamp).cloned();
                (key, kept.unwrap_or_else(|| Arc::new(Known::of(local, records, stamp))))
            };
            inserted(records.into_iter().map(renew))
        });
        Self { digest, queues }
    }

    pub(crate) fn get(&self, key: &QueueKey) -> Option<&Declared> {
        self.queues.get(key)?.declared.as_ref()
    }

    /// The [revision](Known::revision) of a queue, or 0 if it has no record.
    pub(crate) fn revision(&self, key: &QueueKey) -> u64 {
        self.queues.get(key).map_or(0, |known| known.revision)
    }

    pub(crate) fn declared(&self) -> impl Iterator<Item = (&QueueKey, &Declared)> {
        self.queues.iter().filter_map(|(key, known)| Some((key, known.declared.as_ref()?)))
    }

    /// Names the consumer group of a connector that reads from Kafka. It keeps the group that it has. If it has none
    /// yet, it gets one of `cluster`.
    pub(crate) fn name_group(&self, key: &QueueKey, config: &mut ConnectorConfig, cluster: Option<u64>) {
        if group::is_unnamed(config) && !self.queues.get(key).is_some_and(|known| known.has_plain_group) {
            let present = self.get(key).and_then(|it| it.definition.connector()).and_then(group::generated);
            config.client_id = present.map(str::to_owned).or_else(|| Some(group::generate(config, cluster?)));
        }
    }

    /// Whether a file's connector has the name of a queue that the API has made. The connector is not declared then,
    /// because it would carry that queue's backlog away.
    pub(super) fn is_name_taken(&self, key: &QueueKey, filed: &Definition) -> bool {
        let is_apis_queue = |it: &Declared| it.declared_in == DeclaredIn::Api && it.definition.connector().is_none();
        filed.connector().is_some() && self.get(key).is_some_and(is_apis_queue)
    }

    /// A new node may start with an old file. So its first declaration counts as older than those of other files.
    /// Returns the oldest version of those, if the record is such a declaration.
    pub(super) fn gives_way_to(&self, directory: &Directory, record: &Record) -> Option<u64> {
        let (key, _) = QueueKey::parse(record.key()).filter(|_| directory.table().version_of(record.key()) == 0)?;
        let nodes = self.queues.get(&key)?.authors.iter().filter(|author| *author != BY_API);
        nodes.map(|node| directory.table().version_of(&key.record(node))).min()
    }

    /// The records that make this node's declarations equal to its file, and withdraw those of removed nodes.
    pub(super) fn differences(
        &self,
        local: &Local,
        directory: &Directory,
        file: &BTreeMap<QueueKey, Definition>,
    ) -> Vec<Record> {
        let (me, removed) = (local.node().to_string(), removed_nodes(local));
        let all = self.queues.iter().flat_map(|(key, known)| known.authors.iter().map(move |author| (key, author)));
        let gone = all.filter(|(key, author)| removed.contains(author) || **author == me && !file.contains_key(key));
        let withdrawn = gone.map(|(key, author)| withdrawal(key.record(author)));
        let free = file.iter().filter(|(key, definition)| !self.is_name_taken(key, definition));
        let changed = free.filter_map(|(key, definition)| {
            let (record, shown) = (key.record(&me), without_secrets(definition));
            (directory.get(&record).as_ref() != Some(&shown)).then(|| Record::new(record, &shown, None))
        });
        withdrawn.chain(changed).collect()
    }
}

pub(super) fn removed_nodes(local: &Local) -> Vec<String> {
    let view = local.state.cluster.view();
    let removed = view.iter().flat_map(|view| &view.members).filter(|it| it.status == bifro_swim::Status::Removed);
    removed.map(|member| member.announcement.id.to_string()).collect()
}

/// Whether two declarations differ at most in secrets and paths, which each node has of its own. If one has none of the
/// keys of 0.6, these do not count either, because records lack them while a member runs 0.5.
pub(super) fn is_alike(one: &Definition, other: &Definition) -> bool {
    let shared = |definition| {
        let mut shared = without_secrets(definition);
        if let Definition::Connector(config) = &mut shared {
            files_of(config).for_each(String::clear);
        }
        shared
    };
    let (one, other) = (shared(one), shared(other));
    one == other || for_previous_release(&one) == other || one == for_previous_release(&other)
}

pub(super) fn for_previous_release(definition: &Definition) -> Definition {
    match definition {
        Definition::Connector(config) => Definition::Connector(config.for_previous_release().into()),
        Definition::Queue(config) => {
            let mut config = config.clone();
            config.keep_order = None;
            Definition::Queue(config)
        }
    }
}

pub(crate) fn without_secrets(definition: &Definition) -> Definition {
    match definition {
        Definition::Connector(config) => Definition::Connector(secrets::hide(config).into()),
        queue @ Definition::Queue(_) => queue.clone(),
    }
}
