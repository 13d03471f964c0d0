//! Drives the [`Monitor`](bifro_health::Monitor), and logs its verdicts.

use super::Agent;
use crate::view::View;
use bifro_core::nodes::State;
use bifro_core::time::Instant;
use bifro_health::{Cause, Effect, Verdict};
use bifro_swim::Health;

impl Agent {
    pub(super) fn check_health(&mut self, now: Instant) {
        if let Some(pause) = self.pauses.check(self.clock.read()) {
            self.monitor.handle_pause(now, pause);
        }
        if self.monitor.next_timeout() <= now {
            self.monitor.handle_timeout(now, (self.vitals)());
        }
        // An announcement would revoke a departure.
        if self.leaves_by.is_none() {
            self.swim.set_health(if self.monitor.has_own_fault() { Health::Impaired } else { Health::Well });
        }
    }

    pub(super) fn execute_health_effects(&mut self) {
        while let Some(effect) = self.monitor.poll_effect() {
            match effect {
                Effect::Probe(node, sent_at) => self.links.socket().probe(&node, sent_at),
                Effect::ProbeLinks(node, links, sent_at) => self.shard_ports.probe(&node, links, sent_at),
                Effect::ReportFullNetwork(to) => self.links.report_full_network(to.address, self.swim.me().nonce),
                Effect::Send(address, message) => self.links.send_health(address, &message),
            }
        }
    }

    /// Logs and counts the verdicts that differ from those of the published view.
    pub(super) fn report_verdicts(&self, view: &View) {
        let before = self.view.get();
        let gist = |verdict: Verdict| (verdict.state, verdict.cause.map(Cause::name), verdict.has_recovered());
        for node in view.running() {
            let (old, new) = (before.verdicts.of(node.id), view.verdicts.of(node.id));
            // Witnesses drop their complaints about a node that leaves.
            if gist(old) == gist(new) || self.leaves_by.is_some() {
                continue;
            }
            self.metrics.shutouts.add((new.state == State::ShutOut && old.state != State::ShutOut).into());
            let is_this_node = node.id == view.me.id;
            match new.explain(node) {
                Some(sentence) if new.has_recovered() => tracing::info!(is_this_node, "{sentence}"),
                Some(sentence) if new.cause.is_some() => tracing::warn!(is_this_node, "{sentence}"),
                None if old.cause.is_some() => tracing::info!(is_this_node, "{} at {} is well", node.id, node.address),
                _ => {}
            }
        }
    }
}
