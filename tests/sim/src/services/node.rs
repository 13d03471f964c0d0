//! A node: its disk and clock, and the process that runs on it as long as it is up, with the real storage, services and
//! underlay.

use super::broker::{self, Unrestricted};
use super::cable::Cable;
use super::cluster::World;
use super::options::{Settings, ZONES};
use super::scripts::Script;
use super::shard::Shard;
use crate::clock::Clock;
use crate::queue::Moment;
use bifro_broker::{BrokerParts, EventSink, TenantRegistry};
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ClusterId, NodeId, NodeIdx, ShardId};
use bifro_core::metrics::ShardMetrics;
use bifro_core::nodes::{Away, Member as Belonging, Node as Other, Nodes};
use bifro_core::pause::{PauseDetector, Reading};
use bifro_core::roles::{Duties, Roles};
use bifro_core::spread::Spread;
use bifro_core::time::Instant;
use bifro_core::version::FeatureLevel;
use bifro_genesis::ClusterGenesis;
use bifro_health::{Monitor, Vitals};
use bifro_services::{Cells, Placement, RangeServices};
use bifro_store::data_dir::{FIRST_FORMAT, FORMAT};
use bifro_store::fatal::{Fatal, Wake};
use bifro_store::host::{Disk, Node as Storage, Replication, StoreConfig};
use bifro_store::kv::{FjallConfig, SpaceLimits};
use bifro_store::wal::WalConfig;
use bifro_swim::{Announcement, Config, Health, Incarnation, Member, Peer, Record, Status, Swim};
use bifro_transport::links::Hello;
use bifro_transport::links::LinkVersion;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};

/// The port of every underlay. Those of the shards follow it.
pub(crate) const PORT: u16 = 7_000;

/// The datagrams that a lossy node loses, in each direction.
pub(crate) const LOSS_PERCENT: u64 = 40;

/// One node.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) shards: u16,
    pub(crate) clock: Clock,
    /// How far the boot clock and the wall clock are ahead of `clock`.
    pub(crate) ahead: Reading,
    pub(crate) disk: Disk,
    /// The start count, the known peers and the records, which a real node keeps in its data directory.
    starts: u32,
    pub(crate) peers: Vec<Peer>,
    pub(crate) records: Vec<Record>,
    pub(crate) process: Option<Process>,
    /// The node is being drained. This survives restarts.
    pub(crate) is_draining: bool,
    pub(crate) frozen_until: Moment,
    /// When the stall of each shard ends.
    pub(crate) stalled_until: Vec<Moment>,
    pub(crate) slow_until: Moment,
    /// When the port of each shard opens again.
    pub(crate) closed_until: Vec<Moment>,
    pub(crate) lossy_until: Moment,
    pub(crate) cable: Cable,
    /// No sync that begins before this ends before it.
    pub(crate) unsynced_until: Moment,
}

/// A node's process. Dropping it simulates a kill.
pub(crate) struct Process {
    /// Unique among all processes. Events scheduled by an earlier process are ignored.
    pub(crate) boot: u64,
    pub(crate) shards: Vec<Shard>,
    pub(crate) tenants: Arc<TenantRegistry>,
    pub(crate) losses: mpsc::Receiver<Event>,
    /// Set once it is asked to stop.
    pub(crate) stop_by: Option<Moment>,
    pub(crate) swim: Swim,
    pub(crate) monitor: Monitor,
    /// That of the membership thread.
    pub(crate) pauses: PauseDetector,
    /// The turns and syncs so far.
    pub(crate) counters: Vitals,
    /// The time by which the process has discovered all live nodes.
    met_at: Instant,
    /// When each shard's next turn is scheduled.
    pub(crate) turns: Vec<Option<Moment>>,
    pub(crate) swim_at: Option<Moment>,
    pub(crate) is_writing: bool,
    pub(crate) does_jobs: bool,
    /// The index assigned to each peer process seen so far.
    known: BTreeMap<(NodeId, u64), NodeIdx>,
    pub(super) sent: Option<Arc<Nodes>>,
    /// Dropped after the shards.
    pub(crate) storage: Storage,
}

/// Where a node's underlay listens.
pub(crate) fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, node as u8 + 1], PORT).into()
}

/// The node that listens on `address`.
pub(crate) fn at(address: SocketAddr) -> usize {
    match address.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]) - 1,
        std::net::IpAddr::V6(_) => unreachable!("nobody has such an address"),
    }
}

