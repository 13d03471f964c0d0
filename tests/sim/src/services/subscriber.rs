//! Clients with persistent sessions. They subscribe, receive, acknowledge and reconnect to other nodes, sometimes while
//! their old connection is still open.

use super::cluster::{Event, Simulation};
use super::connections::ClientKey;
use super::invariants::groups::Member;
use super::messages::{ConnId, GROUPS_FROM, Login, Mark, ToClient, ToServer};
use crate::options::{around, within};
use crate::queue::Moment;
use bifro_core::client::Version;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a subscriber waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum delay of a slow acknowledgement.
const LAZY: Duration = Duration::from_secs(3);

/// The state of a subscriber's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Away,
    Connecting(ConnId, Moment),
    Live(ConnId),
}

/// A subscribing client.
#[derive(Debug)]
pub(crate) struct Subscriber {
    client: Login,
    /// The filter of its shared group. A member of a group has no other subscriptions.
    group: Option<usize>,
    phase: Phase,
    /// When each pending SUBSCRIBE or UNSUBSCRIBE was sent, by filter.
    asked: BTreeMap<usize, Moment>,
    /// The subscriptions that the broker has granted.
    filters: BTreeSet<usize>,
    /// The broker has accepted this session before.
    was_accepted: bool,
}

impl Subscriber {
    pub(crate) fn new(index: usize, group: Option<usize>) -> Self {
        let client = Login::persistent(format!("subscriber {index}"), Version::V5);
        let (asked, filters) = Default::default();
        Self { client, group, phase: Phase::Away, asked, filters, was_accepted: false }
    }

    pub(crate) const fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Live(_))
    }
}

impl Simulation {
    /// Runs a subscriber's next step.
    pub(super) fn subscriber_acts(&mut self, index: usize) {
        let (now, delay) = (self.world.queue.now(), around(&mut self.world.rng, self.world.settings.subscriber_pace));
        self.world.queue.after(delay, Event::Subscriber { index });
        match self.subscribers[index].phase {
            Phase::Away => self.connect_subscriber(index),
            Phase::Connecting(conn, since) if now.since(since) > RESPONSE_TIMEOUT => self.abandon(index, conn),
            Phase::Connecting(..) => {}
            Phase::Live(conn) => {
                let waits = self.subscribers[index].asked.values().any(|since| now.since(*since) > RESPONSE_TIMEOUT);
                if waits {
                    return self.abandon(index, conn);
                }
                if self.clients_begin {
                    self.live_subscriber_acts(index, conn);
                }
            }
        }
    }

    fn live_subscriber_acts(&mut self, index: usize, conn: ConnId) {
        let (filter, group) = (self.world.rng.below(GROUPS_FROM as u64) as usize, self.subscribers[index].group);
        let filter = group.unwrap_or(filter);
        match self.world.rng.below(100) {
            0..=24 if !self.subscribers[index].asked.contains_key(&filter) => {
                self.ask(index, conn, filter, ToServer::Subscribe(filter));
            }
            25..=31 if group.is_none() && !self.subscribers[index].asked.contains_key(&filter) => {
                self.subscribers[index].filters.remove(&filter);
                self.checks.delivery.unsubscribes(index, filter);
                self.ask(index, conn, filter, ToServer::Unsubscribe(filter));
            }
            32..=39 => self.abandon(index, conn),
            // Leave the old connection open: the broker must close it.
            40..=43 => self.connect_subscriber(index),
            44..=47 => {
                self.send_to_server(conn, ToServer::Disconnect);
                self.leaves(index);
            }
            _ => {}
        }
    }

    fn ask(&mut self, index: usize, conn: ConnId, filter: usize, what: ToServer) {
        let now = self.world.queue.now();
        self.subscribers[index].asked.insert(filter, now);
        self.world.report.subscriptions += 1;
        self.send_to_server(conn, what);
    }

    /// Drops the connection without DISCONNECT.
    fn abandon(&mut self, index: usize, conn: ConnId) {
        self.send_to_server(conn, ToServer::Broken);
        self.leaves(index);
    }

    fn leaves(&mut self, index: usize) {
        let subscriber = &mut self.subscribers[index];
        subscriber.phase = Phase::Away;
        subscriber.asked.clear();
    }

    fn connect_subscriber(&mut self, index: usize) {
        let client = self.subscribers[index].client.clone();
        let Some(conn) = self.connect(ClientKey::Subscriber(index)) else { return };
        self.leaves(index);
        self.subscribers[index].phase = Phase::Connecting(conn, self.world.queue.now());
        self.world.report.connects += 1;
        self.send_to_server(conn, ToServer::Connect(client));
    }

    /// Handles a packet on one of a subscriber's connections.
    pub(super) fn subscriber_receives(&mut self, index: usize, conn: ConnId, what: ToClient) {
        let now = self.world.queue.now();
        let phase = self.subscribers[index].phase;
        let is_current = matches!(phase, Phase::Connecting(of, _) | Phase::Live(of) if of == conn);
        match what {
            ToClient::Accepted { present, filters } => {
                self.checks.owners.connected(index, conn, now);
                if is_current && let Some(filters) = filters {
                    self.subscriber_is_accepted(index, conn, present, &filters);
                }
            }
            ToClient::Message { mark, packet_id } => {
                self.checks.owners.served(index, conn, self.checks.delivery.published_at(mark));
                self.checks.resending.published(index, conn, self.conns[&conn].opened, packet_id, mark);
                self.session_has(index, mark, packet_id);
                self.acknowledges_later(conn, mark, packet_id);
            }
            ToClient::Released { packet_id } => self.checks.resending.released(index, now, packet_id),
            ToClient::Subscribed(filter, granted) if is_current => {
                let asked = self.subscribers[index].asked.remove(&filter);
                if granted {
                    self.checks.owners.served(index, conn, asked);
                    self.subscribers[index].filters.insert(filter);
                    match self.subscribers[index].group {
                        Some(group) => self.checks.delivery.groups.joined(group, now),
                        None => self.checks.delivery.subscribed(index, filter, now),
                    }
                }
            }
            ToClient::Unsubscribed(filter) if is_current => {
                self.subscribers[index].asked.remove(&filter);
            }
            ToClient::Closed if is_current => self.leaves(index),
            _ => {}
        }
    }

    fn session_has(&mut self, index: usize, mark: Mark, packet_id: u16) {
        let Some(group) = self.subscribers[index].group else {
            self.world.report.received += 1;
            return self.checks.delivery.received(index, mark, packet_id);
        };
        self.world.report.shared += 1;
        let member = Member::Session(index, packet_id);
        self.checks.delivery.groups.got(group, mark, member);
    }

    fn subscriber_is_accepted(&mut self, index: usize, conn: ConnId, present: bool, found: &[usize]) {
        let subscriber = &mut self.subscribers[index];
        assert!(present || !subscriber.was_accepted, "the session of subscriber {index} is gone, on {conn:?}");
        let missing: Vec<_> = subscriber.filters.iter().filter(|filter| !found.contains(filter)).collect();
        assert!(missing.is_empty(), "subscriber {index} has lost its subscriptions {missing:?}, on {conn:?}");
        (subscriber.phase, subscriber.was_accepted) = (Phase::Live(conn), true);
    }

    pub(super) fn acknowledges_later(&mut self, conn: ConnId, mark: Mark, packet_id: u16) {
        let rng = &mut self.world.rng;
        let delay = if rng.below(20) == 0 { within(rng, LAZY) } else { within(rng, Duration::from_millis(5)) };
        self.world.queue.after(delay, Event::Acknowledge { conn, packet_id, once: mark.once });
    }
}
