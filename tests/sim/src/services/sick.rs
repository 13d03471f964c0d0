//! One node is sick for a long time. Clients of the other nodes must make progress while the fault lasts.

use super::cluster::Simulation;
use super::messages::{ConnId, Login, ToServer};
use super::scripts::{Channel, STABILISATION, persistent};
use crate::options::within;
use bifro_core::nodes::State;
use std::time::Duration;

/// How long the fault lasts.
const FAULT: Duration = Duration::from_secs(25);
/// How long a publish may wait once the cluster has dealt with the fault.
const WAIT_MAX: Duration = Duration::from_millis(200);

/// The sick node. The clients use the first two.
const SICK: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    ClosedPortAtStart,
    ClosedPort,
    StuckShard,
    Loss,
    SlowDisk,
}

/// Each with its verdict, and the seconds after which nobody may wait any more.
const SICKNESSES: [(Sickness, State, u64); 5] = [
    (Sickness::ClosedPortAtStart, State::Joining, 0),
    (Sickness::ClosedPort, State::ShutOut, 5),
    (Sickness::StuckShard, State::ShutOut, 5),
    (Sickness::Loss, State::ShutOut, 15),
    (Sickness::SlowDisk, State::Slow, 15),
];

pub(super) fn healthy_nodes_go_on(simulation: &mut Simulation, seed: u64) {
    let (sickness, state, grace_s) = SICKNESSES[seed as usize % SICKNESSES.len()];
    if sickness == Sickness::ClosedPortAtStart {
        simulation.kill(SICK);
        simulation.run_for(STABILISATION);
    }
    let channel = Channel::of("c");
    let logins = (0..12).map(persistent).chain([Login::transient(ConnId(0))]);
    let subscribers: Vec<_> = logins.map(|login| simulation.subscribe(1, login, channel)).collect();
    // Their messages are always written.
    let absent = (12..24).map(|number| simulation.subscribe(1, persistent(number), channel)).collect::<Vec<_>>();
    let mut senders = [simulation.sender(0, channel)];
    let delay = within(&mut simulation.world.rng, Duration::from_secs(1));
    simulation.run_for(STABILISATION + delay);
    absent.into_iter().for_each(|conn| simulation.send_to_server(conn, ToServer::Broken));

    let (calm_from, until) = (simulation.now() + Duration::from_secs(grace_s), simulation.now() + FAULT);
    let node = &mut simulation.nodes[SICK];
    let (id, shard) = (node.id, usize::from(node.shards - 1));
    match sickness {
        Sickness::ClosedPortAtStart | Sickness::ClosedPort => node.closed_until[shard] = until,
        Sickness::StuckShard => node.stalled_until[shard] = until,
        Sickness::Loss => node.lossy_until = until,
        Sickness::SlowDisk => node.slow_until = until,
    }
    simulation.start(SICK);
    while simulation.now() + Duration::from_secs(2) < until {
        simulation.publish_for(&mut senders, Duration::from_millis(50));
        simulation.run_for(WAIT_MAX);
    }
    let state_now = |simulation: &Simulation| {
        let process = simulation.nodes[0].process.as_ref().expect("the node runs");
        process.swim.member(id).filter(|it| it.status.is_present()).map(|_| process.monitor.verdicts().of(id).state)
    };
    // A node that loses many datagrams may seem dead.
    assert_eq!(state_now(simulation).unwrap_or(State::ShutOut), state, "{sickness:?}");
    for &(mark, sent_at) in &senders[0].sent {
        let acknowledged_at = simulation.acknowledged_at(senders[0].conn, mark);
        let is_in_time = acknowledged_at.is_some_and(|at| at <= sent_at.max(calm_from) + WAIT_MAX);
        assert!(is_in_time, "{sickness:?}: {mark:?} was sent at {sent_at}, and acknowledged at {acknowledged_at:?}");
        assert!(subscribers.iter().all(|&conn| simulation.has_received(conn, mark)), "somebody misses {mark:?}");
        simulation.world.report.acknowledged += 1;
    }
    simulation.run_for(super::options::LED_WITHIN);
    assert_eq!((state_now(simulation), simulation.lacking_leaders()), (Some(State::Well), None), "{sickness:?}");
}