impl Node {
    pub(crate) fn new(index: usize, shards: u16, clock: Clock) -> Self {
        Self {
            id: NodeId(index as u64 + 100),
            shards,
            clock,
            disk: Disk::default(),
            ahead: Reading::default(),
            starts: 0,
            peers: Vec::new(),
            records: Vec::new(),
            process: None,
            is_draining: false,
            frozen_until: Moment(0),
            stalled_until: vec![Moment(0); shards.into()],
            slow_until: Moment(0),
            closed_until: vec![Moment(0); shards.into()],
            lossy_until: Moment(0),
            cable: Cable::default(),
            unsynced_until: Moment(0),
        }
    }

    fn open_storage(&self, cluster: &ClusterGenesis, world: &World, fatal: Fatal) -> Storage {
        let (id, config) = (self.id, config(&world.settings));
        let storage = Storage::simulated(id, cluster.clone(), &self.disk, config, fatal)
            .unwrap_or_else(|error| panic!("{id} does not start: {error}"));
        // An upgrade may begin with retained messages of the first format.
        let is_upgrade = world.options.script == Some(Script::Upgrade);
        let format = if is_upgrade && self.starts == 0 { FIRST_FORMAT } else { FORMAT };
        storage.cells().format().set(format).expect("it has no file");
        storage
    }

    /// Starts a process with the unique number `boot`.
    pub(crate) fn start(&mut self, boot: u64, cluster: &ClusterGenesis, world: &World) {
        let (now, id, index) = (self.clock.read(world.queue.now()), self.id, (self.id.0 - 100) as usize);
        let fatal: Fatal = Arc::new(move |reason| panic!("{id} must not go on: {reason}"));
        let storage = self.open_storage(cluster, world, fatal.clone());
        let tenants = Arc::new(TenantRegistry::new(Arc::new(Unrestricted)));
        let settings = Arc::new(broker::settings(self.shards, cluster.seed, boot));
        let (events, losses) = loss_sink();
        let cells = Cells::new(self.shards);
        let shards = (0..self.shards).map(ShardId).map(|shard| {
            let metrics = Arc::<ShardMetrics>::default();
            let placement = Placement { shard, shards: self.shards, metrics: metrics.clone(), cells: cells.clone() };
            let (wake, registry): (Wake, _) = (Arc::new(|| {}), tenants.clone());
            let find = Arc::new(move |name: &str| registry.intern(&name.into()).expect("there are few tenants"));
            let services = RangeServices::clustered(placement, &storage, wake, fatal.clone(), now, find);
            let services = services.map(|all| all.with_blobs_from(1));
            let services = services.map(|all| if id.0.is_multiple_of(2) { all.without_retained_cache() } else { all });
            let parts = BrokerParts {
                shard,
                settings: settings.clone(),
                metrics,
                events: events.clone(),
                wants_sys: Box::new(|_| {}),
                services: world
                    .options
                    .planted(services.unwrap_or_else(|error| panic!("{id} does not start: {error}"))),
                authenticator: Box::new(Unrestricted),
                authorizer: Arc::new(Unrestricted),
                tenants: tenants.clone(),
            };
            let me = Hello { cluster: None, node: id, starts: self.starts, nonce: boot, shard, shards: self.shards };
            Shard::new(parts, me, world.link_version, self.reading(world.queue.now()))
        });
        let shards = shards.collect();
        self.starts += 1;
        let me = Announcement {
            id,
            incarnation: Incarnation { start: self.starts, word: 0 },
            nonce: boot,
            address: address(index),
            shards: self.shards,
            health: Health::Well,
            duties: Duties::new(Roles::ALL, self.is_draining),
        };
        let health = bifro_health::Config::new(&Config::default(), cluster.founders == [id]);
        let monitor = Monitor::new(health, me.clone(), world.rng.derive(boot).derive(1), now);
        let mut swim = Swim::new(Config::default(), me, self.peers.clone(), world.rng.derive(boot), now);
        swim.restore_records(self.records.clone());
        swim.set_seeds((0..cluster.founders.len()).map(address).collect(), now);
        self.process = Some(Process {
            boot,
            shards,
            tenants,
            losses,
            stop_by: None,
            swim,
            monitor,
            pauses: PauseDetector::new(self.reading(world.queue.now())),
            counters: Vitals { turns: vec![0; self.shards.into()], ..Vitals::default() },
            met_at: now + Config::default().eviction_grace,
            turns: vec![None; self.shards.into()],
            swim_at: None,
            is_writing: false,
            does_jobs: false,
            known: BTreeMap::new(),
            sent: None,
            storage,
        });
    }

    /// The reading of the node's clock.
    pub(crate) fn now(&self, at: Moment) -> Instant {
        self.clock.read(at)
    }

