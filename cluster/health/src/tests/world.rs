//! Monitors in virtual time, with modelled shards, disks and ports.

use crate::{Config, Effect, Message, Monitor, Verdict, Vitals};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::nodes::State;
use bifro_core::pause::Pause;
use bifro_core::rng::Prng;
use bifro_core::roles::{Duties, Roles};
use bifro_core::time::Instant;
use bifro_swim::{Announcement, Health, Incarnation, Member, Status};
use core::net::SocketAddr;
use core::time::Duration;

const SHARDS: u16 = 4;
const STEP: Duration = Duration::from_millis(2);

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) stuck_shard: Option<u16>,
    pub(super) closed_port: Option<u16>,
    pub(super) cannot_send: bool,
    pub(super) has_broken_links: bool,
    pub(super) cut_from: Option<usize>,
    pub(super) loss_percent: u64,
    /// Each answer takes the distance, and up to the delay.
    pub(super) distance_ms: u64,
    pub(super) delay_ms: u64,
    /// All its datagrams wait so long, in both directions.
    pub(super) queue_ms: u64,
    pub(super) is_busy: bool,
    pub(super) sync_ms: u64,
    pub(super) is_throttled: bool,
}

pub(super) struct Node {
    pub(super) member: Member,
    pub(super) faults: Faults,
    pub(super) vitals: Vitals,
    pub(super) monitor: Monitor,
}

enum Datagram {
    Message(Message),
    FullNetwork(u64),
    Answer(u64, u16, Instant),
    LinkAnswer(u64, u16, Instant),
}

pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    pub(super) datagrams: u64,
    now: Instant,
    rng: Prng,
    in_flight: BTreeMap<(Instant, u64), (usize, Datagram)>,
}

impl World {
    /// Nodes that have started together, and have all joined.
    pub(super) fn new(nodes: usize) -> Self {
        let mut world = Self::of(&alloc::vec![Faults::default(); nodes]);
        world.run(1.0);
        assert_eq!(world.sick(), []);
        world.run(7.0);
        world
    }

    pub(super) fn of(nodes: &[Faults]) -> Self {
        let (now, rng) = (Instant::from_micros(1 << 50), Prng::new(nodes.len() as u64));
        let mut world = Self { nodes: Vec::new(), datagrams: 0, now, rng, in_flight: BTreeMap::new() };
        nodes.iter().for_each(|&faults| world.add(faults));
        world
    }

    pub(super) fn add(&mut self, faults: Faults) {
        self.add_with(faults, Roles::ALL);
    }

    pub(super) fn add_with(&mut self, faults: Faults, roles: Roles) {
        let index = self.nodes.len() as u8;
        let announcement = Announcement {
            id: NodeId(index.into()),
            incarnation: Incarnation::default(),
            nonce: self.rng.next_u64(),
            address: ([10, 0, 0, index], 7946).into(),
            shards: SHARDS,
            health: Health::Well,
            duties: Duties::new(roles, false),
        };
        let config = Config::new(&bifro_swim::Config::default(), false);
        let monitor = Monitor::new(config, announcement.clone(), Prng::new(announcement.nonce), self.now);
        let member = Member { announcement, status: Status::Alive, since: self.now, evicted: false };
        let vitals = Vitals { turns: alloc::vec![0; SHARDS.into()], ..Vitals::default() };
        self.nodes.push(Node { member, faults, vitals, monitor });
        self.set_status(index.into(), Status::Alive);
    }

    /// All learn of it at once. A dead node is frozen.
    pub(super) fn set_status(&mut self, node: usize, status: Status) {
        self.nodes[node].member.status = status;
        let members: Vec<_> = self.nodes.iter().map(|node| node.member.clone()).collect();
        for Node { member, monitor, .. } in &mut self.nodes {
            monitor.set_members(self.now, members.iter().filter(|other| *other != member));
        }
    }

    pub(super) fn notice_pause(&mut self, node: usize) {
        let length = Duration::from_secs(2);
        self.nodes[node]
            .monitor
            .handle_pause(self.now, Pause { ended_at: self.now, at_least: length, at_most: length, is_hidden: false });
    }

    /// What the first node thinks of a node.
    pub(super) fn verdict(&self, node: usize) -> Verdict {
        self.nodes[0].monitor.verdicts().of(NodeId(node as u64))
    }

