//! Liveness after healing: all nodes see each other alive, every range has one leader known to all, every publish is
//! answered and delivered, the queue has drained, and all nodes have the same retained messages.

use super::super::cluster::Simulation;
use super::super::messages::{Mark, RETAINED_FROM, TOPICS};
use super::super::node::Process;
use super::super::options::{COLLECTED_WITHIN, DRAINED_WITHIN, LED_WITHIN, MEMBERS_WITHIN, PUBLISH_DEADLINE};
use super::super::publisher::Publisher;
use super::super::shard::Shard;
use crate::queue::Moment;
use bifro_core::nodes::State;
use bifro_health::limits::PROBATION_MAX;
use bifro_swim::Status;
use std::collections::BTreeSet;

/// The liveness conditions met since the episode healed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    members: bool,
    /// When a check last found a node on probation. Its return is the end of the fault.
    probation_at: Moment,
    led: bool,
    /// When a check first found that all ranges have leaders.
    pub(crate) led_since: Option<Moment>,
    drained: bool,
    /// All conditions are met.
    pub(crate) all: bool,
}

impl Simulation {
    /// Checks the remaining conditions. Panics if one has missed its deadline.
    pub(crate) fn check_liveness(&mut self, healed: Moment) {
        let is_shut_out =
            |(at, process): (usize, &Process)| process.monitor.verdicts().of(self.nodes[at].id).state == State::ShutOut;
        if self.processes().any(is_shut_out) {
            assert!(self.now().since(healed) < MEMBERS_WITHIN + PROBATION_MAX, "a healthy node stays shut out");
            self.seen = Seen { probation_at: self.now(), ..Seen::default() };
            return;
        }
        let since = self.now().since(healed.max(self.seen.probation_at));
        let mut seen = self.seen;
        if !seen.members {
            let lacking = self.lacking_members();
            seen.members = lacking.is_none();
            assert!(seen.members || since < MEMBERS_WITHIN, "{} after {MEMBERS_WITHIN:?}", lacking.unwrap_or_default());
        }
        if seen.members && !seen.led {
            let lacking = self.lacking_leaders();
            seen.led = lacking.is_none();
            if seen.led {
                seen.led_since = Some(self.now());
            }
            if !seen.led && since >= LED_WITHIN {
                self.describe_shards();
            }
            assert!(seen.led || since < LED_WITHIN, "{} after {LED_WITHIN:?}", lacking.unwrap_or_default());
        }
        // MQTT 3 cannot be told of a refusal. Its client is closed at the deadline and resends its whole window, of
        // which a small queue may take only one message.
        let has_mqtt3 = self.publishers.iter().any(Publisher::speaks_mqtt3);
        let rounds = if self.queues.may_refuse() && has_mqtt3 { self.world.settings.window } else { 0 };
        let within = DRAINED_WITHIN + PUBLISH_DEADLINE * rounds as u32;
        if seen.led && !self.clients_begin && !seen.drained {
            seen.drained = self.is_drained();
            assert!(seen.drained || since < within, "{} after {within:?}", self.what_is_left());
        } else if seen.drained && !seen.all {
            let differing = self.compare_retained();
            let orphans = self.orphaned_blobs();
            seen.all = differing.is_none() && orphans.is_none();
            assert!(differing.is_none() || since < within, "{} after {within:?}", differing.unwrap_or_default());
            assert!(seen.all || since < within + COLLECTED_WITHIN, "{}", orphans.unwrap_or_default());
        }
        if seen.drained && !seen.all {
            self.read_retained();
        }
        self.seen = seen;
    }

