//! Nodes stop and start in turn. Meanwhile clients of the first node connect, subscribe and publish, and hardly wait.

use super::cluster::Simulation;
use super::messages::{ConnId, EVERYTHING, Login, ToClient, ToServer};
use super::scripts::{Channel, STABILISATION, Sender, persistent};
use super::shard::Shard;
use crate::queue::Moment;
use bifro_broker::Command;
use bifro_core::admin::Reply;
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::ranges::RangeCommand;
use bifro_core::timing::TRANSFER_HOLD_MAX;
use std::time::Duration;

/// The longest wait for an answer. It is less than users are promised, because computing takes no virtual time.
const WAIT_MAX: Duration = Duration::from_millis(300);
const STEP: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);

/// The most ranges in one wave of a stop, if each of three shards rounds its share up.
const WAVE_MAX: usize = 18;

struct Clients<'a> {
    simulation: &'a mut Simulation,
    /// Each of its messages needs many ranges.
    sender: [Sender; 1],
    /// Clients that wait for their SUBACK, and since when.
    newcomers: Vec<(ConnId, Moment)>,
}

pub(super) fn nobody_waits(simulation: &mut Simulation) {
    // A process leaves in order only while an episode lasts.
    simulation.heals_at = Moment(u64::MAX);
    simulation.world.weather.sync = Duration::from_millis(10);
    let channel = Channel::of("c");
    (0..12).for_each(|number| _ = simulation.subscribe(0, persistent(number), channel));
    let sender = [simulation.sender(0, channel)];
    simulation.run_for(SECOND);
    let mut clients = Clients { simulation, sender, newcomers: Vec::new() };
    for (node, other) in [(1, 2), (2, 1)] {
        clients.stop(node);
        // The node is absent, and still a member.
        clients.move_leaders(0, other);
        clients.run_for(SECOND);
        clients.simulation.start(node);
        clients.run_for(4 * SECOND);
    }
    if clients.simulation.nodes.len() > 3 {
        clients.drain_and_refill(3);
    }
    if clients.simulation.world.settings.ranges == 1 {
        clients.cut_a_holder_off();
    }
    let Clients { simulation, sender: [Sender { conn, sent, .. }], .. } = clients;
    simulation.run_for(SECOND);
    for (mark, sent_at) in sent {
        let waited = simulation.acknowledged_at(conn, mark).map(|at| at.since(sent_at));
        assert!(waited.is_some_and(|waited| waited <= WAIT_MAX), "the PUBLISH at {sent_at} has waited {waited:?}");
        simulation.world.report.acknowledged += 1;
    }
}

fn shards(simulation: &Simulation, node: usize) -> impl Iterator<Item = &Shard> {
    simulation.nodes[node].process.iter().flat_map(|process| &process.shards)
}

impl Clients<'_> {
    fn drain_and_refill(&mut self, node: usize) {
        self.simulation.set_draining(node, true);
        self.run_for(2 * STABILISATION);
        self.stop(node);
        self.simulation.start(node);
        self.simulation.set_draining(node, false);
        self.run_for(2 * STABILISATION);
    }

    /// The wait that must remain. Node 2 is cut off between two leaders, so only the first knows of its lease.
    fn cut_a_holder_off(&mut self) {
        [1, 2].into_iter().for_each(|from| self.move_leaders(from, 0));
        let conn = self.simulation.log_in(0, persistent(0));
        self.simulation.run_for(2 * SECOND);
        self.move_leaders(0, 1);
        let (deadline, simulation) = (self.simulation.now() + STABILISATION, &mut *self.simulation);
        while shards(simulation, 0).any(|shard| shard.metrics.ranges_led.read() > 0) {
            assert!(simulation.now() < deadline, "the range does not move");
            simulation.run_for(Duration::from_micros(1));
        }
        for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
            simulation.world.network.cut(from, to, deadline);
        }
        simulation.send_to_server(conn, ToServer::Subscribe(EVERYTHING));
        while simulation.heard_at(conn, |packet| matches!(packet, ToClient::Subscribed(_, true))).is_none() {
            assert!(simulation.now() < deadline, "no SUBACK comes");
            simulation.run_for(STEP);
        }
        let has_lease = shards(simulation, 2).any(|shard| shard.broker.services().cluster().are_ranges_known);
        assert!(!has_lease, "SUBACK has come while a node without the route has a lease");
        simulation.run_for(TRANSFER_HOLD_MAX);
        assert!(shards(simulation, 2).all(|shard| shard.metrics.transfer_holds_expired.read() == 1));
    }

    fn stop(&mut self, node: usize) {
        let deadline = self.simulation.now() + STABILISATION;
        self.command(node, || Command::Drain { within: 5 * STABILISATION });
        // A wave is shorter than a step.
        for _ in 0..50 {
            self.simulation.run_for(STEP / 50);
            let held = shards(self.simulation, 0).map(|shard| shard.broker.services().cluster().transfers.len()).max();
            assert!(held <= Some(WAVE_MAX), "{held:?} ranges are in transfer at once");
        }
        while shards(self.simulation, node).any(|shard| !shard.has_stopped) {
            assert!(self.simulation.now() < deadline, "n{node} does not stop");
            self.run_for(STEP);
        }
        self.run_for(6 * STEP);
        self.simulation.kill(node);
    }

    fn move_leaders(&mut self, from: usize, to: usize) {
        for range in 0..6 {
            let command =
                RangeCommand::Lead(RangeId::of(RangeKind::Inbox, RangeIdx(range)), self.simulation.nodes[to].id);
            self.command(from, || Command::Ranges { command, reply: Reply::new(drop) });
        }
    }

    fn command(&mut self, node: usize, command: impl Fn() -> Command) {
        for shard in self.simulation.nodes[node].process.iter_mut().flat_map(|process| &mut process.shards) {
            shard.inputs.commands.push_back(command());
        }
        (0..self.simulation.nodes[node].shards).for_each(|shard| self.simulation.wake(node, shard));
    }

    fn run_for(&mut self, time: Duration) {
        let Self { simulation, sender, newcomers } = self;
        for _ in 0..time.as_millis() / STEP.as_millis() {
            let now = simulation.now();
            for login in [persistent(now.0), Login::transient(ConnId(now.0))] {
                newcomers.push((simulation.subscribe(0, login, Channel::of("a/1")), now));
            }
            simulation.publish_for(sender, STEP);
            newcomers.retain(|&(conn, since)| {
                let answered_at = simulation.heard_at(conn, |packet| matches!(packet, ToClient::Subscribed(_, true)));
                let waited = answered_at.unwrap_or(simulation.now()).since(since);
                assert!(waited <= WAIT_MAX, "{conn:?} came at {since}, and has only {:?}", simulation.heard.get(&conn));
                answered_at.inspect(|_| simulation.send_to_server(conn, ToServer::Disconnect)).is_none()
            });
            assert!(shards(simulation, 0).all(|shard| shard.metrics.transfer_holds_expired.read() == 0));
        }
    }
}
