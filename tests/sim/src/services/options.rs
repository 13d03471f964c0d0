//! The options and the fault model for simulating the services. A run draws its settings once, and its *weather* (kinds
//! and rates of faults) for each episode.

use super::scripts::Script;
use crate::options::pick;
use bifro_core::rng::Prng;
use bifro_services::RangeServices;
use std::time::Duration;

/// How much of an episode has faults.
pub const FAULTY: Duration = Duration::from_secs(40);

/// Deadline after healing for all nodes to see each other alive. A node that was unreachable for long is probed rarely
/// (bifro-swim's `HEAL_INTERVAL_MAX` is 15 s).
pub const MEMBERS_WITHIN: Duration = Duration::from_secs(20);

/// Deadline after healing for every range to have one leader that all nodes know.
pub const LED_WITHIN: Duration = Duration::from_secs(30);

/// How long after healing clients keep starting operations.
pub const CLIENTS_STOP_AFTER: Duration = Duration::from_secs(32);

/// Deadline after healing for all publishes to be answered, all messages delivered and all queues empty.
pub const DRAINED_WITHIN: Duration = Duration::from_secs(45);

/// How much later the files of delivered blobs must be gone.
pub const COLLECTED_WITHIN: Duration = Duration::from_secs(40);
/// How long a broker lets a publish wait.
pub const PUBLISH_DEADLINE: Duration = Duration::from_secs(10);

/// The longest time for which a planned operation may hold up a packet.
pub const WAIT_MAX: Duration = Duration::from_millis(500);

/// So many nodes found a cluster at most. A larger one has zones, and its other nodes join later.
pub const FOUNDERS_MAX: usize = 5;

/// The zones of a large cluster. Node `i` is in zone `i % ZONES`.
pub const ZONES: usize = 3;

/// What to simulate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Episodes. Each has faults for [`FAULTY`], and ends when the cluster has recovered.
    pub episodes: u64,
    /// Kinds of fault that are left out.
    pub without: Vec<Kind>,
    /// Runs instead of the episodes, and chooses the number of nodes itself.
    pub script: Option<Script>,
    /// The publishers also feed a queue, which readers carry to a target.
    pub has_queue: bool,
    /// Print every event to standard error from this virtual second on.
    pub narrate_from: Option<u64>,
    /// A bug to inject into the services of every shard.
    #[cfg(feature = "mutations")]
    pub mutation: Option<bifro_services::Mutation>,
    /// A bug to inject into every broker.
    #[cfg(feature = "mutations")]
    pub broker_mutation: Option<bifro_broker::Mutation>,
    /// A bug to inject into every partition of the queue.
    #[cfg(feature = "mutations")]
    pub queue_mutation: Option<bifro_services::QueueMutation>,
}

impl Options {
    /// Selects a mutation by name. Returns false if the name is unknown.
    #[cfg(feature = "mutations")]
    pub fn plant(&mut self, name: &str) -> bool {
        self.mutation = bifro_services::Mutation::ALL.into_iter().find(|known| format!("{known:?}") == name);
        self.broker_mutation = bifro_broker::Mutation::ALL.iter().copied().find(|known| format!("{known:?}") == name);
        self.queue_mutation = bifro_services::QueueMutation::ALL.into_iter().find(|known| format!("{known:?}") == name);
        self.mutation.is_some() || self.broker_mutation.is_some() || self.queue_mutation.is_some()
    }

    /// Applies the selected mutation, if any.
    pub(crate) fn planted(&self, services: RangeServices) -> RangeServices {
        #[cfg(feature = "mutations")]
        if let Some(mutation) = self.mutation {
            let mut services = services;
            services.plant(mutation);
            return services;
        }
        services
    }

    pub(crate) const fn has_zones(&self) -> bool {
        self.nodes > FOUNDERS_MAX
    }

