//! Carries the probes and messages of each node's health monitor.

use super::cluster::{Event, Simulation};
use super::node::{self, Process};
use bifro_core::metrics::ShardMetrics;
use bifro_health::{Effect, Message, Vitals};
use bifro_transport::links::Echo;

/// A datagram on its way.
#[derive(Clone, Debug)]
pub(crate) enum Datagram {
    Message(Box<Message>),
    Probe(Echo, Ports),
    Answer(Echo, Ports),
}

/// The shards that probe and that answer. Only a link probe comes from a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    prober: Option<u16>,
    probed: u16,
}

impl Process {
    pub(super) fn vitals(&self) -> Vitals {
        let any = |read: fn(&ShardMetrics) -> u64| self.shards.iter().any(|shard| read(&shard.metrics) > 0);
        Vitals {
            unsynced_nodes: self.shards.iter().map(|shard| shard.metrics.nodes_unheard.read()).max().unwrap_or(0),
            is_disk_stalled: any(|shard| shard.store_stalled.read()),
            has_fragile_ranges: any(|shard| shard.ranges_critical.read()),
            has_unled_ranges: any(|shard| shard.ranges_unled.read()),
            ..self.counters.clone()
        }
    }
}

impl Simulation {
    /// Whether a datagram gets through the port of a shard, or through the membership port.
    pub(super) fn passes(&mut self, node: usize, shard: Option<u16>) -> bool {
        let (now, node) = (self.now(), &self.nodes[node]);
        let is_closed = shard.is_some_and(|shard| node.closed_until[usize::from(shard)] > now);
        !is_closed && (node.lossy_until <= now || self.world.rng.below(100) >= node::LOSS_PERCENT)
    }

    pub(super) fn execute_health_effects(&mut self, from: usize) {
        while let Some(effect) = self.nodes[from].process.as_mut().and_then(|process| process.monitor.poll_effect()) {
            match effect {
                Effect::Send(to, message) => self.send_health(from, node::at(to), &Datagram::Message(message.into())),
                Effect::ReportFullNetwork(_) => unreachable!("the simulated vitals count no traffic"),
                Effect::ProbeLinks(to, links, sent_at) => {
                    let shards = self.nodes[from].closed_until.len() as u16;
                    for link in 0..links {
                        let ports = Ports { prober: Some(link % shards), probed: link % to.shards };
                        let probe = Datagram::Probe(Echo { nonce: to.nonce, sent_at, shard: link }, ports);
                        self.send_health(from, node::at(to.address), &probe);
                    }
                }
                Effect::Probe(to, sent_at) => {
                    for shard in 0..to.shards {
                        let probe = Datagram::Probe(
                            Echo { nonce: to.nonce, sent_at, shard },
                            Ports { prober: None, probed: shard },
                        );
                        self.send_health(from, node::at(to.address), &probe);
                    }
                }
            }
        }
    }

    fn send_health(&mut self, from: usize, to: usize, datagram: &Datagram) {
        if self.passes(from, None) && self.passes(to, datagram.shard()) {
            let now = self.now();
            for at in self.world.network.deliveries(now, from, to, &self.world.weather.network).into_iter().flatten() {
                self.world.queue.at(at, Event::Health { from, to, datagram: datagram.clone() });
            }
        }
    }

    pub(super) fn handle_health(&mut self, from: usize, to: usize, datagram: Datagram) {
        let (now, paused_until) = (self.now(), self.nodes[to].paused_until(datagram.shard()));
        if paused_until > now {
            return self.world.queue.at(paused_until, Event::HealthRead { from, to, datagram });
        }
        self.read_health(from, to, datagram);
    }

    /// A busy shard reads what has waited when its next turn begins, however long that turn takes.
    pub(super) fn read_health(&mut self, from: usize, to: usize, datagram: Datagram) {
        let clock = self.nodes[to].now(self.now());
        let Some(Process { monitor, boot, .. }) = &mut self.nodes[to].process else { return };
        let before = monitor.verdicts().clone();
        match datagram {
            Datagram::Message(message) => monitor.handle_message(clock, *message),
            Datagram::Answer(echo, Ports { prober: Some(_), .. }) => {
                monitor.handle_link_answer(clock, echo.nonce, echo.shard, echo.sent_at);
            }
            Datagram::Answer(echo, _) => monitor.handle_answer(clock, echo.nonce, echo.shard, echo.sent_at),
            Datagram::Probe(echo, ports) if echo.nonce == *boot => {
                return self.send_health(to, from, &Datagram::Answer(echo, ports));
            }
            Datagram::Probe(..) => {}
        }
        if *monitor.verdicts() == before { self.execute_health_effects(to) } else { self.follow_membership(to) }
    }
}

impl Datagram {
    /// The shard that receives it.
    const fn shard(&self) -> Option<u16> {
        match self {
            Self::Message(_) => None,
            Self::Probe(_, ports) => Some(ports.probed),
            Self::Answer(_, ports) => ports.prober,
        }
    }
}