    /// The reading of all its clocks.
    pub(crate) fn reading(&self, at: Moment) -> Reading {
        Reading { now: self.now(at), ..self.ahead }
    }

    /// Until when the node, or the given shard, is paused.
    pub(crate) fn paused_until(&self, shard: Option<u16>) -> Moment {
        shard.map_or(self.frozen_until, |shard| self.frozen_until.max(self.stalled_until[usize::from(shard)]))
    }
}

impl Process {
    /// Announces the node's feature level, as the underlay does.
    pub(crate) fn announce_level(&mut self, links: LinkVersion, founders: &[NodeId]) {
        if links == LinkVersion::NEWEST {
            self.swim.describe("", self.storage.cells().format().level());
            self.swim.finish_founding(founders);
        } else {
            self.swim.describe("", FeatureLevel::V0_5_FINISHED);
        }
    }

    /// The membership view for the shards, if it has changed. Mirrors `cmd/src/node/watcher.rs`.
    pub(crate) fn nodes(&mut self, now: Instant, has_zones: bool) -> Option<Arc<Nodes>> {
        let members: Vec<Member> =
            self.swim.members().filter_map(|member| self.monitor.verdicts().apply(member)).collect();
        let state = self.monitor.verdicts().of(self.swim.me().id).state;
        let present = members.iter().filter(|member| member.status.is_present() && state.works());
        let mut others: Vec<Other> = present.map(|member| self.other(&member.announcement)).collect();
        others.sort_by_key(|node| node.idx);
        let (me, mine) = (self.swim.me().id, self.swim.me());
        let belongs = |member: &&Member| {
            let is_drained = member.status == Status::Left && member.announcement.duties.is_draining;
            member.status <= Status::Left && !member.evicted && !is_drained
        };
        let belonging = members.iter().filter(belongs).map(|member| &member.announcement).filter(|of| of.id != me);
        let mut belonging: Vec<Belonging> =
            belonging.chain([mine]).map(|of| Belonging { id: of.id, duties: of.duties }).collect();
        belonging.sort_unstable_by_key(|member| member.id);
        let gone = members.iter().filter(|member| !belongs(member)).map(|member| member.announcement.id);
        let gone = (now < self.met_at).then(|| gone.collect());
        let left = members.iter().filter(|member| member.status == Status::Left).map(|member| member.announcement.id);
        let away = Away { gone, left: left.collect(), ..Away::default() };
        let zone = |member: &Belonging| (member.id, ((member.id.0 - 100) as usize % ZONES).to_string().into());
        let spread = Spread { zones: belonging.iter().filter(|_| has_zones).map(zone).collect(), ..Spread::default() };
        let levels =
            bifro_swim::levels(me, &members, &Vec::from_iter(self.swim.unseen().copied()), &self.swim.records());
        let nodes = Nodes { state, others, members: belonging, away, spread, levels, ..Nodes::alone(me) };
        if self.sent.as_deref() == Some(&nodes) {
            return None;
        }
        self.sent = Some(Arc::new(nodes));
        self.sent.clone()
    }

    fn other(&mut self, of: &Announcement) -> Other {
        let next = NodeIdx(self.known.len() as u16 + 1);
        let idx = *self.known.entry((of.id, of.nonce)).or_insert(next);
        of.to_node(idx)
    }
}

/// The genesis of a cluster that the first `nodes` nodes have founded.
pub(crate) fn genesis(nodes: usize, ranges: u16, seed: u64) -> ClusterGenesis {
    let founders = (0..nodes as u64).map(|node| NodeId(node + 100)).collect();
    ClusterGenesis { cluster: ClusterId(1), seed, ranges, founders }
}

fn config(settings: &Settings) -> StoreConfig {
    let Settings { buffer_bytes, kept_entries, chunk_bytes, .. } = *settings;
    StoreConfig {
        wal: WalConfig::default(),
        kv: FjallConfig::default(),
        space: SpaceLimits { buffer_bytes, ..SpaceLimits::default() },
        replication: Replication { kept_entries, chunk_bytes, ..Replication::default() },
    }
}

/// A sink that passes on the events about wills and messages that were given up.
fn loss_sink() -> (EventSink, mpsc::Receiver<Event>) {
    let (given_up, losses) = mpsc::channel();
    let events: EventSink = Arc::new(move |event| {
        if matches!(event.kind, EventKind::WillDistError | EventKind::PubDistError | EventKind::Dropped) {
            given_up.send(event.clone()).expect("the process outlives its shards");
        }
    });
    (events, losses)
}
