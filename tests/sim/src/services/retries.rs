//! A script in which a node must send stored messages again: first its links break, and then it loses its leaderships.
//! Sessions in all ranges must get each acknowledged message, and in order.

use super::cluster::Simulation;
use super::messages::{ConnId, Login, Mark, ToClient, ToServer};
use super::scripts::{Channel, PACE, STABILISATION, persistent};
use std::time::Duration;

/// Enough for every node to lead some.
const SESSIONS: u64 = 12;
const BREAKS: usize = 3;
/// Short enough that new messages come between the return of a link and the retry of the old ones.
const INTERVAL: Duration = Duration::from_millis(4);
/// A node that is cut off for so long loses its leaderships, and returns before the deadline of its publishes.
const CUT: Duration = Duration::from_secs(3);
/// The most messages without an answer.
const WINDOW: u32 = 100;

struct Publisher {
    conn: ConnId,
    next: Mark,
}

impl Publisher {
    fn publish_for(&mut self, simulation: &mut Simulation, time: Duration) {
        for _ in 0..time.as_millis() / INTERVAL.as_millis() {
            let answers = simulation.heard[&self.conn].iter().filter(|(_, it)| matches!(it, ToClient::Published(..)));
            if self.next.seq < answers.count() as u32 + WINDOW {
                simulation.send_to_server(self.conn, ToServer::Publish(self.next));
                self.next.seq += 1;
            }
            simulation.run_for(INTERVAL);
        }
    }

    fn acknowledged(&self, simulation: &Simulation) -> Vec<Mark> {
        let sent = (0..self.next.seq).map(|seq| Mark { seq, ..self.next });
        sent.filter(|mark| simulation.acknowledged_at(self.conn, *mark).is_some()).collect()
    }
}

pub(super) fn nothing_is_lost_or_overtaken(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let sessions = Vec::from_iter((0..SESSIONS).map(|number| simulation.subscribe(1, persistent(number), channel)));
    let conn = simulation.log_in(0, Login::transient(ConnId(0)));
    let mut publisher = Publisher { conn, next: Mark { publisher: 0, topic: channel.topic, seq: 0, once: false } };
    simulation.run_for(Duration::from_secs(1));
    for _ in 0..BREAKS {
        let until = simulation.now() + PACE / 2;
        (1..3).for_each(|to| simulation.world.network.cut(0, to, until));
        publisher.publish_for(simulation, PACE / 2);
        simulation.close_links_of(0);
        publisher.publish_for(simulation, 6 * PACE);
        simulation.run_for(Duration::from_secs(1));
    }
    assert_eq!(publisher.acknowledged(simulation).len(), publisher.next.seq as usize, "a broken link fails a publish");

    let until = simulation.now() + CUT;
    for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
        simulation.world.network.cut(from, to, until);
    }
    publisher.publish_for(simulation, PACE);
    simulation.run_for(CUT + STABILISATION);
    let acknowledged = publisher.acknowledged(simulation);
    for session in sessions {
        let mut owed = acknowledged.iter().peekable();
        for mark in simulation.messages(session).into_iter().filter(|mark| acknowledged.contains(mark)) {
            let Some(due) = owed.next_if(|due| **due <= mark) else { continue };
            assert_eq!(*due, mark, "a message comes although an earlier one has not");
        }
        assert_eq!(owed.next(), None, "a message was acknowledged, and never came");
    }
    simulation.world.report.acknowledged += acknowledged.len() as u64;
}