    fn processes(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(at, node)| Some((at, node.process.as_ref()?)))
    }

    /// When all is delivered, only retained messages need blobs.
    fn orphaned_blobs(&self) -> Option<String> {
        let mut files = self.nodes.iter().map(|node| node.disk.blobs()).enumerate();
        files
            .find(|(_, files)| files.len() > TOPICS.len() - RETAINED_FROM)
            .map(|(at, files)| format!("n{at} keeps the blobs {files:?}"))
    }

    fn lacking_members(&self) -> Option<String> {
        for (at, process) in self.processes() {
            for (other, node) in self.nodes.iter().enumerate().filter(|(other, _)| *other != at) {
                let boot = node.process.as_ref().map(|process| process.boot);
                let member = process.swim.member(node.id);
                let knows = |member: &&bifro_swim::Member| {
                    member.status == Status::Alive && Some(member.announcement.nonce) == boot
                };
                if member.filter(knows).is_none() {
                    return Some(format!("n{at} does not know that n{other} lives: it has {member:?}"));
                }
            }
        }
        None
    }

    pub(crate) fn lacking_leaders(&self) -> Option<String> {
        let mut led = 0;
        for (at, process) in self.processes() {
            for (index, shard) in process.shards.iter().enumerate() {
                let cluster = shard.broker.services().cluster();
                if !cluster.are_ranges_led || !cluster.are_ranges_known {
                    return Some(format!(
                        "shard {index} of n{at} misses announcements or routes: {}",
                        shard.broker.services().describe()
                    ));
                }
                let unsynced = cluster.unsynced;
                if !unsynced.is_empty() {
                    let standing = shard.broker.services().describe();
                    return Some(format!("shard {index} of n{at} is not synced with {unsynced:?}: {standing}"));
                }
            }
            led += process.shards.iter().map(|shard| shard.metrics.ranges_led.read()).sum::<u64>();
        }
        let ranges = u64::from(self.world.settings.ranges);
        (led != ranges).then(|| format!("{led} leaders for {ranges} ranges"))
    }

    fn describe_shards(&self) {
        for (at, process) in self.processes() {
            for (index, shard) in process.shards.iter().enumerate() {
                self.world.narrate(|| format!("shard {index} of n{at}: {}", shard.broker.services().describe()));
            }
        }
    }

    fn queued(&self) -> u64 {
        self.shards().map(|shard| shard.metrics.inbox_messages.read() + shard.metrics.delayed_messages.read()).sum()
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.processes().flat_map(|(_, process)| &process.shards)
    }

    /// Describes state that the brokers still hold although the clients are idle.
    fn leftover(&self) -> Option<String> {
        let mut clients = BTreeSet::new();
        let is_second = |conn: &_| {
            let client = self.conns[conn].client;
            client != crate::services::connections::ClientKey::Script && !clients.insert(client)
        };
        if let Some(conn) = self.shards().flat_map(Shard::conns).find(is_second) {
            return Some(format!("{:?} has two connections, one is {conn:?}", self.conns[&conn].client));
        }
        self.shards().any(|shard| !shard.broker.is_idle()).then(|| "a publish is still under way".into())
    }

    fn is_drained(&self) -> bool {
        let answered = self.publishers.iter().all(Publisher::is_idle);
        let live = self.subscribers.iter().all(super::super::subscriber::Subscriber::is_live);
        answered
            && live
            && self.checks.delivery.is_all_received()
            && self.checks.delivery.missed_by_listener().is_none()
            && self.queued() == 0
            && self.leftover().is_none()
            && self.left_in_queue().is_none()
            && self.left_of_endings().is_none()
    }

    fn what_is_left(&self) -> String {
        self.checks.delivery.check_all_received();
        if let Some(left) = self.left_in_queue().or_else(|| self.left_of_endings()) {
            return left;
        }
        let unanswered: Vec<Mark> = self.publishers.iter().flat_map(|publisher| publisher.waits_for()).collect();
        let away = self.subscribers.iter().filter(|subscriber| !subscriber.is_live()).count();
        self.describe_shards();
        let (leftover, missed, queued) = (self.leftover(), self.checks.delivery.missed_by_listener(), self.queued());
        format!(
            "{unanswered:?} not answered, {away} subscribers away, {queued} messages queued, listeners miss {missed:?}, left over: {leftover:?}"
        )
    }
}
