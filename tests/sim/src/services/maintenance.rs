//! Only planned operations happen. Clients must see what they would see in a cluster at rest.

use super::cluster::Simulation;
use super::delays::delay_of;
use super::invariants::endings::Promise;
use super::messages::{ConnId, EVERYTHING, Login, MIXED, Mark, ToClient, ToServer};
use super::options::WAIT_MAX;
use super::scripts::{STABILISATION, persistent};
use crate::options::within;
use crate::queue::Moment;
use bifro_broker::Command;
use bifro_core::admin::Reply;
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::ranges::RangeCommand;
use std::time::Duration;

/// Each publisher sends this many messages.
const MESSAGES: u32 = 400;

pub(super) fn nobody_notices(simulation: &mut Simulation, restarts: bool) {
    let mut subscriber = |number: u64, request| {
        let conn = simulation.log_in(number as usize % 2, persistent(number));
        simulation.send_to_server(conn, request);
        conn
    };
    let mut readers: Vec<_> = (0..4).map(|number| subscriber(number, ToServer::Subscribe(EVERYTHING))).collect();
    // These get the messages with QoS 0.
    readers.extend((4..8).map(|number| subscriber(number, ToServer::ReadRetained(EVERYTHING))));
    let members: Vec<_> = (8..11).map(|number| subscriber(number, ToServer::Subscribe(MIXED))).collect();
    let logins =
        [(0, Login::transient(ConnId(0)), false), (1, Login::transient(ConnId(1)), true), (0, persistent(11), true)];
    let publishers = logins.map(|(node, login, once)| (simulation.log_in(node, login), once));
    simulation.run_for(3 * STABILISATION);
    simulation.begin_endings(Promise::Invisible, if restarts { 2 } else { 3 });

    let mut sent = Vec::new();
    for seq in 0..MESSAGES {
        if seq % 10 == 0 {
            move_a_leader(simulation);
        }
        if seq == MESSAGES / 2 && simulation.nodes.len() > 3 {
            simulation.set_draining(3, true);
        }
        if seq == MESSAGES / 4 && restarts {
            simulation.heals_at = simulation.now() + STABILISATION;
            simulation.stop(2);
        }
        if seq == 2 * MESSAGES / 3 && restarts {
            simulation.start(2);
        }
        for (conn, once) in publishers {
            let mark = Mark { publisher: conn.0 as u32, topic: seq % 5, seq, once };
            let exactly_once = ToServer::PublishOnce { mark, packet_id: 1 + seq as u16 % 100, is_repeated: false };
            simulation.send_to_server(conn, if once { exactly_once } else { ToServer::Publish(mark) });
            sent.push((mark, simulation.now()));
        }
        let pause = within(&mut simulation.world.rng, Duration::from_millis(60));
        simulation.run_for(pause);
    }
    simulation.finish_endings();
    simulation.run_for(STABILISATION);
    if let Some(left) = simulation.left_of_endings() {
        panic!("{left}");
    }
    for (conn, _) in publishers {
        let is_success =
            |packet: &ToClient| matches!(packet, ToClient::Published(_, true) | ToClient::Received { taken: true, .. });
        assert_eq!(simulation.heard[&conn].iter().filter(|(_, packet)| is_success(packet)).count(), MESSAGES as usize);
    }
    simulation.world.report.acknowledged += sent.len() as u64;
    check_streams(simulation, &readers, &members, sent);
}

/// Each reader has all messages, and so have the members together.
fn check_streams(simulation: &Simulation, readers: &[ConnId], members: &[ConnId], mut sent: Vec<(Mark, Moment)>) {
    let received = |conn: &ConnId| {
        simulation.heard[conn].iter().filter_map(|(at, packet)| match packet {
            ToClient::Message { mark, .. } => Some((*mark, *at)),
            _ => None,
        })
    };
    let mut of_group: Vec<_> = members.iter().flat_map(received).collect();
    let delay = |mark| if simulation.checks.delays.is_some() { delay_of(mark) } else { Duration::ZERO };
    // The next leader lets a delayed message wait longer, because its clock may be ahead.
    let late_max = WAIT_MAX + Duration::from_millis(if simulation.checks.delays.is_some() { 500 } else { 0 });
    let stream = |(mark, _): &(Mark, Moment)| (mark.publisher, delay(*mark));
    of_group.sort_by_key(|(mark, _)| mark.seq);
    sent.sort_by_key(stream);
    for mut got in readers.iter().map(|conn| received(conn).collect()).chain([of_group]) {
        got.sort_by_key(stream);
        for ((mark, sent_at), (found, at)) in sent.iter().zip(&got) {
            assert_eq!(found, mark, "at {at}, a message is lost, repeated or out of order");
            assert!(
                at.since(*sent_at) <= delay(*mark) + late_max,
                "{mark:?} was sent at {sent_at}, and arrived at {at}"
            );
        }
        assert_eq!(got.len(), sent.len());
    }
}

/// As `bifroctl range lead` does. Nodes that the command does not concern refuse it.
pub(super) fn move_a_leader(simulation: &mut Simulation) {
    let range = RangeId::of(RangeKind::Inbox, RangeIdx(simulation.world.rng.below(6) as u16));
    let command = RangeCommand::Lead(range, simulation.nodes[simulation.world.rng.below(3) as usize].id);
    for node in 0..simulation.nodes.len() {
        for shard in simulation.nodes[node].process.iter_mut().flat_map(|process| &mut process.shards) {
            shard.inputs.commands.push_back(Command::Ranges { command, reply: Reply::new(drop) });
        }
        (0..simulation.nodes[node].shards).for_each(|shard| simulation.wake(node, shard));
    }
}
