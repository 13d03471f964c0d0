//! What a seed decides: the settings under which a directory lives, and what happens in each of its processes.

use crate::disk::{Directories, Fault, Faults, Target};
use crate::payload::Kind;
use crate::scenario::Scenario;
use bifro_core::rng::Prng;
use bifro_store::data_dir::{FIRST_FORMAT, FORMAT};
use bifro_store::host::{Replication, StoreConfig};
use bifro_store::kv::{FjallConfig, SpaceLimits};
use bifro_store::wal::{Durability, WalConfig};
use clap::{Args, ValueEnum};
use std::time::Duration;

/// What a seed does not decide.
#[derive(Args, Clone, Copy, Debug)]
pub struct Options {
    /// Half of the directories are on a file system that may forget the name of a synced file whose directory was not
    /// synced: POSIX allows it, ext4 and XFS do not do it
    #[arg(long)]
    pub strict: bool,
    /// Nodes with replicas of each range, all in one process; with more than three the members change now and then
    #[arg(long, default_value_t = 1)]
    pub nodes: usize,
    /// Every fault meets one of the first syncs of these files, and processes are short: rare moments come often
    #[arg(long)]
    pub aim: Option<Target>,
    /// Between starts, a file of the first node is deleted, cut short or gets a flipped bit. Needs --nodes 3
    #[arg(long, requires = "nodes")]
    pub damage: bool,
    /// Each directory has this many power cuts in a row, and no other fault
    #[arg(long, value_name = "N", conflicts_with = "damage")]
    pub power_cuts: Option<u64>,
    /// Run only this scenario
    #[arg(long, conflicts_with_all = ["aim", "nodes", "power_cuts"])]
    pub scenario: Option<Scenario>,
}

impl Options {
    /// The options as command-line arguments.
    pub fn arguments(&self) -> Vec<String> {
        let aim = self.aim.map(|aim| format!("--aim={aim:?}").to_lowercase());
        let strict = self.strict.then(|| "--strict".to_owned());
        let workload = match self.scenario.and_then(|scenario| scenario.to_possible_value()) {
            Some(scenario) => format!("--scenario={}", scenario.get_name()),
            None => format!("--nodes={}", self.nodes),
        };
        let damage = self.damage.then(|| "--damage".to_owned());
        let power_cuts = self.power_cuts.map(|cuts| format!("--power-cuts={cuts}"));
        [Some(workload), strict, aim, damage, power_cuts].into_iter().flatten().collect()
    }
}

/// The life of a data directory, from one start to the next.
#[derive(Clone, Debug)]
pub struct Life {
    /// Determines all other settings.
    pub seed: u64,
    /// Nodes with replicas of them, each with a directory of its own; all in one process.
    pub nodes: usize,
    /// See [`Options::aim`].
    pub aim: Option<Target>,
    /// See [`Options::damage`].
    pub damage: bool,
    /// See [`Options::power_cuts`].
    pub power_cuts: Option<u64>,
    /// Replaces the random work and its faults.
    pub scenario: Option<Scenario>,
    /// Ranges that are stored.
    pub ranges: usize,
    /// Clients that use the ranges through the services; if there are none, batches go straight to the hosts.
    pub clients: usize,
    /// Processes, one after the other.
    pub steps: u64,
    /// What all payloads are made of; any if absent.
    pub kind: Option<Kind>,
    /// Which directory entries a sync makes durable.
    pub directories: Directories,
    /// Bytes of a log file.
    pub log_file_bytes: u64,
    /// Bytes of the log above which old files are purged.
    pub purge_bytes: u64,
    /// How often the log's size is checked.
    pub purge_interval: Duration,
    /// Changes of a range that are gathered before a checkpoint.
    pub buffer_bytes: usize,
    /// Changes of a range that the base gathers before it writes a table.
    pub memtable_bytes: u64,
    /// A checkpoint of this size skips the journal.
    pub table_bytes_min: usize,
    /// A larger range is compacted beside its checkpoints.
    pub merged_whole_bytes_max: u64,
}

/// One process.
#[derive(Clone, Debug)]
pub struct Step {
    /// Threads that share the ranges.
    pub shards: usize,
    /// How often it opens the storage, and closes it in order: what was not synced then is lost by a later power cut.
    pub rounds: u64,
    /// Batches that are to be acknowledged in each round, if nothing ends it before.
    pub batches: u64,
    /// The fault to inject.
    pub faults: Faults,
    /// The data format. It is raised once in a life, and the next faults meet the conversion.
    pub format: u32,
    /// Decides the rest.
    pub seed: u64,
}

pub(crate) fn pick<T: Copy>(rng: &mut Prng, of: &[T]) -> T {
    of[rng.below(of.len() as u64) as usize]
}

