//! Publishing clients. After a reconnect they first resend their unacknowledged messages, in order. Some have sessions.
//! All publish part of their messages with QoS 2, reusing a few packet identifiers as early as possible. Not all set
//! DUP when they resend. Some use MQTT 3.1.1, where a failed publish closes the connection.

use super::cluster::{Event, Simulation};
use super::connections::ClientKey;
use super::messages::{ConnId, Login, Mark, TOPICS, ToClient, ToServer};
use crate::options::{around, pick};
use crate::queue::Moment;
use bifro_core::client::Version;
use bifro_core::rng::Prng;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long a publisher waits for an acknowledgement.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Packet identifiers for QoS 2. There are few, so that reuse exposes stale state in a range.
const PACKET_IDS: std::ops::RangeInclusive<u16> = 1..=4;

/// The state of a publisher's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Away,
    Connecting(ConnId, Moment),
    Live(ConnId),
}

/// A message that was not acknowledged.
#[derive(Debug)]
struct Sent {
    mark: Mark,
    /// When the message was last sent.
    at: Moment,
    /// Set for QoS 2.
    packet_id: Option<u16>,
}

impl Sent {
    fn packet(&self, is_repeated: bool) -> ToServer {
        let mark = self.mark;
        self.packet_id.map_or(ToServer::Publish(mark), |packet_id| ToServer::PublishOnce {
            mark,
            packet_id,
            is_repeated,
        })
    }
}

/// A publishing client.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    /// The login of its persistent session, if it has one.
    session: Option<Login>,
    /// The broker has accepted this session before.
    was_accepted: bool,
    sets_dup: bool,
    phase: Phase,
    next: [u32; TOPICS.len()],
    /// In the order in which they were published first.
    unacknowledged: VecDeque<Sent>,
    /// Packet identifiers that wait for PUBCOMP, and since when.
    releasing: BTreeMap<u16, Moment>,
}

impl Publisher {
    pub(crate) fn speaks_mqtt3(&self) -> bool {
        self.session.as_ref().is_some_and(|login| login.version != Version::V5)
    }

    pub(crate) fn random(index: usize, rng: &mut Prng) -> Self {
        let version = pick(rng, &[None, Some(Version::V311), Some(Version::V5)]);
        let session = version.map(|version| Login::persistent(format!("publisher with session {index}"), version));
        Self { session, sets_dup: rng.below(2) == 0, ..Self::default() }
    }

    /// The unacknowledged messages.
    pub(crate) fn waits_for(&self) -> impl Iterator<Item = Mark> {
        self.unacknowledged.iter().map(|sent| sent.mark)
    }

    /// Whether all its packets have been acknowledged.
    pub(crate) fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty() && self.releasing.is_empty()
    }

    fn has_timed_out(&self, now: Moment) -> bool {
        let sent = self.unacknowledged.front().map(|sent| sent.at);
        sent.into_iter().chain(self.releasing.values().copied()).any(|at| now.since(at) > RESPONSE_TIMEOUT)
    }

    fn free_packet_id(&self) -> Option<u16> {
        let is_used = |id: &u16| {
            self.releasing.contains_key(id) || self.unacknowledged.iter().any(|sent| sent.packet_id == Some(*id))
        };
        PACKET_IDS.into_iter().find(|id| !is_used(id))
    }

    /// Removes the first matching message from the unacknowledged ones.
    fn take(&mut self, matches: impl Fn(&Sent) -> bool) -> Option<Mark> {
        let at = self.unacknowledged.iter().position(matches)?;
        self.unacknowledged.remove(at).map(|sent| sent.mark)
    }
}

impl Simulation {
    /// Runs a publisher's next step: it publishes, disconnects or reconnects.
    pub(super) fn publisher_acts(&mut self, index: usize) {
        let (now, delay) = (self.world.queue.now(), around(&mut self.world.rng, self.world.settings.pace));
        self.world.queue.after(delay, Event::Publisher { index });
        let conn = match self.publishers[index].phase {
            Phase::Away => return self.connect_publisher(index),
            Phase::Connecting(conn, since) if now.since(since) > CONNECT_TIMEOUT => {
                return self.publisher_leaves(index, conn);
            }
            Phase::Connecting(..) => return,
            Phase::Live(conn) => conn,
        };
        if self.publishers[index].has_timed_out(now) {
            return self.publisher_leaves(index, conn);
        }
        if !self.clients_begin {
            return;
        }
        match self.world.rng.below(200) {
            0 => return self.publisher_leaves(index, conn),
            1..=3 if self.publishers[index].session.is_some() => return self.publisher_leaves(index, conn),
            // Leave the old connection open: the broker must close it.
            4..=5 if self.publishers[index].session.is_some() => return self.connect_publisher(index),
            _ => {}
        }
        if self.publishers[index].unacknowledged.len() < self.world.settings.window {
            self.publish_next(index, conn);
        }
    }

