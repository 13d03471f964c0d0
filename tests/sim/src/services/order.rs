//! A scripted scenario without faults, in which clients send packets back to back. Each packet must take effect in its
//! turn, and a subscriber must end with the newest retained values.

use super::cluster::Simulation;
use super::messages::{ConnId, EVERYTHING, FILTERS, Login, Mark, RETAINED_FROM, TOPICS, ToClient, ToServer};
use crate::options::within;
use std::time::Duration;

const ROUNDS: u32 = 20;
/// Messages of the device on each of its connections.
const BURST: u32 = 12;
/// Long enough for every packet to take effect.
const SETTLING: Duration = Duration::from_secs(1);
/// How long a busy shard lets its input wait. That is no fault yet.
const LATENESS: Duration = Duration::from_millis(100);

const DEVICE: u32 = 0;
const ASKER: u32 = 1;

pub(super) fn index(names: &[&str], name: &str) -> usize {
    names.iter().position(|other| *other == name).expect("the list has it")
}

pub(super) fn packets_take_effect_in_order(simulation: &mut Simulation) {
    let watcher = simulation.enter("watcher");
    simulation.send_to_server(watcher, ToServer::Subscribe(EVERYTHING));
    let asker = simulation.enter("asker");
    simulation.run_for(SETTLING);
    let (mut sent, mut answers) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let panel = simulation.enter(&format!("panel {round}"));
        answers.push(simulation.subscribe_ask_and_unsubscribe(asker, round));
        for is_last in [false, true] {
            let device = simulation.enter("device");
            for _ in 0..BURST {
                let topic = simulation.world.rng.below(TOPICS.len() as u64) as u32;
                sent.push(Mark { publisher: DEVICE, topic, seq: sent.len() as u32, once: false });
                simulation.send_to_server(device, ToServer::Publish(sent[sent.len() - 1]));
            }
            simulation.send_to_server(device, ToServer::Disconnect);
            // The next connection begins when these packets have reached the broker's machine.
            let way = simulation.world.weather.client;
            let wait = if is_last { within(&mut simulation.world.rng, 2 * way) } else { way };
            simulation.run_for(wait);
        }
        simulation.expect_newest_values(panel, &sent);
    }
    (0..ROUNDS).for_each(|round| simulation.subscribe_beside_a_late_shard(round, &mut sent));
    let seqs = |marks: &[Mark]| marks.iter().map(|mark| mark.seq).collect::<Vec<_>>();
    assert_eq!(seqs(&simulation.messages_from(DEVICE, watcher)), seqs(&sent), "messages are lost or out of order");
    assert_eq!(seqs(&simulation.messages_from(ASKER, asker)), answers, "a publish misses a change of subscription");
    simulation.world.report.acknowledged += sent.len() as u64;
}

impl Simulation {
    /// Connects a client to a random node, with a session or without, and waits for its CONNACK.
    fn enter(&mut self, client_id: &str) -> ConnId {
        let (node, is_persistent) =
            (self.world.rng.below(self.nodes.len() as u64) as usize, self.world.rng.below(2) == 0);
        let conn =
            self.log_in(node, Login { client_id: client_id.into(), is_persistent, ..Login::transient(ConnId(0)) });
        let deadline = self.now() + 5 * SETTLING;
        while self.heard_at(conn, |packet| matches!(packet, ToClient::Accepted { .. })).is_none() {
            assert!(self.now() < deadline, "{client_id} gets no CONNACK");
            self.run_for(Duration::from_micros(100));
        }
        conn
    }

    /// Subscribes while a shard is late that may have to store the new values. They may be routed only afterwards.
    fn subscribe_beside_a_late_shard(&mut self, round: u32, sent: &mut Vec<Mark>) {
        let (panel, device) = (self.enter(&format!("late panel {round}")), self.enter("device"));
        let until = self.now() + LATENESS;
        for node in &mut self.nodes {
            let shard = self.world.rng.below(node.stalled_until.len() as u64) as usize;
            // Otherwise SUBACK would mostly wait for one of them.
            if self.world.rng.below(2) == 0 {
                node.stalled_until[shard] = until;
            }
        }
        for topic in RETAINED_FROM as u32..TOPICS.len() as u32 {
            sent.push(Mark { publisher: DEVICE, topic, seq: sent.len() as u32, once: false });
            self.send_to_server(device, ToServer::Publish(sent[sent.len() - 1]));
        }
        self.run_for(LATENESS / 4);
        self.expect_newest_values(panel, sent);
    }

    fn expect_newest_values(&mut self, panel: ConnId, sent: &[Mark]) {
        self.send_to_server(panel, ToServer::ReadRetained(index(&FILTERS, "r/+")));
        self.run_for(SETTLING);
        let got = self.messages_from(DEVICE, panel);
        for topic in RETAINED_FROM as u32..TOPICS.len() as u32 {
            let last = |marks: &[Mark]| marks.iter().rfind(|mark| mark.topic == topic).copied();
            assert_eq!(last(&got), last(sent), "a subscriber ends with a value that was replaced");
        }
        self.send_to_server(panel, ToServer::Disconnect);
    }

    /// Publishes before, within and after a subscription. Returns the number of the one message that must come back.
    fn subscribe_ask_and_unsubscribe(&mut self, conn: ConnId, round: u32) -> u32 {
        let (topic, filter) = (index(&TOPICS, "c") as u32, index(&FILTERS, "c"));
        let publish = |nth| ToServer::Publish(Mark { publisher: ASKER, topic, seq: 3 * round + nth, once: false });
        for packet in [publish(0), ToServer::Subscribe(filter), publish(1), ToServer::Unsubscribe(filter), publish(2)] {
            self.send_to_server(conn, packet);
        }
        3 * round + 1
    }

    pub(super) fn messages(&self, conn: ConnId) -> Vec<Mark> {
        let marks = self.heard.get(&conn).into_iter().flatten().filter_map(|(_, packet)| match packet {
            ToClient::Message { mark, .. } => Some(*mark),
            _ => None,
        });
        marks.collect()
    }

    fn messages_from(&self, publisher: u32, conn: ConnId) -> Vec<Mark> {
        self.messages(conn).into_iter().filter(|mark| mark.publisher == publisher).collect()
    }
}
