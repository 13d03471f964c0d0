//! The simulation of whole brokers. Membership, broker, sessions, uplinks, services and Raft are the code that ships.
//! The simulation provides clocks, sockets, the network between nodes, storage in memory, and clients that speak MQTT.
//!
//! ```text
//!   Queue ── event ─► Simulation ─┬─► Shard ─┬─► Broker ─► RangeServices ─► Host ─► storage, in steps
//!                        ▲        │          └─► Uplinks ─► Endpoint ─► links
//!                        │        ├─► Swim ─► Monitor ─► Nodes ─► Shard
//!                        │        ├─► the readers of a queue ─► Shard, invariants
//!                        │        └─► Subscriber, Publisher, Listener, endings ─► invariants
//!                        └─ after healing ─► invariants::liveness
//! ```
//! A run is a sequence of episodes. Each injects faults for [`options::FAULTY`] and then heals them all. The cluster
//! must then recover within fixed deadlines.

mod ahead;
mod broker;
mod cable;
mod cluster;
mod connections;
pub mod costs;
mod delays;
mod endings;
mod endpoint;
mod exactly_once;
mod faults;
mod full;
mod health;
mod invariants;
mod links;
mod listener;
mod maintenance;
mod membership;
mod messages;
mod mqtt;
mod node;
pub mod options;
mod order;
mod pauses;
mod publisher;
mod queues;
mod report;
mod restarts;
mod retries;
mod scarcity;
mod scripts;
mod shard;
mod sick;
mod splits;
mod subscriber;
mod upgrade;

pub use options::{Kind, Options};
pub use queues::{Bound, Report as QueueReport};
pub use report::Report;
pub use scripts::Script;

use crate::failure::{self, RunOptions};
use cluster::Simulation;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A violation by the services.
pub type Failure = failure::Failure<Options>;

/// A run without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// Counts of faults and operations.
    pub report: Report,
    /// Counts of the queue, if the run has one.
    pub queue: QueueReport,
    /// A hash of the run's events.
    pub trace: u64,
    /// The run's length in virtual seconds.
    pub seconds: u64,
}

/// Runs one seed.
///
/// # Errors
/// If an invariant is violated.
pub fn simulate(seed: u64, options: &Options) -> Result<Passed, Box<Failure>> {
    #[cfg(feature = "mutations")]
    bifro_broker::Mutation::plant(options.broker_mutation);
    #[cfg(feature = "mutations")]
    bifro_services::QueueMutation::plant(options.queue_mutation);
    let mut simulation = match options.script {
        Some(script) => script.cluster(seed, options),
        None => Simulation::new(seed, options.clone()),
    };
    let run = || match options.script {
        Some(script) => script.run(seed, &mut simulation),
        None => simulation.run(),
    };
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(()) => Ok(Passed {
            report: simulation.world.report.clone(),
            queue: simulation.queues.report.clone(),
            trace: simulation.world.trace.hash(),
            seconds: simulation.now().0 / 1_000_000,
        }),
        Err(panic) => {
            let violation = failure::panic_message(&*panic);
            let (options, at) = (simulation.world.options.clone(), simulation.now().to_string());
            Err(Box::new(Failure { seed, options, at, violation }))
        }
    }
}

/// Disables every kind of fault that is not needed to reproduce a failure.
pub fn minimise(failure: &Failure) -> Failure {
    let kinds = Kind::ALL.into_iter().filter(|_| failure.options.script.is_none());
    failure.without(kinds, |options, (kind, _)| options.without.push(kind), simulate)
}

impl RunOptions for Options {
    fn nodes(&self) -> usize {
        self.nodes
    }

    fn command(&self, seed: u64) -> String {
        let Self { nodes, episodes, without, script, has_queue, .. } = self;
        if let Some(script) = script {
            return format!("bifro-sim services --seed {seed} --script {}", script.name());
        }
        let without = failure::without(without.iter().map(|kind| kind.name()));
        let queue = if *has_queue { " --queue" } else { "" };
        format!("bifro-sim services --seed {seed} --nodes {nodes} --episodes {episodes}{queue}{without}")
    }
}
