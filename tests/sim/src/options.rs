//! The options and the fault model. A run draws its settings once, and its *weather* (kinds and rates of faults) for
//! each episode. Some episodes thus have many kinds of fault and some only one.

use bifro_core::rng::Prng;
use bifro_raft::Config;
use std::time::Duration;

/// Virtual length of an episode: faults for [`FAULTY`], then time to recover.
pub const EPISODE: Duration = Duration::from_secs(60);

/// How much of an episode has faults.
pub const FAULTY: Duration = Duration::from_secs(45);

/// How long after healing clients keep starting operations.
pub const CLIENTS_STOP_AFTER: Duration = Duration::from_secs(3);

/// The liveness bound: this long after healing every group has one leader, every command and read is answered, and all
/// members have equal states.
pub const HEALED_WITHIN: Duration = Duration::from_secs(12);

/// What to simulate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Nodes of the cluster; each has a replica of some of the groups.
    pub nodes: usize,
    /// Episodes, of one virtual minute each.
    pub minutes: u64,
    /// Kinds of fault that are left out.
    pub without: Vec<Kind>,
    /// Print every event to standard error from this virtual second on.
    pub narrate_from: Option<u64>,
    /// A bug to inject into every replica.
    #[cfg(feature = "mutations")]
    pub mutation: Option<bifro_raft::Mutation>,
}

impl Options {
    /// Options with all kinds of fault enabled.
    pub fn new(nodes: usize, minutes: u64) -> Self {
        Self {
            nodes,
            minutes,
            without: Vec::new(),
            narrate_from: None,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }
}

/// A kind of fault or of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Batches are lost, duplicated, reordered, some by seconds.
    Loss,
    /// Links are cut, in one direction or both, or the cluster is split.
    Cuts,
    /// Links hold batches back and then release them all at once.
    Clogs,
    /// Nodes crash, at any time or exactly at a step of persisting, and start again.
    Crashes,
    /// Disks are slow or full.
    Disks,
    /// Clocks drift. Without lease reads they drift far and jump.
    Clocks,
    /// Nodes are paused for a while.
    Freezes,
    /// Members join, leave and change roles.
    Changes,
    /// Leadership is handed over.
    Transfers,
    /// Checkpoints are taken and logs compacted.
    Compaction,
    /// Some crashes also destroy synced data.
    Damage,
}

impl Kind {
    /// Every kind, with its name on the command line.
    pub const ALL: [(Self, &'static str); 11] = [
        (Self::Loss, "loss"),
        (Self::Cuts, "cuts"),
        (Self::Clogs, "clogs"),
        (Self::Crashes, "crashes"),
        (Self::Disks, "disks"),
        (Self::Clocks, "clocks"),
        (Self::Freezes, "freezes"),
        (Self::Changes, "changes"),
        (Self::Transfers, "transfers"),
        (Self::Compaction, "compaction"),
        (Self::Damage, "damage"),
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(kind, _)| *kind == self).expect("every kind has a name").1
    }
}

/// Parameters that are fixed for a whole run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    pub(crate) groups: u64,
    /// A client's maximum delay between a response and its next operation.
    pub(crate) think: Duration,
    /// Whether leaders answer reads. That needs their lease, and so limits the drift of clocks.
    pub(crate) lease_reads: bool,
    /// Percentage of operations that are reads.
    pub(crate) reads_percent: u64,
    /// Maximum padding of a command, in bytes.
    pub(crate) filler: u64,
}

