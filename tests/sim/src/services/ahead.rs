//! A scripted scenario for messages that go ahead of the disk. All nodes are killed at the moment of a PUBACK, which a
//! random run hardly ever does.

use super::cluster::Simulation;
use super::messages::{ConnId, FILTERS, Login, Mark, TOPICS, ToServer, Will};
use super::order::index;
use super::scripts::{IGNORED, STABILISATION};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use std::time::Duration;

/// Long enough for a message to be written and consumed.
const PAUSE: Duration = Duration::from_millis(10);
const SETTLING: Duration = Duration::from_secs(1);

/// A session and a publisher of its topic.
struct Pair {
    session: ConnId,
    sender: ConnId,
}

pub(super) fn acknowledged_messages_outlive_a_kill(simulation: &mut Simulation) {
    let pair = simulation.pair();
    (0..20).for_each(|_| simulation.publish_and_pause(&pair));
    let spared = simulation.world.report.spared;
    assert!(spared > 0, "every message for a prompt client is written");
    if simulation.nodes.len() > 1 {
        // The range goes quiet, and its leader lease ends.
        simulation.run_for(2 * STABILISATION);
        simulation.publish_and_pause(&pair);
        assert_eq!(simulation.world.report.spared, spared, "a leader without its leader lease answers without a write");
    }

    for publisher in [0, IGNORED] {
        // The first message of a connection is written. The next one is not, if the client acknowledges it.
        let pair = simulation.pair();
        simulation.publish_and_pause(&pair);
        simulation.slow_down_disks();
        let last = simulation.publish_as(&pair, publisher, false);
        simulation.kill_all_when(|simulation| simulation.acknowledged_at(pair.sender, last).is_some());
        let again = simulation.pair().session;
        match simulation.messages(again).last() {
            None => assert_ne!(publisher, IGNORED, "{last:?} is acknowledged, and neither stored nor consumed"),
            Some(mark) => assert_eq!(*mark, last, "a session ends with a message that was replaced"),
        }
        simulation.world.report.acknowledged += 1;
    }
    qos_2_waits_for_the_disk(simulation);
    a_will_with_qos_2_comes_once(simulation);
}

fn qos_2_waits_for_the_disk(simulation: &mut Simulation) {
    let pair = simulation.pair();
    simulation.slow_down_disks();
    let sent = [true, false].map(|once| simulation.publish_as(&pair, IGNORED, once));
    simulation.kill_all_when(|simulation| simulation.messages(pair.session).iter().any(|mark| sent.contains(mark)));
    let first = simulation.messages(pair.session).into_iter().find(|mark| sent.contains(mark));
    assert_eq!(first, Some(sent[0]), "a message overtakes one that waits for the disk");
    let again = simulation.pair().session;
    assert!(simulation.messages(again).contains(&sent[0]), "a QoS 2 message was sent before it was durable");
}

fn a_will_with_qos_2_comes_once(simulation: &mut Simulation) {
    let pair = simulation.pair();
    let mark = simulation.next_mark(0, true);
    let will = Some(Will { mark, qos: QoS::ExactlyOnce, delay: Duration::ZERO });
    // In some seeds, the two sessions are in different ranges.
    let client_id = format!("device {}", simulation.world.rng.below(100));
    let device = simulation.log_in(0, Login { will, ..Login::persistent(client_id, Version::V5) });
    simulation.run_for(PAUSE);
    simulation.send_to_server(device, ToServer::Broken);
    simulation.run_for(PAUSE);
    // Its entry also deletes the note that would stop a second copy of the will.
    let later = simulation.publish_as(&pair, 0, true);
    simulation.kill_all_when(|simulation| simulation.has_received(pair.session, later));
    assert!(simulation.has_received(pair.session, mark));
    let again = simulation.pair().session;
    simulation.run_for(2 * STABILISATION);
    assert!(!simulation.has_received(again, mark), "a will with QoS 2 comes twice");
}

impl Simulation {
    /// Connects both clients to random nodes, and wakes the session's range.
    fn pair(&mut self) -> Pair {
        let [home, other] = [0; 2].map(|_| self.world.rng.below(self.nodes.len() as u64) as usize);
        let session = self.log_in(home, Login::persistent("session".into(), Version::V5));
        self.send_to_server(session, ToServer::Subscribe(index(&FILTERS, "c")));
        let sender = self.log_in(other, Login::transient(session));
        self.run_for(2 * SETTLING);
        Pair { session, sender }
    }

    fn next_mark(&mut self, publisher: u32, once: bool) -> Mark {
        self.world.report.published += 1;
        Mark { publisher, topic: index(&TOPICS, "c") as u32, seq: self.world.report.published as u32, once }
    }

    fn publish_as(&mut self, pair: &Pair, publisher: u32, once: bool) -> Mark {
        let mark = self.next_mark(publisher, once);
        let exactly_once = ToServer::PublishOnce { mark, packet_id: 1, is_repeated: false };
        self.send_to_server(pair.sender, if once { exactly_once } else { ToServer::Publish(mark) });
        mark
    }

    fn publish_and_pause(&mut self, pair: &Pair) {
        self.publish_as(pair, 0, false);
        self.run_for(PAUSE);
    }

    fn slow_down_disks(&mut self) {
        let until = self.now() + SETTLING;
        self.nodes.iter_mut().for_each(|node| node.slow_until = until);
    }

    /// Kills all nodes as soon as a client has seen something, and starts them again.
    fn kill_all_when(&mut self, is_seen: impl Fn(&Self) -> bool) {
        let deadline = self.now() + STABILISATION;
        while !is_seen(self) {
            assert!(self.now() < deadline, "a message gets stuck");
            self.run_for(Duration::from_micros(100));
        }
        (0..self.nodes.len()).for_each(|node| self.kill(node));
        (0..self.nodes.len()).for_each(|node| self.start(node));
        self.run_for(2 * STABILISATION);
    }
}
