//! Fault injection: picks one of the kinds enabled for the episode. Every fault ends by itself, at the latest when the
//! episode heals.

use super::cable::Cable;
use super::cluster::{Event, Simulation};
use super::links::Place;
use super::options::{Kind, ZONES};
use crate::network::Cut;
use crate::options::{around, pick, within};
use crate::queue::Moment;
use bifro_broker::Command;
use std::time::Duration;

/// How long a process keeps running after it has begun to leave.
const LEAVE_DELAY: Duration = Duration::from_millis(500);

/// How long a process may take to close its connections and hand over its ranges.
const STOP_WITHIN: Duration = Duration::from_secs(3);

impl Simulation {
    /// Injects a fault and schedules the next.
    pub(super) fn fault(&mut self) {
        if !self.faulty {
            return;
        }
        if self.checks.survival.is_some() {
            return self.pause_briefly();
        }
        let delay = around(&mut self.world.rng, self.world.weather.pace);
        self.world.queue.after(delay, Event::Fault);
        let faults = [
            Kind::Crashes,
            Kind::Cuts,
            Kind::Flaps,
            Kind::Freezes,
            Kind::Stalls,
            Kind::Disks,
            Kind::Drains,
            Kind::Zones,
            Kind::Ports,
            Kind::Bandwidth,
            Kind::Syncs,
        ];
        let possible: Vec<Kind> = faults.into_iter().filter(|kind| self.world.weather.has(*kind)).collect();
        if possible.is_empty() {
            return;
        }
        match pick(&mut self.world.rng, &possible) {
            Kind::Crashes => self.bring_down(),
            Kind::Cuts => self.cut(&[800, 3_000, 9_000, 25_000]),
            Kind::Flaps => self.flap(),
            Kind::Freezes => self.freeze(),
            Kind::Stalls => self.stall(),
            Kind::Drains => self.drain(),
            Kind::Zones => self.lose_zone(),
            Kind::Ports => self.break_ports(),
            Kind::Bandwidth => self.narrow_cables(),
            Kind::Syncs => self.stall_syncs(),
            _ => self.slow_disk(),
        }
    }

    fn victim(&mut self) -> usize {
        self.world.rng.below(self.nodes.len() as u64) as usize
    }

    fn fault_end(&mut self, choices: &[u64]) -> Moment {
        let length = Duration::from_millis(pick(&mut self.world.rng, choices));
        (self.world.queue.now() + around(&mut self.world.rng, length)).min(self.heals_at)
    }

    fn cut(&mut self, lengths: &[u64]) {
        self.world.report.cuts += 1;
        let until = self.fault_end(lengths);
        let (node, other) = (self.victim(), self.victim());
        let cut = Cut::random(&mut self.world.rng, node, other);
        self.world.narrate(|| format!("{cut:?} until {until}"));
        self.world.network.cut_all(cut, until);
    }

    fn lose_zone(&mut self) {
        self.world.report.zones += 1;
        let zone = self.victim() % ZONES;
        let (inside, outside): (Vec<_>, Vec<_>) = (0..self.nodes.len()).partition(|node| node % ZONES == zone);
        if self.world.rng.below(2) == 0 {
            return inside.into_iter().for_each(|node| self.crash(node));
        }
        let until = self.fault_end(&[3_000, 9_000, 25_000]);
        self.world.narrate(|| format!("zone {zone} is cut off until {until}"));
        for (one, other) in inside.iter().flat_map(|&one| outside.iter().map(move |&other| (one, other))) {
            self.world.network.cut(one, other, until);
            self.world.network.cut(other, one, until);
        }
    }

    /// Schedules a series of cuts, each about a second long and a second apart.
    fn flap(&mut self) {
        self.world.report.flaps += 1;
        for round in 0..1 + self.world.rng.below(6) {
            let at = Duration::from_millis(round * 2_500) + within(&mut self.world.rng, Duration::from_secs(1));
            self.world.queue.after(at, Event::Flap);
        }
    }

    /// Injects one cut of a series.
    pub(super) fn flap_once(&mut self) {
        if self.faulty {
            self.cut(&[600, 1_500]);
        }
    }

    fn bring_down(&mut self) {
        let node = self.victim();
        match self.world.rng.below(12) {
            0 => (0..self.nodes.len()).for_each(|node| self.crash(node)),
            1..=2 => self.leave(node),
            3..=4 => self.stop(node),
            _ => self.crash(node),
        }
    }