    /// Options with all kinds of fault enabled.
    pub const fn new(nodes: usize, episodes: u64) -> Self {
        Self {
            nodes,
            episodes,
            without: Vec::new(),
            script: None,
            has_queue: false,
            narrate_from: None,
            #[cfg(feature = "mutations")]
            mutation: None,
            #[cfg(feature = "mutations")]
            broker_mutation: None,
            #[cfg(feature = "mutations")]
            queue_mutation: None,
        }
    }
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Processes exit at any moment and restart from the state on disk.
    Crashes,
    /// Links are cut: one direction, one pair, everything around a node, or the cluster in two.
    Cuts,
    /// A cut that comes and goes every other second.
    Flaps,
    /// A machine is paused for up to 20 s. Its monotonic clock may stop too.
    Freezes,
    /// One shard of a process is paused while its underlay keeps running.
    Stalls,
    /// Datagrams of the underlay are lost and late.
    Loss,
    /// Disks take up to seconds for a write.
    Disks,
    /// Clocks are minutes apart.
    Clocks,
    /// An operator starts and cancels drains.
    Drains,
    /// Work takes so long that shards fall behind.
    Load,
    /// All nodes of a zone are killed, or cut off from the others.
    Zones,
    /// The port of one shard is closed, or all ports of one node lose many datagrams.
    Ports,
    /// The cable of one node, or of all, has less bandwidth than the clients need.
    Bandwidth,
    /// The syncs of one node, or of all, stand still for seconds.
    Syncs,
    /// Connections with wills end, and members leave their groups with a backlog.
    Endings,
}

impl Kind {
    /// Every kind, with its name on the command line.
    pub const ALL: [(Self, &'static str); 15] = [
        (Self::Crashes, "crashes"),
        (Self::Cuts, "cuts"),
        (Self::Flaps, "flaps"),
        (Self::Freezes, "freezes"),
        (Self::Stalls, "stalls"),
        (Self::Loss, "loss"),
        (Self::Disks, "disks"),
        (Self::Clocks, "clocks"),
        (Self::Drains, "drains"),
        (Self::Load, "load"),
        (Self::Zones, "zones"),
        (Self::Ports, "ports"),
        (Self::Bandwidth, "bandwidth"),
        (Self::Syncs, "syncs"),
        (Self::Endings, "endings"),
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).expect("every kind has a name").1
    }
}

/// Parameters that are fixed for a whole run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) ranges: u16,
    /// Maximum number of shards per node.
    pub(crate) shards_max: u64,
    pub(crate) subscribers: usize,
    /// Mean interval between a subscriber's steps.
    pub(crate) subscriber_pace: Duration,
    pub(crate) publishers: usize,
    /// Additional subscribers that only join a shared group.
    pub(crate) members: usize,
    /// Clients without a session.
    pub(crate) listeners: usize,
    /// Episodes have the clients of [`super::endings`].
    pub(crate) has_endings: bool,
    /// The clocks of all nodes agree. Only then has a delayed will a known time.
    pub(crate) has_one_clock: bool,
    /// Maximum number of publishes in flight per publisher.
    pub(crate) window: usize,
    /// Mean interval between a publisher's publishes.
    pub(crate) pace: Duration,
    /// Bytes of changes at which a range asks for a checkpoint.
    pub(crate) buffer_bytes: usize,
    /// Entries that stay in the log behind a checkpoint.
    pub(crate) kept_entries: u64,
    /// Size of a snapshot chunk.
    pub(crate) chunk_bytes: usize,
}

impl Settings {
    /// Draws random settings. Small limits make rare paths frequent.
    pub(crate) fn random(rng: &mut Prng) -> Self {
        Self {
            ranges: 1 + rng.below(5) as u16,
            shards_max: 2,
            // With few subscribers, a missing route is not masked by other routes to the same node.
            subscribers: 1 + rng.below(8) as usize,
            subscriber_pace: Duration::from_millis(pick(rng, &[250, 900])),
            publishers: 2 + rng.below(3) as usize,
            members: rng.below(5) as usize,
            listeners: rng.below(4) as usize,
            window: pick(rng, &[1, 4, 16]),
            pace: Duration::from_millis(pick(rng, &[40, 120, 400])),
            buffer_bytes: pick(rng, &[2 << 10, 16 << 10, 1 << 20]),
            kept_entries: pick(rng, &[4, 64, 1_024]),
            chunk_bytes: pick(rng, &[256, 4 << 10, 512 << 10]),
            // These clients need a calm start. The other runs have faults while the cluster forms.
            has_endings: rng.below(3) > 0,
            has_one_clock: false,
        }
    }