    fn publisher_leaves(&mut self, index: usize, conn: ConnId) {
        self.send_to_server(conn, ToServer::Broken);
        self.publishers[index].phase = Phase::Away;
    }

    fn publish_next(&mut self, index: usize, conn: ConnId) {
        let topic = self.world.rng.below(TOPICS.len() as u64) as u32;
        let publisher = &self.publishers[index];
        let once = self.world.rng.below(2) == 0;
        let packet_id = publisher.free_packet_id().filter(|_| once);
        if once && packet_id.is_none() {
            return;
        }
        let (now, publisher) = (self.world.queue.now(), &mut self.publishers[index]);
        let seq = publisher.next[topic as usize];
        publisher.next[topic as usize] += 1;
        let sent = Sent { mark: Mark { publisher: index as u32, topic, seq, once }, at: now, packet_id };
        self.checks.delivery.published(sent.mark, now);
        self.world.report.published += 1;
        self.world.report.published_once += u64::from(once);
        let packet = sent.packet(false);
        publisher.unacknowledged.push_back(sent);
        self.send_to_server(conn, packet);
    }

    fn connect_publisher(&mut self, index: usize) {
        let Some(conn) = self.connect(ClientKey::Publisher(index)) else { return };
        let now = self.world.queue.now();
        let login = self.publishers[index].session.clone().unwrap_or_else(|| Login::transient(conn));
        self.publishers[index].phase = Phase::Connecting(conn, now);
        self.send_to_server(conn, ToServer::Connect(login));
    }

    /// Resends the unacknowledged packets after CONNACK.
    fn resume_publisher(&mut self, index: usize, conn: ConnId) {
        let (now, publisher) = (self.world.queue.now(), &mut self.publishers[index]);
        publisher.phase = Phase::Live(conn);
        if publisher.session.is_none() {
            // In a new session, a repeated QoS 2 publish would be a new message.
            publisher.waits_for().filter(|mark| mark.once).for_each(|mark| self.checks.delivery.given_up(mark));
            publisher.unacknowledged.retain(|sent| !sent.mark.once);
            publisher.releasing.clear();
        }
        publisher.waits_for().for_each(|mark| self.checks.delivery.resent(mark));
        publisher.unacknowledged.iter_mut().for_each(|sent| sent.at = now);
        publisher.releasing.values_mut().for_each(|at| *at = now);
        let released = publisher.releasing.keys().map(|&packet_id| ToServer::Release { packet_id });
        let again = publisher.unacknowledged.iter().map(|sent| sent.packet(publisher.sets_dup));
        let packets: Vec<ToServer> = released.chain(again).collect();
        if self.queues.may_refuse() {
            // A client may never learn of a refusal, and later messages may have found room.
            publisher.waits_for().for_each(|mark| self.checks.delivery.given_up(mark));
        }
        self.world.report.published_again += publisher.unacknowledged.len() as u64;
        packets.into_iter().for_each(|packet| self.send_to_server(conn, packet));
    }

    /// Handles a packet for a publisher.
    pub(super) fn publisher_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        let publisher = &mut self.publishers[index];
        let is_current = matches!(publisher.phase, Phase::Connecting(of, _) | Phase::Live(of) if of == conn);
        if !is_current {
            return;
        }
        match *what {
            ToClient::Closed => publisher.phase = Phase::Away,
            ToClient::Accepted { present, .. } => {
                assert!(present || !publisher.was_accepted, "the session of publisher {index} is gone, on {conn:?}");
                publisher.was_accepted = publisher.session.is_some();
                self.resume_publisher(index, conn);
            }
            ToClient::Published(mark, taken) => {
                let waited = publisher.take(|sent| sent.mark == mark);
                assert!(waited.is_some(), "{mark:?} is acknowledged twice");
                self.publish_answered(mark, taken);
            }
            ToClient::Received { packet_id, taken } => {
                let mark = publisher.take(|sent| sent.packet_id == Some(packet_id));
                let mark = mark.unwrap_or_else(|| panic!("nothing waits under {packet_id} on {conn:?}"));
                self.publish_answered(mark, taken);
                if taken {
                    let now = self.world.queue.now();
                    self.publishers[index].releasing.insert(packet_id, now);
                    self.send_to_server(conn, ToServer::Release { packet_id });
                }
            }
            ToClient::Completed { packet_id } => {
                let waited = publisher.releasing.remove(&packet_id);
                assert!(waited.is_some(), "{packet_id} is free twice, on {conn:?}");
            }
            _ => {}
        }
    }

    fn publish_answered(&mut self, mark: Mark, taken: bool) {
        if taken {
            self.world.report.acknowledged += 1;
            return self.checks.delivery.acknowledged(mark);
        }
        self.world.report.refused += 1;
        let at = self.checks.delivery.published_at(mark);
        let since = self.seen.led_since.filter(|since| at > Some(*since) && !self.queues.may_refuse());
        assert!(since.is_none(), "{mark:?}, published at {at:?}, is refused, and all is well since {since:?}");
        self.checks.delivery.refused(mark);
    }
}
