//! Nodes of both releases lead the ranges in turn, while the backlogs of absent sessions grow.

use super::cluster::Simulation;
use super::maintenance::move_a_leader;
use super::messages::{ConnId, EVERYTHING, Login, Mark, ToClient, ToServer};
use super::scripts::{STABILISATION, persistent};
use std::time::Duration;

const SESSIONS: u64 = 4;
const MESSAGES: u32 = 60;

pub(super) fn backlogs_stay_whole(simulation: &mut Simulation) {
    let log_in_all =
        |simulation: &mut Simulation| Vec::from_iter((0..SESSIONS).map(|n| simulation.log_in(0, persistent(n))));
    let (sessions, publisher) = (log_in_all(simulation), simulation.log_in(1, Login::transient(ConnId(0))));
    sessions.iter().for_each(|conn| simulation.send_to_server(*conn, ToServer::Subscribe(EVERYTHING)));
    simulation.run_for(3 * STABILISATION);
    sessions.iter().for_each(|conn| simulation.send_to_server(*conn, ToServer::Disconnect));
    simulation.run_for(STABILISATION);

    for seq in 0..MESSAGES {
        move_a_leader(simulation);
        let mark = Mark { publisher: publisher.0 as u32, topic: 0, seq, once: false };
        simulation.send_to_server(publisher, ToServer::Publish(mark));
        simulation.run_for(Duration::from_millis(200));
    }
    let sessions = log_in_all(simulation);
    simulation.run_for(3 * STABILISATION);
    for conn in sessions {
        let received = simulation.heard[&conn].iter().filter_map(|(_, packet)| match packet {
            ToClient::Message { mark, .. } => Some(mark.seq),
            _ => None,
        });
        assert_eq!(Vec::from_iter(received), Vec::from_iter(0..MESSAGES), "a backlog is not whole");
    }
    simulation.world.report.acknowledged += u64::from(MESSAGES);
}
