//! The simulator: a whole cluster of Raft shards in one process, in virtual time, from one seed. It drives the same
//! state machines as the broker, [`bifro_raft::Multi`], over a faulty network, disks and clocks, and checks the
//! invariants after every event.
//!
//! ```text
//!   seed ─► Prng ─► Settings (once), Weather (per episode)
//!                        │
//!   Queue ── event ─► Simulation ─► Node ─► Multi ─► effects ─► Disk, Network, Machine ─► Queue
//!                        │            └── end of turn ─► invariants
//!                        └─ after healing ─► liveness
//! ```
//!
//! A run is a sequence of episodes of one virtual minute. Each injects faults for [`options::FAULTY`], heals them all,
//! and checks liveness [`options::HEALED_WITHIN`] later. Nothing depends on the length of the run, so a failure
//! reproduces without the later episodes. Runs with the same seed and options are identical, event by event.

mod checkpoints;
mod client;
mod clock;
pub mod control;
mod damage;
mod disk;
mod effects;
mod failure;
mod faults;
mod invariants;
mod logcopy;
mod machine;
mod network;
mod node;
mod operator;
pub mod options;
mod queue;
mod replica;
mod report;
pub mod scripts;
pub mod services;
mod simulation;
mod trace;
mod underlay;
mod world;

pub use failure::RunOptions;
pub use options::{Kind, Options};
pub use report::Report;

use simulation::Simulation;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A violation by Raft groups.
pub type Failure = failure::Failure<Options>;

/// A run without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// Counts of faults and operations.
    pub report: Report,
    /// A hash of the run's events.
    pub trace: u64,
}

/// Runs one seed.
///
/// # Errors
/// If an invariant is violated.
pub fn simulate(seed: u64, options: &Options) -> Result<Passed, Box<Failure>> {
    guard(seed, options, Simulation::new(seed, options.clone()), Simulation::run)
}

/// Runs a simulation and converts a panic into a failure.
fn guard(
    seed: u64,
    options: &Options,
    mut simulation: Simulation,
    run: impl FnOnce(&mut Simulation),
) -> Result<Passed, Box<Failure>> {
    match catch_unwind(AssertUnwindSafe(|| run(&mut simulation))) {
        Ok(()) => Ok(Passed { report: simulation.report().clone(), trace: simulation.world.trace.hash() }),
        Err(panic) => {
            let minutes = simulation.now().0 / options::EPISODE.as_micros() as u64 + 1;
            let options = Options { minutes: minutes.min(options.minutes), ..options.clone() };
            let violation = failure::panic_message(&*panic);
            Err(Box::new(Failure { seed, options, at: simulation.now().to_string(), violation }))
        }
    }
}

/// Disables every kind of fault that is not needed to reproduce a failure.
pub fn minimise(failure: &Failure) -> Failure {
    failure.without(Kind::ALL, |options, (kind, _)| options.without.push(kind), simulate)
}

impl RunOptions for Options {
    fn nodes(&self) -> usize {
        self.nodes
    }

    fn command(&self, seed: u64) -> String {
        let Self { nodes, minutes, without, .. } = self;
        let without = failure::without(without.iter().map(|kind| kind.name()));
        format!("bifro-sim --seed {seed} --nodes {nodes} --minutes {minutes}{without}")
    }
}
