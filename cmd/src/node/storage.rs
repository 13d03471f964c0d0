//! The node's storage, and how each shard gets its services over it.

use super::{StartError, restart};
use bifro_access::lock;
use bifro_broker::{Gate, TenantRegistry};
use bifro_cluster::identity;
use bifro_config::{Loaded, memory};
use bifro_core::config::StoreDurability;
use bifro_core::ids::{NodeId, RangeId, RangeIdx, RangeKind, ShardId};
use bifro_core::metrics::ShardMetrics;
use bifro_core::roles::Roles;
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
use bifro_genesis::ClusterGenesis;
use bifro_services::{Cells, FindTenant, Placement, RangeServices};
use bifro_store::data_dir::START_FORMAT;
use bifro_store::fatal::{Wake, exit_process};
use bifro_store::host::{HostError, Node, NodeDir, Repair, Replication, StorageCells, StoreConfig, random};
use bifro_store::kv::{FjallConfig, SpaceLimits, files_cached};
use bifro_store::wal::{Durability, WalConfig, disk_bytes};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, Mutex};
use std::time::Duration;

/// The key-value engine's block cache as a fraction of the memory budget, and its bounds. It is never freed, and a
/// larger one does not help: queues are read once, in order, and the kernel caches files too.
const CACHE_SHARE: u64 = 32;
const CACHE_BYTES: (u64, u64) = (8 << 20, 16 << 20);
/// The largest fraction of the memory budget for changes that await a checkpoint, and the minimum for one write buffer.
const CHANGES_SHARE: u64 = 4;
const WRITE_BUFFER_BYTES_MIN: usize = 64 << 10;
/// What the key-value engine holds in memory until it writes tables, as a fraction of the budget, and its bounds.
const UNFLUSHED_SHARE: u64 = 16;
const UNFLUSHED_BYTES: (u64, u64) = (8 << 20, 128 << 20);
/// A shard that fills backlogs keeps less than half a committer busy. With two, one can wait for the disk.
const SHARDS_PER_COMMITTER: u16 = 2;
const COMMITTERS_MIN: usize = 2;
/// The fraction of the budget for applied log entries that all ranges together keep in memory, for peers that lag.
const TAILS_SHARE: u64 = 16;
/// The log size above which old files are purged, as a fraction of the disk, and its bounds. The log keeps half as much
/// again for new files, in whole files: at most ten. With one rewritten file, that is below the 384 MiB of the manual.
const LOG_SHARE: u64 = 64;
const LOG_BYTES: (u64, u64) = (64 << 20, 250 << 20);
/// How long a node that is to serve clients waits for the leaders of all ranges.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often startup polls for the shards' recovery.
const RECOVERY_POLL: Duration = Duration::from_millis(1);

/// The storage of sessions and retained messages, durable or volatile.
pub(super) struct Storage {
    node: Option<Arc<Node>>,
    /// `None` if the node is volatile, and so is its whole cluster.
    cluster: Option<ClusterGenesis>,
    pub(super) cells: Arc<StorageCells>,
    /// The node has run with `[cluster]`.
    was_member: bool,
    /// The secret key for hashing client identifiers and topics.
    pub(super) seed: u64,
    shards: u16,
    /// The node's id, if it is in a cluster.
    member: Option<NodeId>,
    /// The configured roles that the node can fill.
    pub(super) roles: Roles,
    ack_wait: Duration,
    shard_cells: Cells,
    pub(super) gate: Arc<Gate>,
    recovery: Recovery,
}

/// Coordinates recovery: either all shards succeed, or none continues.
struct Recovery {
    /// Passed when all shards have read their data, and so have registered every tenant.
    all: Barrier,
    has_failed: AtomicBool,
    /// The first error, until it is taken.
    error: Mutex<Option<HostError>>,
}

impl Recovery {
    fn new(shards: u16) -> Self {
        Self { all: Barrier::new(shards.into()), has_failed: AtomicBool::new(false), error: Mutex::default() }
    }

