//! Simulates the control plane: the protocols of [`bifro_protocols`] on a whole cluster, in virtual time.
//!
//! ```text
//!   operator, faults ─► Cluster ─► drivers ─► records, quotas, deletion, readers
//!                                     └─► invariants
//! ```
//!
//! The `drivers` do what those of `bifro-control` do, on a simulated network and disk. Membership, the data of tenants
//! and the leaders of partitions are simple models.
//!
//! A run is a sequence of episodes. Each has some kinds of fault for 30 s, heals them all, and then checks liveness.

mod calls;
mod cluster;
mod drivers;
mod executor;
mod faults;
mod invariants;
mod ledger;
mod membership;
mod operator;
mod options;
mod report;

pub use options::{Kind, Options};
pub use report::Report;

use bifro_protocols::records::COMPARE_INTERVAL;
use cluster::Cluster;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

/// How long an episode has faults.
const FAULTY: Duration = Duration::from_secs(30);
/// After the faults, calls may still arrive late. Then the operator repeats the deletions that were interrupted.
const QUIET_AFTER: Duration = Duration::from_secs(15);

/// A violation by the control plane.
pub type Failure = crate::failure::Failure<Options>;

/// A run without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// Counts of faults and operations.
    pub report: Report,
    /// A hash of the run's events.
    pub trace: u64,
    /// The virtual time that it has taken.
    pub seconds: u64,
}

/// Runs one seed.
///
/// # Errors
/// If an invariant is violated.
pub fn simulate(seed: u64, options: &Options) -> Result<Passed, Box<Failure>> {
    #[cfg(feature = "mutations")]
    bifro_protocols::mutation::Mutation::plant(options.mutation);
    let cluster = Cluster::new(seed, options.clone());
    let outcome = catch_unwind(AssertUnwindSafe(|| run(&cluster)));
    let now = cluster.now();
    cluster.shut_down();
    match outcome {
        Ok(()) => {
            Ok(Passed { report: cluster.report.take(), trace: cluster.tasks.trace(), seconds: now.0 / 1_000_000 })
        }
        Err(panic) => {
            let options = Options { minutes: (now.0 / 60_000_000 + 1).min(options.minutes), ..options.clone() };
            let violation = crate::failure::panic_message(&*panic);
            Err(Box::new(Failure { seed, options, at: now.to_string(), violation }))
        }
    }
}

/// Disables every kind of fault that is not needed to reproduce a failure.
pub fn minimise(failure: &Failure) -> Failure {
    failure.without(Kind::ALL, |options, (kind, _)| options.without.push(kind), simulate)
}

fn run(cluster: &Rc<Cluster>) {
    (0..cluster.options.nodes).for_each(|_| cluster.add_machine());
    cluster.machines().iter().for_each(|machine| drivers::start(cluster, machine));
    cluster.spawn(drivers::readers::elect_leaders(cluster.clone()));
    cluster.spawn(invariants::shares::watch(cluster.clone()));
    while cluster.now().0 < cluster.options.minutes * 60_000_000 {
        cluster.is_healed.set(false);
        cluster.spawn(faults::inject(cluster.clone()));
        cluster.spawn(operator::change_records(cluster.clone()));
        cluster.spawn(operator::replace_tenants(cluster.clone()));
        cluster.run_for(FAULTY);
        faults::heal(cluster);
        cluster.run_for(QUIET_AFTER);
        operator::repeat_deletions(cluster);
        // Each node compares with each other one in this time.
        cluster.run_for(COMPARE_INTERVAL * (cluster.machines().len() as u32 + 1));
        invariants::check_healed(cluster);
        cluster.report.borrow_mut().episodes += 1;
    }
}
