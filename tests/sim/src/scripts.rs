//! Scripted scenarios with faults at chosen times, for properties of a sequence of events.

use crate::guard;
use crate::options::{Options, Settings, Weather};
use crate::queue::Moment;
use crate::simulation::Simulation;
use bifro_core::ids::RangeId;
use bifro_core::rng::Prng;
use bifro_raft::{Config, Role, Term};
use std::time::Duration;

/// Long enough to elect a stable leader.
const STABILISATION: Duration = Duration::from_secs(5);

/// Long enough to begin ten elections that cannot be won.
const ISOLATION: Duration = Duration::from_secs(20);

/// Isolates a follower and reconnects it. The follower must not disrupt the leader that the others kept (dissertation,
/// 9.6).
///
/// # Errors
/// If the leader or the term has changed afterwards.
pub fn a_follower_comes_back(seed: u64, options: &Options) -> Result<(), String> {
    let settings = Settings { groups: 1, ..Settings::random(&mut Prng::new(seed)) };
    let mut simulation = Simulation::with_settings(seed, options.clone(), settings);
    simulation.world.weather = Weather::fair();
    simulation.run_until(Moment(0) + STABILISATION);
    let before = leader(&simulation)?;
    let alone = (0..options.nodes).find(|node| *node != before.0).ok_or("there is nobody else")?;
    let until = simulation.now() + ISOLATION;
    isolate(&mut simulation, alone, until);
    simulation.run_until(until + STABILISATION);
    let after = leader(&simulation)?;
    if before == after {
        Ok(())
    } else {
        Err(format!("seed {seed}: {before:?} led before n{alone} came back, then {after:?}"))
    }
}

/// Isolates one leader after another while clients write to the new leader and read from any node. A deposed leader
/// must not serve stale reads.
///
/// # Errors
/// If an invariant is violated.
pub fn leaders_are_cut_off(seed: u64, options: &Options) -> Result<(), String> {
    let random = Settings::random(&mut Prng::new(seed));
    let config = Config { quiesce_after: None, ..Config::DEFAULT };
    let think = Duration::from_millis(20);
    let settings = Settings { config, groups: 1, think, lease_reads: true, reads_percent: 50, ..random };
    let mut simulation = Simulation::with_settings(seed, options.clone(), settings);
    simulation.world.weather = Weather::fair();
    guard(seed, options, simulation, |simulation| {
        for _ in 0..30 {
            simulation.run_until(simulation.now() + STABILISATION);
            let Ok((deposed, _)) = leader(simulation) else { continue };
            let until = simulation.now() + STABILISATION;
            isolate(simulation, deposed, until);
            simulation.run_until(until);
        }
    })
    .map(|_| ())
    .map_err(|failure| format!("seed {seed} at {}: {}", failure.at, failure.violation))
}

/// Cuts a node off from all others for a time.
fn isolate(simulation: &mut Simulation, node: usize, until: Moment) {
    for other in (0..simulation.nodes.len()).filter(|other| *other != node) {
        simulation.world.network.cut(node, other, until);
        simulation.world.network.cut(other, node, until);
    }
}

/// The leader and term of the first group.
fn leader(simulation: &Simulation) -> Result<(usize, Term), String> {
    let leads = |node: usize| {
        let (group, _) = simulation.nodes[node].replica(RangeId(0))?;
        (group.role() == Role::Leader).then_some((node, group.term()))
    };
    (0..simulation.nodes.len()).find_map(leads).ok_or_else(|| format!("nobody leads at {}", simulation.now()))
}