    /// Reports one shard's result and waits for the others. `None` if any shard failed.
    fn finish<T>(&self, read: Result<T, HostError>) -> Option<T> {
        let read = match read {
            Ok(read) => Some(read),
            Err(error) => {
                lock(&self.error).get_or_insert(error);
                self.has_failed.store(true, Ordering::Release);
                None
            }
        };
        self.all.wait();
        read.filter(|_| !self.has_failed.load(Ordering::Acquire))
    }

    /// Takes the first error. The shards check `has_failed`, so this does not affect them.
    fn take_error(&self) -> Option<HostError> {
        lock(&self.error).take()
    }
}

impl Storage {
    /// Opens the storage, unless the node is volatile. `member` is the node's id if it is in a cluster.
    pub(super) fn open(
        loaded: &Loaded,
        dir: Option<NodeDir>,
        cluster: Option<ClusterGenesis>,
        member: Option<NodeId>,
        shards: u16,
    ) -> Result<Self, StartError> {
        let node = match dir.zip(cluster.clone()) {
            None => None,
            Some((dir, cluster)) => {
                raise_format(loaded, &dir)?;
                let node = open_node(loaded, dir, cluster)?;
                node.cells().set_move_limit(loaded.config.store.move_bytes_per_s());
                Some(Arc::new(node))
            }
        };
        let seed = cluster.as_ref().map_or_else(random, |cluster| Ok(cluster.seed))?;
        // A volatile node can hold no replicas.
        let roles = loaded.config.roles.roles();
        let roles = if node.is_some() { roles } else { roles.without(Roles::INBOX).with(Roles::VOLATILE) };
        Ok(Self {
            cells: node.as_ref().map_or_default(|node| node.cells()),
            was_member: was_member(loaded),
            node,
            cluster,
            seed,
            shards,
            member,
            roles,
            ack_wait: Duration::from_millis(loaded.config.store.ack_wait_ms.into()),
            shard_cells: Cells::new(shards),
            gate: Arc::new(Gate::new(shards.into())),
            recovery: Recovery::new(shards),
        })
    }

    /// Recovers a shard's services. Call it once on each shard's thread. `None` if any shard fails to recover; then the
    /// node does not start.
    pub(super) fn services(
        &self,
        shard: ShardId,
        metrics: Arc<ShardMetrics>,
        wake: Wake,
        now: Instant,
        tenants: &Arc<TenantRegistry>,
    ) -> Option<RangeServices> {
        let placement = Placement { shard, shards: self.shards, metrics, cells: self.shard_cells.clone() };
        let tenants = tenants.clone();
        let tenant: FindTenant = Arc::new(move |name| {
            // A tenant beyond the limit is accounted to the default tenant; its clients are refused anyway.
            tenants.intern(&TenantName::from(name)).unwrap_or_else(|| tenants.all()[0].clone())
        });
        let Some(node) = &self.node else {
            let services = match &self.cluster {
                Some(cluster) => {
                    RangeServices::diskless(placement, cluster, self.cells.clone(), exit_process(), tenant)
                }
                None => RangeServices::volatile(placement, self.seed),
            };
            return Some(match self.member {
                Some(member) => services.join(member).with_roles(self.roles),
                None => services,
            });
        };
        let services = match self.member {
            Some(_) => RangeServices::clustered(placement, node, wake, exit_process(), now, tenant),
            None => RangeServices::durable(placement, node, wake, exit_process(), now, &*tenant)
                .map(|services| if self.was_member { services.with_tombstones(node.genesis().node) } else { services }),
        };
        self.recovery.finish(services).map(|services| services.with_roles(self.roles).with_ack_wait(self.ack_wait))
    }

    /// Waits until every shard has recovered.
    ///
    /// # Errors
    /// The first shard's error; all shards stop in that case.
    pub(super) fn wait(&self) -> Result<(), StartError> {
        while self.gate.is_recovering() {
            if let Some(error) = self.recovery.take_error() {
                return Err(error.into());
            }
            std::thread::sleep(RECOVERY_POLL);
        }
        Ok(())
    }

