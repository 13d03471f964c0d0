//! Machines that stand still, and scripted scenarios with them.

use super::cluster::{Event, Simulation};
use super::invariants::survival::Survival;
use super::messages::{ConnId, Login, Mark, QUIET, ToClient, ToServer, Will};
use super::options::{Kind, LED_WITHIN, Options};
use super::scripts::{Channel, IGNORED, STABILISATION, persistent};
use crate::options::{pick, within};
use crate::queue::Moment;
use bifro_core::message::QoS;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// The longest pause that must cost no client.
const SHORT_PAUSE_MAX: Duration = Duration::from_secs(7);
/// By then, a node is back in its cluster after a pause.
pub(super) const BACK_WITHIN: Duration = Duration::from_secs(4);

/// The clocks that count a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CountedBy {
    All,
    BootAndWall,
    Wall,
}

impl Simulation {
    /// Pauses one machine or sets its wall clock, and schedules the next such fault.
    pub(super) fn pause_briefly(&mut self) {
        let node = self.world.rng.below(self.nodes.len() as u64) as usize;
        let longest = pick(&mut self.world.rng, &[2 * SECOND, SHORT_PAUSE_MAX]);
        let until = (self.now() + within(&mut self.world.rng, longest)).min(self.heals_at);
        if self.world.rng.below(6) == 0 {
            self.world.narrate(|| format!("the wall clock of n{node} is set"));
            self.nodes[node].ahead.wall_ahead_us += longest.as_micros() as i64;
        } else {
            self.world.report.freezes += 1;
            self.pause(node, until);
        }
        self.world.queue.at(until + BACK_WITHIN, Event::Fault);
    }

    /// Pauses a machine, with or without its clocks.
    pub(super) fn pause(&mut self, node: usize, until: Moment) {
        let counted =
            pick(&mut self.world.rng, &[CountedBy::All, CountedBy::All, CountedBy::BootAndWall, CountedBy::Wall]);
        self.pause_counted(node, until, counted);
    }

    fn pause_counted(&mut self, node: usize, until: Moment, counted: CountedBy) {
        self.world.narrate(|| format!("n{node} stands still until {until}, counted by {counted:?}"));
        let (now, node) = (self.now(), &mut self.nodes[node]);
        node.frozen_until = node.frozen_until.max(until);
        if counted != CountedBy::All {
            let missed_us = node.clock.stop(now, until).as_micros() as i64;
            node.ahead.wall_ahead_us += missed_us;
            node.ahead.boot_ahead_us += if counted == CountedBy::BootAndWall { missed_us } else { 0 };
        }
    }
}

pub(super) fn subscribe_during_a_pause(simulation: &mut Simulation, seed: u64) {
    let channel = Channel::of("c");
    let login = if seed.is_multiple_of(2) { persistent(seed) } else { Login::transient(ConnId(0)) };
    let (subscriber, mut senders) = (simulation.log_in(0, login), [simulation.sender(2, channel)]);
    simulation.run_for(SECOND);
    simulation.pause(2, simulation.now() + STABILISATION + SECOND);
    simulation.send_to_server(subscriber, ToServer::Subscribe(channel.filter));
    simulation.run_for(STABILISATION);
    assert!(simulation.heard_at(subscriber, |packet| matches!(packet, ToClient::Subscribed(_, true))).is_some());
    simulation.publish_for(&mut senders, 2 * SECOND);
    simulation.run_for(LED_WITHIN);
    for &(mark, _) in &senders[0].sent {
        assert!(simulation.acknowledged_at(senders[0].conn, mark).is_some(), "{mark:?} is not acknowledged");
        assert!(simulation.has_received(subscriber, mark), "{mark:?} was acknowledged, and never came");
        simulation.world.report.acknowledged += 1;
    }
}

pub(super) fn wills_keep_their_delay(simulation: &mut Simulation) {
    let (channel, delay) = (Channel::of("c"), 2 * SECOND);
    simulation.pause_counted(2, simulation.now() + SHORT_PAUSE_MAX, CountedBy::Wall);
    simulation.run_for(SHORT_PAUSE_MAX + 15 * SECOND);
    let subscriber = simulation.subscribe(0, persistent(0), channel);
    let devices = Vec::from_iter((1..=24).map(|number| {
        let mark = Mark { publisher: number, topic: channel.topic, seq: 0, once: false };
        let will = Some(Will { mark, qos: QoS::AtLeastOnce, delay });
        (simulation.log_in(0, Login { will, ..persistent(number.into()) }), mark)
    }));
    simulation.run_for(SECOND);
    devices.iter().for_each(|&(conn, _)| simulation.send_to_server(conn, ToServer::Broken));
    simulation.run_for(SECOND / 10);
    simulation.kill(1);
    simulation.run_for(delay + 2 * SECOND);
    for (_, mark) in devices {
        assert!(simulation.has_received(subscriber, mark), "the will {mark:?} is late");
        simulation.world.report.acknowledged += 1;
    }
}

/// A cluster with random clients, whose only faults are short pauses.
pub(super) fn cluster(seed: u64, options: &Options) -> Simulation {
    let without = Kind::ALL.into_iter().map(|(kind, _)| kind).filter(|kind| *kind != Kind::Endings).collect();
    Simulation::new(seed, Options { nodes: [3, 3, 4, 5][seed as usize % 4], without, ..options.clone() })
}

pub(super) fn clients_stay(simulation: &mut Simulation) {
    simulation.checks.survival = Some(Survival::default());
    let will = Will {
        mark: Mark { publisher: IGNORED, topic: 0, seq: 0, once: false },
        qos: QoS::AtLeastOnce,
        delay: Duration::ZERO,
    };
    for node in 0..simulation.nodes.len() {
        for (is_persistent, will) in [(false, None), (false, Some(will)), (true, None), (true, Some(will))] {
            let conn =
                simulation.log_in(node, Login { is_persistent, will, ..persistent(simulation.conns.len() as u64) });
            simulation.send_to_server(conn, ToServer::Subscribe(QUIET));
        }
    }
    simulation.run_for(SECOND);
    simulation.run();
}
