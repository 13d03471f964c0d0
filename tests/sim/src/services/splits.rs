//! A scripted scenario: a node is cut off for about as long as a publish may wait. Its publishers then repeat what has
//! no answer through another node. The first deliveries of each must be in order.

use super::cluster::Simulation;
use super::messages::{ConnId, Mark, ToClient, ToServer};
use super::options::{LED_WITHIN, PUBLISH_DEADLINE};
use super::scripts::{Channel, STABILISATION, persistent};
use crate::options::within;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PUBLISHERS: u32 = 6;
/// Messages of each publisher. They have QoS 2 and QoS 1 in turn.
const MESSAGES: u32 = 48;
const PACE: Duration = Duration::from_millis(30);

/// Half of the publishers begin with QoS 1. An open message with QoS 2 would keep the broker from refusing theirs.
fn mark(publisher: u32, seq: u32) -> Mark {
    Mark { publisher, topic: Channel::of("c").topic, seq, once: (publisher + seq).is_multiple_of(2) }
}

const fn packet_id(mark: Mark) -> u16 {
    mark.seq as u16 + 1
}

const fn packet(mark: Mark, is_repeated: bool) -> ToServer {
    if mark.once {
        ToServer::PublishOnce { mark, packet_id: packet_id(mark), is_repeated }
    } else {
        ToServer::Publish(mark)
    }
}

/// Whether the publish was taken. None if it has no answer.
fn answer(simulation: &Simulation, conn: ConnId, mark: Mark) -> Option<bool> {
    simulation.heard[&conn].iter().find_map(|(_, packet)| match *packet {
        ToClient::Published(of, taken) if of == mark => Some(taken),
        ToClient::Received { packet_id: of, taken } if of == packet_id(mark) => Some(taken),
        _ => None,
    })
}

pub(super) fn repeated_messages_keep_their_order(simulation: &mut Simulation) {
    let subscriber = simulation.subscribe(0, persistent(PUBLISHERS.into()), Channel::of("c"));
    let first = Vec::from_iter((0..PUBLISHERS).map(|publisher| simulation.log_in(2, persistent(publisher.into()))));
    simulation.run_for(Duration::from_secs(1));
    let until =
        simulation.now() + (PUBLISH_DEADLINE * 9 / 10 + within(&mut simulation.world.rng, PUBLISH_DEADLINE / 5));
    for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        simulation.world.network.cut(from, to, until);
    }
    for seq in 0..MESSAGES {
        for (publisher, &conn) in (0..).zip(&first) {
            simulation.send_to_server(conn, packet(mark(publisher, seq), false));
        }
        simulation.run_for(PACE);
    }
    simulation.run_for(LED_WITHIN);
    let mut owed = BTreeSet::new();
    for (publisher, &conn) in (0..).zip(&first) {
        let second = simulation.log_in(1, persistent(publisher.into()));
        for mark in (0..MESSAGES).map(|seq| mark(publisher, seq)) {
            let answer = answer(simulation, conn, mark);
            owed.extend((answer != Some(false)).then_some(mark));
            simulation.world.report.refused += u64::from(answer == Some(false));
            if answer.is_none() {
                simulation.send_to_server(second, packet(mark, true));
            }
        }
    }
    simulation.run_for(STABILISATION);
    let mut latest = BTreeMap::new();
    for mark in simulation.messages(subscriber).into_iter().filter(|mark| owed.remove(mark)) {
        let before = latest.insert((mark.publisher, mark.once), mark.seq);
        assert!(before < Some(mark.seq), "{mark:?} comes for the first time after {before:?}");
        simulation.world.report.acknowledged += 1;
    }
    assert!(owed.is_empty(), "{owed:?} were not refused, and never came");
}