    /// A process gets SIGTERM. It is killed if it takes too long.
    pub(super) fn stop(&mut self, node: usize) {
        let deadline = self.world.queue.now() + STOP_WITHIN;
        if deadline + LEAVE_DELAY >= self.heals_at {
            return self.crash(node);
        }
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.stop_by.is_none()) else {
            return;
        };
        process.stop_by = Some(deadline);
        for shard in &mut process.shards {
            shard.inputs.commands.push_back(Command::Drain { within: STOP_WITHIN });
        }
        self.world.narrate(|| format!("n{node} stops"));
        self.world.queue.at(deadline + LEAVE_DELAY, Event::End(node, process.boot));
        (0..self.nodes[node].shards).for_each(|shard| self.wake(node, shard));
    }

    /// A shard is drained. After the last one its process leaves the cluster.
    pub(super) fn shard_stopped(&mut self, place: Place) {
        let Some(process) = &self.nodes[place.node].process else { return };
        if process.stop_by > Some(self.world.queue.now()) {
            let open: Vec<_> = process.shards.iter().flat_map(|shard| shard.conns()).collect();
            assert!(open.is_empty(), "a shard of n{} stops early, while {open:?} are open", place.node);
        }
        if process.shards.iter().all(|shard| shard.has_stopped) {
            self.world.report.stops += 1;
            self.leave(place.node);
        }
    }

    /// A process announces that it leaves the cluster, then exits.
    fn leave(&mut self, node: usize) {
        if self.world.queue.now() + LEAVE_DELAY >= self.heals_at {
            return self.crash(node);
        }
        let Some(process) = &mut self.nodes[node].process else { return };
        process.swim.leave();
        let boot = process.boot;
        self.world.narrate(|| format!("n{node} leaves"));
        self.follow_membership(node);
        self.world.queue.after(LEAVE_DELAY, Event::End(node, boot));
    }

    pub(super) fn end_left(&mut self, node: usize, boot: u64) {
        if self.nodes[node].process.as_ref().is_some_and(|process| process.boot == boot) {
            self.crash(node);
        }
    }

    fn freeze(&mut self) {
        self.world.report.freezes += 1;
        let (until, node) = (self.fault_end(&[1_000, 3_000, 10_000]), self.victim());
        self.pause(node, until);
    }

    fn stall(&mut self) {
        self.world.report.stalls += 1;
        let (until, node) = (self.fault_end(&[1_000, 3_000, 9_000]), self.victim());
        let shard = self.world.rng.below(self.nodes[node].shards.into()) as usize;
        self.world.narrate(|| format!("shard {shard} of n{node} stands still until {until}"));
        self.nodes[node].stalled_until[shard] = until;
    }

    /// Starts or cancels the drain of a running node. Only a minority of nodes drains at a time.
    fn drain(&mut self) {
        let node = self.victim();
        let leaving = self.nodes.iter().filter(|node| node.is_draining).count();
        let is_draining = !self.nodes[node].is_draining && 2 * (leaving + 1) < self.nodes.len();
        if self.nodes[node].process.is_some() && is_draining != self.nodes[node].is_draining {
            self.world.report.drains += u64::from(is_draining);
            self.set_draining(node, is_draining);
        }
    }

    /// Starts or cancels a drain, as an operator would.
    pub(super) fn set_draining(&mut self, node: usize, is_draining: bool) {
        let of = &mut self.nodes[node];
        if std::mem::replace(&mut of.is_draining, is_draining) == is_draining {
            return;
        }
        self.conns.values_mut().filter(|conn| conn.place.node == node).for_each(|conn| conn.must_be_refused = false);
        self.world.narrate(|| format!("n{node} is to go: {is_draining}"));
        if let Some(process) = &mut of.process {
            process.swim.set_draining(is_draining);
        }
        self.follow_membership(node);
    }

    fn break_ports(&mut self) {
        self.world.report.port_faults += 1;
        let (until, node) = (self.fault_end(&[1_000, 4_000, 15_000]), self.victim());
        let shard = self.world.rng.below(u64::from(self.nodes[node].shards) + 1) as usize;
        if let Some(closed_until) = self.nodes[node].closed_until.get_mut(shard) {
            self.world.narrate(|| format!("the port of shard {shard} of n{node} is closed until {until}"));
            *closed_until = until;
        } else {
            self.world.narrate(|| format!("n{node} loses datagrams until {until}"));
            self.nodes[node].lossy_until = until;
        }
    }

    /// One node, or all.
    fn victims(&mut self) -> std::ops::Range<usize> {
        let node = self.victim();
        if self.world.rng.below(3) == 0 { 0..self.nodes.len() } else { node..node + 1 }
    }

    fn narrow_cables(&mut self) {
        self.world.report.narrow_cables += 1;
        let (until, nodes) = (self.fault_end(&[2_000, 6_000, 20_000]), self.victims());
        let bytes_per_s = pick(&mut self.world.rng, &[3_000, 20_000, 100_000]);
        self.world
            .narrate(|| format!("the cables of nodes {nodes:?} carry {bytes_per_s} bytes a second until {until}"));
        self.nodes[nodes].iter_mut().for_each(|node| node.cable = Cable::narrow(bytes_per_s, until));
    }

    fn stall_syncs(&mut self) {
        self.world.report.sync_stalls += 1;
        let (until, nodes) = (self.fault_end(&[500, 4_000, 8_000]), self.victims());
        self.world.narrate(|| format!("the syncs of nodes {nodes:?} stand still until {until}"));
        self.nodes[nodes].iter_mut().for_each(|node| node.unsynced_until = until);
    }

    fn slow_disk(&mut self) {
        self.world.report.disk_faults += 1;
        let (until, node) = (self.fault_end(&[1_000, 4_000, 10_000]), self.victim());
        self.nodes[node].slow_until = until;
    }
}
