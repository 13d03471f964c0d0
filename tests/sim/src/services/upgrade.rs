//! The nodes lead the ranges in turn, while the backlogs of absent sessions grow. Then they convert their retained
//! messages from the first data format.

use super::cluster::Simulation;
use super::maintenance::move_a_leader;
use super::messages::{ConnId, EVERYTHING, Login, Mark, RETAINED_FROM, TOPICS, ToClient, ToServer};
use super::scripts::{STABILISATION, persistent};
use bifro_store::data_dir::FORMAT;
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
    retained_messages_are_converted(simulation, publisher);
}

fn retained_messages_are_converted(simulation: &mut Simulation, publisher: ConnId) {
    for topic in RETAINED_FROM..TOPICS.len() {
        let mark = Mark { publisher: publisher.0 as u32, topic: topic as u32, seq: 0, once: false };
        simulation.send_to_server(publisher, ToServer::Publish(mark));
    }
    simulation.run_for(STABILISATION);
    let cells = Vec::from_iter(simulation.nodes.iter().flat_map(|node| &node.process).map(|it| it.storage.cells()));
    assert!(cells.iter().all(|node| node.ranges_unconverted() > 0), "a node converts before it is told to");
    cells.iter().for_each(|node| node.format().set(FORMAT).expect("it has no file"));
    simulation.run_for(3 * STABILISATION);
    assert!(cells.iter().all(|node| node.ranges_unconverted() == 0), "the conversion does not end");
    let before = simulation.world.report.retained;
    simulation.read_retained();
    simulation.run_for(STABILISATION);
    assert_eq!(simulation.compare_retained(), None);
    assert_eq!(simulation.world.report.retained - before, (TOPICS.len() - RETAINED_FROM) as u64);
}
