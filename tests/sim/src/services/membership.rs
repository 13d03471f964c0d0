//! Drives the membership of each node, and passes its view to the shards.

use super::cluster::{Event, Simulation};
use super::node;
use bifro_broker::Command;
use bifro_core::pause::Reading;
use bifro_core::time::earlier;
use bifro_swim::{Effect, Message as Membership};
use std::time::Duration;

impl Simulation {
    pub(super) fn handle_swim_timeout(&mut self, node: usize, boot: u64) {
        let now = self.world.queue.now();
        let (paused_until, clock) = (self.nodes[node].paused_until(None), self.nodes[node].now(now));
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.boot == boot) else { return };
        if process.swim_at != Some(now) {
            return;
        }
        process.swim_at = None;
        if paused_until > now {
            // After a pause, handle queued messages before timeouts, so that their senders are not suspected.
            let at = paused_until + Duration::from_micros(1);
            process.swim_at = Some(at);
            return self.world.queue.at(at, Event::Membership { node, boot });
        }
        process.swim.handle_timeout(clock);
        if process.monitor.next_timeout() <= clock {
            process.monitor.handle_timeout(clock, process.vitals());
        }
        self.follow_membership(node);
    }

    pub(super) fn handle_gossip(&mut self, to: usize, message: Box<Membership>) {
        let now = self.world.queue.now();
        let paused_until = self.nodes[to].paused_until(None);
        if paused_until > now {
            return self.world.queue.at(paused_until, Event::Gossip { to, message });
        }
        let clock = self.nodes[to].now(now);
        if let Some(process) = &mut self.nodes[to].process {
            process.swim.handle_message(*message, clock);
            self.follow_membership(to);
        }
    }

    /// Executes the effects of a node's membership protocol.
    pub(super) fn follow_membership(&mut self, node: usize) {
        let now = self.world.queue.now();
        let reading @ Reading { now: clock, .. } = self.nodes[node].reading(now);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.announce_level(self.world.link_version, &self.genesis.founders);
        process.swim.validate();
        if let Some(pause) = process.pauses.check(reading) {
            process.monitor.handle_pause(clock, pause);
        }
        let mut sent = Vec::new();
        while let Some(effect) = process.swim.poll_effect() {
            match effect {
                Effect::Send { address, message } => sent.push((node::at(address), message)),
                Effect::Event(event) => {
                    self.world.narrate(|| format!("n{node} hears {event:?}"));
                    process.monitor.set_members(clock, process.swim.members());
                    assert_ne!(event, bifro_swim::Event::Superseded, "no node has two processes at a time");
                }
                other => panic!("nobody sends admin commands: {other:?}"),
            }
        }
        let (nodes, peers, boot) =
            (process.nodes(clock, self.world.options.has_zones()), process.swim.peers(), process.boot);
        let records = process.swim.records();
        if nodes.is_some() {
            self.world.narrate(|| format!("n{node} has {:?}", process.monitor.verdicts()));
        }
        let next = earlier(process.swim.next_timeout(), Some(process.monitor.next_timeout()));
        let next = next.map(|at| self.nodes[node].clock.when(at).max(now + Duration::from_micros(100)));
        (self.nodes[node].peers, self.nodes[node].records) = (peers, records);
        self.execute_health_effects(node);
        for (to, message) in sent {
            self.send_membership(node, to, message);
        }
        let Some(process) = &mut self.nodes[node].process else { return };
        if let Some(at) = next.filter(|at| process.swim_at.is_none_or(|before| *at < before)) {
            process.swim_at = Some(at);
            self.world.queue.at(at, Event::Membership { node, boot });
        }
        if let Some(nodes) = nodes {
            for shard in &mut process.shards {
                shard.inputs.commands.push_back(Command::Nodes(nodes.clone()));
            }
            (0..self.nodes[node].shards).for_each(|shard| self.wake(node, shard));
        }
    }

    fn send_membership(&mut self, from: usize, to: usize, message: Membership) {
        let now = self.world.queue.now();
        self.world.report.gossip += 1;
        // Bulk messages use a stream, which retransmits, so only a cut loses them.
        if !(message.is_bulk() || self.passes(from, None) && self.passes(to, None)) {
            return;
        }
        let weather = &self.world.weather.network;
        let weather = if message.is_bulk() {
            crate::options::Weather { loss: 0, duplicates: 0, ..weather.clone() }
        } else {
            weather.clone()
        };
        for at in self.world.network.deliveries(now, from, to, &weather).into_iter().flatten() {
            let message = Box::new(message.clone());
            self.world.queue.at(at, Event::Gossip { to, message });
        }
    }
}