impl Settings {
    /// Draws random settings. Small limits make rare paths frequent, but must still let an empty replica catch up
    /// within [`HEALED_WITHIN`].
    pub(crate) fn random(rng: &mut Prng) -> Self {
        let quiesce_after = pick(rng, &[None, Some(Duration::from_millis(500)), Some(Duration::from_secs(3))]);
        let lease_reads = rng.below(2) == 0;
        let config = Config {
            quiesce_after,
            pending_entries_max: pick(rng, &[8, 1_000]),
            pending_bytes_max: pick(rng, &[1 << 10, 1 << 20]),
            inflight_messages_max: pick(rng, &[1, 4, 64]),
            inflight_bytes_max: pick(rng, &[1 << 10, 4 << 20]),
            message_bytes_max: pick(rng, &[600, 4 << 10, 512 << 10]),
            tail_bytes_max: pick(rng, &[0, 2 << 10, 1 << 20]),
            apply_bytes_max: pick(rng, &[1 << 10, 4 << 20]),
            replayed_entries_max: pick(&mut rng.derive(1), &[0, 32, u64::MAX]),
            missed_bytes_max: pick(&mut rng.derive(2), &[0, 2 << 10, usize::MAX]),
            spared_bytes_max: pick(&mut rng.derive(3), &[0, 1 << 10, usize::MAX]),
            ..Config::DEFAULT
        };
        Self {
            config,
            groups: 1 + rng.below(3),
            think: Duration::from_millis(pick(rng, &[100, 300, 1_500])),
            lease_reads,
            reads_percent: pick(rng, &[10, 40, 70]),
            filler: pick(rng, &[0, 60, 400]),
        }
    }
}

/// The kinds of fault, fault rates and delays of one episode.
#[derive(Clone, Debug)]
pub(crate) struct Weather {
    pub(crate) kinds: Vec<Kind>,
    /// Mean interval between faults.
    pub(crate) pace: Duration,
    /// Mean interval between the operator's actions.
    pub(crate) operations: Duration,
    /// Batches lost, per thousand.
    pub(crate) loss: u64,
    /// Batches duplicated, per thousand.
    pub(crate) duplicates: u64,
    /// Batches delayed by seconds, per thousand.
    pub(crate) stragglers: u64,
    /// Links keep the order, except for stragglers, as connections do.
    pub(crate) ordered: bool,
    pub(crate) delay: Duration,
    pub(crate) jitter: Duration,
    /// Maximum duration of a sync.
    pub(crate) sync: Duration,
    /// Maximum delay before entries are applied. If zero, they are applied within the turn.
    pub(crate) apply: Duration,
    /// Reading old entries, and creating or fetching snapshots, can fail.
    pub(crate) fails: bool,
}

impl Weather {
    /// No faults.
    pub(crate) fn fair() -> Self {
        Self {
            kinds: Vec::new(),
            pace: Duration::MAX,
            operations: Duration::MAX,
            loss: 0,
            duplicates: 0,
            stragglers: 0,
            ordered: true,
            delay: Duration::from_micros(100),
            jitter: Duration::from_micros(200),
            sync: Duration::from_micros(400),
            apply: Duration::ZERO,
            fails: false,
        }
    }

    /// Draws an episode's weather.
    pub(crate) fn random(rng: &mut Prng, options: &Options) -> Self {
        let mut kinds = Vec::new();
        for (kind, _) in Kind::ALL {
            if rng.below(100) < 60 && !options.without.contains(&kind) {
                kinds.push(kind);
            }
        }
        let (loss, duplicates, stragglers) = (pick(rng, &[0, 20, 150]), pick(rng, &[0, 20]), pick(rng, &[0, 5, 20]));
        let lossy = |count| if kinds.contains(&Kind::Loss) { count } else { 0 };
        Self {
            pace: Duration::from_millis(pick(rng, &[400, 1_500, 5_000])),
            operations: Duration::from_millis(pick(rng, &[300, 1_000, 4_000])),
            loss: lossy(loss),
            duplicates: lossy(duplicates),
            stragglers: lossy(stragglers),
            ordered: rng.below(2) == 0,
            delay: Duration::from_micros(pick(rng, &[100, 1_000, 20_000])),
            jitter: Duration::from_micros(pick(rng, &[200, 5_000, 60_000])),
            sync: Duration::from_micros(pick(rng, &[500, 5_000, 50_000])),
            apply: Duration::from_micros(pick(rng, &[0, 0, 10_000])),
            fails: rng.below(2) == 0,
            kinds,
        }
    }

    /// Whether `kind` is enabled.
    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }
}

/// Picks one of `choices` uniformly.
pub(crate) fn pick<T: Copy>(rng: &mut Prng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// A random duration up to `most`.
pub(crate) fn within(rng: &mut Prng, most: Duration) -> Duration {
    Duration::from_micros(rng.below(most.as_micros() as u64 + 1))
}

/// A random duration between 0.1 and 1.9 times `mean`.
pub(crate) fn around(rng: &mut Prng, mean: Duration) -> Duration {
    mean / 10 + within(rng, mean * 9 / 5)
}
