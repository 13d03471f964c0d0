//! Scripts in which a node fails in the middle of a QoS 2 publish.

use super::cluster::Simulation;
use super::messages::{ConnId, Login, MIXED, Mark, ToClient, ToServer};
use super::scripts::{Channel, PACE, STABILISATION, persistent};
use std::time::Duration;

pub(super) fn steps_of_an_earlier_connection_come_late(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let (subscriber, first) = (simulation.subscribe(0, persistent(0), channel), simulation.log_in(2, persistent(1)));
    simulation.run_for(Duration::from_secs(1));
    let mark = Mark { publisher: 0, topic: channel.topic, seq: 0, once: true };
    simulation.send_to_server(first, ToServer::PublishOnce { mark, packet_id: 1, is_repeated: false });
    simulation.run_for(Duration::from_micros(400));
    // The node must return before the deadline of the publish.
    let until = simulation.now() + Duration::from_secs(3);
    (0..2).for_each(|to| simulation.world.network.cut(2, to, until));
    // It may still learn that the message is stored, but cannot record it as received.
    simulation.run_for(PACE);
    (0..2).for_each(|from| simulation.world.network.cut(from, 2, until));
    simulation.run_for(Duration::from_secs(2));
    let is_answered = simulation.heard_at(first, |packet| matches!(packet, ToClient::Received { .. })).is_some();
    let second = simulation.log_in(1, persistent(1));
    simulation.run_for(STABILISATION);
    if !is_answered {
        simulation.send_to_server(second, ToServer::PublishOnce { mark, packet_id: 1, is_repeated: true });
        simulation.world.report.acknowledged += 1;
    }
    simulation.run_for(STABILISATION);
    let copies = simulation.heard[&subscriber].iter().filter(|(_, packet)| matches!(packet, ToClient::Message { .. }));
    assert_eq!(copies.count(), 1, "a QoS 2 message comes once");
}

pub(super) fn a_member_dies_with_its_node(simulation: &mut Simulation) {
    let channel = Channel { filter: MIXED, ..Channel::of("c") };
    let members = [(2, Login::transient(ConnId(0))), (1, persistent(0))];
    let members = members.map(|(node, login)| simulation.subscribe(node, login, channel));
    let publishers = Vec::from_iter((1..=16).map(|number| simulation.log_in(0, persistent(number))));
    simulation.run_for(Duration::from_secs(1));
    // The node still gets offers, but nobody learns what it does with them.
    let until = simulation.now() + STABILISATION;
    (0..2).for_each(|to| simulation.world.network.cut(2, to, until));
    let mark_of = |conn: ConnId| Mark { publisher: conn.0 as u32, topic: channel.topic, seq: 0, once: true };
    for &conn in &publishers {
        simulation
            .send_to_server(conn, ToServer::PublishOnce { mark: mark_of(conn), packet_id: 1, is_repeated: false });
    }
    simulation.run_for(PACE);
    simulation.kill(2);
    simulation.run_for(2 * STABILISATION);
    let received = members.map(|member| simulation.messages(member)).concat();
    for mark in publishers.into_iter().map(mark_of) {
        assert_eq!(received.iter().filter(|it| **it == mark).count(), 1, "one member gets {mark:?}");
        simulation.world.report.acknowledged += 1;
    }
}