    /// Waits until every range of persistent sessions has a leader, and this node has its routes, so that the first
    /// clients need not wait. It times out once no more routes arrive, because there may be too few nodes yet.
    pub(super) fn wait_for_leaders(&self, metrics: &[Arc<ShardMetrics>]) {
        let unled = || metrics.iter().map(|metrics| metrics.ranges_unled.read()).max().unwrap_or_default();
        let lacks_routes = || metrics.iter().any(|metrics| metrics.routes_unknown.read() > 0);
        let (mut fetched, mut progress_at) = (0, std::time::Instant::now());
        while (unled() > 0 || lacks_routes()) && progress_at.elapsed() < LEADERS_TIMEOUT {
            std::thread::sleep(RECOVERY_POLL);
            let before = fetched;
            fetched = metrics.iter().map(|metrics| metrics.routes_fetched.read()).sum::<u64>();
            if fetched > before {
                progress_at = std::time::Instant::now();
            }
        }
        if unled() > 0 {
            let ranges = unled();
            tracing::warn!(
                ranges,
                "ranges of persistent sessions have no leader: a majority of their nodes is needed; their sessions wait until then"
            );
        }
    }
}

/// Gives an older directory the format of the previous release, which is as far as a node can go back.
fn raise_format(loaded: &Loaded, dir: &NodeDir) -> Result<(), StartError> {
    let (path, found) = (&loaded.config.node.data_dir, dir.format().number());
    if found < START_FORMAT {
        bifro_control::raise_format(Path::new(path), dir.format(), START_FORMAT)
            .map_err(|error| StartError::DataDir(format!("cannot write the file FORMAT in {path}: {error}")))?;
        tracing::info!("the data directory had format {found}, and now has format {START_FORMAT}");
    }
    Ok(())
}

/// Only a node with peers repairs damage by itself. A single node would lose data, which its operator must decide.
fn open_node(loaded: &Loaded, dir: NodeDir, cluster: ClusterGenesis) -> Result<Node, StartError> {
    let (config, repair) = (store_config(loaded, cluster.ranges), repair_of(loaded, &dir, &cluster));
    let mut node = if repair.has_peers && loaded.config.cluster.is_some() {
        Node::open_repairing(dir, cluster, config, exit_process(), &repair)?
    } else {
        Node::open(dir, cluster, config, exit_process())?
    };
    let restart = loaded.config.cluster.as_ref().map(|_| restart::on_damage()).transpose()?;
    let data_dir = loaded.config.node.data_dir.clone();
    // The first node of a cluster gets its peers later.
    node.watch_for_damage(move || restart.clone().filter(|_| repair.has_peers || knows_peers(&data_dir)))?;
    Ok(node)
}

pub(super) fn repair_of(loaded: &Loaded, dir: &NodeDir, cluster: &ClusterGenesis) -> Repair {
    let ranges = (0..cluster.ranges).flat_map(|nth| RangeKind::ALL.map(|kind| RangeId::of(kind, RangeIdx(nth))));
    let has_joined = loaded.config.cluster.is_some() && !cluster.is_of_one(dir.node());
    let has_peers = has_joined || knows_peers(&loaded.config.node.data_dir);
    Repair { ranges: ranges.collect(), has_peers, discarded: Vec::new() }
}

fn knows_peers(data_dir: &str) -> bool {
    identity::Identity::open(Path::new(data_dir)).is_ok_and(|identity| !identity.known().peers.is_empty())
}

/// Opens and locks the data directory, unless the node is volatile.
pub(super) fn directory(loaded: &Loaded) -> Result<Option<NodeDir>, StartError> {
    let is_durable = loaded.config.store.durability != StoreDurability::Volatile;
    Ok(is_durable.then(|| NodeDir::open(Path::new(&loaded.config.node.data_dir))).transpose()?)
}

/// Refuses a data directory on which `fsync` would promise what it cannot keep.
pub(super) fn check_disk(loaded: &Loaded) -> Result<(), StartError> {
    if loaded.config.store.durability == StoreDurability::Fsync
        && let Some(problem) = bifro_machine::directory::false_disk(Path::new(&loaded.config.node.data_dir))
    {
        return Err(StartError::DataDir(problem));
    }
    Ok(())
}