    /// The nodes that are not well. All running nodes must agree.
    pub(super) fn sick(&self) -> Vec<(u64, State)> {
        let running = self.nodes.iter().filter(|node| node.member.status.is_present());
        let sick = |node: &Node| node.monitor.verdicts().0.iter().map(|(id, verdict)| (id.0, verdict.state)).collect();
        let mut views: Vec<Vec<_>> = running.map(sick).collect();
        views.dedup();
        assert_eq!(views.len(), 1, "{views:?}");
        views.remove(0)
    }

    pub(super) fn run(&mut self, seconds: f64) {
        self.run_until(seconds, |_| false);
    }

    /// Returns the seconds after which the condition holds, or `None` if it never does.
    pub(super) fn run_until(&mut self, seconds: f64, is_done: impl Fn(&Self) -> bool) -> Option<f64> {
        let start = self.now;
        while !is_done(self) {
            if self.now.since(start).as_secs_f64() >= seconds {
                return None;
            }
            self.step();
        }
        Some(self.now.since(start).as_secs_f64())
    }

    fn step(&mut self) {
        self.now = self.now + STEP;
        while let Some(entry) = self.in_flight.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                (to, Datagram::Message(message)) => self.nodes[to].monitor.handle_message(self.now, message),
                (to, Datagram::FullNetwork(of)) => self.nodes[to].monitor.handle_full_network(self.now, of),
                (to, Datagram::Answer(of, shard, at)) => self.nodes[to].monitor.handle_answer(self.now, of, shard, at),
                (to, Datagram::LinkAnswer(of, link, at)) => {
                    self.nodes[to].monitor.handle_link_answer(self.now, of, link, at);
                }
            }
        }
        for index in 0..self.nodes.len() {
            let Node { member, faults, vitals, monitor } = &mut self.nodes[index];
            if member.status.is_present() && monitor.next_timeout() <= self.now {
                for (shard, turns) in (0..).zip(&mut vitals.turns) {
                    *turns += u64::from(faults.stuck_shard != Some(shard));
                }
                vitals.pauses += u64::from(faults.is_throttled);
                vitals.syncs += 1;
                vitals.traffic_bytes += u64::from(faults.is_busy) << 20;
                vitals.sync_time += Duration::from_millis(faults.sync_ms);
                monitor.handle_timeout(self.now, vitals.clone());
            }
            while let Some(effect) = self.nodes[index].monitor.poll_effect() {
                self.execute(index, effect);
            }
        }
    }

    fn execute(&mut self, from: usize, effect: Effect) {
        match effect {
            Effect::Send(address, message) => self.send(from, self.at(address), 0, Datagram::Message(message)),
            Effect::ReportFullNetwork(to) => {
                self.send(
                    from,
                    self.at(to.address),
                    0,
                    Datagram::FullNetwork(self.nodes[from].member.announcement.nonce),
                );
            }
            Effect::ProbeLinks(node, links, at) => {
                let to = self.at(node.address);
                for link in 0..links {
                    let fails =
                        |it: Faults| it.has_broken_links || [it.stuck_shard, it.closed_port].contains(&Some(link));
                    if !fails(self.nodes[from].faults) && !fails(self.nodes[to].faults) && self.passes(from, to) {
                        self.send(to, from, 0, Datagram::LinkAnswer(node.nonce, link, at));
                    }
                }
            }
            Effect::Probe(node, at) => {
                let to = self.at(node.address);
                let Faults { stuck_shard, closed_port, distance_ms, delay_ms, .. } = self.nodes[to].faults;
                for shard in (0..SHARDS).filter(|&shard| ![stuck_shard, closed_port].contains(&Some(shard))) {
                    if self.passes(from, to) && !self.nodes[from].faults.cannot_send {
                        let ms = distance_ms + self.rng.below(delay_ms + 1);
                        self.send(to, from, ms, Datagram::Answer(node.nonce, shard, at));
                    }
                }
            }
        }
    }

    fn at(&self, address: SocketAddr) -> usize {
        self.nodes.iter().position(|node| node.member.announcement.address == address).expect("a node")
    }

    fn passes(&mut self, from: usize, to: usize) -> bool {
        self.datagrams += 1;
        [(from, to), (to, from)].into_iter().all(|(end, other)| {
            let Node { member, faults, .. } = &self.nodes[end];
            member.status.is_present() && faults.cut_from != Some(other) && self.rng.below(100) >= faults.loss_percent
        })
    }

    fn send(&mut self, from: usize, to: usize, ms: u64, datagram: Datagram) {
        if self.passes(from, to) {
            let ms = ms + self.nodes[from].faults.queue_ms + self.nodes[to].faults.queue_ms;
            self.in_flight.insert((self.now + Duration::from_millis(ms), self.datagrams), (to, datagram));
        }
    }
}