impl Life {
    /// What follows from the seed.
    pub fn new(seed: u64, options: Options) -> Self {
        let mut rng = Prng::new(seed).derive(1);
        let second = if options.strict { Directories::Strict } else { Directories::Journal };
        let log_file_bytes = pick(&mut rng, &[32 << 10, 128 << 10, 512 << 10, 2 << 20, 8 << 20]);
        let life = Self {
            seed,
            scenario: options.scenario,
            nodes: options.nodes,
            aim: options.aim,
            damage: options.damage,
            power_cuts: options.power_cuts,
            ranges: 2 + rng.below(9) as usize,
            // One more start checks the last cut.
            steps: options.power_cuts.map_or(10 + rng.below(30), |cuts| cuts + 1),
            kind: pick(&mut rng, &[None, None, None, Some(Kind::Counters), Some(Kind::Noise)]),
            directories: pick(&mut rng, &[Directories::Journal, second]),
            log_file_bytes,
            purge_bytes: log_file_bytes * pick(&mut rng, &[1, 2, 4, 8]),
            purge_interval: Duration::from_millis(pick(&mut rng, &[3, 20, 100])),
            buffer_bytes: pick(&mut rng, &[8 << 10, 64 << 10, 512 << 10, 4 << 20]),
            memtable_bytes: pick(&mut rng, &[64 << 10, 1 << 20, 16 << 20]),
            clients: if options.nodes == 1 && seed.is_multiple_of(3) { 3 + rng.below(40) as usize } else { 0 },
            table_bytes_min: pick(&mut rng, &[1, 32 << 10, 32 << 10, usize::MAX]),
            merged_whole_bytes_max: pick(&mut rng, &[64 << 10, u64::MAX]),
        };
        match options.scenario {
            Some(scenario) => scenario.adapt(life),
            None => life,
        }
    }

    /// How many the ledger counts for: clients, or else ranges.
    pub const fn writers(&self) -> usize {
        if self.clients > 0 { self.clients } else { self.ranges }
    }

    /// The settings of the storage.
    pub fn config(&self) -> StoreConfig {
        StoreConfig {
            wal: WalConfig {
                durability: Durability::Fsync,
                file_bytes: self.log_file_bytes,
                purge_bytes: self.purge_bytes,
                purge_interval: self.purge_interval,
                reserve_bytes: 32 << 20,
                ..WalConfig::default()
            },
            kv: FjallConfig {
                memtable_bytes: self.memtable_bytes,
                table_bytes_min: self.table_bytes_min,
                merged_whole_bytes_max: self.merged_whole_bytes_max,
                journal_bytes: 4 * self.memtable_bytes,
                reserve_bytes: 8 << 20,
                ..FjallConfig::default()
            },
            space: SpaceLimits { buffer_bytes: self.buffer_bytes, ..SpaceLimits::default() },
            replication: Replication {
                raft: bifro_raft::Config {
                    election_timeout: Duration::from_millis(300),
                    heartbeat: Duration::from_millis(50),
                    quiesce_after: Some(Duration::from_secs(1)),
                    tail_bytes_max: 16 << 10,
                    ..bifro_raft::Config::DEFAULT
                },
                kept_entries: 5,
                chunk_bytes: 64 << 10,
                ..Replication::default()
            },
        }
    }

    /// The process that comes after so many others.
    pub fn step(&self, number: u64) -> Step {
        let mut rng = Prng::new(self.seed).derive(2).derive(number);
        let batches = pick(&mut rng, &[20, 200, 1_000, 3_000]);
        let target = pick(&mut rng, &Target::ALL);
        let time = Duration::from_millis(100 + rng.below(900));
        let fault = match rng.below(20) {
            0..4 => Fault::None,
            4..8 => Fault::Kill,
            8..16 => Fault::PowerCut,
            16 => Fault::Broken(libc::EIO),
            17 => Fault::Full(libc::EDQUOT, time),
            _ => Fault::Full(libc::ENOSPC, time),
        };
        let fault = self.power_cuts.map_or(fault, |cuts| if number < cuts { Fault::PowerCut } else { Fault::None });
        let at_sync = rng.below(3) > 0;
        let calls_max = match target {
            Target::Any | Target::Append => batches,
            Target::Rewrite | Target::Journal | Target::Tables | Target::Worker => 40,
        };
        let after = 1 + rng.below(if at_sync { calls_max } else { 4 * calls_max });
        let faults = Faults { target, at_sync, after, fault };
        let (shards, seed) = (1 + rng.below(3) as usize, rng.next_u64());
        let format = if number < self.steps / 3 { FIRST_FORMAT } else { FORMAT };
        let step = Step { shards, rounds: 1, batches, faults, format, seed };
        if let Some(scenario) = self.scenario {
            return Step { shards: 1, faults: scenario.faults(&mut rng), ..step };
        }
        if let Some(target) = self.aim {
            let syncs = if matches!(target, Target::Any | Target::Append) { 60 } else { 6 };
            let faults = Faults { target, at_sync: true, after: 1 + rng.below(syncs), fault };
            return Step { batches: batches.min(200), faults, ..step };
        }
        Step { rounds: if self.power_cuts.is_some() { 1 } else { 1 + rng.below(3) }, ..step }
    }
}
