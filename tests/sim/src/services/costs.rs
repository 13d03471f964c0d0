//! Measures what a healthy cluster sends: when idle, for a subscription, and when a node or a zone is killed.

use super::cluster::Simulation;
use super::messages::{Login, ToClient, ToServer};
use super::options::{FAULTY, LED_WITHIN, Options, Settings, ZONES};
use bifro_core::client::Version;
use bifro_core::timing::LEADERS_BALANCED_AFTER;
use std::time::Duration;

/// The default of a cluster.
const RANGES: u16 = 256;
/// Long enough for Raft groups to fall silent.
const CALM: Duration = Duration::from_secs(6);
/// The longest wait for replicas and leaders to stop moving.
const SETTLED_WITHIN: Duration = Duration::from_secs(600);
/// A multiple of all intervals of renewal.
const WINDOW: Duration = Duration::from_secs(2);
/// So many sessions subscribe within one [`WINDOW`], one after the other.
const SESSIONS: u32 = 100;
/// How often a condition is looked at.
const POLL: Duration = Duration::from_millis(50);

/// What nodes send each other. A message is what one turn has for one link and lane, or a datagram of membership.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Traffic {
    /// Messages.
    pub messages: f64,
    /// Bytes over links, without those of QUIC.
    pub bytes: f64,
}

impl Traffic {
    fn without(self, other: Self) -> Self {
        Self { messages: self.messages - other.messages, bytes: self.bytes - other.bytes }
    }

    fn times(self, factor: f64) -> Self {
        Self { messages: self.messages * factor, bytes: self.bytes * factor }
    }
}

/// The time from a kill until every survivor knows all leaders, and what one survivor sends meanwhile.
pub type Failover = (Duration, Traffic);

/// The costs of a cluster whose nodes have one shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Costs {
    /// What one node sends in a second.
    pub idle: Traffic,
    /// What all nodes together send in addition, for one subscription of a persistent session.
    pub subscription: Traffic,
    /// A node is killed.
    pub node: Failover,
    /// A third of the nodes is killed.
    pub zone: Failover,
}

/// Measures a cluster of so many nodes.
///
/// # Panics
/// If an invariant is violated.
pub fn measure(seed: u64, nodes: usize) -> Costs {
    let settings = Settings { shards_max: 1, ..Settings::without_clients(seed, RANGES) };
    let mut simulation = Simulation::with_settings(seed, Options::new(nodes, 1), settings);
    simulation.run_for(FAULTY / 2);
    simulation.settle();
    let idle = simulation.sent_during(|simulation| simulation.run_for(WINDOW));
    let idle = idle.times(1.0 / WINDOW.as_secs_f64() / nodes as f64);
    let subscription = simulation.subscribe_in_turn();
    simulation.run_for(CALM);
    let node = simulation.fail_over(&[1]);
    simulation.start(1);
    simulation.run_for(CALM);
    let zone = simulation.fail_over(&(2..nodes).step_by(ZONES).collect::<Vec<_>>());
    Costs { idle, subscription, node, zone }
}

impl Simulation {
    /// Runs until replicas and leaders have stopped moving.
    fn settle(&mut self) {
        self.run_for(LEADERS_BALANCED_AFTER);
        let leaderships = |this: &Self| this.shards().map(|shard| shard.metrics.ranges_led.read()).collect::<Vec<_>>();
        let begin = self.now();
        loop {
            assert!(self.now().since(begin) < SETTLED_WITHIN, "replicas or leaders do not stop moving");
            let before = leaderships(self);
            self.run_for(CALM);
            if before == leaderships(self) && self.shards().all(|shard| shard.metrics.ranges_moving.read() == 0) {
                return;
            }
        }
    }

    fn sent_during(&mut self, run: impl FnOnce(&mut Self)) -> Traffic {
        let sent = |this: &Self| {
            let report = &this.world.report;
            Traffic { messages: (report.batches + report.gossip) as f64, bytes: report.link_bytes as f64 }
        };
        let before = sent(self);
        run(self);
        sent(self).without(before)
    }

    fn subscribe_in_turn(&mut self) -> Traffic {
        let login = |n| Login::persistent(format!("session {n}"), Version::V5);
        let conns: Vec<_> = (0..SESSIONS).map(|n| self.log_in(n as usize % self.nodes.len(), login(n))).collect();
        self.run_for(WINDOW / 4);
        // The sessions have woken their Raft groups, so both windows have their heartbeats.
        let idle = self.sent_during(|this| this.run_for(WINDOW));
        let busy = self.sent_during(|this| {
            let begin = this.now();
            for (&conn, nth) in conns.iter().zip(1..) {
                this.send_to_server(conn, ToServer::Subscribe(0));
                // Each run ends a little late, and that must not add up.
                this.run_for((WINDOW * nth / SESSIONS).saturating_sub(this.now().since(begin)));
            }
        });
        self.run_for(POLL);
        let is_granted = |packet: &ToClient| matches!(packet, ToClient::Subscribed(_, true));
        assert!(conns.iter().all(|&conn| self.heard_at(conn, is_granted).is_some()), "a SUBACK is late");
        busy.without(idle).times(1.0 / f64::from(SESSIONS))
    }

    fn fail_over(&mut self, victims: &[usize]) -> Failover {
        let begin = self.now();
        victims.iter().for_each(|&node| self.kill(node));
        let sent = self.sent_during(|this| {
            while let Some(lacking) = this.lacking_leaders() {
                assert!(this.now().since(begin) < LED_WITHIN, "{lacking}");
                this.run_for(POLL);
            }
        });
        (self.now().since(begin), sent.times(1.0 / (self.nodes.len() - victims.len()) as f64))
    }
}