/// Whether the node has run with `[cluster]`.
pub(super) fn was_member(loaded: &Loaded) -> bool {
    Path::new(&loaded.config.node.data_dir).join(identity::FILE).exists()
}

/// A package starts the service at once, so each machine has founded its own cluster before it gets `[cluster]`.
pub(super) fn ready_to_join(loaded: &Loaded, dir: NodeDir) -> Result<NodeDir, StartError> {
    if loaded.config.cluster.is_none() || was_member(loaded) {
        return Ok(dir);
    }
    Ok(dir.forget_unused_cluster(|ranges| store_config(loaded, ranges), exit_process())?)
}

pub(super) fn store_config(loaded: &Loaded, ranges: u16) -> StoreConfig {
    let store = &loaded.config.store;
    let durability = match store.durability {
        StoreDurability::Fsync => Durability::Fsync,
        StoreDurability::Os | StoreDurability::Volatile => Durability::Os,
    };
    let reserve_bytes = u64::from(store.disk_reserve_mib) << 20;
    let budget = memory::budget_bytes(&loaded.config.node);
    // Each range of either kind has a write buffer. Larger ones make fewer tables, and so fewer compactions.
    let buffers = 2 * u64::from(ranges);
    let changes = (u64::from(store.checkpoint_mib) << 20).min(budget / CHANGES_SHARE);
    let disk = disk_bytes(Path::new(&loaded.config.node.data_dir)).unwrap_or(u64::MAX);
    let purge_bytes = (disk / LOG_SHARE).clamp(LOG_BYTES.0, LOG_BYTES.1);
    let mut replication = Replication::default();
    let tail_bytes = usize::try_from(budget / TAILS_SHARE / (2 * u64::from(ranges))).unwrap_or(usize::MAX);
    replication.raft.tail_bytes_max = replication.raft.tail_bytes_max.min(tail_bytes);
    StoreConfig {
        wal: WalConfig {
            durability,
            reserve_bytes,
            purge_bytes,
            replay_bytes: budget / CHANGES_SHARE,
            ..WalConfig::default()
        },
        kv: FjallConfig {
            cache_bytes: (budget / CACHE_SHARE).clamp(CACHE_BYTES.0, CACHE_BYTES.1),
            journal_bytes: (budget / UNFLUSHED_SHARE).clamp(UNFLUSHED_BYTES.0, UNFLUSHED_BYTES.1),
            committers: usize::from(bifro_machine::shard_count(loaded) / SHARDS_PER_COMMITTER).max(COMMITTERS_MIN),
            reserve_bytes: reserve_bytes / 4,
            files_max: files_cached(bifro_machine::descriptors()),
            ..FjallConfig::default()
        },
        space: SpaceLimits {
            buffer_bytes: usize::try_from(changes / buffers).unwrap_or(usize::MAX).max(WRITE_BUFFER_BYTES_MIN),
            ..SpaceLimits::default()
        },
        replication,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_shard_goes_on_once_another_has_failed_whoever_has_heard_of_it() {
        let recovery = Recovery::new(3);
        let error = HostError::Threads(std::io::Error::other("out of threads"));
        std::thread::scope(|scope| {
            let first = scope.spawn(|| recovery.finish::<()>(Err(error)));
            // The main thread takes the error before the other shards finish.
            while recovery.take_error().is_none() {
                std::thread::yield_now();
            }
            let second = scope.spawn(|| recovery.finish(Ok(())));
            assert_eq!(recovery.finish(Ok(())), None);
            assert_eq!((first.join().expect("ended"), second.join().expect("ended")), (None, None));
        });
    }

    #[test]
    fn shards_that_have_read_everything_go_on() {
        let recovery = Recovery::new(2);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| recovery.finish(Ok(1)));
            assert_eq!((recovery.finish(Ok(2)), other.join().expect("ended")), (Some(2), Some(1)));
        });
        assert!(recovery.take_error().is_none());
    }
}