    /// Random settings for a cluster whose clients a script makes.
    pub(crate) fn without_clients(seed: u64, ranges: u16) -> Self {
        Self { ranges, subscribers: 0, publishers: 0, members: 0, listeners: 0, ..Self::random(&mut Prng::new(seed)) }
    }
}

/// The kinds of fault, fault rates and delays of one episode.
#[derive(Clone, Debug)]
pub(crate) struct Weather {
    pub(crate) kinds: Vec<Kind>,
    /// Mean interval between faults.
    pub(crate) pace: Duration,
    /// Applies to datagrams between nodes. Links have the same delays, but no loss or reordering.
    pub(crate) network: crate::options::Weather,
    /// Maximum duration of a log write.
    pub(crate) sync: Duration,
    /// Maximum duration of a storage engine job.
    pub(crate) job: Duration,
    /// Maximum delay from new input to a shard's turn.
    pub(crate) turn: Duration,
    /// How long a shard is busy for each packet, frame and delivery of a turn.
    pub(crate) work: Duration,
    /// Maximum latency between a client and a node.
    pub(crate) client: Duration,
}

impl Weather {
    /// No faults.
    pub(crate) fn fair() -> Self {
        Self {
            kinds: Vec::new(),
            pace: Duration::MAX,
            network: crate::options::Weather::fair(),
            sync: Duration::from_micros(400),
            job: Duration::from_micros(500),
            turn: Duration::from_micros(100),
            work: Duration::from_micros(1),
            client: Duration::from_micros(300),
        }
    }

    /// Draws an episode's weather.
    pub(crate) fn random(rng: &mut Prng, options: &Options) -> Self {
        let mut kinds = Vec::new();
        // Uses separate generators, so that drains and load do not affect the other draws.
        let drains = rng.derive(1).below(100) < 40;
        let work = Duration::from_micros(pick(&mut rng.derive(2), &[0, 0, 0, 0, 200, 1_000, 5_000]));
        for (kind, _) in Kind::ALL {
            let is_drawn = match kind {
                Kind::Drains => drains,
                Kind::Load => !work.is_zero(),
                Kind::Ports => rng.derive(3).below(100) < 55,
                Kind::Bandwidth | Kind::Syncs => rng.derive(kind as u64).below(100) < 40,
                // It holds for a whole run: see `Settings::has_endings`.
                Kind::Endings => false,
                Kind::Zones => options.has_zones(),
                _ => rng.below(100) < 55,
            };
            if is_drawn && !options.without.contains(&kind) {
                kinds.push(kind);
            }
        }
        let (loss, duplicates, stragglers) = (pick(rng, &[20, 150]), pick(rng, &[0, 20]), pick(rng, &[0, 10]));
        let lossy = |count| if kinds.contains(&Kind::Loss) { count } else { 0 };
        let network = crate::options::Weather {
            loss: lossy(loss),
            duplicates: lossy(duplicates),
            stragglers: lossy(stragglers),
            ordered: false,
            delay: Duration::from_micros(pick(rng, &[100, 1_000, 10_000])),
            jitter: Duration::from_micros(pick(rng, &[200, 5_000, 40_000])),
            ..crate::options::Weather::fair()
        };
        Self {
            pace: Duration::from_millis(pick(rng, &[700, 2_000, 6_000])),
            network,
            sync: Duration::from_micros(pick(rng, &[500, 5_000, 30_000])),
            job: Duration::from_micros(pick(rng, &[500, 20_000, 200_000])),
            turn: Duration::from_micros(pick(rng, &[50, 1_000, 10_000])),
            work: if kinds.contains(&Kind::Load) { work } else { Self::fair().work },
            client: Duration::from_micros(pick(rng, &[300, 5_000, 50_000])),
            kinds,
        }
    }

    /// Whether `kind` is enabled.
    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }
}
