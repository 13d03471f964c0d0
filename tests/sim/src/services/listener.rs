//! Clients without a session. Each subscribes to one filter on a node for a while, then reconnects. No messages are
//! stored for it while it is offline. While it is connected, it gets a QoS 2 message at most once.

use super::cluster::{Event, Simulation};
use super::connections::ClientKey;
use super::invariants::groups::Member;
use super::messages::{ConnId, GROUPS_FROM, Login, MIXED, ToClient, ToServer};
use crate::options::around;
use crate::queue::Moment;
use std::time::Duration;

/// Mean interval between a listener's steps.
const PACE: Duration = Duration::from_millis(900);
/// How long a listener waits for SUBACK.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The state of a listener.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Listener {
    #[default]
    Away,
    /// Waiting for SUBACK.
    Asking(ConnId, Moment, usize),
    Listening(ConnId, usize),
}

impl Listener {
    const fn conn(self) -> Option<ConnId> {
        match self {
            Self::Away => None,
            Self::Asking(conn, ..) | Self::Listening(conn, _) => Some(conn),
        }
    }

    /// The filter of the active or pending subscription.
    const fn filter(self) -> Option<usize> {
        match self {
            Self::Away => None,
            Self::Asking(.., filter) | Self::Listening(_, filter) => Some(filter),
        }
    }
}

impl Simulation {
    /// Runs a listener's next step.
    pub(super) fn listener_acts(&mut self, index: usize) {
        let (now, delay) = (self.world.queue.now(), around(&mut self.world.rng, PACE));
        self.world.queue.after(delay, Event::Listener { index });
        match self.listeners[index] {
            Listener::Away => self.connect_listener(index),
            Listener::Asking(conn, since, _) if now.since(since) > RESPONSE_TIMEOUT => {
                self.listener_leaves(index, conn)
            }
            Listener::Listening(conn, _) if self.clients_begin && self.world.rng.below(30) == 0 => {
                self.listener_leaves(index, conn);
            }
            // Leave the old connection open: the broker must close it.
            Listener::Listening(conn, _) if self.clients_begin && self.world.rng.below(60) == 0 => {
                self.checks.delivery.stops_listening(conn);
                self.connect_listener(index);
            }
            Listener::Asking(..) | Listener::Listening(..) => {}
        }
    }

    fn connect_listener(&mut self, index: usize) {
        let Some(conn) = self.connect(ClientKey::Listener(index)) else { return };
        let filter = match self.world.rng.below(3) {
            0 => MIXED,
            _ => self.world.rng.below(GROUPS_FROM as u64) as usize,
        };
        self.listeners[index] = Listener::Asking(conn, self.world.queue.now(), filter);
        let login = Login { client_id: format!("listener {index}"), ..Login::transient(conn) };
        self.send_to_server(conn, ToServer::Connect(login));
        self.send_to_server(conn, ToServer::Subscribe(filter));
    }

    fn listener_leaves(&mut self, index: usize, conn: ConnId) {
        self.send_to_server(conn, ToServer::Broken);
        self.checks.delivery.stops_listening(conn);
        self.listeners[index] = Listener::Away;
    }

    /// Handles a packet for a listener.
    pub(super) fn listener_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        if self.listeners[index].conn() != Some(conn) {
            return;
        }
        match *what {
            ToClient::Subscribed(filter, true) => {
                self.listeners[index] = Listener::Listening(conn, filter);
                if filter != MIXED {
                    self.checks.delivery.listens(conn, filter, self.world.queue.now());
                }
            }
            ToClient::Subscribed(_, false) => self.listener_leaves(index, conn),
            ToClient::Message { mark, packet_id } => {
                self.acknowledges_later(conn, mark, packet_id);
                self.world.report.received_transient += 1;
                self.checks.delivery.listener_received(conn, mark);
                if self.listeners[index].filter() == Some(MIXED) {
                    self.checks.delivery.groups.got(MIXED, mark, Member::Conn(conn));
                }
            }
            ToClient::Closed => {
                self.checks.delivery.stops_listening(conn);
                self.listeners[index] = Listener::Away;
            }
            _ => {}
        }
    }
}
